"""Read-write locks and elections: objects that refer to a lock by its name."""

from collections.abc import AsyncGenerator
from contextlib import AbstractAsyncContextManager, aclosing
from functools import partial
from typing import Never

from paxos.objects._client.contexts import timed
from paxos.objects._client.names import Named, lock_name
from paxos.objects._leases.handles import OnLost
from paxos.objects._leases.lock_handle import HeldLock
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.structs import READ, WRITE, Claim
from paxos.runtime._client.log_client import answers
from paxos.state_machine._types.serializers import Timeout, check_seconds
lazy from paxos.objects._client.client import ObjectClient


class _NamedLock(Named):
    def __init__(self, cluster: ObjectClient, name: str) -> None:
        """Refer to the lock or election with this name."""
        self.name = name
        lock_name(name)  # only to check it
        self._cluster = cluster


class ReadWriteLock(_NamedLock):
    """A lock for many readers or one writer. Get one with `cluster.rwlock("config")`.

    Readers and writers wait in one queue, so a reader that arrives after a waiting writer waits
    too. It is not reentrant, and a read lock cannot be upgraded. `read` and `write` have the same
    arguments and errors as `ObjectCluster.lock`.
    """

    def __bool__(self) -> Never:
        raise TypeError("a read-write lock has no truth value: use its method `read` or `write`")

    def read(
        self, *, note: str | None = None, timeout: Timeout = None, on_lost: OnLost = None
    ) -> AbstractAsyncContextManager[HeldLock]:
        """Return a context manager that holds the lock for the block, along with other readers."""
        return self._cluster.locks.block("rwlock.read()", self.name, note, timeout, on_lost, READ)

    def write(
        self, *, note: str | None = None, timeout: Timeout = None, on_lost: OnLost = None
    ) -> AbstractAsyncContextManager[HeldLock]:
        """Return a context manager that holds the lock exclusively for the block."""
        return self._cluster.locks.block("rwlock.write()", self.name, note, timeout, on_lost, WRITE)


class Election(_NamedLock):
    """A leader election. Get one with `cluster.election("scheduler")`.

    The leader holds the lock of the same name, and can publish a note, such as its address.
    """

    def __bool__(self) -> Never:
        raise TypeError("an election has no truth value: call its method `leader`")

    def lead(
        self, note: str | None = None, *, timeout: Timeout = None, on_lost: OnLost = None
    ) -> AbstractAsyncContextManager[HeldLock]:
        """Return a context manager that waits for the leadership and holds it for the block.

        The leadership can be lost in the same way as a lock: see `ObjectCluster.lock`.

        Args:
            note: What `leader` and `watch` return while this client leads. The default is the ID of
                this process's node, if it runs one.
            timeout: How many seconds to wait. By default, there is no limit.
            on_lost: A function to call if the leadership is lost, as for a lock.

        Raises:
            TimeoutError: A quorum confirmed that another client still led after `timeout`.
            UnavailableError: The cluster did not respond within one more second. This is a subclass
                of `TimeoutError`.
            LockLostError: The leadership was lost while the block was running.
        """
        return self._cluster.locks.block("election.lead(...)", self.name, note, timeout, on_lost)

    async def leader(self) -> str | None:
        """Return the note of the current leader, or None if there is no leader."""
        line = await self._cluster.read(Objects.first_in_line.call(self._name))
        return line[0].note if line else None

    def watch(self, *, timeout: Timeout = None) -> AsyncGenerator[str | None]:
        """Yield the current leader's note, and then the new note whenever the leader changes.

        None means that there is no leader. Short-lived leaders may be skipped. During an outage,
        this logs warnings and retries.

        Args:
            timeout: Raise `TimeoutError` after this many seconds without a new leader, even in an
                outage. That ends the watch. By default, there is no limit. With 0, it yields only
                what has already happened.
        """
        return timed(self._leaders(timeout), timeout, self._cluster)

    async def _leaders(self, timeout: Timeout) -> AsyncGenerator[str | None]:
        await self._cluster.waits.pace()
        call = Objects.first_in_line.call(self._name)
        leader: Claim | None = Claim(0, 0, "", 0)  # differs from every real result
        poll = partial(self._cluster.read_when_changed, call)

        async def ask(known: bytes | None) -> bytes | None:
            waits = self._cluster.waits
            if known is not None and check_seconds(timeout) != 0:
                await waits.sleep_while_held(self._name, 0 if leader is None else leader.token)
            return await waits.poll_query(self._name, poll, known, timeout)

        async with aclosing(answers(ask, f"election {self.name!r}")) as lines:
            async for line in lines:
                previous = leader
                claims = call.decode(line)
                leader = claims[0] if claims else None
                if leader != previous:
                    yield None if leader is None else leader.note

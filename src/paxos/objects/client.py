"""Calls of objects, and of your own state machine, in one log."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator
from dataclasses import replace
from functools import partial
from typing import Any, Final, TypeVar, cast

from msgspec.msgpack import encode

from paxos._compat import compatible
from paxos.errors import FaultError, MisuseError, PaxosError
from paxos.objects.combined import MARK, Nothing
from paxos.objects.lock_handle import HeldLock
from paxos.objects.locks import Locks
from paxos.objects.machine import Objects
from paxos.objects.records import RawChange, Watched
from paxos.objects.watch import News
from paxos.runtime.client import RefusedError, UnreachableError
from paxos.runtime.cluster_file import Cluster
from paxos.runtime.log_client import DEFAULT_TIMEOUT, LogClient
from paxos.runtime.log_server import LogServer
from paxos.state_machine._typed.schemas import version_of, version_text
from paxos.state_machine.application import Call, UnknownCommandError

R = TypeVar("R")

RETRY_DELAY = 0.1
"""Seconds between two attempts to activate objects, and until an older node is asked again."""

WARN_AFTER: Final = 3.0
"""Seconds until a program says that its calls wait for the first leader."""

NO_NEWS: Final = encode({})

log = logging.getLogger("paxos.objects")


class OlderNodeError(FaultError):
    """The asked node runs a release of the library that lacks this."""


@compatible
class Calling:
    """A client of a log that has objects, perhaps with a node of the log beside it."""

    timeout: float

    def __init__(
        self,
        settings: Cluster,
        client: LogClient,
        server: LogServer | None = None,
        timeout: float | None = None,
    ) -> None:
        """Use this client for all calls, and this node for reads of its own copy.

        A call of an object may take `timeout` seconds. By default, that is 10 seconds, but before
        the first leader since the start of this node, calls wait for as long as it takes.
        """
        self.client = client
        self.server = server
        self._settings = settings
        self.timeout = DEFAULT_TIMEOUT if timeout is None else timeout
        self._awaits_leader = server is not None and timeout is None
        self._awaiting = asyncio.Lock()
        self.locks = Locks(self)
        self.news = News(self._changes_of)

    async def call(self, call: Call[R], *, timeout: float | None = None) -> R:
        """Have your own state machine carry out a command. See `LogClient.call`.

        By default, it may take 10 seconds. After a start, it first waits as objects do.
        """
        if timeout is None:
            await self._patience()
        timeout = DEFAULT_TIMEOUT if timeout is None else timeout
        try:
            return await self.client.call(call, timeout=timeout)
        except UnknownCommandError as unknown:  # the machine may be new in a cluster of objects
            if (await self.client.node_info(timeout=timeout)).machine != Nothing.machine_name:
                raise
            try:
                await self.client.activate_version(1, timeout=timeout)
            except RefusedError as refused:
                unknown.add_note(f"The state machine cannot be activated yet: {refused}")
                raise unknown from None
        return await self.client.call(call, timeout=timeout)

    async def ask(self, call: Call[R], *, stale: bool = False, timeout: float | None = None) -> R:
        """Return your own state machine's answer to a query. See `LogClient.ask`.

        By default, it may take 10 seconds. After a start, it first waits as objects do, unless it
        is `stale`.
        """
        if timeout is None and not stale:
            await self._patience()
        timeout = DEFAULT_TIMEOUT if timeout is None else timeout
        return await self.client.ask(call, stale=stale, timeout=timeout)

    def watch(self, call: Call[R]) -> AsyncGenerator[R]:
        """Yield your own state machine's answer to a query, and again whenever it has changed.

        An answer that ends soon may be skipped.
        """
        return self.client.watch(call)

    async def change(
        self, call: Call[R], holding: HeldLock | None = None, *, sized_as: Call[Any] | None = None
    ) -> R:
        """Have the objects carry out a command, but only while this lock is held, if given.

        The size limit applies to `sized_as`, if given. The first command activates objects.
        """
        sent = _guarded(call, holding)
        self.marked(sent if sized_as is None else _guarded(sized_as, holding))
        submit = partial(self.client.submit, MARK + sent.payload)
        try:
            result = sent.decode(await submit(await self._patience()))
        except UnknownCommandError:
            await self._activate_objects(max(getattr(Objects, call.name).newest, 2))
            result = sent.decode(await submit(self.timeout))
        return cast("R", result) if holding is None else call.decode(result)

    def fits(self, call: Call[Any], holding: HeldLock | None) -> bool:
        """Whether this command is within the cluster's size limit."""
        return len(MARK + _guarded(call, holding).payload) <= self._settings.value_bytes

    async def read(self, call: Call[R], *, stale: bool = False) -> R:
        """Return the objects' answer to a query. A stale one comes from this program's own node."""
        marked = self.marked(call)
        if stale and self.server is not None:
            return call.decode(self.server.replica.query(marked.payload).value())
        timeout = self.timeout if stale else await self._patience()
        try:
            return await self.client.ask(marked, stale=stale, timeout=timeout)
        except UnknownCommandError:
            await self._check_no_objects()
            return call.decode(Objects().query(call.payload))

    async def read_when_changed(self, call: Call[Any], known: bytes | None) -> bytes | None:
        """Return the objects' encoded answer as soon as it is not `known`.

        Returns None if there is no news for a moment: ask again. That moment may be longer than a
        call may take.
        """
        question, timeout = MARK + call.payload, max(DEFAULT_TIMEOUT, await self._patience())
        try:
            return await self.client.ask_when_changed(question, known, timeout=timeout)
        except UnknownCommandError:
            await self._check_no_objects()
        answer = Objects().query(call.payload)
        if answer != known:
            return answer
        await asyncio.sleep(RETRY_DELAY)
        return None

    def marked(self, call: Call[R]) -> Call[R]:
        """Return the call as it is sent. Raises `MisuseError` if it is too long."""
        size, most = len(call.payload) + len(MARK), self._settings.value_bytes
        if size > most:
            raise MisuseError(
                f"this takes {size} bytes, and the cluster allows {most}: write less at once, or "
                "raise value_bytes in the cluster.toml of all nodes and clients"
            )
        return replace(call, payload=MARK + call.payload)

    async def _changes_of(self, watched: list[Watched]) -> dict[int, list[RawChange] | None]:
        call = Objects.news.call(watched)
        result = await self.read_when_changed(call, NO_NEWS)
        return {} if result is None else call.decode(result)

    async def _patience(self) -> float:
        """Return how many seconds a call may take.

        After a restart of all programs, first wait until enough of them run again.
        """
        if self._awaits_leader:
            async with self._awaiting:
                await self._until_led()
        return self.timeout

    async def _until_led(self) -> None:
        """Return once this node has had a leader since its start, or another one answers."""
        server, has_warned = self.server, False
        while self._awaits_leader and server is not None and not server.stats.leaders:
            try:  # a query, because it may be repeated
                await self.client.ask(self.marked(Objects.line.call("")), timeout=WARN_AFTER)
            except UnreachableError:
                if not has_warned:
                    has_warned = True
                    connected = server.world.peers.connected
                    away = [name for name, is_there in connected.items() if not is_there]
                    log.warning(
                        "%s: no node leads yet, and calls wait until most nodes run. Missing: %s",
                        server.identity.node_id,
                        ", ".join(away) or "none, so a leader should come soon",
                    )
            except PaxosError:
                break  # the call itself will say more
            else:
                break
        self._awaits_leader = False

    async def _check_no_objects(self) -> None:
        """Raise `OlderNodeError` if the node that does not know a query has objects.

        Older code without objects answers no query of theirs: then the log has none yet.
        """
        try:
            await self.client.ask(self.marked(Objects.line.call("")), timeout=self.timeout)
        except UnknownCommandError:
            return
        raise OlderNodeError("an older release of the library leads: start this one on all nodes")

    async def _activate_objects(self, needed: int) -> None:
        """Activate this version of objects. Nodes of earlier releases may know no newer one.

        Raises `RefusedError`, which names the nodes that are away or run older code. Right after
        the start, nodes are not connected yet, so this waits for a while.
        """
        loop, version = asyncio.get_running_loop(), version_of(needed, 1)
        patient_until = loop.time() + self.timeout
        while True:
            try:
                return await self.client.activate_version(version)
            except RefusedError as error:
                if loop.time() >= patient_until:  # a leader with older code names a long number
                    reason = str(error).replace(str(version), version_text(version))
                    raise RefusedError(reason) from error
            await asyncio.sleep(RETRY_DELAY)


def _guarded(call: Call[Any], holding: HeldLock | None) -> Call[Any]:
    """Wrap a command so that it applies only while the lock is held, if one is given."""
    if holding is None:
        return call
    try:
        return Objects.guarded.call(holding.lock, holding.fencing_token, call.payload)
    except AttributeError:
        raise MisuseError(
            "`holding` takes what `async with cluster.lock(name) as held` returns, not "
            f"{holding!r:.100}"
        ) from None

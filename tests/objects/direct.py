"""Real clients that call the real `Objects` without a node, so that single commands can fail.

Time is virtual, and the log's clock stands still, so the log never expires a lease.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict, deque
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import AbstractAsyncContextManager, aclosing
from functools import partial
from random import Random
from typing import Any

import pytest
from msgspec.msgpack import decode

from paxos import Quorums
from paxos.objects import ObjectCluster, UnknownOutcomeError
from paxos.objects.combined import MARK
from paxos.objects.machine import Objects
from paxos.runtime import Address, Cluster
from paxos.state_machine.application import Call
from paxos.testing import run_in_virtual_time
from runtime.event_loop import other_tasks

SETTINGS = Cluster("shop", {"A": Address("127.0.0.1", 1)}, Quorums.majority("A"), is_log=True)
"""Only its limits are used."""

LATENCY = 0.001
TOO_LONG = 60
"""The virtual seconds after which a test fails."""

Send = Callable[[], Awaitable[bytes]]
Fault = Callable[[Send, float], Awaitable[bytes]]
"""Replaces the sending of a command. It also gets the command's timeout."""


class DirectLog:
    """The state that all clients share."""

    def __init__(self) -> None:
        self.objects = Objects()
        self.objects.active_version = Objects.version
        self.changed = asyncio.Event()

    async def apply(self, command: bytes) -> bytes:
        await asyncio.sleep(LATENCY)
        self.changed.set()
        self.changed = asyncio.Event()
        return self.objects.apply(command)


class DirectClient:
    """Stands in for a `LogClient`. Commands are named as in `Objects`."""

    def __init__(self, log: DirectLog, name: str) -> None:
        self.log = log
        self.rng = Random(name)
        self.sent: list[str] = []
        self.activations: list[tuple[int, float]] = []
        """Each version that was requested, with the timeout."""

        self._planned = defaultdict[str, deque[Fault]](deque)

    # Faults.

    def fail(self, name: str, error: Exception, *, times: int = 1000) -> None:
        """Raise this error instead of sending the command."""

        async def fail(_send: Send, _timeout: float) -> bytes:
            raise error

        self._planned[name] += [fail] * times

    def lose_reply(self, name: str) -> None:
        """Apply the command once, but report that its outcome is unknown."""

        async def lose_reply(send: Send, _timeout: float) -> bytes:
            await send()
            raise UnknownOutcomeError("no reply")

        self._planned[name].append(lose_reply)

    def time_out(self, name: str) -> None:
        """Leave the command unanswered until its timeout."""

        async def time_out(_send: Send, timeout: float) -> bytes:
            await asyncio.sleep(timeout)
            raise UnknownOutcomeError("no reply")

        self._planned[name] += [time_out] * 1000

    def delay(self, name: str, seconds: float) -> None:
        """Send the command late, whatever its timeout."""

        async def delay(send: Send, _timeout: float) -> bytes:
            await asyncio.sleep(seconds)
            return await send()

        self._planned[name] += [delay] * 1000

    def heal(self) -> None:
        """Let all further commands pass."""
        self._planned.clear()

    # The methods of `LogClient`.

    def check_loop(self) -> None:
        """Accept any event loop."""

    async def submit(self, command: bytes, timeout: float, _priority: object = None) -> bytes:
        assert timeout >= 0
        payload = command.removeprefix(MARK)
        name = decode(payload)[0]
        self.sent.append(name)
        send = partial(self.log.apply, payload)
        if not self._planned[name]:
            return await send()
        fault = self._planned[name].popleft()
        return await fault(send, timeout)

    async def call(self, call: Call[Any], *, timeout: float = 10) -> Any:
        return call.decode(await self.submit(call.payload, timeout))

    async def query(self, query: bytes, **_: object) -> bytes:
        await asyncio.sleep(LATENCY)
        return self.log.objects.query(query.removeprefix(MARK))

    async def ask_when_changed(self, query: bytes, known: bytes | None, **_: object) -> bytes:
        while (result := await self.query(query)) == known:
            await self.log.changed.wait()
        return result

    async def activate_version(self, version: int, *, timeout: float = 10) -> None:
        self.activations.append((version, timeout))


class DirectCluster(ObjectCluster):
    """One client's view of the objects."""

    client: Any

    def __init__(self, log: DirectLog, name: str, session_ttl: float = 10) -> None:
        super().__init__(SETTINGS, DirectClient(log, name), session_ttl=session_ttl)

    @property
    def now(self) -> float:
        return asyncio.get_running_loop().time()

    def connect(
        self, name: str, *, session_ttl: float = 10
    ) -> AbstractAsyncContextManager[DirectCluster]:
        """Return a context manager for another client."""
        return aclosing(DirectCluster(self.client.log, name, session_ttl))

    async def aclose(self) -> None:
        await self.close()


def without_nodes(test: Callable[[DirectCluster], Coroutine[Any, Any, None]]) -> Callable[[], None]:
    """Give a test a `DirectCluster`, and check that no callback fails and no task remains."""

    async def main() -> None:
        errors: list[object] = []
        asyncio.get_running_loop().set_exception_handler(lambda _, error: errors.append(error))
        async with asyncio.timeout(TOO_LONG), aclosing(DirectCluster(DirectLog(), "test")) as local:
            await test(local)
        assert other_tasks() == set()
        assert errors == []

    def run() -> None:
        run_in_virtual_time(main())

    run.__name__ = test.__name__
    run.__doc__ = test.__doc__
    return run


def logged(caplog: pytest.LogCaptureFixture) -> list[str]:
    """Return the messages that the objects have logged."""
    return [record.getMessage() for record in caplog.records if record.name == "paxos.objects"]

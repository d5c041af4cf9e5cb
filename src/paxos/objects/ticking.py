"""The log's own time: one node measures how much passes, and says so in a command.

Only the leader ticks, and only while somebody has a lease. Without a leader, no time passes.

The leader also lets a log with objects take up their newest version, once all nodes know it.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, Final

from paxos.engine.events import Called
from paxos.engine.rpc import AskToActivate, LogReply, Submit
from paxos.errors import MisuseError, PaxosError
from paxos.heartbeat import NEVER
from paxos.objects.combined import MARK, Combined
from paxos.objects.machine import Objects
from paxos.state_machine._typed.schemas import version_of
from paxos.state_machine.application import Call
from paxos.state_machine.sessions import ClientRequest, encode_request

if TYPE_CHECKING:
    from paxos.runtime.log_server import LogServer

TICK: Final = 0.5
"""Seconds between two ticks."""

BUSY_TICK: Final = 0.01
"""Seconds between two ticks while they have keys of ended leases to remove."""

TIMEOUT: Final = 5.0
"""Seconds until a tick without an answer is repeated."""


class Ticker:
    """Measures, by one node's clock, for how long the log's time has stood still."""

    def __init__(self) -> None:
        self._seen = -1
        self._since = 0.0

    def due(self, objects: Objects, now: float) -> Call[None] | None:
        """Return the next tick, or None if it is too early. `now` is in seconds, monotonic.

        Time before this node has seen the last tick does not count. So the log's time is not faster
        than the fastest clock of a node, however many nodes tick.
        """
        if objects.now != self._seen:
            self._seen, self._since = objects.now, now
        passed = now - self._since
        if passed < interval(objects) or not (objects.leases or objects.ended):
            return None
        return Objects.tick.call(self._seen, int(passed * 1000))


def interval(objects: Objects) -> float:
    """Return the seconds between two ticks."""
    return BUSY_TICK if objects.ended else TICK


@asynccontextmanager
async def ticking(server: LogServer) -> AsyncGenerator[None]:
    """Let the log's time pass while this node leads. `join` does it.

    If no node did, a program that dies would keep its locks for ever.
    """
    machine = server.replica.machine
    if not isinstance(machine, Combined):
        raise MisuseError("this node has no objects: give `serve_log` what `with_objects` returns")
    running = asyncio.create_task(_Clock(server).run())
    try:
        yield
    finally:
        running.cancel()
        await asyncio.wait([running])


class _Clock:
    """The ticker of a running node. To its service, it looks like a client."""

    def __init__(self, server: LogServer) -> None:
        self._server = server
        self._ticker = Ticker()
        self._next_at = -NEVER

    async def run(self) -> None:
        while True:
            await asyncio.sleep(interval(self._machine.objects) / 2)
            now = asyncio.get_running_loop().time()
            with suppress(PaxosError):  # the program hears what has ended the node
                if self._server.leads and self._is_outdated:
                    version = version_of(Objects.version, 1)
                    self._server.world.feed_soon(Called(self, AskToActivate(0, version)))
                call = self._due()
                if call is not None and now >= self._next_at and self._server.leads:
                    self._next_at = now + TIMEOUT
                    request = encode_request(ClientRequest(None, 0, 0, MARK + call.payload))
                    self._server.world.feed_soon(Called(self, Submit(0, request)))

    def reply(self, _: LogReply) -> None:
        """Look at the time again, because what passes from now on counts."""
        self._next_at = -NEVER
        self._due()

    @property
    def _machine(self) -> Combined:
        machine = self._server.replica.machine  # another one after a snapshot
        assert isinstance(machine, Combined)  # noqa: S101 - checked at the start
        return machine

    @property
    def _is_outdated(self) -> bool:
        """Whether the log has objects of an earlier version. The leader knows if all nodes do."""
        machine = self._machine
        return machine.has_objects and machine.objects.active_version < Objects.version

    def _due(self) -> Call[None] | None:
        return self._ticker.due(self._machine.objects, asyncio.get_running_loop().time())

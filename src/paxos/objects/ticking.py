"""The log's clock: the leader measures elapsed time, and records it with `tick` commands.

The leader ticks only while a lease exists. Without a leader, log time stops. The leader also
activates the newest version of objects once all nodes support it.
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
"""Seconds between two ticks while keys of ended leases remain to be removed."""

TIMEOUT: Final = 5.0
"""Seconds until a tick without a reply is retried."""


class Ticker:
    """Measures, by one node's clock, how long ago the log time last advanced."""

    def __init__(self) -> None:
        self._seen = -1
        self._since = 0.0

    def due(self, objects: Objects, now: float) -> Call[None] | None:
        """Return the next tick, or None if it is too early. `now` is in monotonic seconds.

        Time counts only from when this node saw the last tick. So log time never runs faster than
        the fastest node clock, no matter how many nodes tick.
        """
        if objects.now != self._seen:
            self._seen, self._since = objects.now, now
        elapsed = now - self._since
        if elapsed < interval(objects) or not (objects.leases or objects.ended):
            return None
        return Objects.tick.call(self._seen, int(elapsed * 1000))


def interval(objects: Objects) -> float:
    """Return the seconds between two ticks."""
    return BUSY_TICK if objects.ended else TICK


@asynccontextmanager
async def ticking(server: LogServer) -> AsyncGenerator[None]:
    """Advance the clock that expires leases, whenever this node is the leader.

    `join` does this for you. If you serve objects from `serve_log`, run every node inside this
    context manager. Otherwise, a crashed client keeps its locks forever.

    Args:
        server: A node whose state machine comes from `with_objects`.

    Raises:
        MisuseError: The node has no objects.
    """
    machine = server.replica.machine
    if not isinstance(machine, Combined):
        raise MisuseError("this node has no objects: pass `with_objects(...)` to `serve_log`")
    running = asyncio.create_task(_Clock(server).run())
    try:
        yield
    finally:
        running.cancel()
        await asyncio.wait([running])


class _Clock:
    """The ticker of a running node.

    It feeds calls to the service directly. Unlike `server.client()`, that needs no session, and
    still works when the node has reached its connection limit.
    """

    def __init__(self, server: LogServer) -> None:
        self._server = server
        self._ticker = Ticker()
        self._next_at = -NEVER

    async def run(self) -> None:
        while True:
            await asyncio.sleep(interval(self._machine.objects) / 2)
            now = asyncio.get_running_loop().time()
            with suppress(PaxosError):  # the node reports its own failure
                if self._server.leads and self._is_outdated:
                    version = version_of(Objects.version, 1)
                    self._server.world.feed_soon(Called(self, AskToActivate(0, version)))
                call = self._due()
                if call is not None and now >= self._next_at and self._server.leads:
                    self._next_at = now + TIMEOUT
                    request = encode_request(ClientRequest(None, 0, 0, MARK + call.payload))
                    self._server.world.feed_soon(Called(self, Submit(0, request)))

    def reply(self, _: LogReply) -> None:
        """Restart the measurement, because the tick has been applied."""
        self._next_at = -NEVER
        self._due()

    @property
    def _machine(self) -> Combined:
        machine = self._server.replica.machine  # loading a snapshot replaces it
        assert isinstance(machine, Combined)  # noqa: S101 - checked at the start
        return machine

    @property
    def _is_outdated(self) -> bool:
        """Whether the log runs an earlier version of objects."""
        machine = self._machine
        return machine.has_objects and machine.objects.active_version < Objects.version

    def _due(self) -> Call[None] | None:
        return self._ticker.due(self._machine.objects, asyncio.get_running_loop().time())

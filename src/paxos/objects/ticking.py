"""The log's clock: the leader measures elapsed time, and records it with `tick` commands.

The leader ticks only while a timer is set, and rarely while the next deadline is far away. Without
a leader, log time stops. The leader also activates the newest version of objects once all nodes
support it.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress
from math import floor
from typing import TYPE_CHECKING, Any, Final

from paxos.engine.events import Called
from paxos.engine.rpc import AskToActivate, LogReply, Submit
from paxos.errors import MisuseError, PaxosError
from paxos.heartbeat import NEVER
from paxos.objects._machine.leases import BOUNDED, LONGEST_TICK
from paxos.objects.combined import MARK, Combined
from paxos.objects.machine import Objects
from paxos.state_machine._typed.schemas import version_of
from paxos.state_machine.application import Call
from paxos.state_machine.sessions import ClientRequest, encode_request

if TYPE_CHECKING:
    from paxos.runtime.log_server import LogServer

TICK: Final = 0.5
"""Seconds between two ticks while a timer is about to start or to fire."""

RARE_TICK: Final = 10.0
"""Seconds between two ticks while the next deadline is far away. A restart can lose this much."""

BUSY_TICK: Final = 0.002
"""Seconds between two ticks while there is a backlog of timers or expired keys.

Only one tick is in flight at a time, so other commands still get their turn.
"""

TIMEOUT: Final = 5.0
"""Seconds until a tick without a reply is retried."""


class Ticker:
    """Measures, by one node's clock, how long ago the log time last advanced."""

    def __init__(self) -> None:
        self._seen = -1
        self._since = 0
        """The time of this node, in milliseconds, that corresponds to the log time `_seen`."""

        self._sent: dict[tuple[int, int, int] | None, int] = {}
        """The latest tick that this node has submitted, and when it was measured."""

        self._retry_at = -NEVER

    def poll(self, objects: Objects, now: float, *, leads: bool) -> Submit | None:
        """Return the request for a tick, if one is due and none is in flight."""
        self.elapsed(objects, now)
        call = self.due(objects, now) if leads and now >= self._retry_at else None
        if call is None:
            return None
        self._retry_at = now + TIMEOUT
        return Submit(0, encode_request(ClientRequest(None, 0, 0, MARK + call.payload)))

    def answered(self, objects: Objects, now: float) -> None:
        """Allow the next tick. Before version 3, its time counts from now."""
        self._retry_at = -NEVER
        self.elapsed(objects, now)

    def elapsed(self, objects: Objects, now: float) -> int:
        """Return the milliseconds since the last tick. `now` is in monotonic seconds.

        Time counts from when this node measured the last tick, so that none is lost while a tick is
        committed. After another node's tick, it counts from when this node saw it. So log time
        never runs faster than the fastest node clock, no matter how many nodes tick.
        """
        clock = floor(now * 1000)
        if objects.now != self._seen:
            self._seen, self._since = objects.now, self._sent.get(objects.last_tick, clock + 1)
        objects.uncounted = {self._seen: max(0, clock - self._since)}  # for `ttl`
        return clock - self._since

    def due(self, objects: Objects, now: float) -> Call[Any] | None:
        """Return a tick to submit, or None if it is too early."""
        elapsed = self.elapsed(objects, now)
        if elapsed < interval(objects) * 1000:
            return None
        # A leader that was paused must not expire the leases that nobody could renew meanwhile.
        passed = min(elapsed, int((_lull(objects) - TICK) * 1000) + LONGEST_TICK)
        if objects.active_version < BOUNDED:
            return Objects.tick.call(self._seen, passed)
        self._sent = {(self._seen, passed, objects.timers_set): self._since + elapsed}
        return Objects.elapse.call(self._seen, passed, objects.timers_set)


def interval(objects: Objects) -> float:
    """Return the seconds between two ticks."""
    is_due = bool(objects.schedule) and objects.schedule[0] <= objects.now
    if is_due or objects.ended or len(objects.starting) > objects.max_removed:
        return BUSY_TICK
    if objects.starting or (objects.leases and objects.last_tick is None):
        return TICK
    return _lull(objects) if objects.schedule else NEVER


def _lull(objects: Objects) -> float:
    """Return the tick interval for running timers: a tenth of the time to the next deadline."""
    left = (objects.schedule[0] - objects.now) / 1000 if objects.schedule else 0.0
    return min(max(TICK, left / 10), RARE_TICK)


@asynccontextmanager
async def ticking(server: LogServer) -> AsyncGenerator[Ticker]:
    """Advance the clock that expires leases and keys, whenever this node is the leader.

    `join` does this for you. If you serve objects from `serve_log`, run every node inside this
    context manager. Otherwise, a crashed client keeps its locks forever, and no key expires.

    Args:
        server: A node whose state machine comes from `with_objects`.

    Raises:
        MisuseError: The node has no objects.
    """
    machine = server.replica.machine
    if not isinstance(machine, Combined):
        raise MisuseError("this node has no objects: pass `with_objects(...)` to `serve_log`")
    ticker = Ticker()
    running = asyncio.create_task(_Clock(server, ticker).run())
    try:
        yield ticker
    finally:
        running.cancel()
        await asyncio.wait([running])


class _Clock:
    """The ticker of a running node.

    It feeds calls to the service directly. Unlike `server.client()`, that needs no session, and
    still works when the node has reached its connection limit.
    """

    def __init__(self, server: LogServer, ticker: Ticker) -> None:
        self._server = server
        self._ticker = ticker

    async def run(self) -> None:
        while True:
            await asyncio.sleep(min(interval(self._machine.objects), TICK / 2))
            now, machine = asyncio.get_running_loop().time(), self._machine
            is_outdated = machine.has_objects and machine.objects.active_version < Objects.version
            with suppress(PaxosError):  # the node reports its own failure
                if self._server.leads and is_outdated:
                    version = version_of(Objects.version, 1)
                    self._server.world.feed_soon(Called(self, AskToActivate(0, version)))
                if tick := self._ticker.poll(machine.objects, now, leads=self._server.leads):
                    self._server.world.feed_soon(Called(self, tick))

    def reply(self, _: LogReply) -> None:
        """Pass the reply to a tick on to the ticker."""
        self._ticker.answered(self._machine.objects, asyncio.get_running_loop().time())

    @property
    def _machine(self) -> Combined:
        machine = self._server.replica.machine  # loading a snapshot replaces it
        assert isinstance(machine, Combined)  # noqa: S101 - checked at the start
        return machine

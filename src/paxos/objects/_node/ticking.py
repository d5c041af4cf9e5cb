"""The log's clock: the leader measures elapsed time, and records it with ticks: `elapse` commands.

The leader ticks only while a timer is set, and rarely while the next deadline is far away. It also
ticks at each deadline. Without a leader, log time stops. Each tick also has the members' wall
clocks, by which all timers but leases make up for that.
"""

from __future__ import annotations  # for `inspect.signature`, as a type is not imported

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from itertools import islice
from math import floor
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias

from paxos._engine.events import Called
from paxos._engine.leadership.wall_clocks import MAX_RECORD_AGE, MajorityClock, Reading
from paxos._wire.rpc import LogReply, Submit
from paxos.errors import MisuseError
from paxos.objects._machine.epochs import TOLERANCE
from paxos.objects._machine.local_clock import LocalClock
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.state import SAFE_DEFAULTS, Wait
from paxos.objects._machine.timers import LEASE, LONGEST_TICK, RESOLUTION, waited_for
from paxos.state_machine._calls.combined import Combined
from paxos.state_machine._calls.sessions import ClientRequest, encode_request
from paxos.state_machine._classes.application import Call
from paxos.state_machine._types.versions import OBJECTS_MARK
from paxos.timing import NEVER

if TYPE_CHECKING:
    from paxos.runtime._server.log_server import LogServer

TICK: Final = 0.5
"""Seconds between two ticks while a timer is about to start or to fire."""

RARE_TICK: Final = 10.0
"""Seconds between two ticks while the next deadline is far away. A lease can gain this much."""

BUSY_TICK: Final = 0.002
"""Seconds between two ticks while there is a backlog of timers or expired keys.

Only one tick is in flight at a time, so other commands still get their turn.
"""

TIMEOUT: Final = 5.0
"""Seconds until a tick without a reply is retried."""

SAMPLE_INTERVAL: Final = 0.02
"""The minimum seconds between two looks at new timers. A timer can be this much later."""

MAX_SAMPLES: Final = 64
"""How many samples a ticker keeps. Beyond that, it merges the latest ones."""


_TickID: TypeAlias = tuple[tuple[int, int, int] | None, tuple[Wait, ...]]
"""All the arguments of a tick, as `last_tick` and `last_waits` record them."""


class _Sample(NamedTuple):
    """New timers that a node has seen. Times are milliseconds on that node's clock."""

    timers_set: int
    seen_at: int
    due_at: int
    """When the first of these timers has to fire."""


class Ticker:
    """Measures, by one node's clock, how long ago the log time last advanced."""

    def __init__(self, clocks: MajorityClock | None = None) -> None:
        self._clocks = clocks
        self._seen = -1
        self._since = 0
        """The time of this node, in milliseconds, that corresponds to the log time `_seen`."""

        self._sent: dict[_TickID, int] = {}
        """The latest tick that this node has submitted, and when it was measured."""

        self._retry_at = -NEVER
        self._sampled = 0
        """The number of the latest timer that this node has seen."""

        self._samples: list[_Sample] = []
        """When this node saw the timers that have not started, oldest first."""

    def poll(self, objects: Objects, now: float, *, leads: bool) -> Submit | None:
        """Return the request for a tick, if one is due and none is in flight."""
        self.elapsed(objects, now)
        if not leads or now < self._retry_at:
            return None
        call = self.due(objects, now)
        if call is None:
            return None
        self._retry_at = now + TIMEOUT
        return Submit(0, encode_request(ClientRequest(None, 0, 0, OBJECTS_MARK + call.payload)))

    def answered(self, objects: Objects, now: float) -> None:
        """Allow the next tick."""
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
            self._seen = objects.now
            self._since = self._sent.get((objects.last_tick, objects.last_waits), clock + 1)
        self._drop_samples(objects)
        self._sample(objects, clock + 1)
        return clock - self._since

    def waits(self, now: float) -> list[Wait]:
        """Return how long the timers that have not started have been waiting for a tick."""
        clock = floor(now * 1000)
        return [(sample.timers_set, max(0, clock - sample.seen_at)) for sample in self._samples]

    def pause(self, objects: Objects, now: float, *, leads: bool) -> float:
        """Return the seconds until the next `poll`."""
        self.elapsed(objects, now)
        pause = min(interval(objects), TICK / 2)
        if leads:  # if ticks fail, the time since the deadline serves as a backoff
            pause = min(pause, abs(self._next_deadline(objects) / 1000 - now))
        return max(pause, BUSY_TICK)

    def due(self, objects: Objects, now: float) -> Call[Any] | None:
        """Return a tick to submit, or None if it is too early."""
        elapsed_ms = self.elapsed(objects, now)
        at_deadline = elapsed_ms > 0 and self._since + elapsed_ms >= self._next_deadline(objects)
        is_urgent = at_deadline or (elapsed_ms > 0 and self._is_out_of_step(objects, now))
        if elapsed_ms < interval(objects) * 1000 and not is_urgent:
            return None
        # A leader that was paused must not expire the leases that nobody could renew meanwhile.
        max_advance_ms = int((_lull(objects) - TICK) * 1000) + LONGEST_TICK
        advance_ms = min(elapsed_ms, max_advance_ms)
        # The log time that this tick starts from, its length, and the number of the newest timer.
        tick = self._seen, advance_ms, objects.timers_set
        waits = self.waits(now)
        # If this tick is applied, `elapsed` counts from when it was measured, which is now.
        self._sent = {(tick, tuple(waits)): self._since + elapsed_ms}
        reading = self._read_clocks(objects)
        if objects.epochs or reading is not None:
            return Objects.elapse_at.call(*tick, waits, reading)
        if waits:
            return Objects.elapse_after.call(*tick, waits)
        return Objects.elapse.call(*tick)

    def _read_clocks(self, objects: Objects) -> Reading | None:
        if self._clocks is None or objects.active_version < SAFE_DEFAULTS:
            return None
        return self._clocks.read()

    def _is_out_of_step(self, objects: Objects, now: float) -> bool:
        """Whether timers have missed time, or the clocks were corrected, since the last tick."""
        if not objects.timers_of and not objects.calls:
            return False
        reading = self._read_clocks(objects)
        if reading is None:
            return False
        elapsed_ms = self.elapsed(objects, now)
        for epoch in objects.epochs.values():
            change = epoch.missed(reading) - epoch.gap
            if not epoch.latest or not -TOLERANCE <= change <= elapsed_ms + TOLERANCE:
                return True
        return not objects.epochs

    def _next_deadline(self, objects: Objects) -> float:
        """Return when the next timer has to fire, in milliseconds on this node's clock."""
        deadlines: list[float] = [sample.due_at for sample in self._samples]
        if objects.schedule:
            deadlines.append(self._since + until_due(objects))
        return min(deadlines, default=NEVER)

    def _sample(self, objects: Objects, clock: int) -> None:
        """Record the time at which this node first sees new timers."""
        # `starting` has the timers whose countdown has not started. `max_removed` bounds the work.
        newest_timers = islice(reversed(objects.starting.items()), objects.max_removed)
        delays: list[int] = []
        for (kind, _, _), (timer_number, delay) in newest_timers:
            if timer_number <= self._sampled:
                break
            if kind != LEASE:
                delays.append(delay)
        self._sampled = objects.timers_set
        if not delays:
            return
        due_at = clock + min(delays) + RESOLUTION
        if len(self._samples) == MAX_SAMPLES:  # merge with the latest sample
            due_at = min(due_at, self._samples.pop().due_at)
        self._samples.append(_Sample(objects.timers_set, clock, due_at))

    def _drop_samples(self, objects: Objects) -> None:
        """Forget the samples whose timers have all started, or were cancelled."""
        if self._samples:
            oldest, _ = next(iter(objects.starting.values()), (NEVER, 0))
            self._samples = [sample for sample in self._samples if sample.timers_set >= oldest]


def interval(objects: Objects) -> float:
    """Return the seconds between two ticks."""
    is_due = until_due(objects) <= 0
    has_backlog = objects.ended or objects.ending or objects.deleted or objects.is_releasing()
    if is_due or has_backlog or len(objects.starting) > objects.max_removed:
        return BUSY_TICK
    if objects.starting or (objects.leases and objects.last_tick is None):
        return TICK
    return _lull(objects) if objects.deadlines else NEVER


def until_due(objects: Objects) -> float:
    """Return the milliseconds from the last tick to the earliest bucket."""
    return min(map(objects.due_in, objects.first_buckets()), default=NEVER)


def _lull(objects: Objects) -> float:
    """Return the tick interval for running timers: a tenth of the time to the next deadline."""
    left = until_due(objects) / 1000 if objects.deadlines else 0.0
    return min(max(TICK, left / 10), RARE_TICK)


def start_clock(server: LogServer) -> Callable[[], None]:
    """Advance the clock whenever this node leads. Return a function that stops it."""
    return _Clock(server).stop


@asynccontextmanager
async def ticking(server: LogServer) -> AsyncGenerator[None]:
    """Check that a node has shared objects. Their clock runs with or without this block.

    Args:
        server: A node whose state machine comes from `with_objects`.

    Raises:
        MisuseError: The node has no objects.
    """
    if not isinstance(server.replica.machine, Combined):
        raise MisuseError("this node has no objects: pass `with_objects(...)` to `serve_log`")
    yield


class _Clock(LocalClock):
    """The ticker of a running node.

    It feeds calls to the service directly. Unlike `server.client()`, that needs no session, and
    still works when the node has reached its connection limit.
    """

    def __init__(self, server: LogServer) -> None:
        self._server = server
        self._clocks = server._majority_clock  # pyright: ignore[reportPrivateUsage] - an attribute would be public
        self._ticker = Ticker(self._clocks)
        self._loop = asyncio.get_running_loop()
        self._next_sample: asyncio.TimerHandle | None = None
        self._sampled_at = -NEVER
        self._is_stopped = False
        self._objects.local_clock = self
        self._poll_in(TICK / 2)

    def stop(self) -> None:
        """Send no more ticks."""
        self._is_stopped = True
        self._objects.local_clock = LocalClock()
        self._next_poll.cancel()
        if self._next_sample is not None:
            self._next_sample.cancel()

    def on_timer_set(self) -> None:
        if self._next_sample is None:
            delay = max(0.0, self._sampled_at + SAMPLE_INTERVAL - self._loop.time())
            self._next_sample = self._loop.call_later(delay, self._sample)

    def reading(self) -> Reading | None:
        reading = self._clocks.estimate()
        if reading is None:
            return None
        # Stay behind what commands see, so that none finds a key that a query has missed.
        reached, limit = reading
        return reached - MAX_RECORD_AGE, limit

    def since_tick(self) -> int:
        return max(0, self._ticker.elapsed(self._objects, self._loop.time()))

    def since_set(self, number: int) -> int:
        return waited_for(number, self._ticker.waits(self._loop.time()))

    def reply(self, _: LogReply) -> None:
        """Pass the reply to a tick on to the ticker."""
        self._ticker.answered(self._objects, self._loop.time())
        self._poll_sooner()

    def _sample(self) -> None:
        self._next_sample = None
        self._sampled_at = self._loop.time()
        self._poll_sooner()

    def _poll(self) -> None:
        self._objects.local_clock = self
        self._poll_in(TICK / 2)
        tick = self._ticker.poll(self._objects, self._loop.time(), leads=self._leads)
        if tick is not None:
            self._server.world.feed_soon(Called(self, tick))
        self._poll_sooner()

    def _poll_sooner(self) -> None:
        """Bring the next poll forward, if a timer needs that."""
        if self._is_stopped:
            return
        now = self._loop.time()
        pause = self._ticker.pause(self._objects, now, leads=self._leads)
        if now + pause < self._poll_at:
            self._next_poll.cancel()
            self._poll_in(pause)

    def _poll_in(self, pause: float) -> None:
        self._poll_at = self._loop.time() + pause
        self._next_poll = self._loop.call_later(pause, self._poll)

    @property
    def _leads(self) -> bool:
        return not self._server.world.is_closed and self._server.leads  # a failed node raises

    @property
    def _objects(self) -> Objects:
        machine = self._server.replica.machine  # loading a snapshot replaces it
        assert isinstance(machine, Combined)  # noqa: S101 - only such a machine starts a clock
        objects: Objects = machine.objects
        return objects

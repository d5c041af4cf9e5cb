"""The timer index: everything that happens after a delay in log time, such as a lease's expiry.

A timer never fires early. Log time is constant between ticks, so a countdown cannot start from the
log time of the command that sets the timer. It starts at the first tick that was *measured* after
that command was applied. That tick also says how long the timer has been waiting for it, and that
time counts.
"""

from bisect import bisect_left, insort
from itertools import islice
from typing import Final

from paxos.objects._machine.epochs import MAX_LOG_TIME
from paxos.objects._machine.state import (
    LARGEST,
    ObjectState,
    Timer,
    Wait,
)
from paxos.state_machine._classes.application import command, validates_first

LONGEST_TICK: Final = 2000
"""The maximum length of a tick in milliseconds, so a paused node cannot expire all leases."""

RESOLUTION: Final = 20
"""The width of one bucket of the index, in milliseconds."""

MAX_DELAY: Final = 1 << 50
"""The bound on a delay. A deadline beyond 64 bits would fail every tick."""

LEASE: Final = "lease"
KEY: Final = "key"
CALL: Final = "call"


class TimerStore(ObjectState):
    """Advances the log time, and finds the timers that are due. `lifecycle` handles them.

    Only ticks advance it, so all nodes expire a lease at the same position in the log.
    """

    @validates_first(since=5)
    @command(since=3)
    def elapse(self, seen: int, passed: int, timers_set: int) -> bool:
        """Advance the log time, or return False if it has advanced since the caller saw it.

        `seen` is the log time that the caller saw, and `passed` is how much to add to it. So log
        time never runs faster than the fastest clock, however many nodes tick.

        This starts the countdowns of the timers up to the number `timers_set`, and fires those that
        are due. It handles at most `max_removed` of each, and leaves the rest to later ticks.
        """
        if not self._may_advance(seen, passed):
            return False
        self.now = seen + passed
        self._update_epochs(timers_set)
        self.last_tick = seen, passed, timers_set
        self.last_waits = ()
        self._free_timers()
        for timer, (_, delay) in self._next_to_start(timers_set):
            self._start_countdown(timer, delay)
        self._hold_or_release_timers()
        due = list(islice(self._due_timers(), self.max_removed))
        for timer in due:
            self._cancel_timer(timer)
        self._fire(due)
        return True

    @validates_first(since=5)
    @command(since=4)
    def elapse_after(self, seen: int, passed: int, timers_set: int, waits: list[Wait]) -> bool:
        """Like `elapse`, but count the time that timers have waited for this tick.

        Leases are excluded, because their clients rely on the margin.
        """
        if not self._may_advance(seen, passed):
            return False
        for timer, (number, delay) in self._next_to_start(timers_set):
            if timer[0] != LEASE:
                waited = self._time_waited(number, waits, passed)
                self.starting[timer] = number, delay - waited
        self.elapse(seen, passed, timers_set)
        self.last_waits = tuple(waits)
        return True

    def _may_advance(self, seen: int, passed: int) -> bool:
        if seen + passed > (MAX_LOG_TIME if self.epochs else LARGEST):
            return False  # nothing else checks that the deadlines fit into a snapshot
        return seen == self.now and passed > 0

    def _next_to_start(self, timers_set: int) -> list[tuple[Timer, tuple[int, int]]]:
        """Return the entries of `starting` that the next tick handles."""
        entries: list[tuple[Timer, tuple[int, int]]] = []
        for timer, (number, delay) in islice(self.starting.items(), self.max_removed):
            if number > timers_set:
                break
            entries.append((timer, (number, delay)))
        return entries

    def _start_countdown(self, timer: Timer, delay: int) -> None:
        deadline = self._start_time(timer) + delay
        del self.starting[timer]
        self._index_timer(timer, deadline)

    def _index_timer(self, timer: Timer, deadline: int) -> None:
        self.deadlines[timer] = deadline
        fires_at = self._bucket_of(timer)
        if fires_at not in self.buckets:
            insort(self.schedule, fires_at)
            self.buckets[fires_at] = {}
        self.buckets[fires_at][timer] = None

    def _bucket_of(self, timer: Timer) -> int:
        """Round a deadline up to its bucket, by at least 1 ms to absorb the ticker's rounding."""
        deadline = self.deadlines[timer]
        return deadline - deadline % RESOLUTION + RESOLUTION

    def _set_timer(self, timer: Timer, delay: int) -> None:
        """Set or reset a timer to fire after at least `delay` milliseconds."""
        delay = min(max(delay, 0), MAX_DELAY)
        self._cancel_timer(timer)
        self.timers_set += 1
        self.starting[timer] = self.timers_set, delay
        kind, name, key = timer
        if kind != LEASE:
            if kind != CALL:  # its name is that of an attribute, not of an object
                self.timers_of.setdefault(name, {})[kind, key] = self.timers_set
            self.local_clock.on_timer_set()

    def _cancel_timer(self, timer: Timer) -> None:
        """Cancel a timer, if it is set."""
        if timer in self.starting:
            del self.starting[timer]
        elif timer in self.deadlines:
            self._stop_countdown(timer)
        else:
            return
        kind, name, key = timer
        timers = self.timers_of.get(name)
        if timers is not None:
            timers.pop((kind, key), None)
            if not timers:
                del self.timers_of[name]

    def _stop_countdown(self, timer: Timer) -> None:
        if self.held_timers and self._is_held(timer):
            self._drop_held(timer)
            return
        fires_at = self._bucket_of(timer)
        del self.deadlines[timer]
        bucket = self.buckets[fires_at]
        del bucket[timer]
        if not bucket:
            del self.buckets[fires_at]
            del self.schedule[bisect_left(self.schedule, fires_at)]

    def _free_timers(self) -> None:
        """Cancel up to `max_removed` timers of deleted objects."""
        room = self.max_removed
        for name in [*islice(self.deleted, room)]:
            room -= self._free_timers_of(name, room)
            if not room:
                return

    def _free_timers_of(self, name: str, limit: int) -> int:
        """Cancel timers of a deleted object, but none of its successor. Return how many."""
        last = self.deleted[name]
        oldest = islice(self.timers_of.get(name, {}).items(), limit)
        batch = [(kind, name, key) for (kind, key), number in oldest if number <= last]
        for timer in batch:
            self._cancel_timer(timer)
        if len(batch) < limit:
            del self.deleted[name]
        return len(batch)


def timer_of(lease: int) -> Timer:
    return LEASE, str(lease), b""


def waited_for(number: int, waits: list[Wait]) -> int:
    """Return how long the timer with this number has waited. `waits` is sorted by number."""
    place = bisect_left(waits, (number,))
    return waits[place][1] if place < len(waits) else 0

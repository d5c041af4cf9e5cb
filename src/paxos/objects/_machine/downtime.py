"""Makes TTLs, delays and timers count downtime. Leases count only log time.

Before a batch, the leader records the members' clocks. So the log knows when a timer was set, even
if the cluster stops before the next tick. `epochs` has the arithmetic, and `gaps` what happens if
too much time has passed.
"""

from bisect import bisect_left
from collections.abc import Iterator
from itertools import count, islice
from typing import Final

from msgspec.structs import replace

from paxos._engine.leadership.wall_clocks import MAX_RECORD_AGE, Mark, Reading
from paxos.objects._machine.calls import LATEST_TIME
from paxos.objects._machine.epochs import LANE_WIDTH, MAX_LOG_TIME, Epoch, bounds_of, lane_of
from paxos.objects._machine.state import SAFE_DEFAULTS, Timer, Wait
from paxos.objects._machine.timers import LEASE, TimerStore, timer_of, waited_for
from paxos.state_machine._classes.application import command, validates_first

LEASE_LANE: Final = 1
"""It has no epoch. Lane 0 is that of the first epoch, which inherits all earlier timers."""

MAX_EPOCHS: Final = 32
"""Beyond this, timers share the current epoch, and may fire late. Starting ones get as many."""


class DowntimeStore(TimerStore):
    """Keeps the epochs. Until the first reading there are none, so no earlier time counts."""

    @validates_first()
    @command(since=SAFE_DEFAULTS)
    def record_clocks(self, mark: Mark, reading: Reading | None) -> None:
        """Record when the next commands were proposed. By `mark`, a leader knows its record."""
        reading = _if_valid(reading)
        if self._begin_epochs(reading):
            self._close_starting_timers()
            self.clock_mark = mark
            self.clock_reading = reading

    def skip_slot(self) -> None:
        """Forget the recorded clocks, because an empty slot may have lost a newer record."""
        if self.clock_reading is not None:
            self.run_kept(lambda: self.record_clocks((0, 0), None))

    @validates_first()
    @command(since=SAFE_DEFAULTS)
    def elapse_at(
        self,
        seen: int,
        passed: int,
        timers_set: int,
        waits: list[Wait],
        reading: Reading | None,
        unseen: int = 0,
    ) -> bool:
        """Like `elapse_after`, and also count the time that the ticks have missed.

        `reading` is from the same instant as `passed`. A test that jumps ahead gives the length of
        its jump as `unseen`, because the clocks stay behind.
        """
        if not self._may_advance(seen, passed):
            return False
        reading = _if_valid(reading)
        if seen + passed <= MAX_LOG_TIME and self._begin_epochs(reading):
            self._advance_epochs(seen + passed, timers_set, reading, min(max(unseen, 0), passed))
        return self.elapse_after(seen, passed, timers_set, waits)

    def due_in(self, deadline: int) -> int:
        """Return the milliseconds from the last tick to a deadline or a bucket."""
        lane = lane_of(deadline)
        if not self.epochs:
            return deadline - self.now
        if lane in self.epochs:
            return deadline - self.epochs[lane].reached
        return deadline - lane * LANE_WIDTH - self.now

    def first_buckets(self) -> list[int]:
        """Return the earliest bucket of each lane."""
        lanes = LEASE_LANE, *self.epochs
        return [bucket for lane in lanes for bucket in islice(self._buckets_in(lane), 1)]

    # The epochs.

    def _begin_epochs(self, reading: Reading | None) -> bool:
        """At the first reading, move the leases to their lane. Return whether there are epochs."""
        if self.epochs or reading is None or self.now >= MAX_LOG_TIME:
            return bool(self.epochs)
        self.epochs[0] = Epoch(self.now, self.now)
        for timer in map(timer_of, self.leases):
            if timer in self.deadlines:
                deadline = self.deadlines[timer]
                self._stop_countdown(timer)
                self._index_timer(timer, LEASE_LANE * LANE_WIDTH + deadline)
        return True

    def _close_starting_timers(self) -> None:
        """Give an epoch to the timers that were set since the clocks were last recorded."""
        if not self.starting:
            return
        if sum(epoch.last_timer > 0 for epoch in self.epochs.values()) >= MAX_EPOCHS:
            return
        newest, _ = next(reversed(self.starting.values()))
        if self._starting_epoch(newest) is None:
            epoch = self._epoch_of_new_timers()
            self.epochs[lane_of(epoch.time)] = epoch

    def _epoch_of_new_timers(self) -> Epoch:
        reading = self.clock_reading
        if reading is not None:  # the leader used this record for a while
            reading = reading[0] + MAX_RECORD_AGE, reading[1] + MAX_RECORD_AGE
        epoch = self._new_epoch(reading)
        return replace(epoch, last_timer=self.timers_set, is_running=False)

    def _new_epoch(self, reading: Reading | None) -> Epoch:
        lane = next(lane for lane in count(LEASE_LANE + 1) if lane not in self.epochs)
        return self.epochs[self.current_lane].successor(lane * LANE_WIDTH, reading)

    def _starting_epoch(self, number: int) -> Epoch | None:
        """Return the epoch of a timer that has not started, if it has one yet."""
        for epoch in self.epochs.values():
            if number <= epoch.last_timer:
                return epoch
        return None

    def _advance_epochs(
        self, log_time: int, timers_set: int, reading: Reading | None, unseen: int
    ) -> None:
        for lane, before in list(self.epochs.items()):
            epoch = before.advanced(log_time, timers_set, unseen)
            if reading is not None and epoch.is_running:
                epoch = epoch.synchronized(reading)
            self.epochs[lane] = epoch
        current = self.epochs[self.current_lane].adjusted(reading) or self._next_epoch(reading)
        self.current_lane = lane_of(current.time)
        self.epochs[self.current_lane] = current
        for lane in list(self.epochs):
            if lane != self.current_lane and not self._has_timers_in(lane):
                del self.epochs[lane]

    def _next_epoch(self, reading: Reading | None) -> Epoch:
        epoch = self._new_epoch(reading)
        if sum(not other.last_timer for other in self.epochs.values()) < MAX_EPOCHS:
            return epoch
        return replace(epoch, time=self.epochs[self.current_lane].time)

    def _has_timers_in(self, lane: int) -> bool:
        has_bucket = next(self._buckets_in(lane), None) is not None
        return has_bucket or lane in self.held_timers or self._has_starting_timers(lane)

    def _has_starting_timers(self, lane: int) -> bool:
        if not self.starting:
            return False
        oldest, _ = next(iter(self.starting.values()))
        return oldest <= self.epochs[lane].last_timer

    def _buckets_in(self, lane: int) -> Iterator[int]:
        if not self.epochs:  # all timers count only log time
            return iter(self.schedule)
        first, end = bounds_of(lane)
        places = range(bisect_left(self.schedule, first), bisect_left(self.schedule, end))
        return map(self.schedule.__getitem__, places)

    # The steps of a tick.

    def _update_epochs(self, timers_set: int) -> None:
        """Follow a tick that has no reading."""
        if self.epochs and self.epochs[self.current_lane].log_time != self.now:
            self._advance_epochs(self.now, timers_set, reading=None, unseen=0)

    def _time_waited(self, number: int, waits: list[Wait], passed: int) -> int:
        waited = min(waited_for(number, waits), passed)
        epoch = self._starting_epoch(number)
        if epoch is None:
            return waited
        if epoch.fits_into(self.epochs[self.current_lane]):
            return max(waited, age_of(epoch))
        return age_of(epoch)  # it stays in this epoch, which may count that wait later

    def _start_time(self, timer: Timer) -> int:
        if not self.epochs:
            return self.now
        if timer[0] == LEASE:
            return LEASE_LANE * LANE_WIDTH + self.now
        number, _ = self.starting[timer]
        own = self._starting_epoch(number)
        current = self.epochs[self.current_lane]
        # Usually both expect the same time, and the timer's own epoch is no longer needed.
        if own is not None and not own.fits_into(current):
            return own.time
        return current.time

    def _due_timers(self) -> Iterator[Timer]:
        buckets: list[int] = []
        for lane in (LEASE_LANE, *self.epochs):
            if lane == LEASE_LANE or not self.epochs[lane].is_held:
                buckets += islice(self._due_buckets(lane), self.max_removed)
        for bucket in sorted(buckets, key=self.due_in):
            yield from self.buckets[bucket]

    def _due_buckets(self, lane: int) -> Iterator[int]:
        for bucket in self._buckets_in(lane):
            if self.due_in(bucket) > 0:
                return
            yield bucket


def age_of(epoch: Epoch) -> int:
    """Return the time that an epoch other than the first has counted."""
    return epoch.time - lane_of(epoch.time) * LANE_WIDTH


def _if_valid(reading: Reading | None) -> Reading | None:
    if reading is not None and 0 < reading[0] <= reading[1] <= LATEST_TIME:
        return reading
    return None

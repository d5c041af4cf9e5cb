"""A key whose TTL has ended is missing, even if no tick has removed it yet.

After downtime, clients can be faster than the first tick, and many keys take many ticks. A command
goes by the recorded clocks. A query also asks its node, so that it needs no write, and no leader.
"""

from collections import Counter
from collections.abc import Iterator
from itertools import islice

from paxos._engine.leadership.wall_clocks import MAX_RECORD_AGE, Reading
from paxos.objects._machine.downtime import age_of
from paxos.objects._machine.epochs import MAX_GAP, Epoch, lane_of
from paxos.objects._machine.gaps import GapStore
from paxos.objects._machine.state import Timer
from paxos.objects._machine.structs import Stored
from paxos.objects._machine.timers import KEY, LEASE, RESOLUTION


class OverdueStore(GapStore):
    """Finds the timers that are past their deadline."""

    def query(self, query: bytes) -> bytes:
        """Run a query, which may use this node's view of the clocks."""
        operation, arguments = self._queries.decode(query, self.active_version)
        self.local_clock.is_in_query = True
        try:
            return operation.run(self, arguments)
        finally:
            self.local_clock.is_in_query = False

    def count_overdue(self, reading: Reading) -> tuple[Counter[str], int]:
        """Return how many timers of each kind are due at a reading, and their longest gap."""
        kinds = Counter(kind for kind, _, _ in self.due_calls)
        longest_gap = 0
        for timer in (*self.starting, *self.deadlines):
            position = self._position_in_epoch(timer)
            if position is None or self._is_of_deleted_object(timer):
                continue
            epoch, time_left = position
            missed = epoch.missed(reading)
            if time_left < missed:
                kinds[timer[0]] += 1
                if epoch.is_held or missed > epoch.gap + MAX_GAP:
                    longest_gap = max(longest_gap, missed)
        return kinds, longest_gap if longest_gap > MAX_GAP else 0

    def _is_overdue(self, name: str, key: bytes) -> bool:
        position = self._position_in_epoch((KEY, name, key))
        if position is None:
            return False
        epoch, time_left = position
        return time_left < self._missed(epoch)

    def _remove_if_overdue(self, name: str, key: bytes) -> None:
        timer = KEY, name, key
        if not self._is_overdue(name, key) or self._is_held(timer):
            return
        position = self._position_in_epoch(timer)
        assert position is not None  # noqa: S101 - it is overdue
        epoch, _ = position
        if self._missed(epoch) <= MAX_GAP:
            self._cancel_timer(timer)
            self._expire_keys([timer])
            return
        if timer in self.starting:  # the record before this command has given it an epoch
            _, delay = self.starting.pop(timer)
            self._index_timer(timer, epoch.time - age_of(epoch) + delay)
        self._hold(timer)

    def _forget_hidden(self, name: str, key: bytes) -> None:
        if self._is_held((KEY, name, key)):
            self._cancel_timer((KEY, name, key))

    def _without_overdue(
        self, name: str, entries: list[tuple[bytes, bytes]]
    ) -> list[tuple[bytes, bytes]]:
        if next(self._overdue_candidates(), None) is None:
            return entries
        return [(key, value) for key, value in entries if not self._is_overdue(name, key)]

    def _count_overdue_keys(self, stored: Stored, name: str) -> int:
        """Visit the object's own timers, unless they are more than the backlog of all objects."""
        timers = self.timers_of[name]
        backlog = islice(self._overdue_candidates(), len(timers), None)
        if next(backlog, None) is None:
            return self._overdue_by_object()[name]
        return sum(key in stored.entries and self._is_overdue(name, key) for _, key in timers)

    def _overdue_by_object(self) -> Counter[str]:
        counts = Counter[str]()
        for kind, name, key in self._overdue_candidates():
            stored = self.objects.get(name)
            if kind == KEY and stored is not None and key in stored.entries:
                counts[name] += 1
        return counts

    def _overdue_candidates(self) -> Iterator[Timer]:
        """Yield the overdue timers. There are none, unless ticks have a backlog."""
        for lane, epoch in self.epochs.items():
            reached = epoch.time + self._missed(epoch)
            for bucket in self._buckets_in(lane):
                if bucket <= reached:
                    yield from self.buckets[bucket]
                    continue
                if bucket - RESOLUTION < reached:
                    timers = self.buckets[bucket]
                    yield from (timer for timer in timers if self.deadlines[timer] < reached)
                break
        if self.epochs and self.starting:
            yield from self._overdue_before_start()

    def _overdue_before_start(self) -> Iterator[Timer]:
        for timer, (number, delay) in self.starting.items():
            epoch = self._starting_epoch(number) or self._epoch_of_new_timers()
            waited = age_of(epoch) + self._missed(epoch)
            if waited <= MAX_RECORD_AGE:  # the ticks are on time
                return
            if delay < waited and timer[0] != LEASE:
                yield timer

    def _time_left(self, timer: Timer) -> int | None:
        """Estimate the milliseconds left on a timer. Not deterministic, so only for queries."""
        if timer in self.deadlines:
            estimate = self.due_in(self.deadlines[timer]) - self.local_clock.since_tick()
        elif timer in self.starting:
            number, delay = self.starting[timer]
            waited = self.local_clock.since_set(number)
            estimate = delay - waited // RESOLUTION * RESOLUTION  # a new timer has its full delay
        else:
            return None
        position = self._position_in_epoch(timer)
        if position is not None:
            epoch, time_left = position
            estimate = min(estimate, time_left - self._missed(epoch))
        return max(0, estimate)

    def _position_in_epoch(self, timer: Timer) -> tuple[Epoch, int] | None:
        """Return a timer's epoch, and how far its deadline is from the `time` of that."""
        if not self.epochs or timer[0] == LEASE:
            return None
        deadline = self.deadlines.get(timer)
        if deadline is not None:
            epoch = self.epochs.get(lane_of(deadline))
            return None if epoch is None else (epoch, deadline - epoch.time)
        if timer not in self.starting:
            return None
        number, delay = self.starting[timer]
        epoch = self._starting_epoch(number) or self._epoch_of_new_timers()
        return epoch, delay - age_of(epoch)

    def _missed(self, epoch: Epoch) -> int:
        recorded = epoch.missed(self.clock_reading)
        if not self.local_clock.is_in_query:
            return recorded
        return max(recorded, epoch.missed(self.local_clock.reading()))

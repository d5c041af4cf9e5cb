"""A gap of over 7 days deletes and fires nothing, until the operator confirms it.

Ticks put its due timers on hold. A held key leaves its object, so that reads, watchers and mirrors
agree that it is missing. It returns if the clocks are corrected, unless a write has replaced it.
"""

from itertools import islice
from typing import NamedTuple

from msgspec.structs import replace

from paxos.objects._machine.downtime import DowntimeStore
from paxos.objects._machine.epochs import HiddenKey, lane_of
from paxos.objects._machine.keys import KeyStore
from paxos.objects._machine.state import SAFE_DEFAULTS, Timer
from paxos.objects._machine.structs import Stored
from paxos.objects._machine.timers import KEY
from paxos.state_machine._classes.application import command


class Gap(NamedTuple):
    """What waits for a confirmation."""

    milliseconds: int
    timers: int


class GapStore(DowntimeStore, KeyStore):
    """A held timer keeps its entry in `deadlines`, but is in no bucket."""

    @command(since=SAFE_DEFAULTS)
    def confirm_gap(self) -> Gap:
        """Let the held keys expire, and the held timers fire."""
        gap = self.unconfirmed_gap()
        for lane, epoch in list(self.epochs.items()):
            self.epochs[lane] = replace(epoch, is_held=False)
        self.local_clock.on_timer_set()
        return gap

    def unconfirmed_gap(self) -> Gap:
        """Return the longest such gap, and how many timers are held. Both are 0 without one."""
        lanes = [lane for lane in self.held_timers if self.epochs[lane].is_held]
        longest = max((self.epochs[lane].gap for lane in lanes), default=0)
        return Gap(longest, sum(len(self.held_timers[lane]) for lane in lanes))

    def is_releasing(self) -> bool:
        """Whether ticks have yet to release the timers of a gap that has ended."""
        return any(not self.epochs[lane].is_held for lane in self.held_timers)

    def _hold_or_release_timers(self) -> None:
        room = self.max_removed
        for lane, epoch in list(self.epochs.items()):
            if epoch.is_held:
                room -= self._hold_due_timers(lane, room)
            elif lane in self.held_timers:
                room -= self._release_timers(lane, room)

    def _hold_due_timers(self, lane: int, limit: int) -> int:
        due = (timer for bucket in self._due_buckets(lane) for timer in self.buckets[bucket])
        batch = list(islice(due, limit))
        for timer in batch:
            if timer in self.deadlines:  # hiding a counter frees older timers of its name
                self._hold(timer)
        is_done = len(batch) < limit and not self._has_starting_timers(lane)
        if is_done and lane not in self.held_timers:  # the gap affects nothing
            self.epochs[lane] = replace(self.epochs[lane], is_held=False)
        return len(batch)

    def _hold(self, timer: Timer) -> None:
        deadline = self.deadlines[timer]
        kind, name, _ = timer
        hidden = None
        if self._is_of_deleted_object(timer):
            self._cancel_timer(timer)
            return
        if kind == KEY:
            hidden = self._hide(timer)
            if hidden is None:
                return
            self.sizes.replace(None, timer[2], None, hidden.value)
            self.timers_set += 1
            self.timers_of.setdefault(name, {})[KEY, timer[2]] = self.timers_set
        else:
            self._stop_countdown(timer)
        self.deadlines[timer] = deadline
        self.held_timers.setdefault(lane_of(deadline), {})[timer] = hidden

    def _hide(self, timer: Timer) -> HiddenKey | None:
        """Remove a key with its timer, and return what is needed to put it back."""
        _, name, key = timer
        stored = self.objects.get(name)
        self._cancel_timer(timer)
        if stored is None or key not in stored.entries:
            return None
        hidden = HiddenKey(stored.kind, stored.entries[key], stored.leased.get(key))
        self._expire_keys([timer])
        return hidden

    def _release_timers(self, lane: int, limit: int) -> int:
        batch = list(islice(self.held_timers[lane].items(), limit))
        for timer, hidden in batch:
            deadline = self.deadlines[timer]
            if hidden is None:
                self._stop_countdown(timer)
                self._index_timer(timer, deadline)
                continue
            is_valid = self.due_in(deadline) > 0 and not self._is_of_deleted_object(timer)
            self._cancel_timer(timer)
            if is_valid:
                self._unhide(timer, hidden, deadline)
        return len(batch)

    def _unhide(self, timer: Timer, hidden: HiddenKey, deadline: int) -> None:
        _, name, key = timer
        has_lapsed = hidden.lease is not None and not self._is_live(hidden.lease)
        found = self.objects.get(name) or Stored(hidden.kind)
        if has_lapsed or found.kind != hidden.kind:
            return
        stored = self._get_or_create(name, hidden.kind)
        self._set(stored, name, key, hidden.value)
        if hidden.lease is not None:
            self._keep_owner(stored, name, key, hidden.lease)
        self._set_timer(timer, 0)
        del self.starting[timer]
        self._index_timer(timer, deadline)

    def _is_of_deleted_object(self, timer: Timer) -> bool:
        kind, name, key = timer
        number = self.timers_of.get(name, {}).get((kind, key))
        return number is not None and number <= self.deleted.get(name, 0)

    def _drop_held(self, timer: Timer) -> None:
        lane = lane_of(self.deadlines.pop(timer))
        hidden = self.held_timers[lane].pop(timer)
        if hidden is not None:
            self.sizes.replace(None, timer[2], hidden.value, None)
        if not self.held_timers[lane]:
            del self.held_timers[lane]

    def _is_held(self, timer: Timer) -> bool:
        if not self.held_timers or timer not in self.deadlines:
            return False
        return timer in self.held_timers.get(lane_of(self.deadlines[timer]), ())

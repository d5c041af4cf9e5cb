"""Moves queue items in batches of bounded size: to a worker, and back when its lease ends."""

from collections import deque
from itertools import islice
from typing import Final

from paxos.objects._machine.leases import line_of
from paxos.objects._machine.state import BOUNDED, DRAINS_LEASES, ISOLATES_SUSPECTS, LARGEST
from paxos.objects._machine.suspects import SuspectStore
from paxos.objects._machine.timers import timer_of
from paxos.objects.records import Batch, Source, Taken
from paxos.state_machine.application import CommandError, command, validates_first

MAX_BATCH: Final = 100
"""The maximum number of items that one `take_many` takes or skips."""

MAX_BATCH_BYTES: Final = 1 << 16
"""The size limit of a batch, because the client's session has to cache it."""


class BatchStore(SuspectStore):
    """Adds `take_many`, and spreads the return of a lease's items over several ticks."""

    @validates_first(since=5)
    @command(since=5)
    def take_many(
        self, sources: list[Source], is_ordered: bool, limit: int, lease: int, first: int
    ) -> Batch | None:
        """Take up to `limit` items, and count their attempts. Return None if the lease has ended.

        The claims are numbered from `first` on. The queues take turns, unless `is_ordered`. This
        never waits, and stops at an item that is too large for a batch: use `take` for that one.
        """
        if not self._is_live(lease):
            return None
        if first > LARGEST:
            raise CommandError(f"the claim numbers from {first} on would exceed 64 bits")
        self._check_types(sources)
        turns = deque(sources)
        items: list[Taken] = []
        room = MAX_BATCH_BYTES
        for _ in range(MAX_BATCH):
            while turns and not self._has_ready_item(turns[0]):
                turns.popleft()
            if not turns or len(items) >= limit:
                break
            source = turns[0]
            upcoming = self._next_delivery(source.name)
            if len(upcoming.item) > room:
                break
            if items and self._conflicting_claim(upcoming, lease, source.retry) is not None:
                break  # instead of postponing it, because the conflict may end with this batch
            taken = self._take_first(source, lease, first + len(items))
            if taken is not None:
                items.append(taken)
                room -= len(taken.item)
            if not is_ordered:
                turns.rotate(-1)
        ready = [source.name for source in sources if self._has_ready_item(source)]
        return Batch(items, ready)

    def _check_types(self, sources: list[Source]) -> None:
        for source in sources:
            self._lookup(source.name, source.kind)
            if source.retry is not None:
                self._check_dead_letters(source.retry, source.kind)

    def _has_ready_item(self, source: Source) -> bool:
        queue = self._lookup(source.name, source.kind)
        return queue is not None and queue.first < queue.end

    def _take_first(self, source: Source, lease: int, number: int) -> Taken | None:
        """Take the first item of a queue. Return None if it is postponed or dead-lettered."""
        claims = self.leases[lease].claims
        if number in claims:
            raise CommandError(f"the claim number {number} is in use")
        claims[number] = line_of(source.name)
        self._hand_over(source.name, lease, number)
        if source.retry is not None:
            self.attempt(lease, number, source.retry)
        return self._taken_by(lease).get(number)

    def _end(self, *leases: int) -> None:
        """End leases: release their locks, return their items, and remove their ephemeral keys.

        The work is bounded. Each tick calls this, even with no leases, and so does the rest.
        """
        if self.active_version >= DRAINS_LEASES:
            leases = self._drain(leases)
        for lease in leases:
            if self.active_version >= ISOLATES_SUSPECTS:
                self._suspect_jobs_of(lease)  # one of them may have killed the worker
            self._cancel_timer(timer_of(lease))
        if self.active_version >= BOUNDED:  # all at once, so that none of them is granted a lock
            self._drop({lease: [*self.leases[lease].claims] for lease in leases})
        unindexed_keys = self._keys_of_version_2(leases)
        for lease in leases:
            # Earlier versions drop the claims here, one lease at a time.
            self._drop({lease: [*self.leases[lease].claims]})
            lease_record = self.leases.pop(lease)
            for name in lease_record.objects:
                for key in unindexed_keys.get((name, lease), ()):
                    if key in self.objects[name].leased:
                        self._set(self.objects[name], name, key, None)
            self._touched.add(lease)
            if lease in self.owned:  # `_remove_keys` removes its indexed keys in batches
                self.ended[lease] = None
        self._remove_keys(self.max_removed)

    def _drain(self, leases: tuple[int, ...]) -> tuple[int, ...]:
        """Return the leases that can end now, within `max_returned` items. Others stay `ending`."""
        finished = [lease for lease in leases if not self.leases[lease].taken]
        for lease in finished:
            self.ending.pop(lease, None)
        self._begin_ending(leases)
        room = self.max_returned
        for lease in list(islice(self.ending, room)):
            item_count = len(self.leases[lease].taken)
            if item_count > room:
                self._return_items(lease, room)
                break
            room -= item_count
            del self.ending[lease]
            finished.append(lease)
        return tuple(finished)

    def _begin_ending(self, leases: tuple[int, ...]) -> None:
        """Drop the claims that have no item, and mark the leases that have items as `ending`."""
        claims: dict[int, list[int]] = {}
        for lease in leases:
            found = self.leases[lease]
            claims[lease] = [number for number in found.claims if number not in found.taken]
            if found.taken:
                self.ending[lease] = None
        self._drop(claims)

    def _return_items(self, lease: int, count: int) -> None:
        """Return `count` items of a lease to their queues, preserving their order."""
        items = self.leases[lease].taken
        goes_to_front = next(iter(items.values())).retry is None
        numbers = list(islice(reversed(items) if goes_to_front else items, count))
        for number in numbers:
            self._suspect(items[number], had_neighbors=True)
        self._drop({lease: numbers})

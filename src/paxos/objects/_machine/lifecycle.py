"""What happens when a timer fires, a lease or a claim ends, or an object is deleted.

The order of these effects is replicated: changing it needs a new version of `Objects`.
"""

from itertools import islice
from operator import attrgetter
from typing import Final

from msgspec.structs import replace

from paxos.objects._machine.calls import CallStore
from paxos.objects._machine.ephemeral import EphemeralStore
from paxos.objects._machine.history import HistoryStore
from paxos.objects._machine.locks import QUEUE
from paxos.objects._machine.overdue import OverdueStore
from paxos.objects._machine.queues import line_of
from paxos.objects._machine.state import (
    Timer,
)
from paxos.objects._machine.structs import Stored, Taken
from paxos.objects._machine.suspects import SuspectStore
from paxos.objects._machine.timers import LEASE, timer_of

_TOKEN: Final = attrgetter("token")


class Lifecycle(HistoryStore, OverdueStore, EphemeralStore, SuspectStore, CallStore):
    """The procedures that involve several subjects."""

    def _fire(self, timers: list[Timer]) -> None:
        """Handle the timers that are due. Each tick calls this, even with no timers."""
        self._expire_keys(timers)
        expired = [int(name) for kind, name, _ in timers if kind == LEASE]
        for lease in expired:
            self._record_expiry(lease)  # so that its client can restore its ephemeral keys
        self._end(*expired)
        self._record_grant_time()
        self._end_delays(timers)
        self._mark_calls_due(timers)

    def _end(self, *leases: int) -> None:
        """End leases: release their locks, return their items, and remove their ephemeral keys.

        The work is bounded. Each tick calls this, even with no leases, to continue it.
        """
        leases = self._drain(leases)
        for lease in leases:
            self._suspect_jobs_of(lease)  # one of them may have killed the worker
            self._cancel_timer(timer_of(lease))
        self._remove_leases(leases)
        self._remove_keys(self.max_removed)

    def _remove_leases(self, leases: tuple[int, ...]) -> None:
        self._drop_claims_of(*leases)  # all at once, so that none of them is granted a lock
        for lease in leases:
            self._remove_lease(lease)

    def _drop_claims_of(self, *leases: int) -> None:
        self._drop({lease: [*self.leases[lease].claims] for lease in leases})

    def _remove_lease(self, lease: int) -> None:
        del self.leases[lease]
        self._touched.add(lease)
        if lease in self.owned:  # `_remove_keys` removes its keys in batches
            self.ended[lease] = None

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

    def _drop(self, claims: dict[int, list[int]]) -> None:
        """Drop these claims, listed by lease, and pass what they held to the next waiters."""
        affected_locks: dict[str, None] = {}  # an ordered set
        for lease, numbers in claims.items():
            for number in numbers:
                affected_locks[self.leases[lease].claims[number]] = None
        items = self._remove_claims(claims)

        # An item that was not attempted returns to the front. Going backward keeps their order.
        for taken in sorted(items, key=_TOKEN, reverse=True):
            if taken.retry is None:
                self._return_unfinished(taken)
        for lock in affected_locks:
            self._pass_on(lock)
        # An attempted item is retried after its backoff, or dead-lettered.
        for taken in items:
            if taken.queue is not None and taken.retry is not None:
                self._fail(taken, taken.queue, taken.retry)
        for lock in affected_locks:
            if lock.startswith(QUEUE):
                self._delete_if_unused(lock.removeprefix(QUEUE))

    def _remove_claims(self, claims: dict[int, list[int]]) -> list[Taken]:
        """Remove claims, and return the queue items that they held."""
        items: list[Taken] = []
        for lease, numbers in claims.items():
            for number in numbers:
                self._dequeue(lease, number)
                taken = self._pop_taken(lease, number)
                if taken is not None:
                    items.append(taken)
        return items

    def _dequeue(self, lease: int, number: int) -> None:
        """Remove a claim from its lease and from its wait queue."""
        self._record_stop(lease, number)
        found = self.leases[lease]
        lock = found.claims.pop(number)
        line = self.locks.get(lock, [])
        place = self._place_of(line, lease, number)
        if place is not None:  # a claim that has an item has left the line
            del line[place]
        found.tickets.pop(number, None)
        self._touched.add(lease)

    def _delete(self, stored: Stored, name: str) -> None:
        """Delete an object with its keys, or its ready and delayed items, and notify watchers."""
        self.gaps.pop(name, None)
        self.marks.pop(name, None)
        self.rewritten.pop(name, None)
        self._record_change(name, None, None)
        self._current_index().record_deletion(name, stored.dropped)
        del self.objects[name]
        self.sizes.delete(name)
        if stored.end or line_of(name) in self.locks:
            self._forget_queue(name)
        # Both include every owner of a key of this object. Visit the shorter one.
        owners = stored.leased.values() if len(stored.leased) < len(self.owned) else self.owned
        for lease in owners:
            if lease in self.owned:
                self.owned[lease].pop(name, None)
        if name in self.timers_of:
            self.deleted[name] = self.timers_set
            self._free_timers_of(name, self.max_removed)  # later ticks free the rest

    def _forget_queue(self, name: str) -> None:
        """Clean up after a deleted queue: taken items will not return, and waiters claim again."""
        for claim in self.locks.pop(line_of(name), []):
            self._dequeue(claim.lease, claim.number)
        self._touched.add(line_of(name))
        for lease in self.leases.values():
            for number, taken in lease.taken.items():
                if taken.queue == name:
                    lease.taken[number] = replace(taken, queue=None)

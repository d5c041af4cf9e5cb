"""Leases and everything that depends on them: locks, taken queue items and ephemeral keys."""

from bisect import bisect, bisect_left
from collections.abc import Iterator
from itertools import islice
from operator import attrgetter
from typing import Final

from msgspec.structs import replace

from paxos.objects._machine.state import BOUNDED, LARGEST, size_of
from paxos.objects._machine.store import ObjectStore
from paxos.objects.records import Claim, LockLease, QueuedClaim, Stored, Taken
from paxos.state_machine.application import CommandError, command, query, validates_first

LONGEST_TICK: Final = 2000
"""The maximum length of a tick in milliseconds, so a paused node cannot expire all leases."""


QUEUE: Final = "\0queue "
"""The prefix of the pseudo-lock on which clients wait for the items of a queue."""

_TICKET: Final = attrgetter("ticket")
_TOKEN: Final = attrgetter("token")


class LeaseStore(ObjectStore):
    """Adds queues, locks and ephemeral keys.

    The log has its own clock, which only `tick` advances. So all nodes expire a lease at the same
    position in the log.
    """

    # Queues.

    @validates_first(since=5)
    @command
    def pop_first(self, name: str, kind: str) -> bytes | None:
        """Remove the first item of a queue, and return it."""
        queue = self._lookup(name, kind)
        if queue is None or queue.first == queue.end:
            return None
        return self._pop(queue, name)[0]

    @validates_first(since=5)
    @command(since=2)
    def take(self, name: str, kind: str, lease: int, number: int) -> int | None:
        """Take the first item of a queue, or wait for one. Return a token, as `claim` does.

        The item returns to the queue when the claim ends, unless `finish` was called. A missing
        queue exists while clients wait for it.
        """
        self._get_or_create(name, kind)
        token = self.claim(line_of(name), lease, number, "")
        if token is None:
            self._delete_if_unused(name)
        return token

    @validates_first(since=5)
    @command(since=2)
    def finish(self, lease: int, number: int) -> bool:
        """Acknowledge a taken item. Return False if the claim no longer has it."""
        if self._taken_by(lease).pop(number, None) is None:
            return False
        self._drop({lease: [number]})
        return True

    # Ephemeral keys.

    @validates_first(since=5)
    @command(since=2)
    def put_under(
        self, name: str, kind: str, key: bytes, value: bytes, lease: int, earlier: list[int]
    ) -> bool | None:
        """Set a key that is removed when this lease ends. Return None if it has already ended.

        A client that reconnects sets its keys again, and lists its earlier leases. In that case, a
        value that another client has set is kept, and the result is False.
        """
        if lease not in self.leases:
            return None
        stored = self._get_or_create(name, kind)
        current = stored.entries.get(key)
        owner = stored.leased.get(key)
        is_own = current == value and owner in {lease, *earlier}
        # Only a restore lists `earlier` leases. A key of an ended lease counts as missing.
        if earlier and current is not None and not is_own and owner not in self.ended:
            return False
        if not (earlier and is_own):  # restoring an intact key changes only its lease
            self._set(stored, name, key, value)
        self._own(stored, name, key, lease)
        return True

    def _own(self, stored: Stored, name: str, key: bytes, lease: int) -> None:
        if self.active_version < BOUNDED:
            self.leases[lease].objects[name] = None
        else:
            if key in stored.leased:
                self._disown(stored, name, key)
            self.owned.setdefault(lease, {}).setdefault(name, {})[key] = None
        stored.leased[key] = lease

    # Leases and locks.

    @command
    def tick(self, seen: int, passed: int) -> None:
        """Advance the log time, unless it has advanced since the caller saw it.

        That way, log time never runs faster than the fastest clock, however many nodes tick.
        """
        if self.active_version >= BOUNDED:  # this tick was in flight during the activation
            self.elapse(seen, min(passed, LONGEST_TICK), self.timers_set)
            return
        if seen != self.now:
            return
        self.now += min(passed, LONGEST_TICK)
        expired: list[int] = []
        for number, lease in self.leases.items():
            if lease.ends is None:
                lease.ends = self.now + lease.length
            elif lease.ends <= self.now:
                expired.append(number)
        self._end(*expired)

    @command
    def open_lease(self, lease: int, length: int) -> None:
        """Create a lease with an ID that the client has chosen at random."""
        self.leases[lease] = LockLease(length)
        self._prolong(lease)
        self.ended.pop(lease, None)  # a client with a fixed seed chooses the same ID again
        self._touched.add(lease)

    @command(since=2)
    def end_lease(self, lease: int) -> None:
        """End a lease early, because its client is closing."""
        if lease in self.leases:
            self._end(lease)

    @validates_first(since=5)
    @command
    def renew(self, lease: int, next_claim: int, wanted: list[int]) -> list[int | None] | None:
        """Renew a lease, and drop its claims below `next_claim` that are not in `wanted`.

        Return `token_of` for each wanted claim, or None if the lease has ended. Claims from
        `next_claim` on were made after this call was sent.
        """
        if not self._is_live(lease):
            return None
        found = self.leases[lease]
        self._prolong(lease)
        kept = {*wanted}
        unwanted = [number for number in found.claims if number < next_claim and number not in kept]
        self._drop({lease: unwanted})
        return [self.token_of(lease, number) for number in wanted]

    @validates_first(since=5)
    @command
    def claim(self, lock: str, lease: int, number: int, note: str) -> int | None:
        """Acquire a lock and return its token, or join its waiters and return 0.

        Return None if the lease has ended. This is idempotent.
        """
        return self.claim_as("lock", 1, lock, lease, number, note)

    @validates_first(since=5)
    @command(since=3)
    def claim_as(
        self, kind: str, limit: int, lock: str, lease: int, number: int, note: str
    ) -> int | None:
        """Like `claim`, but for a lock that allows up to `limit` concurrent holders."""
        if not self._is_live(lease):
            return None
        lease_record = self.leases[lease]
        if number not in lease_record.claims:
            wait_queue = self.locks.get(lock)
            if wait_queue and wait_queue[0].kind != kind:
                raise CommandError(f"{lock!r} is in use as a {wait_queue[0].kind}, not as a {kind}")
            ticket = 0
            if self.active_version >= BOUNDED:
                ticket = wait_queue[-1].ticket + 1 if wait_queue else 1
                lease_record.tickets[number] = ticket
            lease_record.claims[number] = lock
            self._touched.add(lease)
            claim = QueuedClaim(lease, number, note, token=0, ticket=ticket, kind=kind, limit=limit)
            self.locks.setdefault(lock, []).append(claim)
            self._grant(lock)
        return self.token_of(lease, number)

    @validates_first(since=5)
    @command
    def release(self, lease: int, number: int) -> bool:
        """Drop a claim. Return whether it existed."""
        exists = lease in self.leases and number in self.leases[lease].claims
        if exists:
            self._drop({lease: [number]})
        return exists

    @command
    def guarded(self, lock: str, token: int, call: bytes) -> bytes:
        """Apply another command if the lock is still held with this token."""
        line = self.locks.get(lock, [])
        place = _holders_below(line, token)
        if place == len(line) or line[place].token != token:
            raise CommandError(f"the lock {lock!r} is no longer held with token {token}")
        return self.apply(call)

    @validates_first()
    @query
    def token_of(self, lease: int, number: int) -> int | None:
        """Return the token of a claim, 0 while it waits, or None if it is gone."""
        found = self.leases.get(lease)
        if found is None:
            return None
        if number in found.taken:
            return found.taken[number].token
        if number not in found.claims:
            return None
        line = self.locks[found.claims[number]]
        if line[0].kind == "lock":  # it has one holder, and its claims may have no tickets
            claim = line[0]
        else:
            claim = line[self._place_of(line, lease, number) or 0]
        return claim.token if (claim.lease, claim.number) == (lease, number) else 0

    @validates_first()
    @query
    def tokens(self, lease: int) -> dict[int, int] | None:
        """Return each claim's token (0 for a waiter), or None if the lease has ended."""
        found = self.leases.get(lease)
        if found is None:
            return None
        return {number: self.token_of(lease, number) or 0 for number in found.claims}

    @query
    def line(self, lock: str) -> list[Claim]:
        """Return the holders of a lock and then its waiters, as many as fit into one page."""
        claims = map(_plain_claim, self.locks.get(lock, []))
        return self._page((size_of(claim.note, None, None), claim) for claim in claims)

    @validates_first()
    @query
    def first_in_line(self, lock: str) -> list[Claim]:
        """Return only the first claim of `line`, at a cost that does not depend on the others."""
        line = self.locks.get(lock)
        return [_plain_claim(line[0])] if line else []

    @validates_first()
    @query
    def item(self, lease: int, number: int) -> bytes | None:
        """Return the item that a claim has taken from a queue, or None if it has none."""
        taken = self._taken_by(lease).get(number)
        return None if taken is None else taken.item

    @validates_first(since=5)
    @query
    def delivery(self, lease: int, number: int) -> Taken | None:
        """Like `item`, but return the whole record. Nodes before version 5 lack this query."""
        return self._taken_by(lease).get(number)

    # Helpers.

    def _is_next_in_line(self, lease: int) -> bool:
        """Whether a claim of this lease is the first waiter of a lock or queue."""
        found = self.leases.get(lease)
        if found is None:
            return False
        for lock in dict.fromkeys(found.claims.values()):
            line = self.locks.get(lock, [])
            place = _holders_below(line, LARGEST)
            if place < len(line) and line[place].lease == lease:
                return True
        return False

    def _keys_of_version_2(self, leases: tuple[int, ...]) -> dict[tuple[str, int], list[bytes]]:
        """Return the ephemeral keys that `owned` does not index, by object and lease."""
        names: dict[str, None] = {}
        for lease in leases:
            names.update(self.leases[lease].objects)
        keys: dict[tuple[str, int], list[bytes]] = {}
        for name in names:
            if name in self.objects:
                for key, owner in self.objects[name].leased.items():
                    keys.setdefault((name, owner), []).append(key)
        return keys

    def _keys_of(self, lease: int) -> Iterator[tuple[str, bytes]]:
        for name, keys in self.owned[lease].items():
            for key in keys:
                yield name, key

    def _remove_keys(self, limit: int) -> None:
        """Remove up to this many keys of ended leases."""
        for lease in list(islice(self.ended, limit)):
            batch = list(islice(self._keys_of(lease), limit))
            for name, key in batch:
                self._remove_key(name, key, lease)
            limit -= len(batch)
            if self.owned[lease]:
                return
            del self.owned[lease]
            del self.ended[lease]

    def _dequeue(self, lease: int, number: int) -> str:
        """Remove a claim from its lease and from its wait queue. Return the name of the lock."""
        self._record_stop(lease, number)
        found = self.leases[lease]
        lock = found.claims.pop(number)
        line = self.locks.get(lock, [])
        place = self._place_of(line, lease, number)
        if place is not None:  # a claim that has an item has left the line
            del line[place]
        found.tickets.pop(number, None)
        self._touched.add(lease)
        return lock

    def _place_of(self, line: list[QueuedClaim], lease: int, number: int) -> int | None:
        """Return the index of a claim, by binary search unless it predates version 3."""
        ticket = self.leases[lease].tickets.get(number, 0)
        start = bisect_left(line, ticket, key=_TICKET)
        end = bisect(line, ticket, key=_TICKET)
        for place in range(start, end):
            if line[place].lease == lease and line[place].number == number:
                return place
        return None

    def _has_room(self, line: list[QueuedClaim], holders: int) -> bool:
        """Whether the first waiter may join the holders. This is the rule for all kinds of locks.

        A plain lock and a writer have a limit of 1, and a reader has no limit. Concurrent holders
        therefore have the same limit, so checking the first one is enough.
        """
        return holders < min(line[0].limit, line[holders].limit)

    def _grant(self, lock: str) -> None:
        """Grant a lock to its waiters in order while there is room, or deliver queue items."""
        line = self.locks[lock]
        self._touched.add(lock)
        if lock.startswith(QUEUE):
            self._deliver(lock.removeprefix(QUEUE), line)
            return
        for place in range(_holders_below(line, LARGEST), len(line)):
            self._touched.add(line[place].lease)  # it gets the lock, or is next in line
            if not self._has_room(line, place):
                break
            self.token += 1
            line[place] = replace(line[place], token=self.token)

    def _deliver(self, name: str, line: list[QueuedClaim]) -> None:
        """Give the first items of a queue to its waiters."""
        queue = self.objects.get(name)
        while line and queue is not None and queue.first < queue.end:
            claim = line.pop(0)
            self._hand_over(name, claim.lease, claim.number)
        if line:
            self._touched.add(line[0].lease)  # it is next in line
        else:
            del self.locks[line_of(name)]

    def _hand_over(self, name: str, lease: int, number: int) -> None:
        """Move the first item of a queue to a claim."""
        taken = self._next_delivery(name)
        self.token = taken.token
        self._pop(self.objects[name], name)
        self.leases[lease].taken[number] = taken
        self._takers.add(name, lease)
        self._touched.add(lease)

    def _next_delivery(self, name: str) -> Taken:
        """Return the first item of a queue as the next claim would get it."""
        queue = self.objects[name]
        key = item_key(queue.first)
        item = queue.entries[key]
        attempts = queue.attempts.get(key, 0)
        is_redelivery = name in self.marks and queue.first in self.marks[name].ready
        return Taken(self.token + 1, name, item, attempts, is_redelivery=is_redelivery)

    def _pop(self, queue: Stored, name: str) -> tuple[bytes, int]:
        """Remove the first item, and return it with its attempt count."""
        self._unmark(name, queue.first)
        place = item_key(queue.first)
        item = queue.entries[place]
        self._set(queue, name, place, None)
        queue.first += 1
        self._skip_gap(queue, name)
        return item, queue.attempts.pop(place, 0)

    def _forget_queue(self, name: str) -> None:
        """Clean up after a deleted queue: taken items will not return, and waiters claim again."""
        for claim in self.locks.pop(line_of(name), []):
            self._dequeue(claim.lease, claim.number)
        self._touched.add(line_of(name))
        for lease in self.leases.values():
            for number, taken in lease.taken.items():
                if taken.queue == name:
                    lease.taken[number] = replace(taken, queue=None)

    def _put_back(self, taken: Taken) -> None:
        """Return an item to the front of its queue, unless the queue has been deleted."""
        if taken.queue in self.objects:
            queue = self.objects[taken.queue]
            queue.first -= 1
            self._set(queue, taken.queue, item_key(queue.first), taken.item)
            if taken.attempts:
                queue.attempts[item_key(queue.first)] = taken.attempts
            self._mark(taken.queue, queue.first, taken.token)


def line_of(queue: str) -> str:
    """Return the name of the pseudo-lock on which clients wait for the items of a queue."""
    return QUEUE + queue


def _plain_claim(claim: QueuedClaim) -> Claim:
    return Claim(claim.lease, claim.number, claim.note, claim.token)


def _holders_below(line: list[QueuedClaim], token: int) -> int:
    """Count the holders with a lower token. Holders come first, sorted by token."""
    return bisect_left(line, token, key=lambda claim: claim.token or LARGEST)


def item_key(number: int) -> bytes:
    """Return the key of a queue's item."""
    return number.to_bytes(8, "big")

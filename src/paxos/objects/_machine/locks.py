"""Leases, and their claims on locks. `lifecycle` has what happens when either ends."""

from bisect import bisect, bisect_left
from itertools import pairwise
from operator import attrgetter
from typing import Final

from msgspec.structs import replace

from paxos.objects._machine.state import (
    LARGEST,
    SAFE_DEFAULTS,
    ObjectState,
    size_of,
)
from paxos.objects._machine.structs import Claim, Contender, LockInfo, LockLease, QueuedClaim
from paxos.objects._machine.timers import timer_of
from paxos.state_machine._classes.application import command, query, validates_first
from paxos.state_machine._errors import CommandError
from paxos.state_machine._fenced_calls import Fences

QUEUE: Final = "\0queue "
"""The prefix of the pseudo-lock on which clients wait for the items of a queue."""

PRECISION: Final = 32
"""Old records are thinned out, until the gap between two is up to their age divided by this."""

MAX_RECORDS: Final = 2000
"""How many records cause a thinning. It leaves fewer than 1,500, even after a century."""

_TICKET: Final = attrgetter("ticket")


class LockStore(ObjectState):
    """Grants locks, semaphores and read-write locks, in order of arrival."""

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
            ticket = self._issue_ticket(lock, lease, number)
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
        self.check_fences([(lock, token)])
        return self.apply(call)

    @command(since=SAFE_DEFAULTS)
    def fenced(self, fences: list[tuple[str, int]], call: bytes) -> bytes:
        """Like `guarded`, for any number of locks."""
        self.check_fences(fences)
        return self.apply(call)

    def check_fences(self, fences: Fences) -> None:
        """Raise `not_held` for the first of these locks that is no longer held with its token."""
        for lock, token in fences:
            line = self.locks.get(lock, [])
            place = _holders_below(line, token)
            if place == len(line) or line[place].token != token:
                raise not_held(lock, token)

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
    def changed_locks(self, known: list[tuple[str, int]]) -> list[int]:
        """Return the indexes of the locks whose first claim has another token. 0 means no claim."""
        changed: list[int] = []
        for index, (lock, known_token) in enumerate(known):
            line = self.locks.get(lock)
            token = line[0].token if line else 0
            if token != known_token:
                changed.append(index)
        return changed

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

    def _prolong(self, lease: int) -> None:
        """Restart the countdown of a lease at the next tick."""
        self._set_timer(timer_of(lease), self.leases[lease].length)

    def _issue_ticket(self, lock: str, lease: int, number: int) -> int:
        """Number a new claim, so that `_place_of` can find it by binary search."""
        line = self.locks.get(lock)
        ticket = line[-1].ticket + 1 if line else 1
        self.leases[lease].tickets[number] = ticket
        return ticket

    def _place_of(self, line: list[QueuedClaim], lease: int, number: int) -> int | None:
        """Return the index of a claim, by binary search unless it has no ticket."""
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

    def _pass_on(self, lock: str) -> None:
        """Grant a lock to its next waiters, or forget it if no claim is left."""
        if self.locks.get(lock):
            self._grant(lock)
        elif lock in self.locks:
            self._touched.add(lock)
            del self.locks[lock]

    # When locks and queue items were granted.

    @query
    def held_for(self, tokens: list[int]) -> list[int]:
        """Return at least how many milliseconds ago each of these tokens was granted."""
        return [*map(self._held_for, tokens)]

    def _held_for(self, token: int) -> int:
        """Estimate the age of a token. Not deterministic, so only for queries."""
        granted_at = self._granted_at(token)
        return 0 if granted_at is None else self.now - granted_at + self.local_clock.since_tick()

    def _granted_at(self, token: int) -> int | None:
        """Return a log time by which a token had been granted, or None before the next tick."""
        place = bisect_left(self.grant_times, (token,))
        return self.grant_times[place][1] if place < len(self.grant_times) else None

    def _record_grant_time(self) -> None:
        """Record the latest token. Tokens only increase, so once per tick is enough."""
        if self._granted_at(self.token) is None:
            self.grant_times.append((self.token, self.now))
            if len(self.grant_times) > MAX_RECORDS:
                self._thin_out()

    def _thin_out(self) -> None:
        """Drop each record whose tokens the next record describes precisely enough."""
        kept = self.grant_times[:1]
        for record, (_, next_time) in pairwise(self.grant_times[1:]):
            gap = next_time - kept[-1][1]
            if gap * PRECISION > self.now - next_time:
                kept.append(record)
        kept.append(self.grant_times[-1])
        self.grant_times[:] = kept

    # Which process holds each lock. This is for operators, and never affects locking.

    @command(since=3)
    def identify(self, lease: int, host: str, pid: int) -> None:
        """Record the process that owns a lease."""
        if lease in self.leases:
            self.leases[lease].process = host, pid

    @query
    def lock_page(self, end: int | None) -> tuple[int, list[LockInfo]]:
        """Return the cursor for the next call, and one page of locks.

        Start with `end=None`, and stop when the cursor is 0. Pages run backward, as in `page`.
        """
        end, names = self._names_before(end, self.locks)
        page = self._page(map(self._described, names))
        return end - len(page), [lock for lock in page if not lock.name.startswith(QUEUE)]

    def _described(self, name: str) -> tuple[int, LockInfo]:
        """Return the size and the description of a lock, with as many claims as fit into a page."""
        line = self.locks[name]
        contenders = map(self._contender, line)
        claims = self._page((_size(claim), claim) for claim in contenders)
        holders = [claim for claim in claims if claim.token]
        waiters = [claim for claim in claims if not claim.token]
        size = len(name) + sum(map(_size, claims))
        return size, LockInfo(name, line[0].kind, holders, waiters)

    def _contender(self, claim: QueuedClaim) -> Contender:
        host, pid = self.leases[claim.lease].process or (None, None)
        is_exclusive = claim.limit == 1
        return Contender(
            claim.lease, claim.number, claim.note, claim.token, is_exclusive, host, pid
        )


def not_held(lock: str, token: int) -> CommandError:
    """Return the error of a fenced write. Its text is replicated, and clients compare it."""
    return CommandError(f"the lock {lock!r} is no longer held with token {token}")


def _plain_claim(claim: QueuedClaim) -> Claim:
    return Claim(claim.lease, claim.number, claim.note, claim.token)


def _holders_below(line: list[QueuedClaim], token: int) -> int:
    """Count the holders with a lower token. Holders come first, sorted by token."""
    return bisect_left(line, token, key=lambda claim: claim.token or LARGEST)


def _size(claim: Contender) -> int:
    return size_of(claim.note + (claim.host or ""), None, None)

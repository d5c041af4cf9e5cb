"""The client side of a lease: which calls to send, and which locks are still held.

`LeaseClient` does no I/O and reads no clock. It returns the calls to send, and is given their
outcomes. All its locks depend on one lease, which it renews while it needs any. By the client's
clock, the lease expires one lease duration after the last successful renewal was sent. In the log,
it expires later, because the log counts from when that renewal was applied. So no other client gets
a lock while this one still considers it held.

Items taken from a queue are held in the same way. Ephemeral keys also end with the lease: see
`ephemeral_keys`.

A claim starts with `want` or `take`, and ends with `give_back`, after an optional `acknowledge`.
The command that ends it in the log is repeated until the log answers, even after this client has
given up on the lease. The log's clock stops during an outage, so the claim may still exist there.
"""

import random
from collections.abc import Callable
from functools import partial
from itertools import batched, islice
from typing import Any, ClassVar, Final, TypeAlias

from paxos._engine.client.operations import Priority
from paxos._history.objects import KEEPS_REWRITTEN
from paxos.objects._leases.ephemeral_keys import EphemeralKeys
from paxos.objects._leases.lease_requests import BatchRequest, ClaimState, LockRequest, Release
from paxos.objects._leases.pending_call import RETRY_DELAY, PendingCall, Refusal
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.structs import PLAIN, Batch, Retry, Terms
from paxos.state_machine._classes.application import Call
from paxos.timing import NEVER

MARGIN: Final = 1.2
"""The factor by which a lease lasts longer in the log than in the client. This gives a cancelled
block time to exit, and tolerates node clocks that run slightly fast.
"""

MAX_RENEWED: Final = 500
"""How many claims one renewal may list, so that it fits into the smallest command."""

MAX_RELEASES: Final = 2000
"""How many unanswered releases stop new claims. Each claim that times out in an outage adds some.
"""

MAX_FINISHED: Final = 100
"""How many acknowledgments share one command."""

RENEWALS: Final = 3
"""How many times a lease is renewed per lease duration."""

LONGEST_SILENCE: Final = 10.0 / RENEWALS
"""The maximum seconds between renewals. This bounds how late a forced release is noticed."""

Process: TypeAlias = tuple[str, int] | None
"""The host name and process ID to record in the log, or None."""

PRIORITIES: Final = {
    "open_lease": Priority.URGENT,  # its lease starts to expire while it waits
    "renew": Priority.RENEWAL,
    "release": Priority.RELEASE,
    "refund": Priority.RELEASE,
    "return_later": Priority.RELEASE,
    "finish": Priority.RELEASE,
    "finish_many": Priority.RELEASE,
    "end_lease": Priority.RELEASE,
}
"""By name, because each `Objects.command` is inspected on its first use, which slows the import."""


def priority_of(call: Call[Any]) -> Priority:
    """Return the priority of a command of `Objects`, so that overload costs no client its locks."""
    return PRIORITIES.get(call.name, Priority.NORMAL)


def claim_of(lock: str, note: str, terms: Terms, lease: int, number: int) -> Call[int | None]:
    """Return the command that claims a lock."""
    if terms == PLAIN:
        return Objects.claim.call(lock, lease, number, note)
    return Objects.claim_as.call(terms.kind, terms.limit, lock, lease, number, note)


class LeaseClient:
    """The lease of one client. Not thread-safe. Times are monotonic seconds."""

    keys_class: ClassVar[type[EphemeralKeys]] = EphemeralKeys

    def __init__(
        self, duration: float, rng: random.Random, grace: float = 0.0, process: Process = None
    ) -> None:
        """Start without a lease.

        Each lease lasts `duration` seconds, and in the log at least `grace` seconds longer.
        """
        self.good_until = -NEVER
        """When the locks are lost, unless a renewal succeeds first."""

        self.lease = 0
        """The ID of the current lease, or 0."""

        self.is_identifying = False
        """Whether the call that records the process is in flight."""

        self.has_bulk_writes = False
        """Whether the log knows `finish_many`."""

        self.keys = self.keys_class(self._on_lease_ended)

        self._duration = duration
        self._length_ms = int(max(duration * MARGIN, duration + grace) * 1000)
        self._process = process
        self._identify_at = NEVER
        """When to record the process in the log. `-NEVER`, here and elsewhere, means at once."""

        self._rng = rng
        self._is_opening = False
        self._is_renewing = False
        self._next_call = -NEVER
        """When to open or renew the lease."""

        self._claims_await_renewal = False
        """Whether claims wait for the first renewal, because the lease was slow to open.

        An equally slow claim would be granted after the lease expires. Releasing and resending
        claims under each new lease could keep the cluster overloaded. Ephemeral keys do not wait,
        because they carry over from one lease to the next.
        """

        self._requests: dict[int, LockRequest] = {}
        self._batches: dict[BatchRequest, None] = {}  # those that are not done
        self._sent_batches: set[BatchRequest] = set()  # those in flight, even if canceled
        self._next_claim = 1
        self._releases: dict[Release, None] = {}  # an ordered set
        self._polled_under = 0
        """The lease of the long poll that is in flight, or 0. One poll covers all claims."""

        self._poll_at = -NEVER

    @property
    def is_idle(self) -> bool:
        """Whether there is nothing to send until the next lock, item or key is requested."""
        return not (self._requests or self._batches or self._releases) and self.keys.is_empty

    @property
    def pending_releases(self) -> int:
        """How many releases and acknowledgments the log has yet to answer."""
        return len(self._releases)

    @property
    def pending_batches(self) -> int:
        """How many batches the log has yet to answer."""
        return len(self._sent_batches)

    @property
    def requests(self) -> list[LockRequest]:
        """All locks and items that are held or awaited."""
        return [*self._requests.values()]

    def want(self, lock: str, note: str = "", terms: Terms = PLAIN) -> LockRequest:
        """Request a lock. The request gets a fencing token when the lock is granted."""
        return self._add_request(lock, partial(claim_of, lock, note, terms))

    def take(self, queue: str, kind: str, retry: Retry | None = None) -> LockRequest:
        """Request an item of a queue. The request gets a fencing token when it has an item."""
        if retry is None:
            request = self._add_request(queue, partial(Objects.take.call, queue, kind))
        else:
            request = self._add_request(queue, partial(Objects.take_job.call, queue, kind, retry))
        request.is_item = True
        request.is_refundable = True  # unless its job starts and fails
        return request

    def take_many(self, batch: BatchRequest) -> None:
        """Request a batch. Either `cancel` it, or give back each of its granted requests."""
        self._batches[batch] = None

    def cancel(self, batch: BatchRequest) -> list[LockRequest]:
        """Refund everything that a batch has taken or may still take, and return those claims."""
        self._batches.pop(batch, None)
        if batch.lease:
            return self._refund(batch.lease, batch.first, batch.limit)
        for request in reversed(batch.granted):
            self.give_back(request)
        return list(batch.granted)

    def abandon(self, request: LockRequest) -> None:
        """Leave an item to the end of the lease, as a crash would. Call `give_back` next."""
        request.lease = 0

    def acknowledge(self, request: LockRequest) -> None:
        """Remove a taken item from its queue. The request ends up acknowledged or lost."""
        if request.state is ClaimState.HELD:
            request.state = ClaimState.ACKNOWLEDGING
            call = Objects.finish.call(request.lease, request.number)
            self._add_release(Release(request, request.lease, call, was_held=True, send_at=-NEVER))

    def lose(self, request: LockRequest) -> None:
        """Record that a lock has expired. It is not released before the log could expire it."""
        if request.number in self._requests:
            renewed_at = self.good_until - self._duration
            request.release_at = renewed_at + self._length_ms / 1000
            self._lose(request.number)

    def end(self) -> Call[None] | None:
        """Return the command that ends the lease, unless a lock is held. Call this last."""
        if not self.lease or self._requests:
            return None
        return Objects.end_lease.call(self.lease)

    def give_back(self, request: LockRequest) -> None:
        """Release a lock, or stop waiting for it. This is idempotent.

        If the release shows that the lock had been taken away, the request is marked as lost.
        """
        self._requests.pop(request.number, None)
        self._release_claim(request)
        request.fencing_token = 0
        if not (request.is_lost or request.is_finishing):
            request.state = ClaimState.RELEASED

    def orders(self, now: float) -> list[PendingCall]:
        """Return the calls to send now. Call this after each change and each outcome.

        Also call it every `RETRY_DELAY`, unless `is_idle`.
        """
        if self.lease and now >= self.good_until:
            self._end_lease()
        due = [release for release in self._releases if now >= release.send_at]
        orders = self._release_all(due) if due else []
        if not (self._requests or self._batches) and self.keys.is_empty:
            return orders
        if now >= self._next_call and not (self._is_opening or self._is_renewing):
            orders.append(self._renew(now) if self.lease else self._open(now))
        if not self.lease:
            return orders
        if self._process and now >= self._identify_at and not self.is_identifying:
            orders.append(self._identify(*self._process))
        waiting = [request for request in self._requests.values() if not request.fencing_token]
        to_claim = [request for request in waiting if self._should_claim(request, now)]
        orders += [self._claim(request, now) for request in to_claim]
        if self._may_send_new_claims():
            unsent = [batch for batch in self._batches if not batch.lease]
            orders += [self._take_batch(batch) for batch in unsent if now >= batch.send_at]
        may_poll = self._polled_under != self.lease and now >= self._poll_at
        if may_poll and any(request.in_line for request in waiting):
            orders.append(self._poll())
        return orders + self.keys.orders(self.lease, now)

    def _may_send_new_claims(self) -> bool:
        return not self._claims_await_renewal and len(self._releases) < MAX_RELEASES

    def _should_claim(self, request: LockRequest, now: float) -> bool:
        """Whether to send the claim of a waiting request, for the first time or again."""
        is_new = not request.lease
        if is_new and not self._may_send_new_claims():
            return False
        is_in_flight = request.claimed_under == self.lease
        if request.is_busy or is_in_flight or now < request.claim_at:
            return False
        # A claim is idempotent. Repeating it at the deadline tells a busy lock from an outage.
        return not request.in_line or now >= request.deadline

    # The lease.

    def _open(self, now: float) -> PendingCall:
        lease = self._rng.getrandbits(62) | KEEPS_REWRITTEN
        self._is_opening = True

        def answered(_: None, received_at: float) -> None:
            self._is_opening = False
            if received_at < now + self._duration:  # otherwise, the lease has already expired
                self.lease = lease
                self._claims_await_renewal = received_at - now > self._duration / 2
                self._identify_at = -NEVER  # at once
                self.keys.restore_all()
                self._extend(now)

        def failed(received_at: float) -> None:
            self._is_opening = False
            self._next_call = received_at + RETRY_DELAY

        return PendingCall(Objects.open_lease.call(lease, self._length_ms), answered, failed)

    def _identify(self, host: str, pid: int) -> PendingCall:
        """Record the host and PID. Locks work even if this fails."""
        self.is_identifying = True
        self._identify_at = NEVER

        def answered(_: None, _now: float) -> None:
            self.is_identifying = False

        def failed(now: float) -> None:
            self.is_identifying = False
            self._identify_at = now + LONGEST_SILENCE

        return PendingCall(Objects.identify.call(self.lease, host, pid), answered, failed)

    def _renew(self, now: float) -> PendingCall:
        lease = self.lease
        self._is_renewing = True
        held_tokens = self._claims_to_renew()
        # The log drops the claims below this number that the renewal does not name.
        in_flight = [batch.first for batch in self._sent_batches]
        drop_below = min(in_flight, default=self._next_claim)
        if len(held_tokens) > MAX_RENEWED:  # check only the locks, and drop nothing
            held_tokens = self._fencing_tokens_of_locks()
            drop_below = 0

        def answered(tokens: list[int | None] | None, _: float) -> None:
            if lease != self.lease:
                return
            self._is_renewing = False
            if tokens is None:  # the log no longer has the lease
                self._end_lease()
                return
            self._extend(now)
            self._claims_await_renewal = False
            for (number, held_token), token in zip(held_tokens.items(), tokens, strict=True):
                self._check_fencing_token(number, held_token, token)

        def failed(received_at: float) -> None:
            if lease == self.lease:
                self._is_renewing = False
                self._next_call = received_at + RETRY_DELAY

        call = Objects.renew.call(lease, drop_below, [*held_tokens])
        return PendingCall(call, answered, failed)

    def _check_fencing_token(self, number: int, held_token: int, token_in_log: int | None) -> None:
        """Lose a claim that was held when a renewal was sent, but has been force-released."""
        request = self._requests.get(number)
        if request is not None and request.is_finishing:
            return
        if held_token and held_token != token_in_log:
            self._lose(number)

    def _claims_to_renew(self) -> dict[int, int]:
        """Return the fencing token of each claim of the lease, or 0 if it is not held."""
        tokens = {number: request.fencing_token for number, request in self._requests.items()}
        # A renewal drops the claims that it does not name, and it may overtake this client's
        # writes. So it must leave a claim to its release, which waits for those writes.
        for release in self._releases:
            if release.lease == self.lease:
                tokens[release.request.number] = 0
        return tokens

    def _fencing_tokens_of_locks(self) -> dict[int, int]:
        """Return the tokens of at most `MAX_RENEWED` locks. Items cannot be force-released."""
        locks = (request for request in self._requests.values() if not request.is_item)
        return {request.number: request.fencing_token for request in islice(locks, MAX_RENEWED)}

    def _extend(self, sent_at: float) -> None:
        self.good_until = sent_at + self._duration
        self._next_call = sent_at + min(self._duration / RENEWALS, LONGEST_SILENCE)

    def _on_lease_ended(self, lease: int) -> None:
        if lease == self.lease:
            self._end_lease()

    def _end_lease(self) -> None:
        """Mark all locks as lost. Waiters go to the back of the queue under a new lease."""
        self.lease = 0
        self._is_renewing = False
        self._next_call = -NEVER
        for request in self.requests:
            if request.state is ClaimState.QUEUED:
                request.state = ClaimState.WANTED
            if request.fencing_token:
                self.lose(request)
            else:
                self._release_claim(request)

    def _lose(self, number: int) -> None:
        request = self._requests.pop(number, None)
        if request is not None:
            request.fencing_token = 0
            request.state = ClaimState.UNACKNOWLEDGED if request.is_finishing else ClaimState.LOST

    # Locks.

    def _claim(self, request: LockRequest, sent_at: float) -> PendingCall:
        """Return the call that claims a lock or an item.

        Its result is the fencing token, 0 while the claim waits, or None if the lease has ended.
        """
        lease = self.lease
        request.lease = lease  # the log may have the claim from now on
        request.claimed_under = lease  # reset once the call is no longer in flight

        def end_flight() -> None:
            if request.claimed_under == lease:
                request.claimed_under = 0
            if request.lease != lease and not (request.is_lost or request.is_finishing):
                # An earlier `release` may have overtaken this claim, so release it again.
                if request.number not in self._requests:
                    request.may_be_released = True
                self._add_release(self._release_of(request, lease, was_held=False))

        def answered(token: int | None, now: float) -> None:
            end_flight()
            if lease != self.lease or request.number not in self._requests:
                return
            if token is None:
                self._end_lease()
                return
            self._record_fencing_token(request, token, now)
            if request.state is ClaimState.QUEUED and not token and sent_at >= request.deadline:
                request.state = ClaimState.BUSY

        def failed(now: float) -> None:
            end_flight()
            request.claim_at = now + RETRY_DELAY

        return PendingCall(request.claim(lease, request.number), answered, failed, about=request)

    def _poll(self) -> PendingCall:
        """Return a long poll for the fencing tokens of all claims of the lease.

        This is the only query. Report its result when it changes, or when the poll expires.
        """
        lease = self.lease
        self._polled_under = lease

        def answered(tokens: dict[int, int] | None, now: float) -> None:
            if lease != self.lease:
                return
            self._polled_under = 0
            if tokens is None:  # the log no longer has the lease
                self._end_lease()
                return
            for number, request in self._requests.items():
                if number in tokens and request.lease == lease:
                    self._record_fencing_token(request, tokens[number], now)
                elif request.state is ClaimState.QUEUED:  # force-released, or newer than the poll
                    request.state = ClaimState.WANTED

        def failed(now: float) -> None:
            if lease == self.lease:
                self._polled_under = 0
                self._poll_at = now + RETRY_DELAY

        return PendingCall(Objects.tokens.call(lease), answered, failed)

    def _record_fencing_token(self, request: LockRequest, token: int, now: float) -> None:
        """Record that a claim is queued or granted. A request keeps its first fencing token."""
        if token and not request.fencing_token and now < self.good_until:
            request.fencing_token = token
            request.state = ClaimState.HELD
        elif request.state is ClaimState.WANTED:
            request.state = ClaimState.QUEUED
            request.has_waited = True

    def _add_request(self, lock: str, claim: Callable[[int, int], Call[int | None]]) -> LockRequest:
        request = LockRequest(lock, claim, self._next_claim)
        self._next_claim += 1
        self._requests[request.number] = request
        return request

    # Batches.

    def _take_batch(self, batch: BatchRequest) -> PendingCall:
        """Return the call that takes a batch. It is not idempotent: a retry gets new numbers."""
        lease = self.lease
        batch.lease = lease
        batch.first = self._next_claim
        self._next_claim += batch.limit
        self._sent_batches.add(batch)

        def end_flight() -> None:
            batch.lease = 0
            self._sent_batches.discard(batch)

        def answered(result: Batch | None, now: float) -> None:
            end_flight()
            if result is None:
                self._on_lease_ended(lease)
            elif batch in self._batches and lease == self.lease and now < self.good_until:
                self._grant_batch(batch, result)
            else:  # also after `cancel`, whose refunds may have overtaken this call
                self._refund(lease, batch.first, len(result.items))

        def refused(_refusal: Refusal, now: float) -> None:
            end_flight()
            batch.send_at = now + RETRY_DELAY

        def failed(now: float) -> None:
            self._refund(lease, batch.first, batch.limit)
            refused(Refusal.TEMPORARY, now)

        call = batch.command(lease, batch.first)
        return PendingCall(call, answered, failed, about=batch, refused=refused)

    def _grant_batch(self, batch: BatchRequest, result: Batch) -> None:
        self._batches.pop(batch, None)
        batch.is_done = True
        batch.ready = result.ready
        for number, taken in enumerate(result.items, batch.first):
            request = _claim_of_batch(taken.queue or "", self.lease, number)
            request.fencing_token = taken.token
            request.state = ClaimState.HELD
            self._requests[number] = request
            batch.granted[request] = taken

    def _refund(self, lease: int, first: int, count: int) -> list[LockRequest]:
        """Refund consecutive claims. The last goes first, because each returns to the front."""
        requests = [_claim_of_batch("", lease, number) for number in range(first, first + count)]
        for request in reversed(requests):
            self.give_back(request)
        return requests

    # Releases.

    def _release_claim(self, request: LockRequest) -> None:
        """Release the claim that the log may have for this request."""
        if request.lease and not request.is_finishing:
            self._add_release(
                self._release_of(request, request.lease, was_held=request.fencing_token > 0)
            )
        request.lease = 0

    def _release_of(self, request: LockRequest, lease: int, *, was_held: bool) -> Release:
        if was_held and (request.return_delay or request.goes_to_back):
            call = Objects.return_later.call(lease, request.number, request.return_delay)
        elif request.is_refundable:
            call = Objects.refund.call(lease, request.number)
        else:
            call = Objects.release.call(lease, request.number)
        return Release(request, lease, call, was_held, request.release_at)

    def _add_release(self, release: Release) -> None:
        release.request.releases += 1
        self._releases[release] = None

    def _end_release(self, release: Release) -> None:
        release.request.releases -= 1
        del self._releases[release]

    def _retry_release(self, release: Release, now: float) -> None:
        release.send_at = now + RETRY_DELAY

    def _release_all(self, due: list[Release]) -> list[PendingCall]:
        """Return the calls for these releases. The lease's acknowledgments share them."""
        calls: list[PendingCall] = []
        acknowledgments: list[Release] = []
        for release in due:
            is_acknowledgment = release.call.name == Objects.finish.name
            if is_acknowledgment and self.has_bulk_writes and release.lease == self.lease:
                acknowledgments.append(release)
            else:
                calls.append(self._release(release))
        return [*map(self._finish, batched(acknowledgments, MAX_FINISHED, strict=False)), *calls]

    def _finish(self, releases: tuple[Release, ...]) -> PendingCall:
        """Return one call for these acknowledgments, whose outcome is that of each."""
        parts = [self._release(release) for release in releases]
        if len(parts) == 1:
            return parts[0]

        def answered(results: list[bool], now: float) -> None:
            for part, was_found in zip(parts, results, strict=True):
                part.answered(was_found, now)

        def failed(now: float) -> None:
            for part in parts:
                part.failed(now)

        def refused(refusal: Refusal, now: float) -> None:
            for part in parts:
                part.refuse(refusal, now)

        call = Objects.finish_many.call(self.lease, [each.request.number for each in releases])
        return PendingCall(call, answered, failed, about=releases, refused=refused, deadline=NEVER)

    def _release(self, release: Release) -> PendingCall:
        """Return the call that ends a claim.

        It has no deadline, so the client resends it under the same sequence number, and gets its
        first result. A separate command could not tell whether the first one had found the claim.
        """
        request = release.request
        release.send_at = NEVER  # not again while it is in flight

        def answered(was_found: bool, _now: float) -> None:
            self._end_release(release)
            if release.call.name == Objects.finish.name:  # an acknowledgment
                self._requests.pop(request.number, None)
                request.state = ClaimState.ACKNOWLEDGED if was_found else ClaimState.UNACKNOWLEDGED
            elif release.was_held and not was_found and not request.may_be_released:
                request.state = ClaimState.LOST  # the claim was gone before this client released it

        def failed(now: float) -> None:
            request.may_be_released = True
            self._retry_release(release, now)

        def refused(refusal: Refusal, now: float) -> None:
            if refusal is Refusal.PERMANENT:  # the claim will expire instead
                self._end_release(release)
                self._lose(request.number)
            else:
                self._retry_release(release, now)

        return PendingCall(
            release.call, answered, failed, about=release, refused=refused, deadline=NEVER
        )


def _claim_of_batch(queue: str, lease: int, number: int) -> LockRequest:
    """Return the request that tracks one claim of a batch."""
    claim = Objects.token_of.call  # a placeholder, because `take_many` makes the claim
    return LockRequest(queue, claim, number, lease=lease, is_refundable=True, is_item=True)

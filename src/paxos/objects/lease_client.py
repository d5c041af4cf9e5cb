"""The client side of a lease: which calls to send, and which locks are still held.

`Holder` does no I/O and reads no clock. It returns the calls to send, and is given their outcomes.
All its locks depend on one lease, which it renews while it needs any. By the client's clock, the
lease expires one lease duration after the last successful renewal was sent. In the log, it expires
later, because the log counts from when that renewal was applied. So no other client gets a lock
while this one still considers it held.

Items taken from a queue are held in the same way. Ephemeral keys also end with the lease. A client
that is still running sets them again under its next lease.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from itertools import chain, islice
from typing import Any, Final, TypeAlias

from paxos.engine.operations import Priority
from paxos.heartbeat import NEVER
from paxos.objects.machine import Objects
from paxos.objects.records import PLAIN, Retry, Terms
from paxos.state_machine.application import Call

RETRY_DELAY: Final = 0.1
"""Seconds between two checks of pending requests, and until a failed call is retried."""

MARGIN: Final = 1.2
"""The factor by which a lease lasts longer in the log than in the client. This gives a cancelled
block time to exit, and tolerates node clocks that run slightly fast.
"""

MAX_PUTS: Final = 500
"""How many writes of ephemeral keys may be in flight, for example under a new lease."""

RENEWALS: Final = 3
"""How many times a lease is renewed per lease duration."""

LONGEST_SILENCE: Final = 10.0 / RENEWALS
"""The maximum seconds between renewals. This bounds how late a forced release is noticed."""

Process: TypeAlias = tuple[str, int] | None
"""The host name and process ID to record in the log, or None."""


PRIORITIES: Final = {
    Objects.renew.name: Priority.RENEWAL,
    Objects.release.name: Priority.RELEASE,
    Objects.refund.name: Priority.RELEASE,
    Objects.finish.name: Priority.RELEASE,
    Objects.end_lease.name: Priority.RELEASE,
}


def priority_of(call: Call[Any]) -> Priority:
    """Return the priority of a command of `Objects`, so that overload costs no client its locks."""
    return PRIORITIES.get(call.name, Priority.NORMAL)


def claim_of(lock: str, note: str, terms: Terms, lease: int, number: int) -> Call[int | None]:
    """Return the command that claims a lock. For a plain lock, it works in every version."""
    claim = Objects.claim.call if terms == PLAIN else partial(Objects.claim_as.call, *terms)
    return claim(lock, lease, number, note)


@dataclass(eq=False, slots=True)
class LockRequest:
    """A lock or a queue item that this client holds or is waiting for."""

    lock: str
    """The name of the lock or queue."""

    claim: Callable[[int, int], Call[int | None]]
    """Returns the command that claims it, given the lease and the claim number."""

    number: int
    token: int = 0
    """The fencing token, or 0 while waiting."""

    is_lost: bool = False
    in_line: bool = False
    """Whether the log has this claim under the current lease."""

    claimed_under: int = 0
    """The lease of the claim that is in flight, or 0."""

    claim_at: float = -NEVER
    deadline: float = NEVER
    """When the caller stops waiting."""

    is_busy: bool = False
    """Whether the log has confirmed that the claim was still waiting after `deadline`."""

    is_refundable: bool = False
    """Whether releasing the item refunds its attempt."""

    is_finishing: bool = False
    """Whether the item's acknowledgment was sent. Only its result says if the item was lost."""

    @property
    def is_there(self) -> bool:
        """Whether the request was granted, even if the lock has been lost since."""
        return self.token > 0 or self.is_lost


@dataclass(eq=False, slots=True)
class Ephemeral:
    """A key that exists as long as this client does."""

    place: tuple[str, bytes]
    """The name of the object, and the key."""

    put: Callable[[int, list[int]], Call[bool | None]]
    """Returns the command that sets the key, given the lease and the earlier leases."""

    is_there: bool = False
    """Whether the key has been set."""

    is_busy: bool = False
    """Whether the write was refused because the key has another value."""

    leases: list[int] = field(default_factory=list[int])
    """The leases under which the key was set, or may have been."""

    under: int = 0
    """The lease under which the key is set, or is being set."""

    put_at: float = -NEVER
    """When the key may be written again.

    Only one write is in flight at a time. If a write under an earlier lease were applied last, it
    would take this client's own key for another client's.
    """


@dataclass(frozen=True, slots=True)
class Order:
    """A call to send. Report its outcome with `answered(result, now)` or `failed(now)`."""

    call: Call[Any]
    answered: Callable[[Any, float], None]
    failed: Callable[[float], None]
    about: LockRequest | Ephemeral | None = None
    """The request or key that fails if the call is refused. None means all of them."""


class Holder:
    """The lease of one client. Not thread-safe. Times are monotonic seconds."""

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

        self._duration = duration
        self._length = int(max(duration * MARGIN, duration + grace) * 1000)
        self._process = process
        self._identify_at = NEVER
        self._rng = rng
        self._is_opening = self._is_renewing = False
        self._next_call = -NEVER
        """When to open or renew the lease."""

        self._requests: dict[int, LockRequest] = {}
        self._next_claim = 1
        self._releases: list[tuple[int, int, bool]] = []
        """The lease and the number of each claim to release, and whether to refund it."""

        self._releasing: set[int] = set()
        """The claims of the current lease whose release is in flight."""

        self._polled_under = 0
        """The lease of the long poll that is in flight, or 0. One poll covers all claims."""

        self._poll_at = -NEVER
        self._keys: dict[str, dict[bytes, Ephemeral]] = {}
        """Ephemeral keys, by object and key."""

        self._unset: dict[Ephemeral, None] = {}
        """The keys that may have to be set under the current lease."""

        self._puts = 0
        """How many writes of keys are in flight."""

    @property
    def is_idle(self) -> bool:
        """Whether there is nothing to send until the next lock, item or key is requested."""
        return not (self._requests or self._releases or self._keys)

    @property
    def requests(self) -> list[LockRequest]:
        """All locks and items that are held or awaited."""
        return [*self._requests.values()]

    def want(self, lock: str, note: str = "", terms: Terms = PLAIN) -> LockRequest:
        """Request a lock. The request gets a token when the lock is granted."""
        return self._add_request(lock, partial(claim_of, lock, note, terms))

    def take(self, queue: str, kind: str, retry: Retry | None = None) -> LockRequest:
        """Request an item of a queue. The request gets a token when it has an item."""
        if retry is None:
            return self._add_request(queue, partial(Objects.take.call, queue, kind))
        return self._add_request(queue, partial(Objects.take_job.call, queue, kind, retry))

    def finished(self, request: LockRequest) -> None:
        """Forget a request whose item has been acknowledged."""
        self._requests.pop(request.number, None)

    def keep(
        self, name: str, key: bytes, put: Callable[[int, list[int]], Call[bool | None]]
    ) -> Ephemeral:
        """Set an ephemeral key, and set it again under every new lease."""
        ephemeral = self._keys.setdefault(name, {})[key] = Ephemeral((name, key), put)
        self._unset[ephemeral] = None
        return ephemeral

    def forget(self, name: str, key: bytes | None = None) -> list[Ephemeral]:
        """Stop maintaining one key, or all keys of an object. Return them without removing them."""
        keys = self._keys.get(name, {})
        if key is not None and key not in keys:
            return []
        if key is not None and len(keys) > 1:
            return [keys.pop(key)]
        return [*self._keys.pop(name, {}).values()]

    def remember(self, ephemeral: Ephemeral) -> None:
        """Resume maintaining a key after `forget`, unless it has been set again since."""
        name, key = ephemeral.place
        self._keys.setdefault(name, {}).setdefault(key, ephemeral)
        self._unset[ephemeral] = None

    def end(self) -> Call[None] | None:
        """Return the command that ends the lease, unless a lock is held. Call this last."""
        return Objects.end_lease.call(self.lease) if self.lease and not self._requests else None

    def give_back(self, request: LockRequest) -> None:
        """Release a lock, or stop waiting for it."""
        request.token = 0
        if self._requests.pop(request.number, None) is not None and self.lease:
            self._releases.append((self.lease, request.number, request.is_refundable))

    def orders(self, now: float) -> list[Order]:
        """Return the calls to send now. Call this every `RETRY_DELAY`."""
        if self.lease and now >= self.good_until:
            self._end_lease()
        releases, self._releases = self._releases, []
        orders = [self._release(*claim) for claim in releases if claim[0] == self.lease]
        if not (self._requests or self._keys):
            return orders
        if now >= self._next_call and not (self._is_opening or self._is_renewing):
            orders.append(self._renew(now) if self.lease else self._open(now))
        if not self.lease:
            return orders
        if self._process and now >= self._identify_at and not self.is_identifying:
            orders.append(self._identify(*self._process))
        waiting = [request for request in self._requests.values() if not request.token]
        for request in waiting:
            # A claim is idempotent. Repeating it at the deadline distinguishes a busy lock from an
            # outage.
            is_known = request.is_busy or (request.in_line and now < request.deadline)
            if not is_known and request.claimed_under != self.lease and now >= request.claim_at:
                orders.append(self._claim(request, now))
        is_polling = self._polled_under == self.lease or now < self._poll_at
        if not is_polling and any(request.in_line for request in waiting):
            orders.append(self._poll())
        return orders + self._next_puts(now)

    def _next_puts(self, now: float) -> list[Order]:
        orders: list[Order] = []
        for ephemeral in [*islice(self._unset, MAX_PUTS - self._puts)]:
            if now >= ephemeral.put_at:
                del self._unset[ephemeral]
                if ephemeral.under != self.lease and self._keeps(ephemeral):
                    orders.append(self._put(ephemeral))
        return orders

    # The lease.

    def _open(self, now: float) -> Order:
        lease, self._is_opening = self._rng.getrandbits(62) + 1, True

        def answered(_: None, received_at: float) -> None:
            self._is_opening = False
            if received_at < now + self._duration:
                self.lease, self._identify_at = lease, -NEVER
                kept = (keys.values() for keys in self._keys.values())
                self._unset = dict.fromkeys(chain.from_iterable(kept))
                self._extend(now)

        def failed(received_at: float) -> None:
            self._is_opening, self._next_call = False, received_at + RETRY_DELAY

        return Order(Objects.open_lease.call(lease, self._length), answered, failed)

    def _identify(self, host: str, pid: int) -> Order:
        """Record the host and PID. This is optional, and fails until all nodes are upgraded."""
        self.is_identifying, self._identify_at = True, NEVER

        def answered(_: None, _now: float) -> None:
            self.is_identifying = False

        def failed(now: float) -> None:
            self.is_identifying, self._identify_at = False, now + LONGEST_SILENCE

        return Order(Objects.identify.call(self.lease, host, pid), answered, failed)

    def _renew(self, now: float) -> Order:
        lease, self._is_renewing = self.lease, True
        known = {number: request.token for number, request in self._requests.items()}
        # A renewal drops the claims that it does not name, and it may overtake this client's
        # writes. So it must leave a claim to its release, which waits for those writes.
        known |= dict.fromkeys(sorted(self._releasing), 0)

        def answered(tokens: list[int | None] | None, _: float) -> None:
            if lease != self.lease:
                return
            self._is_renewing = False
            if tokens is None:
                self._end_lease()
                return
            self._extend(now)
            for (number, before), token in zip(known.items(), tokens, strict=True):
                request = self._requests.get(number)
                if request is not None and request.is_finishing:
                    continue
                if before not in {0, token}:  # it was force-released
                    self._lose(number)
                    if token is not None:  # a repeated claim has arrived since
                        self._releases.append((lease, number, False))

        def failed(received_at: float) -> None:
            if lease == self.lease:
                self._is_renewing, self._next_call = False, received_at + RETRY_DELAY

        call = Objects.renew.call(lease, self._next_claim, [*known])
        return Order(call, answered, failed)

    def _extend(self, sent_at: float) -> None:
        self.good_until = sent_at + self._duration
        self._next_call = sent_at + min(self._duration / RENEWALS, LONGEST_SILENCE)

    def _end_lease(self) -> None:
        """Mark all locks as lost. Waiters go to the back of the queue under a new lease."""
        self.lease, self._is_renewing, self._next_call = 0, False, -NEVER
        self._releasing.clear()
        for number, request in list(self._requests.items()):
            request.in_line = False
            if request.token:
                self._lose(number)

    def _lose(self, number: int) -> None:
        request = self._requests.pop(number, None)
        if request is not None:
            request.token, request.is_lost = 0, True

    # Locks.

    def _claim(self, request: LockRequest, sent_at: float) -> Order:
        lease = request.claimed_under = self.lease

        def answered(token: int | None, now: float) -> None:
            ended()
            if lease != self.lease:
                return  # that lease will expire, along with its claims
            if request.number not in self._requests:
                self._releases.append((lease, request.number, False))
            elif token is None:
                self._end_lease()
            else:
                self._note_token(request, token, now)
                request.is_busy = not token and sent_at >= request.deadline

        def failed(now: float) -> None:
            ended()
            request.claim_at = now + RETRY_DELAY

        def ended() -> None:
            if request.claimed_under == lease:
                request.claimed_under = 0

        return Order(request.claim(lease, request.number), answered, failed, request)

    def _poll(self) -> Order:
        """Return a long poll for the tokens of all claims of the lease.

        This is the only query. Report its result when it changes, or when the poll expires.
        """
        lease = self._polled_under = self.lease

        def answered(tokens: dict[int, int] | None, now: float) -> None:
            if lease != self.lease:
                return
            self._polled_under = 0
            if tokens is None:
                self._end_lease()
                return
            for number, request in self._requests.items():
                if number in tokens:
                    self._note_token(request, tokens[number], now)
                else:  # it was force-released, or the claim is in flight
                    request.in_line = False

        def failed(now: float) -> None:
            if lease == self.lease:
                self._polled_under, self._poll_at = 0, now + RETRY_DELAY

        return Order(Objects.tokens.call(lease), answered, failed)

    def _note_token(self, request: LockRequest, token: int, now: float) -> None:
        """Record that a claim is queued or granted. A request keeps its first token."""
        request.in_line = True
        if now < self.good_until:
            request.token = request.token or token

    def _add_request(self, lock: str, claim: Callable[[int, int], Call[int | None]]) -> LockRequest:
        request = LockRequest(lock, claim, self._next_claim)
        self._next_claim += 1
        self._requests[request.number] = request
        return request

    def _release(self, lease: int, number: int, refunds: bool) -> Order:
        self._releasing.add(number)

        def answered(_was_there: bool, _now: float) -> None:
            self._releasing.discard(number)

        def failed(_now: float) -> None:
            self._releases.append((lease, number, refunds))

        command = Objects.refund if refunds else Objects.release
        return Order(command.call(lease, number), answered, failed)

    # Ephemeral keys.

    def _put(self, ephemeral: Ephemeral) -> Order:
        lease = ephemeral.under = self.lease
        self._puts, ephemeral.put_at = self._puts + 1, NEVER
        earlier = [*ephemeral.leases] if ephemeral.is_there else []
        if lease not in ephemeral.leases:
            ephemeral.leases.append(lease)

        def answered(is_there: bool | None, _: float) -> None:
            self._puts, ephemeral.put_at = self._puts - 1, -NEVER
            if is_there:
                ephemeral.is_there, ephemeral.leases = True, [lease]
            elif is_there is None and lease == self.lease:
                self._end_lease()
            elif is_there is False:  # another client has set it in the meantime
                ephemeral.is_busy = True
                self.drop(ephemeral)

        def failed(now: float) -> None:
            self._puts -= 1
            self._unset[ephemeral] = None
            ephemeral.under, ephemeral.put_at = 0, now + RETRY_DELAY

        return Order(ephemeral.put(lease, earlier), answered, failed, ephemeral)

    def drop(self, ephemeral: Ephemeral) -> None:
        """Stop maintaining this key, unless it has been set again since."""
        self._unset.pop(ephemeral, None)
        if self._keeps(ephemeral):
            self.forget(*ephemeral.place)

    def _keeps(self, ephemeral: Ephemeral) -> bool:
        name, key = ephemeral.place
        return self._keys.get(name, {}).get(key) is ephemeral

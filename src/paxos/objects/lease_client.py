"""The locks of one program: what to ask of the log, and what is still held by the program's clock.

A holder does no I/O and reads no clock. It says what to send, and hears how that ended. All its
locks depend on one lease, which it renews as long as it wants any. It ends the lease by its own
clock, one length after it sent the last renewal that worked. The log does so later: one length
after that renewal was applied. So nobody else has a lock as long as this program believes in it.

Items that were taken from a queue are held in the same way. Ephemeral keys end with the lease, too.
If the program lives on, it sets them again under the next one.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from itertools import chain, islice
from typing import Any, Final

from paxos.heartbeat import NEVER
from paxos.objects.machine import Objects
from paxos.state_machine.application import Call

RETRY_DELAY: Final = 0.1
"""Seconds until a waiting program asks again whose turn it is, and until a failed call is repeated.
"""

MARGIN: Final = 1.2
"""How much longer the log's lease is. So a cancelled block has a moment to end, and clocks of nodes
may be a little too fast."""

MAX_PUTS: Final = 500
"""How many ephemeral keys are being set at a time, for example under a new lease."""

RENEWALS: Final = 3
"""How often a lease is renewed in its length."""


@dataclass(eq=False, slots=True)
class LockRequest:
    """A lock, or an item of a queue, that this program holds or waits for."""

    lock: str
    """The name of the lock or queue."""

    claim: Callable[[int, int], Call[int | None]]
    """Makes the command that claims it, for a lease and the number of the claim."""

    number: int
    token: int = 0
    """0 while it waits."""

    is_lost: bool = False
    in_line: bool = False
    """Whether the log knows this claim under the present lease."""

    claimed_under: int = 0
    """The lease of the claim that is under way, or 0."""

    claim_at: float = -NEVER
    patient_until: float = NEVER
    """When the program stops waiting in line."""

    is_busy: bool = False
    """Whether the log has confirmed that it was still waiting after `patient_until`."""

    @property
    def is_there(self) -> bool:
        """Whether the program has it, or had it for a moment: then it must hear of the loss."""
        return self.token > 0 or self.is_lost


@dataclass(eq=False, slots=True)
class Ephemeral:
    """A key that stands as long as this program lives."""

    place: tuple[str, bytes]
    """The name of the object, and the key."""

    put: Callable[[int, list[int]], Call[bool | None]]
    """Makes the command that sets it, for a lease and the earlier ones."""

    is_there: bool = False
    """Whether it was set."""

    leases: list[int] = field(default_factory=list[int])
    """The leases under which it was set, or may have been."""

    under: int = 0
    """The lease under which it is set, or is being set."""

    put_at: float = -NEVER


@dataclass(frozen=True, slots=True)
class Order:
    """A call to send. Report how it ended: `answered(answer, now)` or `failed(now)`."""

    call: Call[Any]
    answered: Callable[[Any, float], None]
    failed: Callable[[float], None]
    about: LockRequest | Ephemeral | None = None
    """The one to tell if the call is refused. None stands for all."""


class Holder:
    """Decides for one program. Belongs to one thread. Times are in seconds, monotonic."""

    def __init__(self, length: float, rng: random.Random) -> None:
        """Begin without a lease. `length` is that of each one, in seconds."""
        self.good_until = -NEVER
        """When the locks are lost, unless a renewal is answered before."""

        self._length = length
        self._rng = rng
        self._lease = 0
        self._is_opening = self._is_renewing = False
        self._next_call = -NEVER
        """When to open or renew the lease."""

        self._wanted: dict[int, LockRequest] = {}
        self._next_claim = 1
        self._unwanted: list[tuple[int, int]] = []
        """Claims to give back: the lease and the number of each."""

        self._asked_under = 0
        """The lease of the question that is under way, or 0. It is about all claims at once."""

        self._ask_at = -NEVER
        self._keys: dict[str, dict[bytes, Ephemeral]] = {}
        """Ephemeral keys, by object and key."""

        self._unset: dict[Ephemeral, None] = {}
        """The keys that may have to be set under the present lease."""

        self._puts = 0
        """How many keys are being set."""

    @property
    def is_idle(self) -> bool:
        """Whether it has no more orders until it wants something else."""
        return not (self._wanted or self._unwanted or self._keys)

    @property
    def lease(self) -> int:
        """The present lease, or 0."""
        return self._lease

    @property
    def requests(self) -> list[LockRequest]:
        """All locks and items that it holds or waits for."""
        return [*self._wanted.values()]

    def want(self, lock: str, note: str = "") -> LockRequest:
        """Wait for a lock. It has a token as soon as it is held."""
        return self._want(lock, lambda lease, number: Objects.claim.call(lock, lease, number, note))

    def take(self, queue: str, kind: str) -> LockRequest:
        """Wait for an item of a queue. The claim has a token as soon as there is one."""
        return self._want(queue, partial(Objects.take.call, queue, kind))

    def finished(self, wanted: LockRequest) -> None:
        """Note that a taken item is gone for good, and the claim with it."""
        self._wanted.pop(wanted.number, None)

    def keep(
        self, name: str, key: bytes, put: Callable[[int, list[int]], Call[bool | None]]
    ) -> Ephemeral:
        """Keep this key of an object as long as the program lives."""
        made = self._keys.setdefault(name, {})[key] = Ephemeral((name, key), put)
        self._unset[made] = None
        return made

    def forget(self, name: str, key: bytes | None = None) -> list[Ephemeral]:
        """Keep this key no longer, or none of this object. They stay in the log. Return them."""
        keys = self._keys.get(name, {})
        if key is not None and key not in keys:
            return []
        if key is not None and len(keys) > 1:
            return [keys.pop(key)]
        return [*self._keys.pop(name, {}).values()]

    def remember(self, ephemeral: Ephemeral) -> None:
        """Go on to keep a key after `forget`, unless it was set again meanwhile."""
        name, key = ephemeral.place
        self._keys.setdefault(name, {}).setdefault(key, ephemeral)
        self._unset[ephemeral] = None

    def end(self) -> Call[None] | None:
        """End the lease, unless something is held. The program must not use this holder again."""
        return Objects.end_lease.call(self._lease) if self._lease and not self._wanted else None

    def give_back(self, wanted: LockRequest) -> None:
        """Release a lock, or stop waiting for it."""
        wanted.token = 0
        if self._wanted.pop(wanted.number, None) is not None and self._lease:
            self._unwanted.append((self._lease, wanted.number))

    def orders(self, now: float) -> list[Order]:
        """Return what to send now. Call this often."""
        if self._lease and now >= self.good_until:
            self._end_lease()
        unwanted, self._unwanted = self._unwanted, []
        orders = [self._release(*each) for each in unwanted if each[0] == self._lease]
        if not (self._wanted or self._keys):
            return orders
        if now >= self._next_call and not (self._is_opening or self._is_renewing):
            orders.append(self._renew(now) if self._lease else self._open(now))
        if not self._lease:
            return orders
        waiting = [wanted for wanted in self._wanted.values() if not wanted.token]
        for wanted in waiting:
            # A claim is idempotent. Repeating it at the deadline tells a busy lock from an outage.
            is_known = wanted.is_busy or (wanted.in_line and now < wanted.patient_until)
            if not is_known and wanted.claimed_under != self._lease and now >= wanted.claim_at:
                orders.append(self._claim(wanted, now))
        is_asking = self._asked_under == self._lease or now < self._ask_at
        if not is_asking and any(wanted.in_line for wanted in waiting):
            orders.append(self._ask())
        return orders + self._next_puts(now)

    def _next_puts(self, now: float) -> list[Order]:
        orders: list[Order] = []
        for ephemeral in [*islice(self._unset, MAX_PUTS - self._puts)]:
            if now >= ephemeral.put_at:
                del self._unset[ephemeral]
                if ephemeral.under != self._lease and self._keeps(ephemeral):
                    orders.append(self._put(ephemeral))
        return orders

    # The lease.

    def _open(self, now: float) -> Order:
        lease, self._is_opening = self._rng.getrandbits(62) + 1, True

        def answered(_: None, heard_at: float) -> None:
            self._is_opening = False
            if heard_at < now + self._length:
                self._lease = lease
                kept = (keys.values() for keys in self._keys.values())
                self._unset = dict.fromkeys(chain.from_iterable(kept))
                self._extend(now)

        def failed(heard_at: float) -> None:
            self._is_opening, self._next_call = False, heard_at + RETRY_DELAY

        length = int(self._length * MARGIN * 1000)
        return Order(Objects.open_lease.call(lease, length), answered, failed)

    def _renew(self, now: float) -> Order:
        lease, self._is_renewing = self._lease, True
        known = {number: wanted.token for number, wanted in self._wanted.items()}

        def answered(tokens: list[int | None] | None, _: float) -> None:
            if lease != self._lease:
                return
            self._is_renewing = False
            if tokens is None:
                self._end_lease()
                return
            self._extend(now)
            for (number, before), token in zip(known.items(), tokens, strict=True):
                if before not in {0, token}:  # somebody has freed it by hand
                    self._lose(number)

        def failed(heard_at: float) -> None:
            if lease == self._lease:
                self._is_renewing, self._next_call = False, heard_at + RETRY_DELAY

        call = Objects.renew.call(lease, self._next_claim, [*known])
        return Order(call, answered, failed)

    def _extend(self, sent_at: float) -> None:
        self.good_until = sent_at + self._length
        self._next_call = sent_at + self._length / RENEWALS

    def _end_lease(self) -> None:
        """Lose all locks. Those that wait go to the end of the line, under a new lease."""
        self._lease, self._is_renewing, self._next_call = 0, False, -NEVER
        for number, wanted in list(self._wanted.items()):
            wanted.in_line = False
            if wanted.token:
                self._lose(number)

    def _lose(self, number: int) -> None:
        wanted = self._wanted.pop(number, None)
        if wanted is not None:
            wanted.token, wanted.is_lost = 0, True

    # Locks.

    def _claim(self, wanted: LockRequest, sent_at: float) -> Order:
        lease = wanted.claimed_under = self._lease

        def answered(token: int | None, now: float) -> None:
            ended()
            if lease != self._lease:
                return  # this lease ends by itself, and its claims with it
            if wanted.number not in self._wanted:
                self._unwanted.append((lease, wanted.number))
            elif token is None:
                self._end_lease()
            else:
                self._take(wanted, token, now)
                wanted.is_busy = not token and sent_at >= wanted.patient_until

        def failed(now: float) -> None:
            ended()
            wanted.claim_at = now + RETRY_DELAY

        def ended() -> None:
            if wanted.claimed_under == lease:
                wanted.claimed_under = 0

        return Order(wanted.claim(lease, wanted.number), answered, failed, wanted)

    def _ask(self) -> Order:
        """Ask for all claims of the lease whether it is this program's turn.

        This is the only query. Answer it when the answer changes, or from time to time.
        """
        lease = self._asked_under = self._lease

        def answered(tokens: dict[int, int] | None, now: float) -> None:
            if lease != self._lease:
                return
            self._asked_under = 0
            if tokens is None:
                self._end_lease()
                return
            for number, wanted in self._wanted.items():
                if number in tokens:
                    self._take(wanted, tokens[number], now)
                else:  # somebody has freed it by hand, or the claim is under way
                    wanted.in_line = False

        def failed(now: float) -> None:
            if lease == self._lease:
                self._asked_under, self._ask_at = 0, now + RETRY_DELAY

        return Order(Objects.tokens.call(lease), answered, failed)

    def _take(self, wanted: LockRequest, token: int, now: float) -> None:
        """Note that a claim is in line, or that it has the lock. A lock is never taken twice."""
        wanted.in_line = True
        if now < self.good_until:
            wanted.token = wanted.token or token

    def _want(self, lock: str, claim: Callable[[int, int], Call[int | None]]) -> LockRequest:
        wanted = LockRequest(lock, claim, self._next_claim)
        self._next_claim += 1
        self._wanted[wanted.number] = wanted
        return wanted

    def _release(self, lease: int, number: int) -> Order:
        def answered(_was_there: bool, _now: float) -> None: ...

        def failed(_now: float) -> None:
            self._unwanted.append((lease, number))

        return Order(Objects.release.call(lease, number), answered, failed)

    # Ephemeral keys.

    def _put(self, ephemeral: Ephemeral) -> Order:
        lease = ephemeral.under = self._lease
        self._puts += 1
        earlier = [*ephemeral.leases] if ephemeral.is_there else []
        if lease not in ephemeral.leases:
            ephemeral.leases.append(lease)

        def answered(is_there: bool | None, _: float) -> None:
            self._puts -= 1
            if is_there:
                ephemeral.is_there, ephemeral.leases = True, [lease]
            elif is_there is None and lease == self._lease:
                self._end_lease()
            elif is_there is False:  # somebody else has set it meanwhile
                self.drop(ephemeral)

        def failed(now: float) -> None:
            self._puts -= 1
            if ephemeral.under == lease:
                self._unset[ephemeral] = None
                ephemeral.under, ephemeral.put_at = 0, now + RETRY_DELAY

        return Order(ephemeral.put(lease, earlier), answered, failed, ephemeral)

    def drop(self, ephemeral: Ephemeral) -> None:
        """Keep this key no longer, unless it was set again meanwhile."""
        self._unset.pop(ephemeral, None)
        if self._keeps(ephemeral):
            self.forget(*ephemeral.place)

    def _keeps(self, ephemeral: Ephemeral) -> bool:
        name, key = ephemeral.place
        return self._keys.get(name, {}).get(key) is ephemeral

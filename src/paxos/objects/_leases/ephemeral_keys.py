"""The ephemeral keys of one client, without I/O: when to write each, and when to restore it.

The writes of a key take turns, whether they are ephemeral, permanent or a restore. Otherwise, a
write that was applied late could undo a newer one. A caller's write is applied at most once and
never repeated after a failure, so the caller learns the outcome of exactly that write.

A key is restored under each new lease. The log decides whether it still belongs to this client.
"""

from collections import OrderedDict
from collections.abc import Callable, Container, Iterable
from dataclasses import dataclass, field
from typing import Any, Final, TypeAlias

from paxos.objects._leases.pending_call import RETRY_DELAY, PendingCall, Refusal
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.state import fingerprint
from paxos.state_machine._classes.application import Call
from paxos.timing import NEVER

MAX_PUTS: Final = 500
"""How many writes of ephemeral keys may be in flight, for example under a new lease."""

KeyInObject: TypeAlias = tuple[str, bytes | None]
"""The name of an object and one of its keys, or None for all of them."""


@dataclass(eq=False, slots=True)
class KeyWrite:
    """A caller's `set` or `compare_and_set` of an ephemeral key."""

    name: str
    kind: str
    key: bytes
    value: bytes
    is_swap: bool = False
    expected: bytes | None = None
    """The value that a swap expects, or None if the key must be missing."""

    deadline: float = NEVER
    """The write is not sent after this time."""

    is_in_flight: bool = False
    is_withdrawn: bool = False
    has_ended: bool = False
    result: bool | None = None
    """Whether the key was set, or None if the log has not said."""

    is_unclear: bool = False
    """Whether it ended without a result, but may have been applied."""

    def command(self, lease: int) -> Call[bool | None]:
        """Return the command that performs the write under this lease."""
        place = self.name, self.kind, self.key
        if self.is_swap:
            return Objects.swap_under.call(*place, fingerprint(self.expected), self.value, lease)
        return Objects.put_under.call(*place, self.value, lease, [])


@dataclass(eq=False, slots=True)
class Overwrite:
    """A regular write that affects ephemeral keys. Its caller sends it.

    It removes the keys or makes them permanent, except for those that it keeps.
    """

    keys: list[Ephemeral]
    kept: list[Ephemeral] = field(default_factory=list["Ephemeral"])

    @property
    def may_be_sent(self) -> bool:
        """Whether all earlier writes of these keys have ended, and the kept ones are restored."""
        has_turn = all(key.next_write is self for key in self.keys)
        return has_turn and not any(key.has_lapsed for key in self.kept)

    @property
    def leases(self) -> list[int]:
        """The leases of the kept keys. The write must be sent in `while_leased`, if it has any."""
        return sorted({key.under for key in self.kept if key.value is not None})

    def keep(self, places: Container[KeyInObject]) -> None:
        """Declare that these keys stay ephemeral."""
        self.kept = [key for key in self.keys if key.place in places]


@dataclass(eq=False, slots=True)
class Ephemeral:
    """A key that this client owns, may own, or is about to write."""

    name: str
    kind: str
    key: bytes
    value: bytes | None = None
    """The value to restore, or None if there is nothing to restore."""

    confirmed: bytes | None = None
    """The last value that the log has confirmed, or None if the key may not be set at all."""

    leases: list[int] = field(default_factory=list[int])
    """The lease of the confirmed value, and then those of writes whose outcome is unknown."""

    under: int = 0
    """The lease under which the key needs no restore."""

    is_restoring: bool = False
    writes: list[KeyWrite | Overwrite] = field(default_factory=list["KeyWrite | Overwrite"])
    """The writes that have not ended, oldest first."""

    may_be_rewritten: bool = False
    """Whether only the log may know the latest value, because this client has changed it."""

    @property
    def has_lapsed(self) -> bool:
        """Whether an overwrite has found that the key's lease has ended."""
        return self.value is not None and not self.under

    @property
    def blocks_overwrite(self) -> bool:
        """Whether the next write waits for a restore of this key."""
        write = self.next_write
        return self.has_lapsed and isinstance(write, Overwrite) and self in write.kept

    @property
    def next_write(self) -> KeyWrite | Overwrite | None:
        """The write whose turn it is."""
        return self.writes[0] if self.writes and not self.is_restoring else None

    @property
    def place(self) -> tuple[str, bytes]:
        """The name of the object, and the key."""
        return self.name, self.key

    def is_foreign(self, write: KeyWrite) -> bool:
        """Whether this is a swap that can succeed only if another write has displaced the key."""
        is_own_expected = write.expected in {self.value, self.confirmed}
        return write.is_swap and self.value is not None and not is_own_expected

    def confirm(self, value: bytes, lease: int) -> None:
        """Record that the log has set the key under this lease."""
        self.value = self.confirmed = value
        self.leases = [lease]
        self.under = lease
        self.may_be_rewritten = False

    def may_be_under(self, lease: int) -> None:
        """Record that a write under this lease may have been applied."""
        if lease not in self.leases:
            self.leases.append(lease)

    def disown(self) -> None:
        """Record that the key is no longer this client's."""
        self.value = self.confirmed = None
        self.leases = []
        self.under = 0


class EphemeralKeys:
    """The ephemeral keys of a `LeaseClient`."""

    def __init__(self, on_lease_ended: Callable[[int], None]) -> None:
        """Call `on_lease_ended` with each lease that the log reports as ended."""
        self._on_lease_ended = on_lease_ended
        self._keys: dict[str, dict[bytes, Ephemeral]] = {}
        self._to_write = OrderedDict[Ephemeral, None]()
        self._to_restore = OrderedDict[Ephemeral, None]()
        """Like `_to_write`, the keys to look at. They may turn out to need nothing."""

        self._in_flight = 0
        self._restore_at = -NEVER

    @property
    def is_empty(self) -> bool:
        """Whether no key needs a lease."""
        return not self._keys

    def write(self, write: KeyWrite) -> Ephemeral:
        """Queue a write. It is sent once there is a lease, and earlier writes have ended."""
        keys = self._keys.setdefault(write.name, {})
        if write.key not in keys:
            keys[write.key] = Ephemeral(write.name, write.kind, write.key)
        ephemeral = keys[write.key]
        ephemeral.writes.append(write)
        self._to_write[ephemeral] = None
        return ephemeral

    def withdraw(self, write: KeyWrite) -> bool:
        """Never send this write again. Return True if that ends it, without any effect."""
        write.is_withdrawn = True
        if write.is_in_flight or write.has_ended:
            return False
        self._end(self._keys[write.name][write.key], write)
        return True

    @property
    def exist(self) -> bool:
        """Whether this client has any ephemeral key."""
        return bool(self._keys)

    def find(self, name: str, key: bytes | None) -> list[Ephemeral]:
        """Return this key if it is ephemeral, or all ephemeral keys of the object for None."""
        keys = self._keys.get(name, {})
        if key is None:
            return list(keys.values())
        return [keys[key]] if key in keys else []

    def begin_overwrite(self, places: Iterable[KeyInObject]) -> Overwrite | None:
        """Queue another kind of write. Return None if it affects no ephemeral key."""
        affected: dict[Ephemeral, None] = {}
        for name, key in places:
            if name in self._keys:  # for speed: most objects have no ephemeral keys
                affected.update(dict.fromkeys(self.find(name, key)))
        if not affected:
            return None
        overwrite = Overwrite([*affected])
        for ephemeral in affected:
            ephemeral.writes.append(overwrite)
        return overwrite

    def retry_overwrite(self, overwrite: Overwrite, ended_lease: int) -> None:
        """Restore the keys of an overwrite that `while_leased` has refused, before it is resent."""
        self._on_lease_ended(ended_lease)
        for ephemeral in overwrite.kept:
            if ephemeral.under == ended_lease:
                ephemeral.under = 0
                self._advance(ephemeral)

    def end_overwrite(
        self, overwrite: Overwrite, *, has_changed: bool, may_have_removed: bool
    ) -> None:
        """Record what is known about the effect of an overwrite."""
        for ephemeral in overwrite.keys:
            if ephemeral in overwrite.kept:
                ephemeral.may_be_rewritten = True
            elif has_changed:
                ephemeral.disown()
            elif may_have_removed:
                ephemeral.confirmed = None
            ephemeral.writes.remove(overwrite)
            self._advance(ephemeral)

    def restore_all(self) -> None:
        """Start to move all keys to a new lease."""
        for keys in self._keys.values():
            self._to_restore.update(dict.fromkeys(keys.values()))

    def orders(self, lease: int, now: float) -> list[PendingCall]:
        """Return the calls to send under this lease. Callers' writes come before restores."""
        orders: list[PendingCall] = []
        while self._to_write and self._in_flight < MAX_PUTS:
            ephemeral, _ = self._to_write.popitem(last=False)
            write = ephemeral.next_write
            if self._swap_to_check(ephemeral):
                # The swap must wait for a restore of its key, which goes first in line.
                self._to_restore[ephemeral] = None
                self._to_restore.move_to_end(ephemeral, last=False)
            elif isinstance(write, KeyWrite) and not write.is_in_flight and now < write.deadline:
                orders.append(self._send(ephemeral, write, lease))
        while self._to_restore and self._in_flight < MAX_PUTS and now >= self._restore_at:
            ephemeral, _ = self._to_restore.popitem(last=False)
            if swap := self._swap_to_check(ephemeral):
                orders += self._restore(ephemeral, lease, swap)
            elif ephemeral.under != lease and self._may_restore(ephemeral):
                # The key has not been set under this lease yet.
                orders += self._restore(ephemeral, lease)
        return orders

    def _swap_to_check(self, ephemeral: Ephemeral) -> KeyWrite | None:
        """Return the next write, if the log must first say whether the key is still this client's.

        If the reply to a foreign swap were lost, this client could not tell which of its two values
        to restore. So a restore goes first. If that succeeds, the swap has failed. Otherwise, there
        is no earlier value left.
        """
        write = ephemeral.next_write
        if not isinstance(write, KeyWrite) or write.is_in_flight or write.kind != ephemeral.kind:
            return None
        is_ambiguous = ephemeral.is_foreign(write) and write.value != ephemeral.value
        return write if is_ambiguous else None

    def _may_restore(self, ephemeral: Ephemeral) -> bool:
        return ephemeral.blocks_overwrite or not (ephemeral.writes or ephemeral.is_restoring)

    def _advance(self, ephemeral: Ephemeral) -> None:
        """Schedule what comes next for a key, or forget it."""
        if ephemeral.writes and not ephemeral.blocks_overwrite:
            self._to_write[ephemeral] = None
        elif ephemeral.value is not None:
            self._to_restore[ephemeral] = None
        elif self._keys.get(ephemeral.name, {}).get(ephemeral.key) is ephemeral:
            del self._keys[ephemeral.name][ephemeral.key]
            self._to_write.pop(ephemeral, None)
            self._to_restore.pop(ephemeral, None)
            if not self._keys[ephemeral.name]:
                del self._keys[ephemeral.name]

    # Callers' writes.

    def _send(self, ephemeral: Ephemeral, write: KeyWrite, lease: int) -> PendingCall:
        """Return the call for a caller's write. A result of None means that the lease has ended."""
        write.is_in_flight = True
        self._in_flight += 1

        def end_flight() -> None:
            write.is_in_flight = False
            self._in_flight -= 1

        def answered(is_set: bool | None, _now: float) -> None:
            end_flight()
            write.result = is_set
            if is_set:
                ephemeral.kind = write.kind
                ephemeral.confirm(write.value, lease)
            if is_set is None:
                self._on_lease_ended(lease)
            if is_set is None and not write.is_withdrawn:
                self._advance(ephemeral)  # it had no effect, so send it under the next lease
            else:
                self._end(ephemeral, write)

        def failed(_now: float) -> None:
            end_flight()
            write.is_unclear = True
            self._may_have_written(ephemeral, write, lease)
            self._end(ephemeral, write)

        def refused(_refusal: Refusal, _now: float) -> None:
            end_flight()
            self._end(ephemeral, write)

        return PendingCall(
            write.command(lease),
            answered,
            failed,
            about=write,
            refused=refused,
            deadline=write.deadline,
        )

    def _may_have_written(self, ephemeral: Ephemeral, write: KeyWrite, lease: int) -> None:
        """Keep a key whose write has an unknown outcome, in case the log has applied it.

        Restoring the new value is as if the write were applied late, which its caller must expect.
        That does not hold for a swap that expects a different value than this client's.
        """
        ephemeral.may_be_under(lease)
        if ephemeral.value is None:
            ephemeral.under = lease
        if not ephemeral.is_foreign(write):
            ephemeral.value = write.value

    def _end(self, ephemeral: Ephemeral, write: KeyWrite) -> None:
        write.has_ended = True
        ephemeral.writes.remove(write)
        self._advance(ephemeral)

    # Restores.

    def _restore(
        self, ephemeral: Ephemeral, lease: int, swap: KeyWrite | None = None
    ) -> list[PendingCall]:
        """Return the call that moves a key to this lease, if there is a value to restore."""
        value = ephemeral.value
        if value is None:
            ephemeral.disown()
            self._advance(ephemeral)
            return []
        place = ephemeral.name, ephemeral.kind, ephemeral.key
        was_set = ephemeral.confirmed is not None and not ephemeral.may_be_rewritten
        call = Objects.put_again.call(*place, value, lease, ephemeral.leases, was_set)
        return [self._send_restore(ephemeral, call, value, lease, swap)]

    def _send_restore(
        self,
        ephemeral: Ephemeral,
        call: Call[Any],
        value: bytes,
        lease: int,
        swap: KeyWrite | None,
    ) -> PendingCall:
        """Return the call for a restore. `swap` is the write that waits for its result, if any."""
        ephemeral.is_restoring = True
        self._in_flight += 1

        def end_flight() -> None:
            ephemeral.is_restoring = False
            self._in_flight -= 1
            self._advance(ephemeral)

        def answered(result: bool | bytes | None, _now: float) -> None:
            if result is None:
                self._on_lease_ended(lease)
            elif result:
                restored = value if result is True else result  # bytes if it was rewritten
                ephemeral.confirm(restored, lease)
                self._fail_swap(ephemeral, swap)
            else:  # another write has displaced the key
                ephemeral.disown()
            end_flight()

        def failed(now: float) -> None:
            ephemeral.may_be_under(lease)
            self._restore_at = now + RETRY_DELAY
            end_flight()

        def refused(refusal: Refusal, now: float) -> None:
            if refusal is Refusal.PERMANENT:
                ephemeral.disown()
            else:
                self._restore_at = now + RETRY_DELAY
            end_flight()

        return PendingCall(call, answered, failed, about=swap or ephemeral, refused=refused)

    def _fail_swap(self, ephemeral: Ephemeral, swap: KeyWrite | None) -> None:
        """End the swap that waited for a restore, if the key has a different value."""
        if swap is not None and not swap.has_ended and ephemeral.is_foreign(swap):
            swap.result = False
            self._end(ephemeral, swap)

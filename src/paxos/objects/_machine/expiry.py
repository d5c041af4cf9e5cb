"""Keys with a time to live (TTL). Durations are in milliseconds."""

from typing import Final  # no future annotations: evaluating strings slows the import

from paxos.objects._machine.store import ONLY, fingerprint, new_query
from paxos.objects._machine.timers import Timer, TimerStore
from paxos.objects.records import Stored
from paxos.state_machine.application import command

KEY: Final = "key"

THERE: Final = b""
"""The placeholder value of each set item. An encoded dict value is never empty."""


class ExpiryStore(TimerStore):
    """Adds TTLs to the keys of dicts and sets, and to counters.

    Every write of a key clears its TTL, except an addition to an existing counter. Deleting an
    object does not cancel its timers, so that it takes constant time. The leftover timers are
    harmless, because recreating a key cancels its timer.
    """

    @command(since=3)
    def put_for(self, name: str, kind: str, key: bytes, value: bytes, ttl: int) -> bool:
        """Set a key that expires. Return False for an item that is already in its set."""
        is_change = value != THERE or self.get(name, kind, key) is None
        if is_change:
            self.put(name, kind, key, value)
        self._set_timer((KEY, name, key), ttl)
        return is_change

    @command(since=3)
    def swap_for(
        self, name: str, kind: str, key: bytes, old: bytes | None, new: bytes, ttl: int
    ) -> bool:
        """Set a key that expires, if `old` is the `fingerprint` of its current value."""
        is_equal = fingerprint(self.get(name, kind, key)) == old
        return is_equal and self.put_for(name, kind, key, new, ttl)

    @command(since=3)
    def swap_under(
        self, name: str, kind: str, key: bytes, old: bytes | None, new: bytes, lease: int
    ) -> bool | None:
        """Set an ephemeral key, if `old` is the `fingerprint` of its current value."""
        is_equal = fingerprint(self.get(name, kind, key)) == old
        return is_equal and self.put_under(name, kind, key, new, lease, [])

    @command(since=3)
    def add_for(self, name: str, kind: str, amount: int, ttl: int) -> int:
        """Add to a counter, and set its TTL if this creates it."""
        is_new, total = name not in self.objects, self.add(name, kind, amount)
        if is_new:
            self._set_timer((KEY, name, ONLY), ttl)
        return total

    @command
    def replace(  # pyright: ignore[reportIncompatibleVariableOverride] - `self` is a subclass
        self, name: str, kind: str, key: bytes, old: bytes | None, new: bytes | None
    ) -> bool:
        """Compare and set a key. Success clears its TTL, even if the value stays the same."""
        is_replaced = super().replace(name, kind, key, old, new)
        if is_replaced or new == THERE:
            self._cancel_timer((KEY, name, key))
        return is_replaced

    @new_query
    def time_left(self, name: str, kind: str, key: bytes) -> int | None:
        """Return a key's remaining TTL, or None if the key is permanent or missing."""
        return None if self.get(name, kind, key) is None else self._time_left((KEY, name, key))

    def _set(self, stored: Stored, name: str, key: bytes, value: bytes | None) -> None:
        if key != ONLY or key not in stored.entries:
            self._cancel_timer((KEY, name, key))
        super()._set(stored, name, key, value)

    def _fire(self, timers: list[Timer]) -> None:
        for kind, name, key in timers:
            stored = self.objects.get(name) if kind == KEY else None
            if stored is not None and key in stored.entries:
                if key == ONLY:
                    self._delete(stored, name)
                else:
                    self._set(stored, name, key, None)
        super()._fire(timers)

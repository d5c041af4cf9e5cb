"""Keys with a time to live (TTL). Durations are in milliseconds."""

from typing import Final

from msgspec.msgpack import decode, encode

from paxos.objects._machine.lapsed_keys import LapsedKeyStore
from paxos.objects._machine.state import LARGEST, ONLY, PRECISE, Timer, fingerprint, query_since
from paxos.objects._machine.timers import KEY
from paxos.objects.records import Stored
from paxos.state_machine.application import CommandError, command, validates_first

THERE: Final = b""
"""The placeholder value of each set item. An encoded dict value is never empty."""

TRANSIENT: Final = -1
"""The lifetime of a key that is ephemeral or missing."""


class ExpiryStore(LapsedKeyStore):
    """Adds TTLs to the keys of dicts and sets, and to counters.

    A write of a key clears its TTL, unless it is an addition or asks to keep the TTL. The timers of
    a deleted object are freed in batches. Until then they are harmless, because recreating a key
    cancels its timer.
    """

    @validates_first()
    @command(since=3)
    def put_for(self, name: str, kind: str, key: bytes, value: bytes, ttl: int) -> bool:
        """Set a key that expires. Return False for an item that is already in its set."""
        is_change = value != THERE or self.get(name, kind, key) is None
        if is_change:
            self._set(self._get_or_create(name, kind), name, key, value)
        self._set_timer((KEY, name, key), ttl)
        return is_change

    @validates_first()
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

    @validates_first()
    @command(since=3)
    def add_for(self, name: str, kind: str, amount: int, ttl: int) -> int:
        """Add to a counter, and set its TTL if it has none. Version 3 does so only if it is new."""
        may_set_ttl = name not in self.objects or self.active_version >= PRECISE
        total = self.add(name, kind, amount)
        if may_set_ttl and not self._has_timer((KEY, name, ONLY)):
            self._set_timer((KEY, name, ONLY), ttl)
        return total

    @validates_first()
    @command(since=4)
    def put_keeping(self, name: str, kind: str, key: bytes, value: bytes, ttl: int) -> bool:
        """Like `put_for`, but keep the key's TTL and lease. `ttl` applies if it has no TTL."""
        stored = self._get_or_create(name, kind)
        is_new = key not in stored.entries
        if is_new:
            self._set(stored, name, key, value)
        elif value != THERE:
            lease = stored.leased.get(key)
            self._write(stored, name, key, value)
            if lease is not None:
                self._keep_owner(stored, name, key, lease)
        if ttl and not self._has_timer((KEY, name, key)):
            self._set_timer((KEY, name, key), ttl)
        return is_new or value != THERE

    @validates_first()
    @command(since=4)
    def swap_keeping(
        self, name: str, kind: str, key: bytes, old: bytes | None, new: bytes, ttl: int
    ) -> bool:
        """Run `put_keeping`, if `old` is the `fingerprint` of the key's current value."""
        is_equal = fingerprint(self.get(name, kind, key)) == old
        return is_equal and self.put_keeping(name, kind, key, new, ttl)

    @validates_first()
    @command(since=4)
    def increment(
        self, name: str, kind: str, key: bytes, amount: int, ttl: int, limit: int | None
    ) -> int | bool:
        """Add to a dict's value as `put_keeping` would write it, and return the sum.

        Return False and change nothing if a positive amount would take it above `limit`.
        """
        found = self.get(name, kind, key)
        total = amount if found is None else decode(found, type=int) + amount
        if limit is not None and amount > 0 and total > limit:
            return False
        if not -LARGEST <= total <= LARGEST:
            raise CommandError(f"a value of {name!r} would exceed 64 bits")
        self.put_keeping(name, kind, key, encode(total), ttl)
        return total

    @validates_first()
    @command(since=4)
    def set_ttl(self, name: str, kind: str, key: bytes, ttl: int) -> bool:
        """Replace a key's TTL or lease. 0 makes it permanent. Return whether the key exists."""
        stored = self._lookup(name, kind)
        if stored is None or key not in stored.entries:
            return False
        if key in stored.leased:
            self._disown(stored, name, key)
        if ttl:
            self._set_timer((KEY, name, key), ttl)
        else:
            self._cancel_timer((KEY, name, key))
        return True

    @validates_first()
    @command
    def replace(
        self, name: str, kind: str, key: bytes, old: bytes | None, new: bytes | None
    ) -> bool:
        """Change a key if it still has the old value. None means that the key is missing.

        Success clears its TTL, even if the value stays the same.
        """
        is_equal = self.get(name, kind, key) == old
        if is_equal and new != old:
            self._set(self._get_or_create(name, kind), name, key, new)
        if is_equal or new == THERE:
            self._cancel_timer((KEY, name, key))
        return is_equal

    @query_since(3)
    def time_left(self, name: str, kind: str, key: bytes) -> int | None:
        """Return a key's remaining TTL, or None if the key is permanent or missing."""
        return None if self.get(name, kind, key) is None else self._time_left((KEY, name, key))

    @query_since(4)
    def lifetimes(self, name: str, kind: str, keys: list[bytes]) -> list[int | None]:
        """Return `time_left` or `TRANSIENT` for one page of these keys."""
        stored = self._lookup(name, kind) or Stored(kind)
        lifetimes: list[int | None] = []
        for key in keys[: self.page_items]:
            is_transient = key in stored.leased or key not in stored.entries
            lifetimes.append(TRANSIENT if is_transient else self._time_left((KEY, name, key)))
        return lifetimes

    def _set(self, stored: Stored, name: str, key: bytes, value: bytes | None) -> None:
        """Set or remove a key, clear its TTL and lease, and record the change for watchers."""
        is_new = key not in stored.entries
        timer = KEY, name, key
        has_ttl = timer in self.starting or timer in self.deadlines
        if has_ttl and (is_new or key != ONLY):
            self._cancel_timer(timer)
        if is_new and self.lapsed_keys:
            self._displace(name, key)
        self._write(stored, name, key, value)

    def _expire_keys(self, timers: list[Timer]) -> None:
        for kind, name, key in timers:
            stored = self.objects.get(name) if kind == KEY else None
            if stored is not None and key in stored.entries:
                if key == ONLY:
                    self._delete(stored, name)
                else:
                    self._set(stored, name, key, None)

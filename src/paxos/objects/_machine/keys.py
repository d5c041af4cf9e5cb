"""The keys of dicts, sets and counters, and their time to live (TTL) in milliseconds."""

from typing import Final

from msgspec.msgpack import decode, encode

from paxos.objects._machine.state import (
    ITEM_BYTES,
    LARGEST,
    ONLY,
    ObjectState,
    Timer,
    fingerprint,
    size_of,
)
from paxos.objects._machine.structs import Stored
from paxos.objects._machine.timers import KEY
from paxos.state_machine._classes.application import command, query, validates_first
from paxos.state_machine._errors import CommandError

THERE: Final = b""
"""The placeholder value of each set item. An encoded dict value is never empty."""

TRANSIENT: Final = -1
"""The lifetime of a key that is ephemeral or missing."""


class KeyStore(ObjectState):
    """Reads and writes keys. An object is created by its first write.

    A write of a key clears its TTL, unless it is an addition or asks to keep the TTL. The timers of
    a deleted object are freed in batches. Until then they are harmless, because recreating a key
    cancels its timer.
    """

    @validates_first()
    @command
    def put(self, name: str, kind: str, key: bytes, value: bytes) -> None:
        """Set a key to a value."""
        self._set(self._get_or_create(name, kind), name, key, value)

    @validates_first()
    @command
    def replace(
        self, name: str, kind: str, key: bytes, old: bytes | None, new: bytes | None
    ) -> bool:
        """Change a key if it still has the old value. None means that the key is missing.

        Success clears its TTL, even if the value stays the same.
        """
        if self.timers_of:
            self._remove_if_overdue(name, key)
        is_equal = self.get(name, kind, key) == old
        if is_equal and new != old:
            self._set(self._get_or_create(name, kind), name, key, new)
        if is_equal or new == THERE:
            self._cancel_timer((KEY, name, key))
        return is_equal

    @validates_first()
    @command(since=3)
    def swap(self, name: str, kind: str, key: bytes, old: bytes, new: bytes | None) -> bool:
        """Compare and set a key, given the hash of the old value instead of the value itself."""
        value = self.get(name, kind, key)
        return fingerprint(value) == old and self.replace(name, kind, key, value, new)

    @validates_first()
    @command
    def remove(self, name: str, kind: str, key: bytes) -> bytes | None:
        """Remove a key, and return its value."""
        value = self.get(name, kind, key)
        if value is not None:
            self._set(self.objects[name], name, key, None)
        elif self.epochs:  # it must not return if the clocks are corrected
            self._remove_if_overdue(name, key)
            self._forget_hidden(name, key)
        return value

    @command
    def delete(self, name: str, kind: str) -> bool:
        """Delete an object and its contents. Return whether it existed."""
        self._remove_if_overdue(name, ONLY)
        found = self._lookup(name, kind)
        if found is None:
            self._forget_hidden(name, ONLY)
            return False
        self._delete(found, name)
        return True

    @command(since=4)
    def create(self, name: str, kind: str) -> None:
        """Create an empty dict, set or queue, unless it exists."""
        self._get_or_create(name, kind)

    @validates_first()
    @command
    def add(self, name: str, kind: str, amount: int) -> int:
        """Add to a counter, and return its new value."""
        if self.timers_of:
            self._remove_if_overdue(name, ONLY)
        found = self._lookup(name, kind)
        total = amount
        if found is not None:
            total += decode(found.entries[ONLY], type=int)
        if not -LARGEST <= total <= LARGEST:
            raise CommandError(f"{name!r} would exceed 64 bits")
        self._set(found or self._get_or_create(name, kind), name, ONLY, encode(total))
        return total

    # Writes with a TTL.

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

    @validates_first()
    @command(since=3)
    def add_for(self, name: str, kind: str, amount: int, ttl: int) -> int:
        """Add to a counter, and set its TTL if it has none."""
        total = self.add(name, kind, amount)
        if not self._has_timer((KEY, name, ONLY)):
            self._set_timer((KEY, name, ONLY), ttl)
        return total

    @validates_first()
    @command(since=4)
    def put_keeping(self, name: str, kind: str, key: bytes, value: bytes, ttl: int) -> bool:
        """Like `put_for`, but keep the key's TTL and lease. `ttl` applies if it has no TTL."""
        if self.timers_of:
            self._remove_if_overdue(name, key)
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
        self._remove_if_overdue(name, key)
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

    # Reading.

    @validates_first()
    @query
    def get(self, name: str, kind: str, key: bytes) -> bytes | None:
        """Return the value of a key."""
        found = self._lookup(name, kind)
        if found is None or (self.timers_of and self._is_overdue(name, key)):
            return None
        return found.entries.get(key)

    @validates_first()
    @query
    def get_many(self, name: str, kind: str, keys: list[bytes]) -> list[bytes | None]:
        """Return the values of the first of these keys, as many as fit into one page."""
        found = self._lookup(name, kind)
        entries: dict[bytes, bytes] = {} if found is None else found.entries
        keys = keys[: self.page_items]
        if self.timers_of:
            present = [(key, entries[key]) for key in keys if key in entries]
            entries = dict(self._without_overdue(name, present))
        values = list(map(entries.get, keys))
        size = ITEM_BYTES * len(values) + sum(map(len, filter(None, values)))
        if size <= self.page_bytes:  # most pages fit, which takes no call for each to find out
            return values
        return self._page((size_of("", None, value), value) for value in values)

    @validates_first()
    @query
    def size(self, name: str, kind: str) -> int:
        """Return the number of keys or items."""
        found = self._lookup(name, kind)
        if found is None:
            return 0
        if name in self.timers_of and not kind.startswith("queue"):
            return len(found.entries) - self._count_overdue_keys(found, name)
        return len(found.entries)

    @query
    def time_left(self, name: str, kind: str, key: bytes) -> int | None:
        """Return a key's remaining TTL, or None if the key is permanent or missing."""
        return None if self.get(name, kind, key) is None else self._time_left((KEY, name, key))

    @validates_first()
    @query
    def lifetimes(self, name: str, kind: str, keys: list[bytes]) -> list[int | None]:
        """Return `time_left` or `TRANSIENT` for one page of these keys."""
        stored = self._lookup(name, kind) or Stored(kind)
        return [self._lifetime(stored, name, key) for key in keys[: self.page_items]]

    # Helpers.

    def _lifetime(self, stored: Stored, name: str, key: bytes) -> int | None:
        if key in stored.leased or key not in stored.entries or self._is_overdue(name, key):
            return TRANSIENT
        return self._time_left((KEY, name, key))

    def _set(self, stored: Stored, name: str, key: bytes, value: bytes | None) -> None:
        """Set or remove a key, clear its TTL and lease, and record the change for watchers."""
        if self.starting or self.deadlines:
            timer = KEY, name, key
            has_ttl = timer in self.starting or timer in self.deadlines
            if has_ttl and (key not in stored.entries or key != ONLY):
                self._cancel_timer(timer)
        if self.lapsed_keys and key not in stored.entries:
            self._displace(name, key)
        self._write(stored, name, key, value)

    def _write(self, stored: Stored, name: str, key: bytes, value: bytes | None) -> None:
        """Like `_set`, but keep the key's TTL."""
        if key in stored.leased:
            self._disown(stored, name, key)
        self.sizes.replace(name, key, stored.entries.get(key), value)
        if value is None:
            del stored.entries[key]
        else:
            stored.entries[key] = value
        stored.changed = self._record_change(name, key, value)

    def _expire_keys(self, timers: list[Timer]) -> None:
        for kind, name, key in timers:
            stored = self.objects.get(name) if kind == KEY else None
            if stored is not None and key in stored.entries:
                if key == ONLY:
                    self._delete(stored, name)
                else:
                    self._set(stored, name, key, None)

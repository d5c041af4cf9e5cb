"""Ephemeral keys, which end with their lease. A client restores those that it lost, and no others.

A key *lapses* when it is removed because its lease has expired. The log remembers that lease until
the key is set again. So it can tell a key that only lapsed from one that another write displaced,
even if both are missing now.

A write that keeps a TTL also keeps a key ephemeral. The owner may not know the value of such a
*rewritten* key, so the log remembers that too, and restores it instead of the owner's.
"""

from collections.abc import Iterator
from itertools import islice

from paxos.objects._machine.keys import KeyStore
from paxos.objects._machine.state import digest_of, fingerprint
from paxos.objects._machine.structs import Stored
from paxos.objects._machine.timers import KEY
from paxos.state_machine._classes.application import command, validates_first


class EphemeralStore(KeyStore):
    """Tracks the owners of keys, and keeps a bounded record of lapsed keys."""

    @validates_first(since=5)
    @command(since=2)
    def put_under(
        self, name: str, kind: str, key: bytes, value: bytes, lease: int, earlier: list[int]
    ) -> bool | None:
        """Set a key that is removed when this lease ends. Return None if it has already ended.

        With `earlier` leases, which only old entries list, a value that another client has set is
        kept, and the result is False.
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

    @command(since=3)
    def swap_under(
        self, name: str, kind: str, key: bytes, old: bytes | None, new: bytes, lease: int
    ) -> bool | None:
        """Set an ephemeral key, if `old` is the `fingerprint` of its current value."""
        is_equal = fingerprint(self.get(name, kind, key)) == old
        return is_equal and self.put_under(name, kind, key, new, lease, [])

    @command(since=5)
    def while_leased(self, leases: list[int], call: bytes) -> bytes | int:
        """Apply another command if all these leases exist. Otherwise, return one that has ended.

        Without this check, rewriting a key that has just lapsed would create a permanent one.
        """
        for lease in leases:
            if lease not in self.leases:
                return lease
        return self.apply(call)

    @command(since=4)
    def put_again(
        self,
        name: str,
        kind: str,
        key: bytes,
        value: bytes,
        lease: int,
        earlier: list[int],
        was_set: bool,
    ) -> bool | bytes | None:
        """Move an ephemeral key from one of a client's `earlier` leases to this one.

        Return False if another write has displaced the key, and None if the lease has ended.
        A rewritten key keeps its last value, which is returned instead of True.

        `was_set` says that the client knows the key was set under `earlier[0]`. If the log no
        longer remembers that lease, the key is restored provided that it is missing.
        """
        if lease not in self.leases:
            return None
        self._remove_if_overdue(name, key)
        stored = self._lookup(name, kind) or Stored(kind)
        is_own = self._last_owner(stored, name, key) in {lease, *earlier}
        is_missing = key not in stored.entries or stored.leased.get(key) in self.ended
        is_forgotten = was_set and not self._remembers(earlier[0])
        if not (is_own or (is_missing and is_forgotten)):
            return False
        latest = self._rewritten_value(stored, name, key) if is_own else None
        if latest is not None:
            value = latest
        if key in stored.leased and stored.entries[key] == value:
            self._own(stored, name, key, lease)  # watchers see no change
        else:  # with no earlier leases listed, `put_under` sets the key unconditionally
            self.put_under(name, kind, key, value, lease, [])
        if latest is None:
            return True
        self.rewritten.setdefault(name, {})[key] = None  # the reply may be lost
        return latest

    # Owners.

    def _own(self, stored: Stored, name: str, key: bytes, lease: int) -> None:
        if key in stored.leased:
            self._disown(stored, name, key)
        self.owned.setdefault(lease, {}).setdefault(name, {})[key] = None
        stored.leased[key] = lease

    def _disown(self, stored: Stored, name: str, key: bytes) -> None:
        """Make an ephemeral key permanent."""
        if name in self.rewritten:
            self.rewritten[name].pop(key, None)
        objects = self.owned.get(stored.leased[key], {})
        if key in objects.get(name, ()):
            del objects[name][key]
            if not objects[name]:
                del objects[name]
        del stored.leased[key]

    def _keep_owner(self, stored: Stored, name: str, key: bytes, lease: int) -> None:
        """Give a key that has just been rewritten back to its lease."""
        self._own(stored, name, key, lease)
        self.rewritten.setdefault(name, {})[key] = None

    def _rewritten_value(self, stored: Stored, name: str, key: bytes) -> bytes | None:
        """Return the last value of a key if it was rewritten, even if it has lapsed since."""
        if key not in stored.entries:
            return self.lapsed_values.get(_lapsed_id(name, key))
        return stored.entries[key] if key in self.rewritten.get(name, ()) else None

    def _last_owner(self, stored: Stored, name: str, key: bytes) -> int | None:
        """Return the lease that owns a key, or with which it has lapsed."""
        if key in stored.entries:
            return stored.leased.get(key)
        return self.lapsed_keys.get(_lapsed_id(name, key))

    # The keys of ended leases.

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

    def _remove_key(self, name: str, key: bytes, lease: int) -> None:
        """Remove a key of an ended lease."""
        value = self._rewritten_value(self.objects[name], name, key)
        would_lose_ttl = value is not None and self._has_timer((KEY, name, key))
        self._set(self.objects[name], name, key, None)
        if lease in self.expired_leases and not would_lose_ttl:
            self._remember_lapsed(_lapsed_id(name, key), lease, value)

    def _remembers(self, lease: int) -> bool:
        return lease in self.leases or lease in self.expired_leases

    def _record_expiry(self, lease: int) -> None:
        """Remember that a lease has expired, so that its client can restore its keys."""
        if lease not in self.owned:
            return
        self.expired_leases[lease] = None
        if len(self.expired_leases) > self.max_lapsed:
            del self.expired_leases[next(iter(self.expired_leases))]

    def _remember_lapsed(self, lapsed: bytes, lease: int, value: bytes | None) -> None:
        self.lapsed_keys[lapsed] = lease
        if value is not None:
            self.lapsed_values[lapsed] = value
            self.lapsed_bytes += len(value)
        if len(self.lapsed_keys) > self.max_lapsed:
            oldest = next(iter(self.lapsed_keys))
            self.expired_leases.pop(self.lapsed_keys[oldest], None)
            self._forget_lapsed(oldest)
        while self.lapsed_bytes > self.max_lapsed_bytes:
            self._forget_lapsed(next(iter(self.lapsed_values)))

    def _forget_lapsed(self, lapsed: bytes) -> None:
        self.lapsed_keys.pop(lapsed, None)
        self.lapsed_bytes -= len(self.lapsed_values.pop(lapsed, b""))

    def _forget_all_lapsed(self) -> None:
        self.lapsed_keys.clear()
        self.expired_leases.clear()
        self.lapsed_values.clear()
        self.lapsed_bytes = 0

    def _displace(self, name: str, key: bytes) -> None:
        """Keep a lapsed key from being restored, because another write creates it."""
        self._forget_lapsed(_lapsed_id(name, key))


def _lapsed_id(name: str, key: bytes) -> bytes:
    """Return a short ID for a key of an object. The key itself may be large."""
    return digest_of(b"%d:%b%b" % (len(name), name.encode(), key))

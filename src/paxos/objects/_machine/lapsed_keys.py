"""Lets a client restore the ephemeral keys that it lost with its lease, and no others.

A key *lapses* when it is removed because its lease has expired. The log remembers that lease until
the key is set again. So it can tell a key that only lapsed from one that another write displaced,
even if both are missing now.
"""

from typing import Annotated, ClassVar  # no future annotations: evaluating strings slows the import

from paxos.objects._machine.store import digest_of
from paxos.objects._machine.timers import LEASE, Timer, TimerStore
from paxos.objects.records import Stored
from paxos.state_machine.application import Since, command


class LapsedKeyStore(TimerStore):
    """Adds a bounded record of lapsed keys."""

    max_lapsed: ClassVar[int] = 10_000
    """How many lapsed keys and expired leases are remembered. Most owners never return."""

    lapsed_keys: Annotated[dict[bytes, int], Since(4)]
    """The last lease of each lapsed key, by `_lapsed_id`, oldest first."""

    expired_leases: Annotated[dict[int, None], Since(4)]
    """The expired leases whose lapsed keys are all remembered, oldest first."""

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
    ) -> bool | None:
        """Move an ephemeral key from one of a client's `earlier` leases to this one.

        Return False if another write has displaced the key, and None if the lease has ended.

        `was_set` says that the client knows the key was set under `earlier[0]`. If the log no
        longer remembers that lease, the key is restored provided that it is missing.
        """
        if lease not in self.leases:
            return None
        stored = self._lookup(name, kind) or Stored(kind)
        is_own = self._last_owner(stored, name, key) in {lease, *earlier}
        is_missing = key not in stored.entries or stored.leased.get(key) in self.ended
        is_forgotten = was_set and not self._remembers(earlier[0])
        if not (is_own or (is_missing and is_forgotten)):
            return False
        if key in stored.leased and stored.entries[key] == value:
            self._own(stored, name, key, lease)  # watchers see no change
            return True
        # With no earlier leases listed, `put_under` sets the key unconditionally.
        return self.put_under(name, kind, key, value, lease, [])

    def _last_owner(self, stored: Stored, name: str, key: bytes) -> int | None:
        """Return the lease that owns a key, or with which it has lapsed."""
        if key in stored.entries:
            return stored.leased.get(key)
        return self.lapsed_keys.get(_lapsed_id(name, key))

    def _remembers(self, lease: int) -> bool:
        return lease in self.leases or lease in self.expired_leases

    def _fire(self, timers: list[Timer]) -> None:
        if self.active_version >= 4:
            for kind, name, _ in timers:
                if kind == LEASE:
                    self._note_expiry(int(name))
        super()._fire(timers)

    def _note_expiry(self, lease: int) -> None:
        has_keys_of_version_2 = bool(self.leases[lease].objects)  # those are not indexed
        if lease not in self.owned or has_keys_of_version_2:
            return
        self.expired_leases[lease] = None
        if len(self.expired_leases) > self.max_lapsed:
            del self.expired_leases[next(iter(self.expired_leases))]

    def _remove_key(self, name: str, key: bytes, lease: int, /) -> None:
        super()._remove_key(name, key, lease)
        if lease not in self.expired_leases:
            return
        self.lapsed_keys[_lapsed_id(name, key)] = lease
        if len(self.lapsed_keys) > self.max_lapsed:
            oldest = self.lapsed_keys.pop(next(iter(self.lapsed_keys)))
            self.expired_leases.pop(oldest, None)

    def _set(self, stored: Stored, name: str, key: bytes, value: bytes | None) -> None:
        if self.lapsed_keys and key not in stored.entries:
            self.lapsed_keys.pop(_lapsed_id(name, key), None)
        super()._set(stored, name, key, value)


def _lapsed_id(name: str, key: bytes) -> bytes:
    """Return a short ID for a key of an object. The key itself may be large."""
    return digest_of(b"%d:%b%b" % (len(name), name.encode(), key))

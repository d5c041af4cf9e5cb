"""Writes that drop no field which their client does not know, in one round trip.

A node does not know the types. It only checks that the new value has every field of the stored one.
If not, the client reads the stored value, merges the two, and uses a compare-and-set.
"""

from typing import Final

from msgspec import DecodeError

from paxos.objects._machine.keys import KeyStore
from paxos.objects._machine.state import SAFE_DEFAULTS, digest_of
from paxos.state_machine._classes.application import command, validates_first
from paxos.state_machine._types import encoded

MAX_PARTS: Final = 256
MAX_SHRINKAGE: Final = 1024
"""How many maps and arrays are compared, and by how many bytes the stored value may be longer.

They bound the work. Both are part of the effect of a command, so they must never change.
"""


class FittingStore(KeyStore):
    """Writes a value unless the stored one may have more fields."""

    @validates_first()
    @command(since=SAFE_DEFAULTS)
    def put_fitting(
        self, name: str, kind: str, key: bytes, seen: bytes, value: bytes, ttl: int, keeps_ttl: bool
    ) -> bool:
        """Set a key, unless that may drop a field. `seen` is the hash of a value that has none."""
        found = self.get(name, kind, key)
        if found is not None and digest_of(found) != seen and not self._covers(value, found):
            return False
        if keeps_ttl:
            self.put_keeping(name, kind, key, value, ttl)
        elif ttl:
            self.put_for(name, kind, key, value, ttl)
        else:
            self.put(name, kind, key, value)
        return True

    def _covers(self, new: bytes, old: bytes) -> bool:
        """Whether `new` certainly has a part in each place where `old` has one."""
        if len(old) > len(new) + MAX_SHRINKAGE:
            return False
        pairs = [(new, old)]
        try:
            for new_part, old_part in pairs:  # grows during the loop
                if len(pairs) > MAX_PARTS or not _add_parts(pairs, new_part, old_part):
                    return False
        except DecodeError, IndexError:  # only a faulty client sends malformed data
            return False
        return True


def _add_parts(pairs: list[tuple[bytes, bytes]], new: bytes, old: bytes) -> bool:
    """Add the maps and arrays in `old` that have changed. Return False if `new` lacks a part."""
    old_parts = encoded.slots_of(old) if _is_container(old) else {}
    new_parts = encoded.slots_of(new) if _is_container(new) else {}
    for slot, part in old_parts.items():
        if slot not in new_parts:
            return False
        if part != new_parts[slot] and _is_container(part):
            pairs.append((new_parts[slot], part))
    return True


def _is_container(data: bytes) -> bool:
    return encoded.is_map(data) or encoded.is_array(data)

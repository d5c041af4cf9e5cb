"""The read set and the write buffer of a transaction, without I/O.

A draft copies each key that the transaction reads into a private `Objects`, and runs the
transaction's calls there. The transaction therefore sees its own writes. It gets the same results
and errors as on the cluster, unless a key that it has read changes, which the commit checks.
"""

from typing import Any, Final

from msgspec.msgpack import decode

from paxos.errors import MisuseError
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.state import ONLY, fingerprint
from paxos.objects._machine.transactions import Reads
from paxos.state_machine._classes.application import Call

MAX_OPERATIONS: Final = 1000
"""The maximum number of reads and writes in one transaction."""

MAX_READ_BYTES: Final = 17 << 20
"""The total size of the values read. Nodes hash them in one step, which delays heartbeats."""

UNSUPPORTED: Final = (
    "a transaction can only read and write single keys of dicts and sets, `add` to and `get` "
    "counters, and `put` items into queues, all without `ephemeral` and `holding`"
)

_OF_A_KEY: Final = {
    *("get", "put", "put_for", "put_keeping", "replace", "swap", "swap_for", "swap_keeping"),
    *("increment", "set_ttl", "remove"),
}
_OF_A_COUNTER: Final = {"add", "add_for"}
_OF_A_QUEUE: Final = {"append", "append_later"}
_SUPPORTED: Final = _OF_A_KEY | _OF_A_COUNTER | _OF_A_QUEUE


class TransactionBuffer:
    """One attempt at a transaction. Before running a call, load what `next_read` asks for."""

    def __init__(self) -> None:
        self.writes: list[bytes] = []
        self._reads: Reads = {}
        self._known = set[tuple[str, bytes | None]]()
        """The keys that were read or written, so that `_copy` has their values."""

        self._operations = 0
        self._read_bytes = 0
        self._copy = Objects()
        self._copy.active_version = Objects.version

    def missing(self, call: Call[Any]) -> tuple[str, str, bytes] | None:
        """Return the name, type and key that must be fetched before this call, or None."""
        name, kind, key, is_blind = _target_of(call)
        if key is None or is_blind or (name, key) in self._known:
            return None
        return name, kind, key

    def next_read(self, call: Call[Any]) -> Call[list[bytes | None]] | None:
        """Return the query for the keys that must be fetched before this call, or None."""
        if call.name == Objects.get_many.name:
            _, name, kind, wanted = decode(call.payload)
            keys = [key for key in wanted if (name, key) not in self._known]
            return Objects.get_many.call(name, kind, keys) if keys else None
        place = self.missing(call)
        if place is None:
            return None
        name, kind, key = place
        return Objects.get_many.call(name, kind, [key])

    def load_page(self, query: Call[Any], values: list[bytes | None]) -> None:
        """Record the result of a query from `next_read`, which may cover only its first keys."""
        _, name, kind, keys = decode(query.payload)
        for key, value in zip(keys, values, strict=False):
            self.load(name, kind, key, value)

    def exempt(self, call: Call[Any]) -> None:
        """Do not count the read that this call needs, because the caller has not asked for it."""
        if self.missing(call) is not None:
            self._operations -= 1

    def load(self, name: str, kind: str, key: bytes, value: bytes | None) -> None:
        """Record the value of a key, unless a concurrent call has read or written it meanwhile."""
        if (name, key) in self._known:
            return
        read_bytes = self._read_bytes + len(value or b"")
        if read_bytes > MAX_READ_BYTES:
            raise MisuseError(f"a transaction reads at most {MAX_READ_BYTES >> 20} MiB")
        self._read_bytes = read_bytes
        fingerprints = self._admit(name, kind, key)
        fingerprints[key] = fingerprint(value)
        if value is not None:
            self._copy.put(name, kind, key, value)

    def run[R](self, call: Call[R]) -> R:
        """Return the result of a call, and buffer it if it is a write."""
        if call.kind == "query":
            return call.decode(self._copy.query(call.payload))
        name, kind, key, _ = _target_of(call)
        self._admit(name, kind, key)
        result = self._copy.apply(call.payload)
        self.writes.append(call.payload)
        return call.decode(result)

    def validation(self) -> Call[bool]:
        """Return the query that checks whether all reads are current, and thus consistent."""
        return Objects.is_current.call(self._reads)

    def commit(self) -> Call[bool]:
        """Return the command that validates the reads and applies the writes."""
        return Objects.transact.call(self._reads, self.writes)

    def _admit(self, name: str, kind: str, key: bytes | None) -> dict[bytes, bytes | None]:
        """Count one more read or write of a key, and return the reads of its object."""
        if self._operations >= MAX_OPERATIONS:
            raise MisuseError(f"a transaction has at most {MAX_OPERATIONS} reads and writes")
        declared, keys = self._reads.setdefault(name, (kind, {}))
        if declared != kind:
            raise MisuseError(f"this transaction uses {name!r} as a {declared} and as a {kind}")
        self._operations += 1
        self._known.add((name, key))
        return keys


def _target_of(call: Call[Any]) -> tuple[str, str, bytes | None, bool]:
    """Return a call's object, type and key, and whether it ignores the key's current value."""
    if call.name not in _SUPPORTED:
        raise MisuseError(UNSUPPORTED)
    _, name, kind, key, *rest = decode(call.payload)
    if call.name in _OF_A_COUNTER:
        return name, kind, ONLY, False
    if call.name in _OF_A_QUEUE:
        return name, kind, None, False
    # An empty value adds to a set, and that returns whether the item is new.
    is_blind = call.name.startswith("put") and bool(rest[0])
    return name, kind, key, is_blind

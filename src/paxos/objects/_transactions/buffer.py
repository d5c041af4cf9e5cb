"""The read set and the write buffer of a transaction, without I/O.

The buffer itself gets, sets and appends. For any other call, it copies the keys that it knows into
a private `Objects`, and from then on runs all calls there. The transaction therefore sees its own
writes. It gets the same results and errors as on the cluster, unless a key that it has read
changes, which the commit checks.
"""

from typing import Any, Final, cast

from msgspec.msgpack import decode

from paxos.errors import MisuseError
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.state import ONLY, fingerprint
from paxos.objects._machine.transactions import PlainWrite, Reads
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
_PLAIN: Final = {"get", "get_many", "put", "append"}


class TransactionBuffer:
    """One attempt at a transaction. Before running a call, load what `next_read` asks for."""

    def __init__(self) -> None:
        self.writes: list[bytes] = []
        self._reads: Reads = {}
        self._known: dict[tuple[str, bytes], bytes | None] = {}
        """The keys that were read or written. Their values are current until there is a `_copy`."""

        self._plain_writes: list[PlainWrite] = []
        self._copy: Objects | None = None
        self._operations = 0
        self._read_bytes = 0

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
        fingerprints = self._admit(name, kind)
        fingerprints[key] = fingerprint(value)
        self._known[name, key] = value
        if value is not None and self._copy is not None:
            self._copy.put(name, kind, key, value)

    def run[R](self, call: Call[R]) -> R:
        """Return the result of a call, and buffer it if it is a write."""
        if self._copy is None and call.name in _PLAIN:
            return cast("R", self._run_plain(call))
        copy = self._copy or self._make_copy()
        if call.kind == "query":
            return call.decode(copy.query(call.payload))
        name, kind, key, _ = _target_of(call)
        self._admit(name, kind)
        if key is not None:
            self._known.setdefault((name, key), None)
        result = copy.apply(call.payload)
        self.writes.append(call.payload)
        return call.decode(result)

    def _run_plain(self, call: Call[Any]) -> object:
        _, name, kind, *arguments = decode(call.payload)
        if call.kind == "query":
            declared, _ = self._reads.get(name, (kind, None))
            if declared != kind:
                raise _two_types(name, declared, kind)
            (wanted,) = arguments
            if call.name == "get":
                return self._known[name, wanted]
            return [self._known[name, key] for key in wanted]
        self._admit(name, kind)
        key: bytes | None = None
        value = arguments[-1]
        if call.name == "put":
            key = cast("bytes", arguments[0])
            self._known[name, key] = value
        self._plain_writes.append((name, key, value))
        self.writes.append(call.payload)
        return None

    def _make_copy(self) -> Objects:
        """Copy the known keys. Queues do not matter, because a transaction cannot read them."""
        copy = Objects()
        copy.active_version = Objects.version
        for (name, key), value in self._known.items():
            if value is not None:
                kind, _ = self._reads[name]
                copy.put(name, kind, key, value)
        self._copy = copy
        return copy

    def validation(self) -> Call[bool]:
        """Return the query that checks whether all reads are current, and thus consistent."""
        return Objects.is_current.call(self._reads)

    def commit(self, *, has_bulk_writes: bool = False) -> Call[bool]:
        """Return the command that validates the reads and applies the writes."""
        if has_bulk_writes and self._copy is None:
            return Objects.transact_plain.call(self._reads, self._plain_writes)
        return Objects.transact.call(self._reads, self.writes)

    def _admit(self, name: str, kind: str) -> dict[bytes, bytes | None]:
        """Count one more read or write of a key, and return the reads of its object."""
        if self._operations >= MAX_OPERATIONS:
            raise MisuseError(f"a transaction has at most {MAX_OPERATIONS} reads and writes")
        declared, keys = self._reads.setdefault(name, (kind, {}))
        if declared != kind:
            raise _two_types(name, declared, kind)
        self._operations += 1
        return keys


def _two_types(name: str, declared: str, kind: str) -> MisuseError:
    return MisuseError(f"this transaction uses {name!r} as a {declared} and as a {kind}")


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

"""The replicated state machine: keys, revisions and leases, with etcd's semantics.

`apply` is deterministic. It checks a whole command before it changes anything, so a failed command
needs no undo.
"""

import operator
from collections.abc import Callable, Iterable, Iterator
from typing import assert_never

import msgspec
from msgspec import Struct

from paxos.state_machine import CommandError, MalformedCommandError, StateMachine
from paxos_etcd import errors
from paxos_etcd.commands import (
    SINCE_VERSION,
    Advertise,
    Alarm,
    Command,
    Compact,
    Compare,
    Delete,
    Get,
    Grant,
    Import,
    Lead,
    Piece,
    Put,
    Register,
    Registration,
    Renew,
    Result,
    Revoke,
    Step,
    Sweep,
    Target,
    Txn,
    Versioned,
    decode_command,
    encode,
)
from paxos_etcd.mvcc import RECORD_OVERHEAD, KeyRange, KeySpace, Record

SWEEP_LIMIT = 2000
"""How many changes one `Sweep` frees. Replicas must agree on it, so it is part of the format."""

CHUNK_BYTES = 256 << 10
MIN_TTL = 2
MAX_ALARMS = 100
MAX_IMPORTED = 1 << 62
"""Imported revisions and terms are below this, so that they cannot overflow."""

OPERATORS = (operator.eq, operator.gt, operator.lt, operator.ne)
FIELDS = ("version", "create_revision", "mod_revision", "value", "lease")
ABSENT = Record(0, 0, b"")


class Lease(Struct, array_like=True, frozen=True):
    """A lease. The log has no clock: see `leases` for how it expires."""

    ttl: int
    serial: int


class State(Struct):
    """Everything but the keys."""

    revision: int = 1
    compacted: int = 0
    term: int = 1
    ballot: str = ""
    last_serial: int = 0
    leases: dict[int, Lease] = msgspec.field(default_factory=dict[int, Lease])
    urls: dict[str, str] = msgspec.field(default_factory=dict[str, str])
    uploads: dict[str, tuple[int, bytes]] = msgspec.field(
        default_factory=dict[str, tuple[int, bytes]]
    )


class Extras(Struct):
    """The state of version 2. Snapshots omit it while it is empty, so version 1 can read them."""

    import_id: int = 0
    """Not 0 while an import is in progress."""

    alarms: list[int] = msgspec.field(default_factory=list[int])
    """The member IDs of the alarms that operators have raised."""


class Store(StateMachine):
    """One replica of the store."""

    machine_name = "paxos-etcd"
    version = 3
    undoes_failures = True
    snapshot_is_stable = True

    def __init__(self, seconds_left: Callable[[Lease], float] | None = None) -> None:
        """`seconds_left` reads this node's countdown of a lease. Only `query` calls it."""
        self._seconds_left = seconds_left
        self.state = State()
        self.extras = Extras()
        self.registrations: tuple[Registration, ...] = ()
        """The state of version 3. Snapshots omit it while it is empty."""

        self.keys = KeySpace()
        self.attached: dict[int, set[bytes]] = {}
        """The keys of each lease. Derived from `keys`, so it is not in snapshots."""

    @property
    def size(self) -> int:
        """What the store counts toward the quota, in bytes."""
        return self.keys.size + RECORD_OVERHEAD * len(self.state.leases)

    @property
    def live_size(self) -> int:
        """The part of `size` that no compaction frees."""
        return self.keys.live_size + RECORD_OVERHEAD * len(self.state.leases)

    def query(self, query: bytes) -> bytes:
        """Return the seconds that the lease with this ID has left on this node, or None."""
        try:
            lease = self.state.leases.get(msgspec.msgpack.decode(query, type=int))
        except msgspec.DecodeError as error:
            raise MalformedCommandError(f"not a query of paxos-etcd: {error}") from error
        if lease is None or self._seconds_left is None:
            return encode(None)
        return encode(self._seconds_left(lease))

    def apply(self, command: bytes) -> bytes:
        """Apply an encoded `Command`, and return its encoded `Result`."""
        result = self._run(_decoded(command))
        if result is None:
            result = Result(self.state.revision)
        return encode(result)

    def _run(self, command: Command) -> Result | None:
        self._check_allowed(command)
        state = self.state
        match command:
            case Txn():
                return self.transact(command)
            case Grant() | Renew() | Revoke():
                return self._run_lease(command)
            case Compact(revision):
                self._compact(revision)
            case Sweep(revision):
                self.keys.sweep(min(revision, state.compacted), SWEEP_LIMIT)
            case Lead(ballot):
                self._lead(ballot)
            case Advertise(node_id, url):
                state.urls[node_id] = url
            case Piece():
                return self._assemble(command)
            case Alarm() | Import() | Register():
                self._run_versioned(command)
            case _:
                assert_never(command)
        return None

    def _check_allowed(self, command: Command) -> None:
        if not self.extras.import_id:
            return
        if not isinstance(command, Import | Piece | Lead | Advertise | Register):
            raise CommandError(errors.IMPORTING)

    def _run_versioned(self, command: Versioned) -> None:
        version = SINCE_VERSION[type(command)]
        if self.active_version < version:
            raise MalformedCommandError(f"this command needs version {version}")
        if isinstance(command, Import):
            self._import(command)
        elif isinstance(command, Alarm):
            self._set_alarm(command)
        elif command.expected == self.registrations:
            self.registrations = command.registrations
        else:
            raise CommandError(errors.MEMBERS_CHANGED)

    def _set_alarm(self, command: Alarm) -> None:
        alarms = set(self.extras.alarms) - {command.member_id}
        if command.is_active:
            alarms.add(command.member_id)
        if len(alarms) > MAX_ALARMS:
            raise CommandError(errors.TOO_MANY_REQUESTS)
        self.extras.alarms = sorted(alarms)

    def _lead(self, ballot: str) -> None:
        if ballot != self.state.ballot:
            self.state.term += 1
        self.state.ballot = ballot

    def _compact(self, revision: int) -> None:
        if revision <= self.state.compacted:
            raise CommandError(errors.COMPACTED)
        self.check_revision(revision)
        self.state.compacted = revision

    def check_revision(self, revision: int) -> None:
        """Raise `CommandError` unless this revision can be read. 0 means the current one."""
        if revision > self.state.revision:
            raise CommandError(errors.FUTURE_REVISION)
        if 0 < revision < self.state.compacted:
            raise CommandError(errors.COMPACTED)

    # Transactions.

    def transact(self, txn: Txn) -> Result:
        """Run a transaction. One without writes changes nothing, so a node may run it locally."""
        branches: list[bool] = []  # `_path` appends the outcome of each transaction on the path
        operations = list(self._path(txn, branches))
        for operation in operations:
            if isinstance(operation, Put):
                self._check_put(operation)
        for operation in operations:
            if isinstance(operation, Get):
                self.check_revision(operation.revision)

        state = self.state
        old_revision = state.revision
        new_revision = old_revision + 1  # all writes of a transaction share one revision
        steps = list[Step]()
        for step, operation in enumerate(operations):
            deleted: list[Record] = []
            if isinstance(operation, Put):
                self._put(operation, new_revision, step)
            elif isinstance(operation, Delete):
                deleted = self.keys.live(KeyRange.of(operation.key, operation.range_end))
                for record in deleted:
                    deletion = Record(new_revision, step, record.key)
                    self._write(deletion, record)
            steps.append(Step(state.revision, len(deleted)))
        has_changed = state.revision > old_revision
        return Result(state.revision, has_changed, tuple(branches), tuple(steps))

    def _path(self, txn: Txn, branches: list[bool]) -> Iterator[Get | Put | Delete]:
        """Yield the operations to run. As in etcd, nested comparisons see the state before."""
        succeeded = all(self._holds(compare) for compare in txn.compare)
        branches.append(succeeded)
        operations = txn.success if succeeded else txn.failure
        for operation in operations:
            if isinstance(operation, Txn):
                yield from self._path(operation, branches)
            else:
                yield operation

    def _holds(self, compare: Compare) -> bool:
        records = self.keys.live(KeyRange.of(compare.key, compare.range_end))
        if not records:
            if compare.target is Target.VALUE:
                return False
            records = [ABSENT]
        expected = compare.value if compare.target is Target.VALUE else compare.number
        holds = OPERATORS[compare.operator]
        field = FIELDS[compare.target]
        return all(holds(getattr(record, field), expected) for record in records)

    def _check_put(self, put: Put) -> None:
        if (put.ignore_value or put.ignore_lease) and self.keys.get(put.key) is None:
            raise CommandError(errors.KEY_NOT_FOUND)
        if put.lease and put.lease not in self.state.leases:
            raise CommandError(errors.LEASE_NOT_FOUND)

    def _put(self, put: Put, revision: int, step: int) -> None:
        old = self.keys.get(put.key) or ABSENT
        new = Record(
            mod_revision=revision,
            step=step,
            key=put.key,
            create_revision=old.create_revision or revision,
            version=old.version + 1,
            value=old.value if put.ignore_value else put.value,
            lease=old.lease if put.ignore_lease else put.lease,
        )
        self._write(new, old)

    def _write(self, new: Record, old: Record) -> None:
        if old.lease:
            self.attached[old.lease].remove(old.key)
        if new.lease:
            self.attached[new.lease].add(new.key)
        self.keys.append(new)
        self.state.revision = new.mod_revision

    # Leases.

    def _run_lease(self, command: Grant | Renew | Revoke) -> Result | None:
        state = self.state
        lease = state.leases.get(command.lease)
        if isinstance(command, Grant):
            if lease is not None:
                raise CommandError(errors.LEASE_EXISTS)
            self.attached[command.lease] = set()
            return self._start_countdown(command.lease, command.ttl)
        if isinstance(command, Renew):
            if lease is None:  # as in etcd, that is a TTL of 0, not an error
                return None
            return self._start_countdown(command.lease, lease.ttl)
        if lease is None:
            raise CommandError(errors.LEASE_NOT_FOUND)
        # A client's revocation has no serial. An expiry has one, and is void after a renewal.
        if command.serial in (None, lease.serial):
            self._revoke(command.lease)
        return None

    def _start_countdown(self, lease: int, ttl: int) -> Result:
        self.state.last_serial += 1
        self.state.leases[lease] = Lease(ttl, self.state.last_serial)
        return Result(self.state.revision, ttl=ttl)

    def _revoke(self, lease: int) -> None:
        deletions = tuple(Delete(key) for key in sorted(self.attached[lease]))
        self.transact(Txn(success=deletions))
        del self.attached[lease]
        del self.state.leases[lease]

    # Imports.

    @property
    def accepts_import(self) -> bool:
        """Whether an import may begin. It replaces one that did not finish."""
        is_unused = self.state.revision == 1 and not self.state.leases
        return is_unused or bool(self.extras.import_id)

    def _import(self, batch: Import) -> None:
        if batch.is_first and not self.accepts_import:
            raise CommandError(errors.NOT_EMPTY)
        if not batch.is_first and batch.import_id != self.extras.import_id:
            raise CommandError(errors.IMPORT_REPLACED)
        keys = KeySpace(max(batch.compacted, 1)) if batch.is_first else self.keys
        if not _is_in_order(batch, keys):
            raise CommandError(errors.IMPORT_INVALID)
        if batch.is_first:
            self.extras.import_id = batch.import_id
            self.keys = keys
            self.attached = {}
            self.state.leases = {}
        for lease, ttl in batch.leases:
            self.attached.setdefault(lease, set())
            self._start_countdown(lease, ttl)
        for record in batch.records:
            self._import_record(record)
        if batch.is_last:
            self._finish_import(batch)

    def _import_record(self, record: Record) -> None:
        newest = self.keys.newest
        old = self.keys.get(record.key)
        if newest is not None and newest.mod_revision == record.mod_revision:
            record = record._replace(step=newest.step + 1)
        if old is not None and old.lease:
            self.attached[old.lease].remove(old.key)
        if record.version and record.lease:
            self.attached.setdefault(record.lease, set()).add(record.key)
        self.keys.append(record)

    def _finish_import(self, batch: Import) -> None:
        state = self.state
        for lease, keys in sorted(self.attached.items()):
            if lease in state.leases:
                self._start_countdown(lease, state.leases[lease].ttl)
            elif keys:  # it ended while it was being copied
                self._start_countdown(lease, MIN_TTL)
            else:
                del self.attached[lease]
        state.revision = batch.revision
        state.compacted = batch.compacted
        state.term = max(state.term, batch.term + 1)  # clients distrust a term that goes back
        self.extras.import_id = 0

    # Large commands.

    def _assemble(self, piece: Piece) -> Result | None:
        """Stage a piece, and run the command when it is complete. A new upload replaces the old."""
        uploads = self.state.uploads
        if piece.is_first:
            upload_id = piece.upload
            staged_data = b""
        else:
            upload_id, staged_data = uploads.get(piece.node_id, (0, b""))  # no upload has the ID 0
        if upload_id != piece.upload:  # the earlier pieces are gone
            raise CommandError(errors.TIMED_OUT)
        if not piece.is_last:
            uploads[piece.node_id] = upload_id, staged_data + piece.data
            return None
        result = self._run(_decoded(staged_data + piece.data))
        uploads.pop(piece.node_id, None)
        return result

    # Snapshots.

    def snapshot(self) -> Iterable[bytes]:
        """Copy the state now, and encode the records only as the chunks are read."""
        header: list[object] = [self.state, self.keys.oldest]
        if self.registrations:
            header += [self.extras, self.registrations]
        elif self.extras != Extras():
            header.append(self.extras)
        return _chunks(encode(header), self.keys.records())

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Load the chunks of a snapshot."""
        encoded_header = bytearray()
        records = list[Record]()
        for chunk in chunks:
            if chunk.startswith(b"h"):  # the first byte is "h" for header, or "r" for records
                encoded_header += chunk[1:]
            else:
                records += _decode_records(chunk[1:])
        header = _decode_header(encoded_header)
        self.state = header.state
        self.extras = header.extras
        self.registrations = header.registrations
        self.keys = KeySpace(header.oldest, records)
        self.attached = {lease: set() for lease in self.state.leases}
        all_keys = KeyRange(start=b"", end=None)
        for record in self.keys.live(all_keys):
            if record.lease:
                self.attached.setdefault(record.lease, set()).add(record.key)

    def on_new_cluster(self, position: int) -> None:
        """After a restore from a backup: end all leases, and invalidate every client's cache."""
        state = self.state
        self.registrations = ()
        if not state.ballot and state.revision == 1:  # a new cluster, not a restored one
            return
        if self.extras.import_id:  # no client has seen this data
            return
        for lease in list(state.leases):
            self._revoke(lease)
        state.revision = max(state.revision + 1, position)
        state.compacted = state.revision
        state.term = max(state.term, position)
        state.ballot = ""
        state.uploads = {}


class _Header(Struct, array_like=True):
    """The start of a snapshot."""

    state: State
    oldest: int
    extras: Extras = msgspec.field(default_factory=Extras)
    registrations: tuple[Registration, ...] = ()


_decode_header = msgspec.msgpack.Decoder(_Header).decode
_decode_records = msgspec.msgpack.Decoder(list[Record]).decode


def _is_in_order(batch: Import, keys: KeySpace) -> bool:
    """Return whether a batch continues this key space, and stays within its own revisions."""
    if not batch.import_id or max(batch.revision, batch.term) >= MAX_IMPORTED:
        return False
    if batch.compacted < 0 or max(batch.compacted, 1) != keys.oldest:
        return False
    # The revision of the latest change so far, or 0 if the history is still empty.
    history_end = keys.newest.mod_revision if keys.newest else 0
    seen: set[bytes] = set()
    for record in batch.records:
        if record.mod_revision >= max(history_end, keys.oldest):
            history_end = record.mod_revision
        else:
            # Only a key from before the history may be older. It comes once, before all changes.
            is_repeated = record.key in seen or keys.get(record.key) is not None
            is_deletion = not record.version
            if history_end or is_deletion or is_repeated:
                return False
        seen.add(record.key)
    return max(history_end, keys.oldest) <= batch.revision


def _decoded(command: bytes) -> Command:
    try:
        return decode_command(command)
    except msgspec.DecodeError as error:
        raise MalformedCommandError(f"not a command of paxos-etcd: {error}") from error


def _chunks(header: bytes, records: list[Record]) -> Iterator[bytes]:
    """Yield the chunks of a snapshot. The first byte marks each as header or records."""
    for start in range(0, len(header), CHUNK_BYTES):
        yield b"h" + header[start : start + CHUNK_BYTES]
    batch = list[Record]()
    size = 0
    for record in records:
        batch.append(record)
        size += record.size
        if size >= CHUNK_BYTES:
            yield b"r" + encode(batch)
            batch = []
            size = 0
    yield b"r" + encode(batch)

"""The state of a class whose commands run once, and its snapshot."""

from collections.abc import Callable, Iterable, Iterator
from datetime import timedelta
from itertools import chain, islice
from typing import Final, Self

from msgspec import Struct, msgpack

from paxos.codec._decision import UNREADABLE, MalformedError
from paxos.codec._decoders import msgpack_decoder
from paxos.messages import Number
from paxos.state_machine._calls.combined import Combined, own_machine
from paxos.state_machine._calls.sessions import RecordPart, StepID
from paxos.state_machine._classes.application import StateMachine
from paxos.state_machine._database.rows import Rows
from paxos.state_machine._database.scripted import lacks_migration
from paxos.state_machine._declarations.backing import BACKING, HEAD
from paxos.state_machine._declarations.effects import EPOCH
from paxos.state_machine._disk.machine import DiskStateMachine, receipts_of
from paxos.state_machine._disk.receipts import Receipts
from paxos.state_machine._errors import MachineError, UnknownCommandError
from paxos.state_machine._evaluation.blueprint import Blueprint
from paxos.state_machine._evaluation.evaluator import Context, Evaluator
from paxos.state_machine._evaluation.execution import refuse_effect
from paxos.state_machine._evaluation.schema import SCHEMA
from paxos.state_machine._evaluation.standing_view import become_view
from paxos.state_machine._fenced_calls import is_for_objects
from paxos.state_machine._once.host import RecordHost
from paxos.state_machine._once.records import NO_STEP
from paxos.state_machine._tree.changes import DELETE, Change
from paxos.state_machine._tree.tree import Tree

FORMAT: Final = 1

_ANY_ROW: Final[Change] = [DELETE, (SCHEMA,)]
"""Every query reads this path, so any statement reruns all watches."""

_NO_VERSIONS: Final = range(0)

_END: Final = 200_000_000_000_000
"""A clock that shows more milliseconds is wrong. It would be close to the end of `datetime`."""

MAX_FROZEN: Final = 60_000
"""Without shared objects, nothing can reset the time. So it waits only this many milliseconds for
a clock that is behind. A larger difference means that an earlier clock was wrong."""


class Conversion(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """What this node has made of its classic state, at the boundary in `slot`."""

    slot: Number
    digest: bytes
    is_sealed: bool = False
    """Whether the log has confirmed that a quorum has the same digest."""


class CallAmongRecordsError(Exception):
    """The log holds a call itself, which changes nothing, and which its client must retry.

    A leader proposes one only for its cached result. If there is none, an earlier leader has left
    it behind.
    """


class _Header(Struct, array_like=True, forbid_unknown_fields=True, omit_defaults=True):
    """The rest of the first chunk. The parts and then the chunks of the tree follow it.

    With a database, each of those begins with `HEAD` too, and the chunks of `Receipts` come last.
    """

    format: Number
    last: StepID
    new_cluster_at: Number | None
    part_count: Number
    conversion: Conversion | None
    has_database: bool = False
    unix_time: Number = 0


class Recorded:
    """The backing of a user's machine. Only chosen entries change it."""

    def __init__(self, tree: Tree) -> None:
        self.tree = tree
        self.last = NO_STEP
        """The latest step that took effect."""

        self.parts: list[RecordPart] = []
        """The first parts of a record whose last part has not been chosen yet."""

        self.new_cluster_at: int | None = None
        """The first slot of a restored cluster, until its leader has run `on_new_cluster`."""

        self.conversion: Conversion | None = None
        """None if the log has had no calls, and so no boundary."""

        self.on_changes: Callable[[list[Change]], None] | None = None
        """Learns what each step has changed."""

        self.receipts: Receipts | None = None
        """The database, if the class has one."""

        self.unix_time = 0
        """The latest time that its SQL has seen, in milliseconds. It needs no shared objects."""

    @property
    def is_sealed(self) -> bool:
        """Whether records may follow."""
        return self.conversion is None or self.conversion.is_sealed

    def attach(self, machine: StateMachine, blueprint: Blueprint) -> None:
        """Replace the state of the user's machine, which may be beside the shared objects."""
        own = own_machine(machine)
        self.blueprint = blueprint
        self.host = machine.record_host if isinstance(machine, Combined) else RecordHost()
        self.evaluator = Evaluator(blueprint)
        """For the thread of the replica."""

        self._own = own
        if isinstance(own, DiskStateMachine):
            self.receipts = receipts_of(own)
            self.receipts.follow_records()
        become_view(own, blueprint, self.tree, self.present_context)
        vars(own)[BACKING] = self

    def context(self) -> Context:
        """Return what a query may know, besides the state."""
        now = EPOCH + timedelta(milliseconds=self.host.unix_time())
        return Context(self._own.active_version, now, refuse_effect, self.rows)

    def present_context(self) -> Context:
        """Like `context`, for a query on the replica's thread. A long statement may be missing."""
        context = self.context()
        if context.rows is not None:
            context.rows.commit_briefly()
        return context

    @property
    def rows(self) -> Rows | None:
        """The rows of the database, if the class has one."""
        return None if self.receipts is None else self.receipts.rows

    @property
    def due_migrations(self) -> range:
        """The versions that are active, but whose migrations the leader has yet to run."""
        if self.receipts is None:
            return _NO_VERSIONS
        return range(self.receipts.migrated + 1, self._own.active_version + 1)

    @property
    def is_preparing(self) -> bool:
        """Whether the leader must migrate, or run `on_new_cluster`, before any call."""
        return self.new_cluster_at is not None or bool(self.receipts and self.due_migrations)

    def record_time(self, unix_time: int) -> None:
        """Record the clock of a leader, so that no later command sees an earlier time."""
        self.host.record_time(unix_time)
        if self.receipts is not None:
            self.unix_time = self._own_time_at(unix_time)

    def read_clock(self, clock: Callable[[], float]) -> int:
        """Return the wall clock in milliseconds, or 0 if it is invalid, or no command needs it."""
        if self.receipts is None:
            return self.host.read_clock(clock)
        unix_time = int(clock() * 1000)
        return unix_time if 0 < unix_time < _END else 0

    def time_at(self, unix_time: int) -> int:
        """Return the time that commands see, given a result of `read_clock`."""
        return max(self._own_time_at(unix_time), self.host.unix_time())

    def _own_time_at(self, unix_time: int) -> int:
        was_wrong = 0 < unix_time < self.unix_time - MAX_FROZEN
        return unix_time if was_wrong else max(self.unix_time, unix_time)

    def append_statements(self, statements: bytes, migrated: int) -> None:
        """Pass a step on to the database. `migrated` is its version afterward."""
        if self.receipts is None:
            raise MachineError(
                "this log belongs to a subclass of SQLiteStateMachine: start with that class"
            )
        if migrated > self._own.version:
            raise lacks_migration(self._own.version + 1)
        self.receipts.append(statements, migrated)
        self._own.active_version = max(self._own.active_version, migrated)
        if self.on_changes is not None:
            self.on_changes([_ANY_ROW])

    def begin_new_cluster(self, position: int) -> None:
        """Forget the steps of the cluster that was backed up, whose IDs may be used again."""
        self.last = NO_STEP
        self.parts = []
        self.new_cluster_at = position
        self.conversion = None  # all initial members have loaded the same bytes

    def apply(self, payload: bytes) -> bytes:
        """Refuse to run a call that the log holds as such."""
        if is_for_objects(payload):  # a machine without them gets their commands too
            raise UnknownCommandError("nothing of this name can be called")
        raise CallAmongRecordsError

    def query(self, payload: bytes) -> bytes:
        """Run a query on this thread."""
        return self.evaluator.query(self.tree.root, payload, self.present_context())

    def snapshot(self) -> Iterator[bytes]:
        """Return the chunks of the present state. Steps may be applied while they are read."""
        header = _Header(FORMAT, self.last, self.new_cluster_at, len(self.parts), self.conversion)
        parts = map(msgpack.encode, self.parts.copy())
        rest: Iterator[bytes] = chain(parts, self.tree.snapshot())
        if self.receipts is not None:
            header.has_database = True
            header.unix_time = self.unix_time
            rest = map(HEAD.__add__, rest)
        return chain([HEAD + msgpack.encode(header)], rest)

    @classmethod
    def restore(cls, chunks: Iterable[bytes]) -> tuple[Self, Iterator[bytes] | None]:
        """Load the chunks of `snapshot`, and return those of its database, if it has one.

        Raises `MalformedError` if they are damaged.
        """
        remaining = iter(chunks)
        rest = remaining
        first_of_database: list[bytes] = []
        try:
            header: _Header = msgpack_decoder(_Header).decode(next(rest).removeprefix(HEAD))
            if header.has_database:
                rest = _without_heads(remaining, first_of_database)
            encoded_parts = islice(rest, header.part_count)
            parts = list(map(msgpack_decoder(RecordPart).decode, encoded_parts))
        except UNREADABLE as error:
            raise MalformedError(f"invalid state of a class: {error}") from error
        if header.format != FORMAT:
            raise MalformedError(
                f"the state of the class has format {header.format}, but this release reads "
                f"format {FORMAT}: upgrade the library"
            )
        recorded = cls(Tree.restore(rest))
        recorded.last = header.last
        recorded.parts = parts
        recorded.new_cluster_at = header.new_cluster_at
        recorded.conversion = header.conversion
        recorded.unix_time = header.unix_time
        return recorded, chain(first_of_database, remaining) if header.has_database else None


def _without_heads(chunks: Iterator[bytes], first_other: list[bytes]) -> Iterator[bytes]:
    for chunk in chunks:
        if not chunk.startswith(HEAD):
            first_other.append(chunk)
            return
        yield chunk.removeprefix(HEAD)


def recorded_of(machine: StateMachine) -> Recorded | None:
    """Return the state of the user's class, unless its commands run on every node."""
    recorded: Recorded | None = getattr(own_machine(machine), "__dict__", {}).get(BACKING)
    return recorded

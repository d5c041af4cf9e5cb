"""Base classes for replicated state machines.

The commands of a typed class normally run once, on the leader, and a `Backing` holds its state. A
*classic* machine (see `mode`) runs them on every node, as this module's classes implement it.

There, every node applies the same commands in the same order. So all nodes reach the same state if
the machine is deterministic: the same command on the same state gives the same new state and
result, in every process and on every host (Schneider, *Implementing Fault-Tolerant Services Using
the State Machine Approach*, 1990). `docs/your-class/write-a-state-machine.md` lists what that rules
out.

`StateMachine` works with bytes. `TypedStateMachine` works with Python types: methods marked
`@command` and `@query`, and a state declared by annotations. It encodes with msgspec, never with
pickle.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from functools import partial, wraps
from itertools import groupby
from typing import (
    Any,
    ClassVar,
    Self,
)

import msgspec

from paxos._removed_names import refuse_removed_names
from paxos.codec._decoders import type_info
from paxos.errors import MisuseError
from paxos.messages import MAX_NAME_LENGTH
from paxos.state_machine._classes.shared_state import check_state_not_shared
from paxos.state_machine._classes.without_log import WithoutLog
from paxos.state_machine._classic.chunking import encode_lazily
from paxos.state_machine._classic.joining import Strings, hold_parts, join_parts
from paxos.state_machine._classic.shapes import Shape
from paxos.state_machine._classic.undo import Changes, State
from paxos.state_machine._declarations.backing import BACKING, Backing
from paxos.state_machine._declarations.declaration import (
    Declaration,
    declaration_of,
    other_attributes,
)
from paxos.state_machine._declarations.effects import effect_attributes
from paxos.state_machine._declarations.initial_values import (
    empty_special_dicts,
    untracked_attributes,
    untracked_jobs,
)
from paxos.state_machine._declarations.methods import (
    AnyMethod,
    Call,
    MachineMethod,
    Operations,
    as_classic,
    changes_of,
    command,
    operations_of,
    parameters_of,
    prepare,
    query,
    traits_of,
    validates_first,
)
from paxos.state_machine._declarations.running import stored_vars
from paxos.state_machine._errors import (
    UnknownCommandError,
)
from paxos.state_machine._types.schemas import (
    add_effect_attributes,
    attributes_of,
    classic_jobs,
)
from paxos.state_machine._types.versions import loses

__all__ = [
    "AnyMethod",
    "Call",
    "MachineMethod",
    "StateMachine",
    "TypedStateMachine",
    "changes_of",
    "command",
    "command_table_of",
    "name_of",
    "query",
    "traits_of",
    "validates_first",
]


class StateMachine(ABC):
    """The low-level base class of state machines. Commands, queries and results are bytes.

    A class that implements these methods itself is *classic*: every node runs its commands.
    """

    version: ClassVar[int] = 1
    """The newest version of the commands that this code supports."""

    starts_at_newest_version: ClassVar[bool] = False
    """Whether a new cluster starts with `version` active, instead of version 1."""

    machine_name: ClassVar[str] = ""
    """The name that identifies this machine in data directories and to peers. It defaults to the
    class name. If you rename the class, put its old name here, so that existing logs still open.
    """

    snapshot_is_stable: ClassVar[bool] = False
    """Whether the result of `snapshot` stays valid while more commands are applied. If not,
    commands wait until all chunks have been read.
    """

    undoes_failures: ClassVar[bool] = False
    """Whether a failed `apply` leaves no changes behind. If not, the library keeps the last
    snapshot in memory, and uses it to rebuild the machine after a failure.
    """

    active_version: int = 1
    """The version that the cluster has activated, set by the library. Commands of a newer version
    are treated as unknown, even by code that supports them.
    """

    def __init_subclass__(cls) -> None:
        """Refuse an override that the library would ignore."""
        super().__init_subclass__()
        replacements = {"begin_anew": "on_new_cluster", "snapshot_stays": "snapshot_is_stable"}
        refuse_removed_names(cls, replacements)

    @abstractmethod
    def apply(self, command: bytes) -> bytes:
        """Apply a command and return its result. This must be deterministic.

        A `CommandError` is sent to the client. For any other exception, the client gets the
        exception's name and the cluster continues, unless the error may be specific to this node:
        see `MachineError`.
        """

    def query(self, query: bytes) -> bytes:
        """Run a query without changing the state. It runs on one node only."""
        raise UnknownCommandError("this machine answers no queries: give it a method `query`")

    @abstractmethod
    def snapshot(self) -> Iterable[bytes]:
        """Yield the whole state as chunks of bytes.

        Equal states must yield equal chunks, also after `restore`. This may be a generator if
        `snapshot_is_stable` is false, because then all chunks are read before the next `apply`.
        """

    @abstractmethod
    def restore(self, chunks: Iterable[bytes]) -> None:
        """Load the state from the chunks that `snapshot` yielded. Called once, on a new machine.

        Raise any exception to reject the chunks. The node then discards this machine, and keeps the
        old one.
        """

    def has_converted(self, chunks: Iterable[bytes]) -> bool:
        """Return whether `restore` loaded these chunks from another code version without loss.

        This is called if the restored machine's `snapshot` yields different chunks. If it returns
        False, the snapshot is rejected.
        """
        return False

    def run_undone(self, run: Callable[[], object]) -> None:
        """Call `run`, and undo its changes to the state if this machine supports undo."""
        run()

    def run_kept(self, run: Callable[[], object]) -> None:
        """Call `run` as if it were a command, and keep its changes to the state."""
        run()

    def on_new_cluster(self, position: int) -> None:  # noqa: B027 - most machines need nothing here
        """Reset what belonged to the old cluster when a new one is restored from a backup.

        For example, revoke all leases. The first leader runs this like a command, before any other.
        A classic machine runs it on each initial member instead, so there it must be deterministic.

        Args:
            position: The first slot of the new log. It is higher than any slot of an earlier log,
                so counters that must never repeat can continue from it.
        """


def name_of(machine: StateMachine) -> str:
    """Return the name that identifies this machine. Raises `MisuseError` if it is too long."""
    name = machine.machine_name or type(machine).__name__
    if len(name) > MAX_NAME_LENGTH:
        raise MisuseError(
            f"{name} is too long: set a machine_name of at most {MAX_NAME_LENGTH} characters"
        )
    return name


class TypedStateMachine(StateMachine):
    """A state machine with typed methods and annotated attributes, which are encoded for you.

    Every annotated attribute except a `ClassVar` is part of the state. Containers start empty;
    other attributes need an initial value. If a type cannot be encoded, defining the class raises
    `MisuseError`.

    A command runs on the leader only, and is undone if it raises an exception.
    """

    snapshot_is_stable: ClassVar[bool] = True
    undoes_failures: ClassVar[bool] = True

    runs_on_every_node: ClassVar[bool | None] = None
    """True runs each command on every node, so it must be deterministic. Otherwise, only the leader
    runs it. A class must set this, to either value, if its instances have attributes that are not
    state.
    """

    _always_undoes: ClassVar[bool] = False
    """Whether to ignore `validates_first`. The simulator sets it to verify that declaration."""

    _may_use_heapq: ClassVar[bool] = True
    """False skips the search for `heapq`, which delays the first use of each command."""

    _is_inspected_late: ClassVar[bool] = False
    """Whether to inspect the class for its first instance, so that clients import it quickly."""

    __paxos_running__ = None  # see `RUNNING`

    _declaration: ClassVar = Declaration()
    _commands: ClassVar = Operations(())
    _queries: ClassVar = Operations(())
    _attributes: ClassVar = attributes_of(StateMachine, StateMachine)

    def __init_subclass__(cls) -> None:
        """Read and validate the methods and annotations of a subclass."""
        super().__init_subclass__()
        if isinstance(vars(cls).get("_declaration"), MachineMethod):
            raise MisuseError(f"{cls.__qualname__}._declaration is reserved: use another name")
        cls._declaration = declaration_of(cls, TypedStateMachine)
        if not cls._is_inspected_late:
            cls._inspect_class()
        if "__init__" in vars(cls):
            cls.__init__ = _checking_state(cls.__init__)  # type: ignore[method-assign]  # same signature

    @classmethod
    def _inspect_class(cls) -> None:
        """Read the attributes and methods of a machine. Raises `MisuseError` for invalid ones."""
        may_run_once = cls._declaration.may_run_once
        try:
            attributes = attributes_of(cls, TypedStateMachine)
            add_effect_attributes(cls, TypedStateMachine, classic_jobs)
            for method in operations_of(cls):
                method.resolve()
        except MisuseError as error:
            if not may_run_once:
                raise
            cls._declaration = replace(cls._declaration, why_not_classic=str(error))
            attributes = untracked_attributes(cls, TypedStateMachine)
            add_effect_attributes(cls, TypedStateMachine, untracked_jobs)
        operations = operations_of(cls)
        has_timers = any(attribute.jobs is None for attribute in effect_attributes(cls))
        for method in operations:
            prepare(method, cls)
            if may_run_once and has_timers and method.kind == "command":
                parameters_of(method).expect_timers()
        table = partial(
            Operations,
            has_positions=not cls._declaration.why_not_classic,
            accepts_names=not cls._is_inspected_late,
        )
        cls._commands = table(method for method in operations if method.kind == "command")
        cls._queries = table(method for method in operations if method.kind == "query")
        cls._attributes = attributes  # last, because it marks the class as inspected

    def __new__(cls, *_args: object, **_kwargs: object) -> Self:
        """Give each attribute its initial value before `__init__` runs."""
        if "_attributes" not in vars(cls):
            cls._inspect_class()
        machine = super().__new__(cls)
        machine.active_version = 1
        changes = Changes(cls._attributes, always_undoes=cls._always_undoes)
        for name, shape in cls._attributes.items():
            setattr(machine, name, shape.hold(shape.first(), changes.journal))
        if cls._declaration.may_run_once:
            initial = {name: getattr(cls, name, None) for name in cls._attributes}
            changes.initial_kinds = empty_special_dicts(initial, cls._attributes)
        vars(machine)[Changes.KEY] = changes
        changes.accept(vars(machine))
        return machine

    def __del__(self) -> None:
        """Free a replaced state now, instead of waiting for the garbage collector."""
        changes: Changes | None = stored_vars(self).get(Changes.KEY)
        if changes is not None:
            changes.accept({})  # its copy of the attributes is a reference cycle

    def __getstate__(self) -> State:
        """Omit the undo log, so that a copy gets its own."""
        return {name: value for name, value in vars(self).items() if name != Changes.KEY}

    def apply(self, command: bytes) -> bytes:
        """Run an encoded call of a `@command` on this instance, and return its encoded result.

        Overriding this, `query`, `snapshot` or `restore` makes a class classic.
        """
        if self._is_inspected_late:  # the library's own machines are always classic
            operation, arguments = self._commands.decode(command, self.active_version)
            return operation.run(self, arguments)
        if self._declaration.why_not_classic or BACKING in self.__dict__:
            return _backing_of(self).apply(command)
        operation, arguments = self._commands.decode(command, self.active_version)
        return as_classic(operation.run, self, arguments)

    def query(self, query: bytes) -> bytes:
        """Run an encoded call of a `@query`, and return its encoded result."""
        if self._declaration.why_not_classic or BACKING in self.__dict__:
            return _backing_of(self).query(query)
        operation, arguments = self._queries.decode(query, self.active_version)
        return operation.run(self, arguments)

    def snapshot(self) -> Iterator[bytes]:
        """Yield the attributes in the order of their annotations, large ones in parts.

        Commands may be applied meanwhile: the chunks show the state at the time of this call.
        """
        if self._declaration.why_not_classic or BACKING in self.__dict__:
            return _backing_of(self).snapshot()
        attributes = [
            (shape, getattr(self, name))
            for name, shape in self._attributes.items()
            if shape.since <= self.active_version  # older code must yield the same chunks
        ]
        journal = changes_of(self).journal
        is_stable = self.snapshot_is_stable
        return encode_lazily(attributes, self.active_version, journal, stays=is_stable)

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Load the attributes from a snapshot. Missing attributes keep their initial values."""
        if self._declaration.why_not_classic:
            WithoutLog(self).restore(chunks)
            return
        values: dict[str, Any] = {}
        changes = changes_of(self)
        strings: Strings = {}
        for shape, parts in self._parts(chunks):
            values[shape.name] = hold_parts(shape, parts, strings, changes.journal)
        for name, value in values.items():
            setattr(self, name, value)
        changes.accept(vars(self))

    def has_converted(self, chunks: Iterable[bytes]) -> bool:
        """Check that a snapshot has nothing that the restored state lacks."""
        # A tree keeps all its bytes, and otherwise `restore` has refused any data.
        if BACKING in vars(self) or self._declaration.why_not_classic:
            return True
        for shape, parts in self._parts(chunks):
            stored = join_parts(type_info(shape.codec.annotation), parts)
            restored = shape.codec.encode(getattr(self, shape.name), self.active_version)
            if restored == stored:
                continue
            if loses(msgspec.msgpack.decode(stored), msgspec.msgpack.decode(restored)):
                raise MisuseError(
                    f"{shape.name} has fields that this code does not know: install newer code"
                )
        return True

    def run_undone(self, run: Callable[[], object]) -> None:
        """Call `run`, and undo its changes to the state."""
        changes_of(self).clean_up(vars(self), run)

    def run_kept(self, run: Callable[[], object]) -> None:
        """Call `run` atomically, as if it were a command."""
        changes_of(self).run(vars(self), run)

    def _parts(self, chunks: Iterable[bytes]) -> Iterator[tuple[Shape, list[bytes]]]:
        """Yield the shape and the encoded parts of each attribute.

        Unknown attributes are skipped if they are empty, and raise `MisuseError` otherwise.
        """
        # Each chunk starts with a *head*, which encodes the name of its attribute.
        shapes = {shape.head: shape for shape in self._attributes.values()}

        def head_of(chunk: bytes) -> bytes | None:
            return next(filter(chunk.startswith, shapes), None)

        for head, group in groupby(chunks, head_of):
            if head is not None:
                yield shapes[head], [chunk[len(head) :] for chunk in group]
                continue
            for name, value in map(msgspec.msgpack.decode, group):
                if value:
                    raise MisuseError(
                        f"this code does not know the attribute {name}: install newer code"
                    )


def command_table_of(machine: TypedStateMachine) -> Operations:
    """Return the commands of a machine. A method could collide with one of the user's."""
    return machine._commands  # pyright: ignore[reportPrivateUsage] - same module


def _backing_of(machine: TypedStateMachine) -> Backing:
    backing: Backing | None = stored_vars(machine).get(BACKING)
    return WithoutLog(machine) if backing is None else backing


def _checking_state(init: Callable[..., None]) -> Callable[..., None]:
    """Wrap an `__init__` so that it rejects an initial state that cannot be encoded."""

    @wraps(init)
    def checked_init(machine: Any, /, *args: Any, **kwargs: Any) -> None:
        init(machine, *args, **kwargs)
        is_last = type(machine).__init__ is checked_init  # otherwise a subclass has more to do
        if is_last and machine.__paxos_running__ is None:  # a command may use it as a reset
            changes = changes_of(machine)
            if not machine._declaration.why_never_once:
                others = set(machine.__dict__).intersection(other_attributes(machine))
                if others and machine.runs_on_every_node is None:
                    raise MisuseError(machine._declaration.ask_for_flag(machine))
                if machine.runs_on_every_node is False:
                    check_state_not_shared(machine, others)
                changes.allow(others, may_assign=bool(machine.runs_on_every_node))
            changes.initial_kinds |= empty_special_dicts(machine.__dict__, changes.attributes)
            changes.accept({})  # treat every attribute as unchecked
            changes.settle(machine.__dict__)

    return checked_init

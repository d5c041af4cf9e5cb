"""The base classes for your application: a state machine that runs alike on every node.

Every node applies the same commands in the same order. So every node has the same state if the
machine is deterministic: from the same state, the same command gives the same state and the same
answer, in every process and on every computer (Schneider, *Implementing Fault-Tolerant Services
Using the State Machine Approach*, 1990). `docs/state-machines.md` lists what that forbids.

`StateMachine` works with bytes. `TypedStateMachine` works with Python types: methods marked
`@command` and `@query`, and a state declared by annotations. It encodes with msgspec, never with
pickle.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import wraps
from inspect import iscoroutinefunction, signature
from types import SimpleNamespace
from typing import (
    TYPE_CHECKING,
    Any,
    ClassVar,
    Concatenate,
    Generic,
    ParamSpec,
    Self,
    TypeAlias,
    TypeVar,
    get_type_hints,
    overload,
)

import msgspec
from msgspec import Struct
from msgspec.structs import astuple

from paxos.codec.decision import MAX_NAME_LENGTH, UNREADABLE, MalformedError
from paxos.errors import MisuseError
from paxos.state_machine._typed.chunking import encode_lazily, join_parts
from paxos.state_machine._typed.lint import refuse_lost_state
from paxos.state_machine._typed.schemas import arguments_of, attributes_of, decoder_of
from paxos.state_machine._typed.shapes import Shape
from paxos.state_machine._typed.undo import Changes, Journal, State
from paxos.state_machine._typed.versions import Since, VersionedCodec, loses
from paxos.state_machine.errors import (
    MAX_REASON_LENGTH,
    CommandError,
    MachineError,
    MalformedCommandError,
    UnknownCommandError,
)

__all__ = [
    "MAX_REASON_LENGTH",
    "Call",
    "CommandError",
    "MachineError",
    "MachineMethod",
    "MalformedCommandError",
    "Since",
    "StateMachine",
    "TypedStateMachine",
    "UnknownCommandError",
    "command",
    "name_of",
    "query",
]


class StateMachine(ABC):
    """An application's state, in its most general form: bytes come in, bytes come out."""

    version: ClassVar[int] = 1
    """The newest version of the commands that this code knows."""

    machine_name: ClassVar[str] = ""
    """The name by which nodes tell machines apart. Empty means the name of the class. If you rename
    the class, put its old name here, so that existing logs still open."""

    snapshot_stays: ClassVar[bool] = False
    """Whether a result of `snapshot` stays valid while more commands are applied. If so, commands
    are applied while the chunks are read; otherwise they wait."""

    undoes_failures: ClassVar[bool] = False
    """Whether a failed `apply` leaves no changes behind. If not, the library undoes them: it keeps
    the last snapshot in memory, and restores it."""

    active_version: int = 1
    """The version that the log has activated. The library sets it. Commands of a newer version are
    unknown until then, on old and new code alike."""

    @abstractmethod
    def apply(self, command: bytes) -> bytes:
        """Carry out the command; return the answer. Must be deterministic.

        A `CommandError` is sent to the client as an answer. For any other exception, the client
        gets the exception's name and the log goes on, unless the error may be limited to this node:
        see `MachineError`.
        """

    def query(self, query: bytes) -> bytes:
        """Answer from the state without changing it. Runs on one node only."""
        raise UnknownCommandError("this machine answers no queries: give it a method `query`")

    @abstractmethod
    def snapshot(self) -> Iterable[bytes]:
        """Yield the whole state as chunks of bytes. Equal states yield equal chunks.

        It may be a generator if `snapshot_stays` is false: then all chunks are read before the next
        `apply`. A machine restored from the chunks must yield the same ones.
        """

    @abstractmethod
    def restore(self, chunks: Iterable[bytes]) -> None:
        """Load the state from these chunks. Called once, on a new machine.

        The chunks are those of `snapshot`, one by one. Raise any exception if they do not fit: this
        machine is then discarded, and the old one stays.
        """

    def has_converted(self, chunks: Iterable[bytes]) -> bool:
        """Whether `restore` kept everything in these chunks, although other code wrote them.

        Called if the restored machine's `snapshot` yields different chunks. If this returns False,
        the snapshot is refused, because something may be missing.
        """
        return False

    def run_undone(self, run: Callable[[], object]) -> None:
        """Run this, and undo what it changes in the state, if this machine can do that."""
        run()

    def run_kept(self, run: Callable[[], object]) -> None:
        """Run this as a command is run: what it changes in the state stays."""
        run()

    def begin_anew(self, position: int) -> None:  # noqa: B027 - most machines need nothing here
        """Forget what belonged to a lost log, because a new one begins from a backup of it.

        Called once on each founder, before the first command. For example, end all leases. Must be
        deterministic. `position` is the first slot of the new log. It is higher than any slot of an
        earlier log, so numbers that must never come again can go on from there.
        """


def name_of(machine: StateMachine) -> str:
    """Return the name that identifies this machine. Raises `MisuseError` if it is too long."""
    name = machine.machine_name or type(machine).__name__
    if len(name) > MAX_NAME_LENGTH:
        raise MisuseError(f"{name} is too long: write a machine_name of {MAX_NAME_LENGTH} letters")
    return name


S = TypeVar("S")
P = ParamSpec("P")
R = TypeVar("R")

_encode = msgspec.msgpack.Encoder().encode


@dataclass(frozen=True)
class Call(Generic[R]):
    """A command or query with its arguments, encoded; and the decoder for its answer."""

    name: str
    kind: str
    """Either "command" or "query"."""

    payload: bytes
    answers: msgspec.msgpack.Decoder[R] = field(compare=False)

    def __reduce__(self) -> tuple[object, ...]:
        # Neither a decoder nor a `Meta` can be pickled. `get_type_hints` strips the latter.
        hints = get_type_hints(SimpleNamespace(__annotations__={"answer": self.answers.type}))
        return _call_of, (self.name, self.kind, self.payload, hints["answer"])

    def decode(self, answer: bytes) -> R:
        """Decode an answer. Raises `MalformedError` if the bytes are not one."""
        try:
            return self.answers.decode(answer)
        except UNREADABLE as error:
            raise MalformedError(f"this is not an answer of {self.name}: {error}") from error


def _call_of(name: str, kind: str, payload: bytes, answer: Any) -> Call[Any]:
    return Call(name, kind, payload, msgspec.msgpack.Decoder(answer))


class MachineMethod(Generic[S, P, R]):
    """A typed method of a machine, as `@command` and `@query` make it.

    On an instance, it is the method itself. On the class, it makes calls, as in
    `Inventory.reserve.call("bolt", 2)`.
    """

    arguments: type[Struct]
    """The arguments, tagged with the name of the method."""

    newest: int
    """From this version on, code understands every call."""

    def __init__(self, function: Callable[Concatenate[S, P], R], kind: str, since: int) -> None:
        self.function = function
        self.kind = kind
        self.since = since
        self.name = function.__name__
        self.encoded_name = _encode(self.name)
        self.__doc__ = function.__doc__

    @overload
    def __get__(self, machine: None, owner: type) -> Self: ...
    @overload
    def __get__(self, machine: S, owner: type) -> Callable[P, R]: ...
    def __get__(self, machine: S | None, owner: type) -> Self | Callable[P, R]:
        if machine is None:
            return self
        method: Callable[P, R] = self.function.__get__(machine, owner)
        changes = getattr(machine, "__dict__", {}).get(Changes.KEY)
        if changes is None or self.kind == "query":
            return method

        @wraps(method)
        def run(*args: P.args, **kwargs: P.kwargs) -> R:
            """Run the method as a node does: all its changes, or none."""
            answer: R = changes.run(vars(machine), method, *args, **kwargs)
            return answer

        return run

    def __str__(self) -> str:
        whole = signature(self.function)
        return f"{self.name}{whole.replace(parameters=list(whole.parameters.values())[1:])}"

    def resolve(self) -> None:
        """Read the annotations. Raises `MisuseError` for an unsuitable one."""
        self.arguments, answer = arguments_of(self.function)
        self._arguments = VersionedCodec[Struct](self.arguments)
        self.newest = max(self.since, self._arguments.newest)
        self._answers = VersionedCodec[R](answer)

    def call(self, *args: P.args, **kwargs: P.kwargs) -> Call[R]:
        """Make a call with these arguments. Raises `MisuseError` if they do not fit."""
        if not hasattr(self, "arguments"):
            raise MisuseError(f"{self.name} needs a class derived from TypedStateMachine")
        try:
            payload = self._arguments.encode_for_all(self.arguments(*args, **kwargs))
            self._arguments.decode(payload)
        except (TypeError, OverflowError, *UNREADABLE) as error:
            raise MisuseError(f"call it as {self}: {error}") from error
        return Call(self.name, self.kind, payload, self._answers.decoder)

    def is_known(self, payload: bytes, version: int) -> bool:
        """Whether code of this version understands this call."""
        return self.since <= version and self._arguments.is_known(payload, version)

    def run(self, machine: TypedStateMachine, arguments: Struct) -> bytes:
        """Call this method of a machine; return its encoded answer. An error gets its name."""
        changes: Changes = vars(machine)[Changes.KEY]
        run = changes.run if self.kind == "command" else changes.look
        try:
            return run(vars(machine), self._answer, machine, arguments, changes.journal)
        except BaseException as error:
            error.add_note(f"in {self.kind} {self.name}")
            raise

    def _answer(self, machine: TypedStateMachine, arguments: Struct, journal: Journal) -> bytes:
        function: Callable[..., R] = self.function
        answer = function(machine, *astuple(arguments))
        return journal.encode(self._answers, answer, machine.active_version)

    if not TYPE_CHECKING:  # type checkers report this mistake where the call stands

        def __call__(self, *_args: object, **_kwargs: object) -> None:
            """Raise an error that names the correct call."""
            name = self.function.__qualname__
            raise MisuseError(f"the class only makes calls: write {name}.call(...)")


Operation = MachineMethod
"""The former name."""


@overload
def command(function: Callable[Concatenate[S, P], R], /) -> MachineMethod[S, P, R]: ...
@overload
def command(
    *, since: int
) -> Callable[[Callable[Concatenate[S, P], R]], MachineMethod[S, P, R]]: ...
def command(function: Callable[..., Any] | None = None, /, *, since: int = 1) -> Any:
    """Mark a method that changes the state. Its return value is the answer to the client.

    `since` is the version that added it. Until the log activates that version, the command is
    unknown.
    """

    def mark(function: Callable[..., Any]) -> AnyMethod:
        return MachineMethod(function, "command", since)

    return mark if function is None else mark(function)


def query(function: Callable[Concatenate[S, P], R], /) -> MachineMethod[S, P, R]:
    """Mark a method that reads the state without changing it."""
    return MachineMethod(function, "query", 1)


AnyMethod: TypeAlias = MachineMethod[Any, ..., Any]


class _Operations:
    """The commands or the queries of a machine. Decodes calls into methods and arguments."""

    def __init__(self, operations: Iterable[AnyMethod]) -> None:
        self._operation_of = {each.arguments: each for each in operations}
        self._decoder = decoder_of(self._operation_of)

    def __iter__(self) -> Iterator[AnyMethod]:
        return iter(self._operation_of.values())

    def understand(self, payload: bytes, active_version: int) -> tuple[AnyMethod, Struct]:
        """Decode a call into its operation and arguments. Raises `CommandError` if that fails.

        The texts of these errors are part of the replicated answer. So they contain nothing that
        may change with a library's release. For a command whose version is not active, new code
        raises the same error as old code, which does not know the command.
        """
        try:
            arguments = self._decoder.decode(payload)
            operation = self._operation_of[type(arguments)]
            if active_version >= operation.newest or operation.is_known(payload, active_version):
                return operation, arguments
        except (*UNREADABLE, KeyError):
            pass
        for each in self:
            # One byte opens the array. We ask no decoder, because its limit of depth may differ.
            if each.since <= active_version and payload[1:].startswith(each.encoded_name):
                raise MalformedCommandError(f"the arguments of {each.name} do not fit")
        raise UnknownCommandError("nothing of this name can be called")


class TypedStateMachine(StateMachine):
    """A machine with typed methods and annotated attributes, which are encoded for you.

    Each annotated attribute is part of the state, except a ClassVar. A dict or list starts empty;
    all others need an initial value. A class that could differ between nodes, or cannot be encoded,
    raises `MisuseError` when Python creates it, and the error says what to do.

    A command that fails with an unexpected exception changes nothing.
    """

    snapshot_stays: ClassVar[bool] = True
    undoes_failures: ClassVar[bool] = True

    _commands: ClassVar = _Operations(())
    _queries: ClassVar = _Operations(())
    _attributes: ClassVar = attributes_of(StateMachine, StateMachine)

    def __init_subclass__(cls) -> None:
        """Read the methods and annotations of a machine, and refuse unsuitable ones."""
        super().__init_subclass__()
        cls._attributes = attributes_of(cls, TypedStateMachine)
        operations = _operations_of(cls)
        cls._commands = _Operations(each for each in operations if each.kind == "command")
        cls._queries = _Operations(each for each in operations if each.kind == "query")
        annotated = get_type_hints(cls)
        for each in operations:
            if each.kind == "command":
                refuse_lost_state(cls, each.function, annotated)
        if "__init__" in vars(cls):
            cls.__init__ = _settling(cls.__init__)  # type: ignore[method-assign]  # same signature

    def __new__(cls, *_args: object, **_kwargs: object) -> Self:
        """Give each attribute its initial value, whatever `__init__` does."""
        machine = super().__new__(cls)
        machine.active_version = 1
        changes = Changes(cls._attributes)
        for name, shape in cls._attributes.items():
            setattr(machine, name, shape.hold(shape.first(), changes.journal))
        vars(machine)[Changes.KEY] = changes
        changes.accept(vars(machine))
        return machine

    def __getstate__(self) -> State:
        """Leave out the record of changes: a copy gets its own."""
        return {name: value for name, value in vars(self).items() if name != Changes.KEY}

    def apply(self, command: bytes) -> bytes:
        """Run the `@command` in this call; return its encoded answer."""
        operation, arguments = self._commands.understand(command, self.active_version)
        return operation.run(self, arguments)

    def query(self, query: bytes) -> bytes:
        """Run the `@query` in this call; return its encoded answer."""
        operation, arguments = self._queries.understand(query, self.active_version)
        return operation.run(self, arguments)

    def snapshot(self) -> Iterator[bytes]:
        """Yield the attributes in the order of their annotations, large ones in parts.

        Commands may be applied meanwhile: the chunks show the state at the time of this call.
        """
        attributes = [
            (shape, getattr(self, name))
            for name, shape in self._attributes.items()
            if shape.since <= self.active_version  # older code must yield the same chunks
        ]
        journal = _changes_of(self).journal
        return encode_lazily(attributes, self.active_version, journal, stays=self.snapshot_stays)

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Load the attributes from a snapshot. One that is not in it keeps its initial value."""
        values: State = {}
        for shape, part, _ in self._parts(chunks):
            if shape.name in values:
                join_parts(values[shape.name], part)
            else:
                values[shape.name] = part
        changes = _changes_of(self)
        for name, value in values.items():
            setattr(self, name, self._attributes[name].hold(value, changes.journal))
        changes.accept(vars(self))

    def has_converted(self, chunks: Iterable[bytes]) -> bool:
        """Whether nothing was lost from a snapshot of code with other attributes and fields."""
        for shape, part, data in self._parts(chunks):
            again = shape.codec.encode(part, self.active_version)
            if again != data and loses(*map(msgspec.msgpack.decode, (data, again))):
                raise MisuseError(
                    f"{shape.name} has fields that this code does not know: install newer code"
                )
        return True

    def run_undone(self, run: Callable[[], object]) -> None:
        """Run this, and undo what it changes in the state."""
        _changes_of(self).clean_up(vars(self), run)

    def run_kept(self, run: Callable[[], object]) -> None:
        """Run this as a command is run: all its changes stay, or none."""
        _changes_of(self).run(vars(self), run)

    def _parts(self, chunks: Iterable[bytes]) -> Iterator[tuple[Shape, Any, bytes]]:
        """Yield each part with its attribute and its bytes. Skip empty attributes of other code.

        Raises `MisuseError` for one that is not empty.
        """
        heads = {shape.head: shape for shape in self._attributes.values()}
        for chunk in chunks:
            head = next(filter(chunk.startswith, heads), None)
            if head is not None:
                data = chunk[len(head) :]
                yield heads[head], heads[head].codec.decode(data), data
                continue
            name, value = msgspec.msgpack.decode(chunk)
            if value:
                raise MisuseError(
                    f"this code does not know the attribute {name}: install newer code"
                )


def _changes_of(machine: TypedStateMachine) -> Changes:
    changes: Changes = vars(machine)[Changes.KEY]
    return changes


def _settling(init: Callable[..., None]) -> Callable[..., None]:
    """Wrap an `__init__`, so that state that no snapshot can hold is refused at once."""

    @wraps(init)
    def settling(machine: TypedStateMachine, /, *args: Any, **kwargs: Any) -> None:
        init(machine, *args, **kwargs)
        if type(machine).__init__ is settling:  # otherwise a subclass has more to do
            changes = _changes_of(machine)
            changes.accept({})  # nothing is checked so far
            changes.settle(vars(machine))

    return settling


def _operations_of(cls: type) -> list[AnyMethod]:
    """Return the commands and queries of a class and its bases, ready to be called."""
    found: dict[str, AnyMethod] = {}
    for base in reversed(cls.__mro__):
        for name, member in vars(base).items():
            if isinstance(member, MachineMethod):
                found[name] = member
            elif name in found:
                raise MisuseError(
                    f"{cls.__qualname__}.{name} replaces a {found[name].kind}: "
                    f"mark it with @{found[name].kind}, too"
                )
    for name, operation in found.items():
        if name != operation.name:
            raise MisuseError(
                f"{cls.__qualname__}.{name}: its function has another name, {operation.name}"
            )
        if iscoroutinefunction(operation.function):
            raise MisuseError(
                f"{cls.__qualname__}.{name}: a {operation.kind} cannot be async: do the work "
                "outside, and log its result"
            )
        operation.resolve()
    return list(found.values())

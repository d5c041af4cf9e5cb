"""Base classes for deterministic, replicated state machines.

Every node applies the same commands in the same order. So all nodes reach the same state if the
machine is deterministic: the same command on the same state gives the same new state and result, in
every process and on every host (Schneider, *Implementing Fault-Tolerant Services Using the State
Machine Approach*, 1990). `docs/your-class/write-a-state-machine.md` lists what that rules out.

`StateMachine` works with bytes. `TypedStateMachine` works with Python types: methods marked
`@command` and `@query`, and a state declared by annotations. It encodes with msgspec, never with
pickle.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import cached_property, partial, wraps
from inspect import Signature, iscoroutinefunction
from itertools import groupby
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
from msgspec.structs import asdict, astuple

from paxos._removed_names import refuse_removed_names
from paxos.codec._decision import UNREADABLE, MalformedError
from paxos.codec._decoders import msgpack_decoder, type_info
from paxos.errors import MisuseError
from paxos.messages import MAX_NAME_LENGTH
from paxos.state_machine._classes.traits import Traits
from paxos.state_machine._encoding.chunking import encode_lazily
from paxos.state_machine._encoding.joining import Strings, decode_parts, join_parts
from paxos.state_machine._encoding.schemas import (
    arguments_of,
    attributes_of,
    decoder_of,
    has_keyword_only,
    signature_without_self,
)
from paxos.state_machine._encoding.unknown_fields import unknown_field_check
from paxos.state_machine._errors import (
    CommandError,
    MalformedCommandError,
    UnknownCommandError,
)
from paxos.state_machine._source.lint import check_class_attributes
from paxos.state_machine._typed.atomic import undone_on_error
from paxos.state_machine._typed.comparing import has_changed
from paxos.state_machine._typed.heaps import HeapGuard, uses_heapq
from paxos.state_machine._typed.shapes import Shape
from paxos.state_machine._typed.undo import NEWEST, Changes, Journal, State, checking_state
from paxos.state_machine._typed.versions import VersionedCodec, loses
from paxos.state_machine._watching.analysis import Analysis
from paxos.state_machine._watching.known_code import Behavior


class StateMachine(ABC):
    """The low-level base class of state machines. Commands, queries and results are bytes."""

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

        For example, revoke all leases. This is called once on each initial member, before the first
        command, and must be deterministic.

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


S = TypeVar("S")
P = ParamSpec("P")
R = TypeVar("R")

_encode = msgspec.msgpack.Encoder().encode
_ENCODED_NONE = _encode(None)


@dataclass(frozen=True, init=False)
class Call(Generic[R]):
    """An encoded command or query, together with the decoder for its result."""

    name: str
    kind: str
    """Either "command" or "query"."""

    payload: bytes
    answers: msgspec.msgpack.Decoder[R] = field(compare=False)
    _method: Any = field(default=None, compare=False, repr=False)

    def __init__(
        self,
        name: str,
        kind: str,
        payload: bytes,
        answers: msgspec.msgpack.Decoder[R],
        _method: Any = None,
    ) -> None:
        # The generated constructor of a frozen class is slower, and each request needs one.
        vars(self).update(name=name, kind=kind, payload=payload, answers=answers, _method=_method)

    def __reduce__(self) -> tuple[object, ...]:
        # Neither a decoder nor a `Meta` can be pickled. `get_type_hints` strips the latter.
        hints = get_type_hints(SimpleNamespace(__annotations__={"answer": self.answers.type}))
        return _call_of, (self.name, self.kind, self.payload, hints["answer"])

    def decode(self, answer: bytes) -> R:
        """Decode the result of this call. Raises `MalformedError` if the data is invalid."""
        try:
            return self.answers.decode(answer)
        except UNREADABLE as error:
            raise MalformedError(f"cannot decode the result of {self.name}: {error}") from error


def _call_of(name: str, kind: str, payload: bytes, answer: Any) -> Call[Any]:
    return Call(name, kind, payload, msgpack_decoder(answer))


class MachineMethod(Generic[S, P, R]):
    """A method marked with `@command` or `@query`.

    On an instance, it behaves like the plain method. On the class, it builds calls, as in
    `Inventory.reserve.call("bolt", 2)`.
    """

    arguments: type[Struct]
    """The arguments, tagged with the name of the method."""

    newest: int
    """The first version that supports every call of this method."""

    def __init__(
        self,
        function: Callable[Concatenate[S, P], R],
        kind: str,
        since: int,
        _traits: Traits | None = None,
    ) -> None:
        self.function = function
        self.kind = kind
        self.since = since
        self.validates_first_since = NEWEST
        """The version from which the method runs without undo. By default, it never does.

        :meta private:
        """

        self.name = function.__name__
        self.encoded_name = _encode(self.name)
        self.__doc__ = function.__doc__
        self._functions: dict[type, Callable[..., R]] = {}
        self._traits = _traits or Traits()
        self._body: Callable[..., R] = function
        if self._traits.is_atomic:
            self._body = _undoing_errors(function)
        self._is_resolved = False

    @overload
    def __get__(self, machine: None, owner: type) -> Self: ...
    @overload
    def __get__(self, machine: S, owner: type) -> Callable[P, R]: ...
    def __get__(self, machine: S | None, owner: type) -> Self | Callable[P, R]:
        if machine is None:
            if not self._is_resolved and issubclass(owner, TypedStateMachine):
                self.resolve()
            return self
        method: Callable[P, R] = self._body.__get__(machine, owner)
        changes = getattr(machine, "__dict__", {}).get(Changes.KEY)
        # Only a direct call of a command, as in a test, needs a transaction of its own.
        if changes is None:
            return method
        if changes.journal.is_open or changes.journal.is_bypassed:
            return method
        if self.kind == "query":
            isolated: Callable[P, R] = changes.isolated(method)
            return isolated
        return self._in_transaction(machine, method, changes)

    def _in_transaction(
        self, machine: S, method: Callable[P, R], changes: Changes
    ) -> Callable[P, R]:
        @wraps(method)
        def run(*args: P.args, **kwargs: P.kwargs) -> R:
            """Run the method as a node does."""
            call = partial(self._function_of(machine), machine, *args, **kwargs)
            answer: R = changes.run(vars(machine), call)
            return answer

        return run

    def __str__(self) -> str:
        return f"{self.name}{self._signature}"

    @cached_property
    def _signature(self) -> Signature:
        return signature_without_self(self.function)

    def resolve(self) -> None:
        """Read the annotations, once. Raises `MisuseError` for an unsupported type."""
        if self._is_resolved:
            return
        self.arguments, answer = arguments_of(self.function)
        self._arguments = VersionedCodec[Struct](self.arguments)
        self.newest = max(self.since, self._arguments.newest)
        self._answers = VersionedCodec[R](answer)
        self._has_keyword_only = has_keyword_only(self.function)
        self._traits.check_fields = unknown_field_check(type_info(self.arguments))
        self._is_resolved = True

    def call(self, *args: P.args, **kwargs: P.kwargs) -> Call[R]:
        """Build a call to send to the cluster. Raises `MisuseError` for invalid arguments."""
        if not self._is_resolved:
            raise MisuseError(f"{self.name} needs a class derived from TypedStateMachine")
        try:
            if self._has_keyword_only:
                arguments = self.arguments(**self._signature.bind(*args, **kwargs).arguments)
            else:
                arguments = self.arguments(*args, **kwargs)
            payload = self._arguments.encode_for_all(arguments)
            self._arguments.decode(payload)
            if self._traits.check_fields is not None:
                self._traits.check_fields(payload)
        except (TypeError, OverflowError, *UNREADABLE) as error:
            raise MisuseError(f"invalid arguments ({error}): the signature is {self}") from error
        return Call(self.name, self.kind, payload, self._answers.decoder, self)

    def is_known(self, payload: bytes, version: int) -> bool:
        """Whether code of this version supports this call."""
        return self.since <= version and self._arguments.is_known(payload, version)

    def run(self, machine: TypedStateMachine, arguments: Struct) -> bytes:
        """Call the method and return its encoded result. Add its name to any exception."""
        state: Any = machine.__dict__
        changes: Changes = state[Changes.KEY]
        try:
            if machine.active_version < self.validates_first_since or changes.always_undoes:
                journal = changes.journal
                if journal.is_open:  # a nested call is part of the outer one
                    return self._answer(machine, arguments, journal)
                if self.kind != "command":
                    query_arguments = (machine, arguments, changes)
                    return changes.run_and_undo(state, self._answer_query, query_arguments)
                if changes.tracker is not None and changes.tracker.is_needed:
                    changes.tracker.begin_command(self.name, self._analysis_for(machine))
                return changes.run(state, self._answer, (machine, arguments, journal))
            # The method validates first, so neither its changes nor its result need checks.
            function: Callable[..., R] = self.function
            values = (machine, *astuple(arguments))
            if self.kind == "command":
                return _encode(changes.run_without_undo(state, function, values))
            return _encode(function(*values))
        except BaseException as error:
            error.add_note(f"in {self.kind} {self.name}")
            raise

    def _answer(self, machine: TypedStateMachine, arguments: Struct, journal: Journal) -> bytes:
        try:
            answer = self._invoke(arguments, machine)
        except CommandError:
            if self._traits.is_atomic is None and self.kind == "command":
                self._warn_of_kept_changes(machine)
            raise
        if answer is None and machine.active_version >= self._answers.newest:
            return _ENCODED_NONE
        return journal.encode(self._answers, answer, machine.active_version)

    def _warn_of_kept_changes(self, machine: TypedStateMachine) -> None:
        changes = changes_of(machine)
        journal = changes.journal
        if journal.incidents is None or self.name in journal.incidents.not_atomic:
            return
        if changes.has_changed_storage() or has_changed(vars(machine), changes.settled, journal):
            journal.incidents.record_kept_changes(self.name)

    def _answer_query(
        self, machine: TypedStateMachine, arguments: Struct, changes: Changes
    ) -> bytes:
        journal = changes.journal
        tracker = changes.tracker
        journal.is_read_only = self._traits.is_read_only or self._may_skip_saving(machine, journal)
        try:
            if tracker is not None and tracker.is_recording:
                run = partial(self._invoke, arguments)
                answer = tracker.run_query(machine, self._analysis_for(machine), run)
            else:
                answer = self._invoke(arguments, machine)
        finally:
            journal.is_read_only = False
        return journal.encode(self._answers, answer, machine.active_version)

    def _invoke(self, arguments: Struct, machine: TypedStateMachine) -> R:
        function = self._functions.get(type(machine)) or self._function_of(machine)
        if self._has_keyword_only:
            return function(machine, **asdict(arguments))
        return function(machine, *astuple(arguments))

    def _may_skip_saving(self, machine: TypedStateMachine, journal: Journal) -> bool:
        """Whether this query reads records, but cannot change them."""
        # A snapshot on another thread must not see even a change that is undone afterward.
        if journal.views or machine._is_inspected_late:  # pyright: ignore[reportPrivateUsage] - same module
            return False
        analysis = self._analysis_for(machine)
        return analysis.reads_nested_values and Behavior.SETS_FIELDS not in analysis.behavior()

    def _analysis_for(self, machine: TypedStateMachine) -> Analysis:
        cls = type(machine)
        analyses = self._traits.analyses
        if cls not in analyses:
            analyses[cls] = Analysis(cls, changes_of(machine).attributes, self)
        return analyses[cls]

    def _function_of(self, machine: object) -> Callable[..., R]:
        cls = type(machine)
        if cls not in self._functions:  # not earlier: its helpers may be defined below the class
            may_use = self.kind == "command" and getattr(cls, "_may_use_heapq", True)
            has_heaps = may_use and uses_heapq(cls, self.function)
            self._functions[cls] = self._run_with_heaps if has_heaps else self._body
        return self._functions[cls]

    def _run_with_heaps(self, machine: Any, /, *args: Any, **kwargs: Any) -> R:
        """Call a method that uses `heapq`, and have its lists checked when it is settled."""
        journal = changes_of(machine).journal
        journal.heaps = HeapGuard(machine.__dict__, journal)
        with journal.heaps.watching():
            return self._body(machine, *args, **kwargs)

    if not TYPE_CHECKING:  # let type checkers report this error at the call site

        def __call__(self, *_args: object, **_kwargs: object) -> None:
            """Raise an error that suggests `.call(...)`."""
            name = self.function.__qualname__
            raise MisuseError(f"cannot run this method on the class: write {name}.call(...)")


def _undoing_errors(function: Callable[..., R]) -> Callable[..., R]:
    """Wrap a command so that even a `CommandError` undoes it."""

    @wraps(function)
    def run(machine: TypedStateMachine, /, *args: Any, **kwargs: Any) -> R:
        changes = changes_of(machine)
        if changes.journal.version == NEWEST:  # a query has called it, and keeps no change anyway
            return function(machine, *args, **kwargs)
        in_memory = undone_on_error(vars(machine), (args, kwargs), changes.journal)
        with changes.storage_savepoint(), in_memory:
            return function(machine, *args, **kwargs)

    return run


@overload
def command(function: Callable[Concatenate[S, P], R], /) -> MachineMethod[S, P, R]: ...
@overload
def command(
    *, since: int = 1, adds_data: bool = False, atomic: bool | None = None
) -> Callable[[Callable[Concatenate[S, P], R]], MachineMethod[S, P, R]]: ...
def command(
    function: Callable[..., Any] | None = None,
    /,
    *,
    since: int = 1,
    adds_data: bool = False,
    atomic: bool | None = None,
) -> Any:
    """Mark a method that changes the state. Its return value is sent to the client.

    Args:
        function: The method. Its parameters and return type must be annotated.
        since: The version that added the command. It is treated as unknown until the cluster
            activates that version.
        adds_data: Whether the command may enlarge the state. A full cluster refuses such a command
            with `ClusterFullError`, before it has any effect.
        atomic: Whether a `CommandError` undoes the command's changes, timers and jobs. By default,
            they are kept, and a node warns once if that happens. False keeps them silently.
    """

    def mark(function: Callable[..., Any]) -> AnyMethod:
        traits = Traits(adds_data=adds_data, is_atomic=atomic)
        return MachineMethod(function, "command", since, traits)

    return mark if function is None else mark(function)


@overload
def query(function: Callable[Concatenate[S, P], R], /) -> MachineMethod[S, P, R]: ...
@overload
def query(
    *, read_only: bool
) -> Callable[[Callable[Concatenate[S, P], R]], MachineMethod[S, P, R]]: ...
def query(function: Callable[..., Any] | None = None, /, *, read_only: bool = False) -> Any:
    """Mark a method that reads the state without changing it.

    Args:
        function: The method. Its parameters and return type must be annotated.
        read_only: A promise that the query changes nothing, so that the records it reads need not
            be saved for undo. If it does change one, its node diverges from the others. Most
            queries are recognized as harmless without this.
    """

    def mark(function: Callable[..., Any]) -> AnyMethod:
        return MachineMethod(function, "query", 1, Traits(is_read_only=read_only))

    return mark if function is None else mark(function)


AnyMethod: TypeAlias = MachineMethod[Any, ..., Any]
M = TypeVar("M", bound=AnyMethod)


def traits_of(method: AnyMethod) -> Traits:
    """Return the traits of a method, which are private to the library."""
    return method._traits  # pyright: ignore[reportPrivateUsage] - same module


def validates_first(*, since: int = 1) -> Callable[[M], M]:
    """Declare that a built-in method needs no undo log, and no checks of the values that it stores.

    A query must change nothing. A command must meet these conditions:

    - After its first change, it raises only `CommandError`, which never undoes changes anyway.
    - It stores only values that a snapshot would restore unchanged.
    - It assigns no dict, list or record to an attribute or a field, and does not call `apply`.
    - It has no keyword-only parameters.

    The method's result is encoded as is, so it must not contain a dict from the state, or a field
    that is newer than `since`. Nothing enforces these conditions at run time. Instead, the tests
    and the simulator run each such method with and without undo, and compare the states.

    Args:
        since: The first version in which the method runs without undo. If a forged call can make
            it fail halfway, use an unreleased version. Otherwise, older nodes would undo the
            partial change, and newer nodes would keep it.
    """

    def mark(method: M) -> M:
        method.validates_first_since = since
        return method

    return mark


class _Operations:
    """The commands or the queries of a machine. Decodes calls into methods and arguments."""

    def __init__(self, operations: Iterable[AnyMethod]) -> None:
        self._methods = list(operations)
        self._by_arguments = {
            method.arguments: (method, traits_of(method).check_fields) for method in self._methods
        }
        self._decoder = decoder_of(self._by_arguments)

    def __iter__(self) -> Iterator[AnyMethod]:
        return iter(self._methods)

    def decode(self, payload: bytes, active_version: int) -> tuple[AnyMethod, Struct]:
        """Decode a call into its method and arguments. Raises `CommandError` if that fails.

        These error messages are replicated results, so they must never change, and must not quote
        msgspec. For a command whose version is not active, new code raises the same error as old
        code, which does not know the command.
        """
        try:
            arguments = self._decoder.decode(payload)
            operation, check_fields = self._by_arguments[type(arguments)]
            if check_fields is not None:
                check_fields(payload)
            if active_version >= operation.newest or operation.is_known(payload, active_version):
                return operation, arguments
        except (*UNREADABLE, KeyError):
            pass
        # The call is invalid. If it starts with the name of an active method, blame the arguments.
        for method in self:
            # Skip the array header. A decoder's nesting limit could differ between nodes.
            if method.since <= active_version and payload[1:].startswith(method.encoded_name):
                raise MalformedCommandError(f"the arguments of {method.name} do not fit")
        raise UnknownCommandError("nothing of this name can be called")


class TypedStateMachine(StateMachine):
    """A state machine with typed methods and annotated attributes, which are encoded for you.

    Every annotated attribute except a `ClassVar` is part of the state. Dicts and lists start empty;
    other attributes need an initial value. If a type cannot be encoded or could behave differently
    between nodes, defining the class raises `MisuseError`.

    A command that raises an unexpected exception is undone.
    """

    snapshot_is_stable: ClassVar[bool] = True
    undoes_failures: ClassVar[bool] = True

    _always_undoes: ClassVar[bool] = False
    """Whether to ignore `validates_first`. The simulator sets it to verify that declaration."""

    _may_use_heapq: ClassVar[bool] = True
    """False skips the search for `heapq`, which delays the first use of each command."""

    _is_inspected_late: ClassVar[bool] = False
    """Whether to inspect the class for its first instance, so that clients import it quickly."""

    _commands: ClassVar = _Operations(())
    _queries: ClassVar = _Operations(())
    _attributes: ClassVar = attributes_of(StateMachine, StateMachine)

    def __init_subclass__(cls) -> None:
        """Read and validate the methods and annotations of a subclass."""
        super().__init_subclass__()
        if not cls._is_inspected_late:
            cls._inspect_class()
        if "__init__" in vars(cls):
            cls.__init__ = checking_state(cls.__init__)  # type: ignore[method-assign]  # same signature

    @classmethod
    def _inspect_class(cls) -> None:
        """Read the attributes and methods of a machine. Raises `MisuseError` for invalid ones."""
        attributes = attributes_of(cls, TypedStateMachine)
        operations = _operations_of(cls)
        cls._commands = _Operations(method for method in operations if method.kind == "command")
        cls._queries = _Operations(method for method in operations if method.kind == "query")
        annotated = get_type_hints(cls)
        for method in operations:
            if method.kind == "command":
                check_class_attributes(cls, method.function, annotated)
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
        vars(machine)[Changes.KEY] = changes
        changes.accept(vars(machine))
        return machine

    def __del__(self) -> None:
        """Free a replaced state now, instead of waiting for the garbage collector."""
        changes: Changes | None = vars(self).get(Changes.KEY)
        if changes is not None:
            changes.accept({})  # its copy of the attributes is a reference cycle

    def __getstate__(self) -> State:
        """Omit the undo log, so that a copy gets its own."""
        return {name: value for name, value in vars(self).items() if name != Changes.KEY}

    def apply(self, command: bytes) -> bytes:
        """Run an encoded call of a `@command`, and return its encoded result."""
        operation, arguments = self._commands.decode(command, self.active_version)
        return operation.run(self, arguments)

    def query(self, query: bytes) -> bytes:
        """Run an encoded call of a `@query`, and return its encoded result."""
        operation, arguments = self._queries.decode(query, self.active_version)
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
        journal = changes_of(self).journal
        is_stable = self.snapshot_is_stable
        return encode_lazily(attributes, self.active_version, journal, stays=is_stable)

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Load the attributes from a snapshot. Missing attributes keep their initial values."""
        values: dict[str, Any] = {}
        changes = changes_of(self)
        strings: Strings = {}
        for shape, parts in self._parts(chunks):
            values[shape.name] = shape.hold(decode_parts(shape, parts, strings), changes.journal)
        for name, value in values.items():
            setattr(self, name, value)
        changes.accept(vars(self))

    def has_converted(self, chunks: Iterable[bytes]) -> bool:
        """Check that a snapshot has nothing that the restored state lacks."""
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


def command_table_of(machine: TypedStateMachine) -> _Operations:
    """Return the commands of a machine. A method could collide with one of the user's."""
    return machine._commands  # pyright: ignore[reportPrivateUsage] - same module


def changes_of(machine: TypedStateMachine) -> Changes:
    """Return the object that tracks and undoes the changes to a machine's attributes."""
    changes: Changes = vars(machine)[Changes.KEY]
    return changes


def _operations_of(cls: type) -> list[AnyMethod]:
    """Return the commands and queries of a class and its bases, ready to be called."""
    operations: dict[str, AnyMethod] = {}
    for base in reversed(cls.__mro__):
        for name, member in vars(base).items():
            if isinstance(member, MachineMethod):
                operations[name] = member
            elif name in operations:
                raise MisuseError(
                    f"{cls.__qualname__}.{name} overrides a {operations[name].kind}: "
                    f"mark it with @{operations[name].kind}, too"
                )
    for name, operation in operations.items():
        if name != operation.name:
            raise MisuseError(
                f"{cls.__qualname__}.{name}: the function has a different name, {operation.name}"
            )
        if iscoroutinefunction(operation.function):
            raise MisuseError(
                f"{cls.__qualname__}.{name}: a {operation.kind} cannot be async: do the work "
                "outside, and pass its result as an argument"
            )
        operation.resolve()
    return list(operations.values())

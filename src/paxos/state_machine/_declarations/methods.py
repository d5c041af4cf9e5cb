"""The methods of a typed machine: `@command`, `@query`, and their encoded calls."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from contextvars import ContextVar
from copy import copy
from dataclasses import dataclass, field
from functools import cached_property, partial, wraps
from inspect import Signature, iscoroutinefunction
from types import MethodType, SimpleNamespace
from typing import (
    TYPE_CHECKING,
    Any,
    Concatenate,
    Self,
    TypeAlias,
    get_type_hints,
    overload,
)

import msgspec
from msgspec import Struct
from msgspec.structs import asdict, astuple

from paxos.codec._decision import UNREADABLE, MalformedError
from paxos.codec._decoders import type_info
from paxos.errors import MisuseError
from paxos.state_machine._classes.plain_instances import direct_calls_of, runs_once
from paxos.state_machine._classic.atomic import undone_on_error
from paxos.state_machine._classic.comparing import has_changed
from paxos.state_machine._classic.heaps import HeapGuard, uses_heapq
from paxos.state_machine._classic.undo import NEWEST, Changes, Journal
from paxos.state_machine._declarations.parameters import NAMED, Parameters, split_map
from paxos.state_machine._declarations.running import RUNNING
from paxos.state_machine._declarations.traits import Traits
from paxos.state_machine._errors import (
    CommandError,
    MalformedCommandError,
    UnknownCommandError,
)
from paxos.state_machine._types.codecs import INVALID, decode_known, decoder_for
from paxos.state_machine._types.renaming import renaming_for
from paxos.state_machine._types.schemas import (
    arguments_of,
    decoder_of,
    has_keyword_only,
    signature_without_self,
)
from paxos.state_machine._types.unknown_fields import unknown_field_check
from paxos.state_machine._types.versions import VersionedCodec

Machine: TypeAlias = Any
"""A `TypedStateMachine`, whose module imports this one."""


_encode = msgspec.msgpack.Encoder().encode
_ENCODED_NONE = _encode(None)

_is_classic: ContextVar[bool] = ContextVar("is_classic", default=False)


def as_classic[R](run: Callable[..., R], *arguments: object) -> R:
    """Run a classic command. It builds calls by position, because it may store their bytes."""
    token = _is_classic.set(True)
    try:
        return run(*arguments)
    finally:
        _is_classic.reset(token)


@dataclass(frozen=True, init=False)
class Call[R]:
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
            if self.payload[:1] == NAMED:
                if renaming := renaming_for(self.answers):
                    answer = renaming.from_stored(answer)
                return decode_known(self.answers, answer)
            return self.answers.decode(answer)
        except UNREADABLE as error:
            raise MalformedError(f"cannot decode the result of {self.name}: {error}") from error


def _call_of(name: str, kind: str, payload: bytes, answer: Any) -> Call[Any]:
    return Call(name, kind, payload, decoder_for(answer))


class MachineMethod[S, **P, R]:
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
        self._has_positions = False
        self._has_names = False
        self._sends_names = False
        self._twin: Self | None = None
        self._owner: type | None = None
        """A class whose calls have this method's form."""

    @overload
    def __get__(self, machine: None, owner: type) -> Self: ...
    @overload
    def __get__(self, machine: S, owner: type) -> Callable[P, R]: ...
    def __get__(self, machine: S | None, owner: type) -> Self | Callable[P, R]:
        if machine is None:
            return self if owner is self._owner else self._for_class(owner)
        if getattr(machine, RUNNING, None) is not None:
            return MethodType(self._call_inner, machine)
        method: Callable[P, R] = self._body.__get__(machine, owner)
        changes = getattr(machine, Changes.KEY, None)
        # Only a direct call of a command, as in a test, needs a transaction of its own.
        if changes is None:
            return method
        if changes.journal.is_open or changes.journal.is_bypassed:
            return method
        if runs_once(machine):
            return self._as_on_leader(machine, method, changes)
        if self.kind == "query":
            isolated: Callable[P, R] = changes.isolated(method)
            return isolated
        return self._in_transaction(machine, method, changes)

    def _for_class(self, owner: type) -> Self:
        """Return this method, or a copy if this class sends the other form of calls."""
        declaration = getattr(owner, "_declaration", None)
        if declaration is None:
            return self
        self.resolve(may_run_once=declaration.may_run_once)
        if not self._is_resolved:  # the first class to ask decides the form
            self._sends_names = declaration.may_run_once
            self._is_resolved = True
            self._owner = owner
        if declaration.may_run_once == self._sends_names:
            return self
        if self._twin is None:
            twin = copy(self)
            twin._sends_names = declaration.may_run_once
            self._twin = twin
        return self._twin

    def _call_inner(self, machine: S, /, *args: Any, **kwargs: Any) -> Any:
        return getattr(machine, RUNNING).call_inner(self, machine, args, kwargs)

    def _as_on_leader(self, machine: S, method: Callable[P, R], changes: Changes) -> Callable[P, R]:
        @wraps(method)
        def run(*args: P.args, **kwargs: P.kwargs) -> R:
            if changes.journal.is_open:  # the caller has kept this bound method
                return method(*args, **kwargs)
            parameters = self._traits.parameters
            try:
                payload = parameters.encode(args, kwargs)
            except INVALID as error:
                self._signature.bind(*args, **kwargs)  # a missing argument is a `TypeError`
                raise self._invalid(error) from error
            arguments = payload.removeprefix(parameters.head)
            result = direct_calls_of(machine).run(machine, self, arguments)
            return Call[R](self.name, self.kind, payload, parameters.result.decoder).decode(result)

        return run

    def _in_transaction(
        self, machine: S, method: Callable[P, R], changes: Changes
    ) -> Callable[P, R]:
        @wraps(method)
        def run(*args: P.args, **kwargs: P.kwargs) -> R:
            """Run the method as a node does."""
            call = partial(self._function_of(machine), machine, *args, **kwargs)
            answer: R = as_classic(changes.run, vars(machine), call)
            return answer

        return run

    def __str__(self) -> str:
        return f"{self.name}{self._signature}"

    @cached_property
    def _signature(self) -> Signature:
        return signature_without_self(self.function)

    def resolve(self, *, may_run_once: bool = False) -> None:
        """Read the annotations, once. Raises `MisuseError` for an unsupported type."""
        if may_run_once and not self._has_names:
            parameters = Parameters(self.function)
            self._traits.parameters = parameters
            if not self._has_positions:
                self.arguments = parameters.struct
                self.newest = max(self.since, parameters.newest)
            self._has_names = True
        elif not may_run_once and not self._has_positions:
            self._resolve_positions()

    def _resolve_positions(self) -> None:
        arguments, answer = arguments_of(self.function)
        self._arguments = VersionedCodec[Struct](arguments)
        self._answers = VersionedCodec[R](answer)
        self.arguments = arguments
        self.newest = max(self.since, self._arguments.newest)
        self._has_keyword_only = has_keyword_only(self.function)
        self._traits.check_fields = unknown_field_check(type_info(self.arguments))
        self._has_positions = True

    def call(self, *args: P.args, **kwargs: P.kwargs) -> Call[R]:
        """Build a call to send to the cluster. Raises `MisuseError` for invalid arguments."""
        if self._sends_names and not (self._has_positions and _is_classic.get()):
            parameters = self._traits.parameters
            try:
                payload = parameters.encode(args, kwargs)
            except INVALID as error:
                raise self._invalid(error) from error
            return Call(self.name, self.kind, payload, parameters.result.decoder, self)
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
            raise self._invalid(error) from error
        return Call(self.name, self.kind, payload, self._answers.decoder, self)

    def _invalid(self, error: Exception) -> MisuseError:
        return MisuseError(f"invalid arguments ({error}): the signature is {self}")

    def is_known(self, payload: bytes, version: int) -> bool:
        """Whether code of this version supports this call."""
        if payload[:1] != NAMED:
            return self.since <= version and self._arguments.is_known(payload, version)
        parameters = self._traits.parameters
        arguments = parameters.decode(payload.removeprefix(parameters.head))
        return max(self.since, parameters.version_needed_by(arguments)) <= version

    def run(self, machine: Machine, arguments: Struct) -> bytes:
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
                return changes.run(state, self._answer, (machine, arguments, journal))
            # The method validates first, so neither its changes nor its result need checks.
            if self.kind == "command":
                values = (machine, *astuple(arguments))
                return _encode(changes.run_without_undo(state, self.function, values))
            function: Callable[..., R] = self.function
            return _encode(function(machine, *astuple(arguments)))
        except BaseException as error:
            error.add_note(f"in {self.kind} {self.name}")
            raise

    def _answer(self, machine: Machine, arguments: Struct, journal: Journal) -> bytes:
        try:
            answer = self._invoke(arguments, machine)
        except CommandError:
            if self._traits.is_atomic is None and self.kind == "command":
                self._warn_of_kept_changes(machine)
            raise
        if answer is None and machine.active_version >= self._answers.newest:
            return _ENCODED_NONE
        return journal.encode(self._answers, answer, machine.active_version)

    def _warn_of_kept_changes(self, machine: Machine) -> None:
        changes = changes_of(machine)
        journal = changes.journal
        if journal.incidents is None or self.name in journal.incidents.not_atomic:
            return
        if changes.has_changed_storage() or has_changed(machine.__dict__, changes.settled, journal):
            journal.incidents.record_kept_changes(self.name)

    def _answer_query(self, machine: Machine, arguments: Struct, changes: Changes) -> bytes:
        journal = changes.journal
        journal.is_read_only = self._traits.is_read_only
        try:
            answer = self._invoke(arguments, machine)
        finally:
            journal.is_read_only = False
        return journal.encode(self._answers, answer, machine.active_version)

    def _invoke(self, arguments: Struct, machine: Machine) -> R:
        function = self._functions.get(machine.__class__) or self._function_of(machine)
        if self._has_keyword_only:
            return function(machine, **asdict(arguments))
        return function(machine, *astuple(arguments))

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


def _undoing_errors[R](function: Callable[..., R]) -> Callable[..., R]:
    """Wrap a command so that even a `CommandError` undoes it."""

    @wraps(function)
    def run(machine: Machine, /, *args: Any, **kwargs: Any) -> R:
        changes = changes_of(machine)
        if changes.journal.version == NEWEST:  # a query has called it, and keeps no change anyway
            return function(machine, *args, **kwargs)
        in_memory = undone_on_error(machine.__dict__, (args, kwargs), changes.journal)
        with changes.storage_savepoint(), in_memory:
            return function(machine, *args, **kwargs)

    return run


@overload
def command[S, **P, R](function: Callable[Concatenate[S, P], R], /) -> MachineMethod[S, P, R]: ...
@overload
def command[S, **P, R](
    *, since: int = 1, adds_data: bool | None = None, atomic: bool | None = None
) -> Callable[[Callable[Concatenate[S, P], R]], MachineMethod[S, P, R]]: ...
def command(
    function: Callable[..., Any] | None = None,
    /,
    *,
    since: int = 1,
    adds_data: bool | None = None,
    atomic: bool | None = None,
) -> Any:
    """Mark a method that changes the state. Its return value is sent to the client.

    Args:
        function: The method. Its parameters and return type must be annotated.
        since: The version that added the command. It is treated as unknown until the cluster
            activates that version.
        adds_data: False lets the command run in a full cluster, even if it enlarges the state. In
            a classic class, True is needed to have a full cluster refuse it.
        atomic: False keeps the command's changes, timers and jobs after a `CommandError`. True
            undoes them even if another command has called this one, and catches the error. By
            default, any error undoes a command, except a `CommandError` in a classic class.
    """

    def mark(function: Callable[..., Any]) -> AnyMethod:
        traits = Traits(adds_data=adds_data, is_atomic=atomic)
        return MachineMethod(function, "command", since, traits)

    return mark if function is None else mark(function)


@overload
def query[S, **P, R](function: Callable[Concatenate[S, P], R], /) -> MachineMethod[S, P, R]: ...
@overload
def query[S, **P, R](
    *, read_only: bool
) -> Callable[[Callable[Concatenate[S, P], R]], MachineMethod[S, P, R]]: ...
def query(function: Callable[..., Any] | None = None, /, *, read_only: bool = False) -> Any:
    """Mark a method that reads the state without changing it.

    Args:
        function: The method. Its parameters and return type must be annotated.
        read_only: Only for a classic class: a promise that the query changes nothing, so that the
            records it reads need not be saved for undo. If it does change one, its node diverges.
    """

    def mark(function: Callable[..., Any]) -> AnyMethod:
        return MachineMethod(function, "query", 1, Traits(is_read_only=read_only))

    return mark if function is None else mark(function)


AnyMethod: TypeAlias = MachineMethod[Any, ..., Any]


def traits_of(method: AnyMethod) -> Traits:
    """Return the traits of a method, which are private to the library."""
    return method._traits  # pyright: ignore[reportPrivateUsage] - same module


def migration_seconds_of(call: Call[Any]) -> float:
    """Return the time limit of a call of a `@migration`, or 0 for any other call."""
    method = call._method  # pyright: ignore[reportPrivateUsage] - same module
    return 0.0 if method is None else traits_of(method).migration_seconds


def prepare(method: AnyMethod, cls: type) -> None:
    """Read a method's annotations for a class. Raises `MisuseError` for an unsupported type."""
    method.__get__(None, cls)


def parameters_of(method: AnyMethod) -> Parameters:
    """Return what encodes the calls of a method by name. Its class must be able to run once."""
    return method._traits.parameters  # pyright: ignore[reportPrivateUsage] - same module


def validates_first[M: AnyMethod](*, since: int = 1) -> Callable[[M], M]:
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


class Operations:
    """The commands or the queries of a machine. Decodes calls into methods and arguments."""

    def __init__(
        self,
        operations: Iterable[AnyMethod],
        *,
        has_positions: bool = True,
        accepts_names: bool = False,
    ) -> None:
        """Without `has_positions`, the class is not classic, and only `decode_call` reads calls."""
        self._methods = list(operations)
        self.by_name = {method.name: method for method in self._methods}
        self.by_head = {NAMED + method.encoded_name: method for method in self._methods}
        """The methods by the first bytes of a call by name."""

        classic = self._methods if has_positions else []
        self._by_arguments = {
            method.arguments: (method, traits_of(method).check_fields) for method in classic
        }
        self._decoder = decoder_of(self._by_arguments)
        self._accepts_names = accepts_names

    def __iter__(self) -> Iterator[AnyMethod]:
        return iter(self._methods)

    def by_position(self, payload: bytes, version: int = NEWEST) -> bytes:
        """Return a call as a classic class sends it. One that this version lacks stays as it is."""
        if payload[:1] != NAMED:
            return payload
        with suppress(*INVALID, KeyError):
            ((name, encoded),) = split_map(payload).items()
            method = self.by_name[name]
            method.resolve(may_run_once=True)
            parameters = parameters_of(method)
            given = asdict(parameters.decode(encoded))
            if version < method.newest and not parameters.is_known(encoded, version):
                return payload
            codec = method._arguments  # pyright: ignore[reportPrivateUsage] - same module
            return codec.encode_for_all(method.arguments(**given))
        return payload

    def decode(self, payload: bytes, active_version: int) -> tuple[AnyMethod, Struct]:
        """Decode a call into its method and arguments. Raises `CommandError` if that fails.

        These error messages are replicated results, so they must never change, and must not quote
        msgspec. For a command whose version is not active, new code raises the same error as old
        code, which does not know the command.
        """
        if self._accepts_names:
            payload = self.by_position(payload, active_version)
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


def changes_of(machine: Machine) -> Changes:
    """Return the object that tracks and undoes the changes to a machine's attributes."""
    changes: Changes = machine.__dict__[Changes.KEY]
    return changes


def operations_of(cls: type) -> list[AnyMethod]:
    """Return the methods of a class and its bases. Raises `MisuseError` if invalid."""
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
    return list(operations.values())

"""The methods of a typed machine: `@command`, `@query`, and their encoded calls."""

from collections.abc import Callable, Iterable, Iterator
from copy import copy
from dataclasses import dataclass, field
from functools import cached_property
from inspect import Signature, iscoroutinefunction
from types import MethodType, SimpleNamespace
from typing import (
    TYPE_CHECKING,
    Any,
    Concatenate,
    Self,
    TypeAlias,
    cast,
    get_type_hints,
    overload,
)

import msgspec
from msgspec import Struct

from paxos.codec._decision import UNREADABLE, MalformedError
from paxos.errors import MisuseError
from paxos.state_machine._declarations.parameters import NAMED, Parameters
from paxos.state_machine._declarations.positions import WANTS_POSITIONS, Positions
from paxos.state_machine._declarations.running import BIND, RUNNING
from paxos.state_machine._declarations.traits import Traits
from paxos.state_machine._types.codecs import INVALID, Codec
from paxos.state_machine._types.schemas import (
    signature_without_self,
)
from paxos.state_machine._types.versions import NEWEST

type _ResultDecoder[R] = msgspec.msgpack.Decoder[R] | Codec[R]


@dataclass(frozen=True, init=False)
class Call[R]:
    """An encoded command or query, together with the decoder for its result."""

    name: str
    kind: str
    """Either "command" or "query"."""

    payload: bytes
    answers: _ResultDecoder[R] = field(compare=False)
    _method: Any = field(default=None, compare=False, repr=False)

    def __init__(
        self,
        name: str,
        kind: str,
        payload: bytes,
        answers: _ResultDecoder[R],
        _method: Any = None,
    ) -> None:
        # The generated constructor of a frozen class is slower, and each request needs one.
        vars(self).update(name=name, kind=kind, payload=payload, answers=answers, _method=_method)

    def __reduce__(self) -> tuple[object, ...]:
        # Neither a decoder nor a `Meta` can be pickled. `get_type_hints` strips the latter.
        answer = self.answers.annotation if isinstance(self.answers, Codec) else self.answers.type
        hints = get_type_hints(SimpleNamespace(__annotations__={"answer": answer}))
        return _call_of, (self.name, self.kind, self.payload, hints["answer"])

    def decode(self, answer: bytes) -> R:
        """Decode the result of this call. Raises `MalformedError` if the data is invalid."""
        try:
            return self.answers.decode(answer)
        except UNREADABLE as error:
            raise MalformedError(f"cannot decode the result of {self.name}: {error}") from error


def _call_of(name: str, kind: str, payload: bytes, answer: Any) -> Call[Any]:
    return Call(name, kind, payload, Codec[Any](answer))


class MachineMethod[S, **P, R]:
    """A method marked with `@command` or `@query`.

    On an instance, it behaves like the plain method. On the class, it builds calls, as in
    `Inventory.reserve.call("bolt", 2)`.
    """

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
        self.encoded_name = msgspec.msgpack.encode(self.name)
        self.__doc__ = function.__doc__
        self._traits = _traits or Traits()
        self._sends_names = False
        self._twin: Self | None = None
        self._owner: Any = None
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
        bind: Callable[[Self], Callable[P, R]] | None = getattr(machine, BIND, None)
        return MethodType(self.function, machine) if bind is None else bind(self)

    def _for_class(self, owner: type) -> Self:
        """Return this method, or a copy if this class sends the other form of calls."""
        declaration = getattr(owner, "_declaration", None)
        if declaration is None:
            return self
        self.resolve(may_run_once=declaration.may_run_once)
        if self._owner is None:  # the first class to ask decides the form
            self._sends_names = declaration.may_run_once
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

    def __str__(self) -> str:
        return f"{self.name}{self._signature}"

    @cached_property
    def _signature(self) -> Signature:
        return signature_without_self(self.function)

    def resolve(self, *, may_run_once: bool = False) -> None:
        """Read the annotations, once. Raises `MisuseError` for an unsupported type."""
        traits = self._traits
        if may_run_once and not hasattr(traits, "parameters"):
            traits.parameters = Parameters(self.function)
        elif not may_run_once and traits.positions is None:
            traits.positions = Positions(self.function)

    @property
    def arguments(self) -> type[Struct]:
        """The arguments as a struct."""
        return parameters_of(self).struct if self._sends_names else positions_of(self).struct

    @property
    def newest(self) -> int:
        """The first version that supports every call of this method."""
        if self._sends_names:
            return max(self.since, parameters_of(self).newest)
        return max(self.since, positions_of(self).arguments.newest)

    def call(self, *args: P.args, **kwargs: P.kwargs) -> Call[R]:
        """Build a call to send to the cluster. Raises `MisuseError` for invalid arguments."""
        if self._sends_names and not (WANTS_POSITIONS.get() and self._has_positions()):
            parameters = self._traits.parameters
            try:
                payload = parameters.encode(args, kwargs)
            except INVALID as error:
                raise self._invalid(error) from error
            return Call(self.name, self.kind, payload, parameters.result, self)
        positions = self._traits.positions
        if positions is None:
            raise MisuseError(f"{self.name} needs a class derived from TypedStateMachine")
        try:
            if positions.has_keyword_only:
                arguments = positions.struct(**self._signature.bind(*args, **kwargs).arguments)
            else:
                arguments = positions.struct(*args, **kwargs)
            payload = positions.arguments.encode_for_all(arguments)
            positions.arguments.decode(payload)
            if positions.check_fields is not None:
                positions.check_fields(payload)
        except (TypeError, OverflowError, *UNREADABLE) as error:
            raise self._invalid(error) from error
        return Call(self.name, self.kind, payload, positions.result.decoder, self)

    def _has_positions(self) -> bool:
        self._owner._declaration.as_classic()
        return self._traits.positions is not None

    def _invalid(self, error: Exception) -> MisuseError:
        return MisuseError(f"invalid arguments ({error}): the signature is {self}")

    def is_known(self, payload: bytes, version: int) -> bool:
        """Whether code of this version supports this call."""
        if payload[:1] != NAMED:
            return self.since <= version and positions_of(self).arguments.is_known(payload, version)
        parameters = parameters_of(self)
        arguments = parameters.decode(payload.removeprefix(parameters.head))
        return max(self.since, parameters.version_needed_by(arguments)) <= version

    if not TYPE_CHECKING:  # let type checkers report this error at the call site

        def __call__(self, *_args: object, **_kwargs: object) -> None:
            """Raise an error that suggests `.call(...)`."""
            name = self.function.__qualname__
            raise MisuseError(f"cannot run this method on the class: write {name}.call(...)")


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


def positions_of(method: AnyMethod) -> Positions:
    """Return what encodes the calls of a method by position, after `resolve`."""
    return cast("Positions", traits_of(method).positions)


def direct_call(method: AnyMethod, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Call[Any]:
    """Build a call by name. Like Python, raise `TypeError` for a missing or unknown argument."""
    parameters = parameters_of(method)
    try:
        payload = parameters.encode(args, kwargs)
    except INVALID as error:
        signature_without_self(method.function).bind(*args, **kwargs)
        raise method._invalid(error) from error  # pyright: ignore[reportPrivateUsage] - same module
    return Call(method.name, method.kind, payload, parameters.result)


def validates_first[M: AnyMethod](*, since: int = 1) -> Callable[[M], M]:
    """Declare that a built-in method needs no undo log, and no checks of the values that it stores.

    A query must change nothing. A command must meet these conditions:

    - After its first change, it raises only `CommandError`, which never undoes changes anyway.
    - It stores only values that a snapshot would restore unchanged.
    - It assigns no dict, list or composite to an attribute or a field, and does not call `apply`.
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


class Methods:
    """The commands or the queries of a class."""

    def __init__(self, methods: Iterable[AnyMethod]) -> None:
        self.by_name = {method.name: method for method in methods}
        self.by_head = {NAMED + method.encoded_name: method for method in self}
        """The methods by the first bytes of a call by name."""

    def __iter__(self) -> Iterator[AnyMethod]:
        return iter(self.by_name.values())


def methods_of(cls: type) -> list[AnyMethod]:
    """Return the methods of a class and its bases. Raises `MisuseError` if invalid."""
    methods: dict[str, AnyMethod] = {}
    for base in reversed(cls.__mro__):
        for name, member in vars(base).items():
            if isinstance(member, MachineMethod):
                methods[name] = member
            elif name in methods:
                raise MisuseError(
                    f"{cls.__qualname__}.{name} overrides a {methods[name].kind}: "
                    f"mark it with @{methods[name].kind}, too"
                )
    for name, method in methods.items():
        if name != method.name:
            raise MisuseError(
                f"{cls.__qualname__}.{name}: the function has a different name, {method.name}"
            )
        if iscoroutinefunction(method.function):
            raise MisuseError(
                f"{cls.__qualname__}.{name}: a {method.kind} cannot be async: do the work "
                "outside, and pass its result as an argument"
            )
    return list(methods.values())

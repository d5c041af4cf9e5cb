"""Decodes calls by position, and runs them with undo."""

from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial, wraps
from typing import Any

import msgspec
from msgspec import Struct
from msgspec.structs import asdict, astuple

from paxos.codec._decision import UNREADABLE
from paxos.state_machine._classic.atomic import undone_on_error
from paxos.state_machine._classic.comparing import has_changed
from paxos.state_machine._classic.heaps import HeapGuard, uses_heapq
from paxos.state_machine._classic.journal import Journal
from paxos.state_machine._classic.undo import Tracker, tracker_of
from paxos.state_machine._declarations.methods import (
    AnyMethod,
    Methods,
    parameters_of,
    positions_of,
    traits_of,
)
from paxos.state_machine._declarations.parameters import NAMED, split_map
from paxos.state_machine._declarations.positions import by_position
from paxos.state_machine._errors import CommandError, MalformedCommandError, UnknownCommandError
from paxos.state_machine._types.codecs import INVALID
from paxos.state_machine._types.schemas import decoder_of
from paxos.state_machine._types.versions import NEWEST

type Machine = Any
"""A `TypedStateMachine`, which is in a higher layer."""

_encode = msgspec.msgpack.Encoder().encode
_ENCODED_NONE = _encode(None)


class ClassicMethod:
    """One command or query of one class."""

    def __init__(self, method: AnyMethod) -> None:
        self.name = method.name
        self.since = method.since
        self.positions = positions_of(method)
        self.newest = max(method.since, self.positions.arguments.newest)
        """The first version that supports every call."""

        self._kind = method.kind
        self._is_command = method.kind == "command"
        self._validates_first_since = method.validates_first_since
        self._has_keyword_only = self.positions.has_keyword_only
        self._result = self.positions.result
        self._traits = traits_of(method)
        self._function: Callable[..., Any] = method.function
        self._body = undoing_errors(method.function) if self._traits.is_atomic else method.function
        self._guarded: Callable[..., Any] | None = None

    def is_known(self, payload: bytes, version: int) -> bool:
        """Whether code of this version supports this call."""
        return self.since <= version and self.positions.arguments.is_known(payload, version)

    def run(self, machine: Machine, arguments: Struct) -> bytes:
        """Call the method and return its encoded result. Add its name to any exception."""
        state: Any = machine.__dict__
        tracker: Tracker = state[Tracker.KEY]
        try:
            if machine.active_version < self._validates_first_since or tracker.always_undoes:
                journal = tracker.journal
                if journal.is_open:  # a nested call is part of the outer one
                    return self._answer(machine, arguments, journal)
                if not self._is_command:
                    query_arguments = (machine, arguments, tracker)
                    return tracker.run_and_undo(state, self._answer_query, query_arguments)
                return tracker.run(state, self._answer, (machine, arguments, journal))
            # The method validates first, so neither its changes nor its result need checks.
            if self._is_command:
                values = (machine, *astuple(arguments))
                return _encode(tracker.run_without_undo(state, self._function, values))
            return _encode(self._function(machine, *astuple(arguments)))
        except BaseException as error:
            error.add_note(f"in {self._kind} {self.name}")
            raise

    def run_directly(self, machine: Machine, /, *args: Any, **kwargs: Any) -> Any:
        """Run a command as a node does, but with arguments and a result that are not encoded."""
        call = partial(self._guarded or self._guard(machine), machine, *args, **kwargs)
        return by_position(tracker_of(machine).run, machine.__dict__, call)

    def _answer(self, machine: Machine, arguments: Struct, journal: Journal) -> bytes:
        try:
            answer = self._invoke(arguments, machine)
        except CommandError:
            if self._traits.is_atomic is None and self._is_command:
                self._warn_of_kept_changes(machine)
            raise
        if answer is None and machine.active_version >= self._result.newest:
            return _ENCODED_NONE
        return journal.encode(self._result, answer, machine.active_version)

    def _warn_of_kept_changes(self, machine: Machine) -> None:
        tracker = tracker_of(machine)
        journal = tracker.journal
        if journal.incidents is None or self.name in journal.incidents.not_atomic:
            return
        if tracker.has_changed_storage() or has_changed(machine.__dict__, tracker.settled, journal):
            journal.incidents.record_kept_changes(self.name)

    def _answer_query(self, machine: Machine, arguments: Struct, tracker: Tracker) -> bytes:
        journal = tracker.journal
        journal.is_read_only = self._traits.is_read_only
        try:
            answer = self._invoke(arguments, machine)
        finally:
            journal.is_read_only = False
        return journal.encode(self._result, answer, machine.active_version)

    def _invoke(self, arguments: Struct, machine: Machine) -> Any:
        function = self._guarded or self._guard(machine)
        if self._has_keyword_only:
            return function(machine, **asdict(arguments))
        return function(machine, *astuple(arguments))

    def _guard(self, machine: Machine) -> Callable[..., Any]:
        """Search for `heapq` only now, because helpers may be defined below the class."""
        cls: Any = machine.__class__
        has_heaps = self._is_command and cls._may_use_heapq and uses_heapq(cls, self._function)
        self._guarded = self._run_with_heaps if has_heaps else self._body
        return self._guarded

    def _run_with_heaps(self, machine: Any, /, *args: Any, **kwargs: Any) -> Any:
        """Call a method that uses `heapq`, and have its lists checked when it is settled."""
        journal = tracker_of(machine).journal
        guard = HeapGuard(machine.__dict__, journal)
        journal.heaps = guard
        with guard.watching():
            return self._body(machine, *args, **kwargs)


def undoing_errors[R](function: Callable[..., R]) -> Callable[..., R]:
    """Wrap a command so that even a `CommandError` undoes it."""

    @wraps(function)
    def run(machine: Machine, /, *args: Any, **kwargs: Any) -> R:
        tracker = tracker_of(machine)
        if tracker.journal.version == NEWEST:  # a query has called it, and keeps no change anyway
            return function(machine, *args, **kwargs)
        in_memory = undone_on_error(machine.__dict__, (args, kwargs), tracker.journal)
        with tracker.storage_savepoint(), in_memory:
            return function(machine, *args, **kwargs)

    return run


class Operations(Methods):
    """The commands or the queries of a class. Decodes calls into operations and arguments."""

    def __init__(self, methods: Iterable[AnyMethod], *, accepts_names: bool = False) -> None:
        super().__init__(methods)
        self._operations = {method: ClassicMethod(method) for method in self}
        self._by_arguments = {
            operation.positions.struct: (operation, operation.positions.check_fields)
            for operation in self._operations.values()
        }
        self._decoder = decoder_of(self._by_arguments)
        self._accepts_names = accepts_names

    def operation_of(self, method: AnyMethod) -> ClassicMethod:
        """Return the operation of a method, even of one that the class overrides."""
        if method not in self._operations:
            method.resolve()
            self._operations[method] = ClassicMethod(method)
        return self._operations[method]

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
            operation = self._operations[method]
            if version < operation.newest and not parameters.is_known(encoded, version):
                return payload
            positions = operation.positions
            return positions.arguments.encode_for_all(positions.struct(**given))
        return payload

    def decode(self, payload: bytes, active_version: int) -> tuple[ClassicMethod, Struct]:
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

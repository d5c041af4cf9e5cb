"""`TypedStateMachine`, the base class of machines with typed methods and annotated attributes.

A class is inspected when it is defined, either as one that runs once, on the leader, or as one that
runs on every node (see `mode`). Only old data makes the first kind classic too: see `classic_of`.

A `Backing` holds the state of an instance, and runs its encoded calls.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from functools import cache, partial, wraps
from typing import Any, ClassVar, Self

from paxos.errors import MisuseError
from paxos.state_machine._classes.direct_calls import bind
from paxos.state_machine._classes.shared_state import check_state_not_shared
from paxos.state_machine._classes.without_log import WithoutLog
from paxos.state_machine._classic.classes import classic_of, inspect_as_classic
from paxos.state_machine._classic.journal import State
from paxos.state_machine._classic.machine import ClassicBacking, start_tracking
from paxos.state_machine._classic.operations import Operations
from paxos.state_machine._classic.undo import Tracker, tracker_of
from paxos.state_machine._declarations.attributes import add_effect_attributes, state_annotations
from paxos.state_machine._declarations.backing import BACKING, Backing
from paxos.state_machine._declarations.base import StateMachine, name_of
from paxos.state_machine._declarations.declaration import (
    Declaration,
    check_decided,
    declaration_of,
    other_attributes,
    slots_of,
)
from paxos.state_machine._declarations.effects import effect_attributes
from paxos.state_machine._declarations.initial_values import (
    attribute_of,
    empty_special_dicts,
)
from paxos.state_machine._declarations.methods import (
    AnyMethod,
    Call,
    MachineMethod,
    Methods,
    command,
    methods_of,
    parameters_of,
    prepare,
    query,
    traits_of,
    validates_first,
)
from paxos.state_machine._declarations.running import stored_vars
from paxos.state_machine._types.codecs import codec_for
from paxos.state_machine._types.schemas import classic_codec

__all__ = [
    "AnyMethod",
    "Call",
    "MachineMethod",
    "StateMachine",
    "TypedStateMachine",
    "command",
    "command_table_of",
    "name_of",
    "query",
    "tracker_of",
    "traits_of",
    "validates_first",
]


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

    __paxos_bind__ = bind  # see `BIND`

    _declaration: ClassVar = Declaration()
    _commands: ClassVar = Operations(())
    _queries: ClassVar = Operations(())
    """In a class that runs once, these are only `Methods`."""

    _attributes: ClassVar[dict[str, Any]] = {}
    """The annotations of the attributes that are state."""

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
        annotations = state_annotations(cls, TypedStateMachine)
        as_classic = cache(partial(inspect_as_classic, cls, annotations))
        cls._declaration = replace(cls._declaration, as_classic=as_classic)
        if cls._declaration.may_run_once:
            _inspect_to_run_once(cls, annotations)
        else:
            _inspect_to_run_on_every_node(cls)
        cls._attributes = annotations  # last, because it marks the class as inspected

    def __new__(cls, *_args: object, **_kwargs: object) -> Self:
        """Give each attribute its initial value before `__init__` runs."""
        if "_attributes" not in vars(cls):
            cls._inspect_class()
        check_decided(cls, slots_of(cls))
        machine = super().__new__(cls)
        machine.active_version = 1
        tracker = Tracker(cls._attributes, always_undoes=cls._always_undoes)
        if cls._declaration.may_run_once:
            for name, attribute in cls._declaration.attributes.items():
                setattr(machine, name, attribute.first())
            initial = {name: getattr(cls, name, None) for name in cls._attributes}
            tracker.initial_kinds = empty_special_dicts(initial, cls._attributes)
        else:
            tracker.track(classic_of(cls).attributes)
            for name, shape in tracker.attributes.items():
                setattr(machine, name, shape.hold(shape.first(), tracker.journal))
        vars(machine)[Tracker.KEY] = tracker
        tracker.accept(vars(machine))
        return machine

    def __del__(self) -> None:
        """Free a replaced state now, instead of waiting for the garbage collector."""
        tracker: Tracker | None = stored_vars(self).get(Tracker.KEY)
        if tracker is not None:
            tracker.accept({})  # its copy of the attributes is a reference cycle

    def __getstate__(self) -> State:
        """Omit the undo log, so that a copy gets its own."""
        return {name: value for name, value in vars(self).items() if name != Tracker.KEY}

    def apply(self, command: bytes) -> bytes:
        """Run an encoded call of a `@command` on this instance, and return its encoded result.

        Overriding this, `query`, `snapshot` or `restore` makes a class run on every node.
        """
        if self._is_inspected_late:  # a shortcut for the shared objects
            operation, arguments = self._commands.decode(command, self.active_version)
            return operation.run(self, arguments)
        return _backing_of(self).apply(command)

    def query(self, query: bytes) -> bytes:
        """Run an encoded call of a `@query`, and return its encoded result."""
        return _backing_of(self).query(query)

    def snapshot(self) -> Iterator[bytes]:
        """Yield the attributes in the order of their annotations, large ones in parts.

        Commands may be applied meanwhile: the chunks show the state at the time of this call.
        """
        return _backing_of(self).snapshot()

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Load the attributes from a snapshot. Missing attributes keep their initial values."""
        _own_backing(self).restore(chunks)

    def has_converted(self, chunks: Iterable[bytes]) -> bool:
        """Check that a snapshot has nothing that the restored state lacks."""
        if BACKING not in vars(self):  # a tree keeps all its bytes
            _own_backing(self).check_nothing_lost(chunks)
        return True

    def run_undone(self, run: Callable[[], object]) -> None:
        """Call `run`, and undo its changes to the state."""
        if BACKING in vars(self):  # only records change a tree
            run()
            return
        start_tracking(self)
        tracker_of(self).clean_up(vars(self), run)

    def run_kept(self, run: Callable[[], object]) -> None:
        """Call `run` atomically, as if it were a command."""
        start_tracking(self)
        tracker_of(self).run(vars(self), run)


def _inspect_to_run_once(cls: Any, annotations: dict[str, Any]) -> None:
    attributes = {name: attribute_of(cls, name, it) for name, it in annotations.items()}
    add_effect_attributes(cls, TypedStateMachine, codec_for)
    methods = methods_of(cls)
    for method in methods:
        prepare(method, cls)
    cls._declaration = replace(cls._declaration, attributes=attributes)
    cls._commands = Methods(method for method in methods if method.kind == "command")
    cls._queries = Methods(method for method in methods if method.kind == "query")
    if any(attribute.jobs is None for attribute in effect_attributes(cls)):
        for method in cls._commands:
            parameters_of(method).expect_timers()


def _inspect_to_run_on_every_node(cls: Any) -> None:
    add_effect_attributes(cls, TypedStateMachine, classic_codec)
    classic = classic_of(cls)
    cls._commands = classic.commands
    cls._queries = classic.queries
    for method in (*classic.commands, *classic.queries):
        prepare(method, cls)


def command_table_of(machine: TypedStateMachine) -> Operations:
    """Return the commands of a machine. A method could collide with one of the user's."""
    return machine._commands  # pyright: ignore[reportPrivateUsage] - same module


def _backing_of(machine: TypedStateMachine) -> Backing:
    backing: Backing | None = stored_vars(machine).get(BACKING)
    return _own_backing(machine) if backing is None else backing


def _own_backing(machine: TypedStateMachine) -> ClassicBacking | WithoutLog:
    """Return the backing of a machine that holds its state itself, because it has no tree."""
    classic = classic_of(type(machine))
    return WithoutLog(machine) if classic.refusal else ClassicBacking(machine, classic)


def _checking_state(init: Callable[..., None]) -> Callable[..., None]:
    """Wrap an `__init__` so that it rejects an initial state that cannot be encoded."""

    @wraps(init)
    def checked_init(machine: Any, /, *args: Any, **kwargs: Any) -> None:
        init(machine, *args, **kwargs)
        is_last = type(machine).__init__ is checked_init  # otherwise a subclass has more to do
        if is_last and machine.__paxos_running__ is None:  # a command may use it as a reset
            _check_initial_state(machine)

    return checked_init


def _check_initial_state(machine: Any) -> None:
    """Check what `__init__` has assigned, and replace each value of the state by a copy."""
    state = machine.__dict__
    tracker = tracker_of(machine)
    if not machine._declaration.why_never_once:
        others = set(state).intersection(other_attributes(machine))
        check_decided(type(machine), others)
        if machine.runs_on_every_node is False:
            check_state_not_shared(machine, others)
        tracker.allow(others, may_assign=bool(machine.runs_on_every_node))
    tracker.initial_kinds |= empty_special_dicts(state, machine._attributes)
    if tracker.is_tracking:
        tracker.accept({})  # treat every attribute as unchecked
        tracker.settle(state)
    else:
        for name, attribute in machine._declaration.attributes.items():
            state[name] = attribute.checked_copy(getattr(machine, name))
        tracker.accept(state)

"""Runs the direct calls of a plain instance, as in a unit test, on the evaluator of a cluster.

The state is then a tree, as on a node. A test that reads an attribute borrows a decoded copy, which
stays in the instance's `vars`. The next call first stores what the test has done to it.
"""

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from contextvars import Context as Variables
from decimal import getcontext, setcontext
from functools import partial
from threading import RLock
from typing import Any, NoReturn, cast

from msgspec.structs import asdict

from paxos.codec._decision import MAX_VALUE_BYTES
from paxos.errors import MisuseError
from paxos.state_machine._database.rows import Rows
from paxos.state_machine._declarations.bookkeeping import Bookkeeping, bookkeeping_of
from paxos.state_machine._declarations.effects import Effect, effects_of
from paxos.state_machine._declarations.methods import AnyMethod, parameters_of, traits_of
from paxos.state_machine._declarations.running import stored_vars
from paxos.state_machine._errors import CommandError
from paxos.state_machine._evaluation.blueprint import (
    Blueprint,
    initial_values_of,
    kept_from_init,
    others_of,
)
from paxos.state_machine._evaluation.evaluator import Evaluation, Evaluator
from paxos.state_machine._evaluation.execution import Context, Execution, refuse_effect
from paxos.state_machine._evaluation.instances import cannot_delete, disguised_subclass
from paxos.state_machine._evaluation.kept import Before, Kept, check_unchanged, is_any_shared
from paxos.state_machine._evaluation.queries import Query
from paxos.state_machine._evaluation.schema import SCHEMA
from paxos.state_machine._evaluation.shapes import Seen
from paxos.state_machine._evaluation.tasks import Invocation
from paxos.state_machine._evaluation.writing import encoded
from paxos.state_machine._tree.nodes import LEAF_BYTES, join, split
from paxos.state_machine._tree.tree import Tree
from paxos.state_machine._types.contents import Contents


class _DirectCall(Invocation):
    """A call of this very method, whatever its version, and even if a subclass overrides it."""

    def __init__(self, method: AnyMethod, arguments: bytes) -> None:
        self.method = method
        self.traits = traits_of(method)
        self._encoded = arguments
        self._arguments = None

    def _decode_arguments(self) -> dict[str, Any]:
        return asdict(parameters_of(self.method).decode(self._encoded))


class _DirectQuery(_DirectCall, Query):
    pass


class _DirectCommand(_DirectCall):
    assigned: set[str]
    """The attributes to which it has given another object."""

    def run(self, call: Execution, machine: Any) -> bytes:
        call.opened = {}
        try:
            return super().run(call, machine)
        finally:
            same = {name for name, (it, _) in call.opened.items() if call.state.get(name) is it}
            self.assigned = call.state.keys() - same


class _OwnRows:
    """What a call needs of `Rows`. The instance's own transaction is around the call."""

    def __init__(self, machine: Any) -> None:
        self._bookkeeping: Any = bookkeeping_of(machine)

    def read[R](self, query: Callable[[], R]) -> R:
        return query()

    def savepoint(self) -> AbstractContextManager[None]:
        return cast("Bookkeeping", self._bookkeeping).storage_savepoint()

    def migrate(self, version: int, method: Callable[[], None]) -> None:
        self._bookkeeping.receipts.prepare(version)
        self._bookkeeping.receipts.storage.change_tables(method)

    def request_scan(self) -> None:
        """There are no other nodes to compare with."""

    def open_reader(self) -> Any:
        return self._bookkeeping.receipts.storage.open_reader()


class PlainInstance:
    """The state of one instance. It does not refer to that, so a database is closed with it."""

    def __init__(self, machine: Any, initial: dict[str, Any]) -> None:
        """`initial` has the values that the instance was created with."""
        self._lock = RLock()
        self._is_in_command = False
        self._use(machine.__class__, initial_values_of(machine), others_of(machine))
        layout = self._blueprint.layout({})
        self._attributes = layout.attributes
        self._tree = Tree({SCHEMA: layout.schema})
        self._class = _lending_class(self._blueprint.cls, list(self._attributes))
        self._lent: dict[str, Any] = dict(initial)
        """The values that the instance has handed out, as opposed to those that were assigned."""

        self._outdated = Kept(is_thorough=True)
        """The parts of lent values that the test still has, although they are no longer state."""

        self._outdated_before: Before = []

    def _use(self, cls: type, initial: dict[str, Any], others: dict[str, Any]) -> None:
        self._blueprint = Blueprint(cls, initial, others, is_thorough=True)
        self._evaluator = Evaluator(self._blueprint)

    def run(self, machine: Any, method: AnyMethod, arguments: bytes) -> bytes:
        """Run a command or query, and return its encoded result. Raises what it raises."""
        with self._lock:
            self._check_outside_command()
            _check_version(machine, method, arguments)
            try:
                self._store_edits(machine)
                self._evaluator.new_decimal_context = getcontext().copy  # for a second run
                if method.kind == "query":
                    return self._query(machine, _DirectQuery(method, arguments))
                return self._command(machine, _DirectCommand(method, arguments))
            finally:
                self._outdated_before = self._outdated_before or self._outdated.before_command()

    def _query(self, machine: Any, call: _DirectQuery) -> bytes:
        bookkeeping = bookkeeping_of(machine)
        context = _context_of(machine, refuse_effect)
        query = partial(self._evaluator.run_query, self._tree.root, context, call, None)
        result = bookkeeping.read_storage(machine.active_version, partial(_in_new_context, query))
        if len(result) > MAX_VALUE_BYTES:  # a node checks this as it replies
            raise MisuseError(
                f"the result has {len(result)} bytes, but the limit is {MAX_VALUE_BYTES}: return "
                "it in pages"
            )
        return result

    def _command(self, machine: Any, call: _DirectCommand) -> bytes:
        bookkeeping = bookkeeping_of(machine)
        context = _context_of(machine, lambda _: None)
        command = partial(self._evaluator.run_command, self._tree.root, context, call)
        evaluations: list[Evaluation] = []
        """Empty if the command is undone."""

        def run() -> None:
            keeps_changes = call.traits.is_atomic is False
            with nullcontext() if keeps_changes else bookkeeping.storage_savepoint():
                evaluations.append(_in_new_context(command))
                if evaluations[0].error is not None:
                    raise evaluations[0].error

        try:
            self._is_in_command = True
            if call.traits.migration_seconds:
                _OwnRows(machine).migrate(machine.active_version, run)
            else:
                bookkeeping.change_storage(machine.active_version, run)
        except CommandError:
            for evaluation in evaluations:
                self._apply(machine, call, evaluation)
            raise
        finally:
            self._is_in_command = False
        self._apply(machine, call, evaluations[0])
        return evaluations[0].result

    def _apply(self, machine: Any, call: _DirectCommand, evaluation: Evaluation) -> None:
        effects_of(machine).recorded += evaluation.effects
        changed = {change[1][0] for change in self._tree.apply(evaluation.changes)}
        for name in list(self._lent):
            _, (key,) = self._attributes[name]
            if key in changed or name in call.assigned:
                self._update_lent(stored_vars(machine), name, is_replaced=name in call.assigned)

    def _update_lent(self, state: dict[str, Any], name: str, *, is_replaced: bool) -> None:
        """Show a command's change in a container that the test holds. Its items are new copies."""
        seen: Seen = {}
        value = self._lent.pop(name)
        self._attributes[name][0].inspect(value, seen)
        del state[name]
        if not is_replaced and id(value) in seen:
            del seen[id(value)]
            Contents(self._decode(name)).write_to(value)
            state[name] = self._lent[name] = value
        del value
        self._outdated.add(seen)

    def _store_edits(self, machine: Any) -> None:
        """Store what the test has read or assigned, and take back what it no longer holds."""
        state = stored_vars(machine)
        bookkeeping_of(machine).stop_tracking()
        self._follow_other_attributes(machine)
        seen = {name: self._store(name, state[name]) for name in self._attributes if name in state}
        before = self._outdated_before
        self._outdated_before = []
        if before:
            check_unchanged(before, {key: it for each in seen.values() for key, it in each.items()})
        del before
        if self._attributes:
            _set_class(machine, self._class)
        lent = {name for name in seen if self._lent.get(name, self) is state[name]}
        self._lent = {}
        for name, objects in seen.items():
            if name in lent and is_any_shared(objects):
                self._lent[name] = state[name]
            else:
                del state[name]

    def _store(self, name: str, value: object) -> Seen:
        """Store a value, and return its mutable objects."""
        shape, path = self._attributes[name]
        key = cast("bytes", path[0])
        seen: Seen = {}
        shape.inspect(value, seen)
        old = join(self._tree.root[key]) if key in self._tree.root else None
        data = encoded(shape, value, old, is_limited=False)
        if data is not old:
            self._tree.root[key] = split(data, LEAF_BYTES, 1)
        return seen

    def _follow_other_attributes(self, machine: Any) -> None:
        """A test may replace an attribute that is not state, as with a mock."""
        for name in self._blueprint.cached_properties:
            stored_vars(machine).pop(name, None)
        others = self._blueprint.others
        present = others_of(machine)
        if present.keys() != others.keys() or any(present[it] is not others[it] for it in others):
            self._use(self._blueprint.cls, self._blueprint.initial, present)

    def lend(self, machine: Any, name: str) -> Any:
        """Return the value of an attribute."""
        state = stored_vars(machine)
        if not self._lock.acquire(blocking=False):  # a thread that a command waits for must go on
            return state[name] if name in state else self._decode(name)
        try:
            self._check_outside_command()
            if name not in state:
                state[name] = self._lent[name] = self._decode(name)
            return state[name]
        finally:
            self._lock.release()

    def assign(self, machine: Any, name: str, value: object) -> None:
        """Replace the value of an attribute."""
        self._check_outside_command()
        stored_vars(machine)[name] = value

    def lend_all(self, machine: Any) -> dict[str, Any]:
        """Make a machine an ordinary instance of its class, until its next direct call."""
        for name in self._attributes:
            self.lend(machine, name)
        _set_class(machine, self._blueprint.cls)
        return stored_vars(machine)

    def _decode(self, name: str) -> Any:
        shape, (key,) = self._attributes[name]
        return shape.decode(join(self._tree.root[cast("bytes", key)]))

    def _check_outside_command(self) -> None:
        if self._is_in_command:
            raise kept_from_init(self._blueprint.cls)


def _in_new_context[R](call: Callable[[], R]) -> R:
    variables = Variables()
    variables.run(setcontext, getcontext().copy())
    return variables.run(call)


def _check_version(machine: Any, method: AnyMethod, arguments: bytes) -> None:
    """Like a cluster, refuse an argument with a `Since` whose version is not active."""
    parameters = parameters_of(method)
    if parameters.newest <= machine.active_version:
        return
    needed = parameters.version_needed_by(parameters.decode(arguments))
    if needed > machine.active_version:
        raise MisuseError(
            f"this call of {method.name} needs version {needed}: first set "
            f"`instance.active_version = {needed}`"
        )


def _context_of(machine: Any, check_effect: Callable[[Effect], None]) -> Context:
    rows = cast("Rows", _OwnRows(machine))
    return Context(machine.active_version, effects_of(machine).log_time(), check_effect, rows)


def _plain_of(machine: Any) -> PlainInstance:
    plain: PlainInstance = bookkeeping_of(machine).direct_calls
    return plain


def _set_class(machine: Any, cls: type) -> None:
    object.__setattr__(machine, "__class__", cls)


class _LentAttribute:
    def __init__(self, cls: type, name: str) -> None:
        self._cls = cls
        self._name = name

    def __get__(self, machine: Any, owner: type) -> Any:
        if machine is None:
            return getattr(self._cls, self._name)
        return _plain_of(machine).lend(machine, self._name)

    def __set__(self, machine: Any, value: object) -> None:
        _plain_of(machine).assign(machine, self._name, value)

    def __delete__(self, machine: Any) -> NoReturn:
        raise cannot_delete(self._name)


def _lending_class(cls: type, names: list[str]) -> type:
    """Return the class of an instance whose attributes are in a tree."""

    def lend_all(machine: Any) -> dict[str, Any]:
        return _plain_of(machine).lend_all(machine)

    def reduce(machine: Any, protocol: int) -> Any:
        lend_all(machine)
        return machine.__reduce_ex__(protocol)

    def equals(machine: Any, other: object) -> Any:
        """An `__eq__`, such as that of a dataclass, compares the classes first."""
        lend_all(machine)
        return machine == other

    members: dict[str, Any] = {name: _LentAttribute(cls, name) for name in names}
    members |= {"__dict__": property(lend_all), "__reduce_ex__": reduce}
    if cls.__eq__ is not object.__eq__:  # type: ignore[comparison-overlap]  # both are functions
        members |= {"__eq__": equals, "__hash__": cls.__hash__}
    return disguised_subclass(cls, members)

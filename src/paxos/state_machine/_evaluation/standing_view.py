"""Makes the user's own instance, which is `server.machine`, show the state of a tree."""

from collections import deque
from collections.abc import Callable
from datetime import datetime
from typing import Any, Final, NoReturn
from weakref import finalize

from paxos.errors import MisuseError
from paxos.state_machine._declarations.bookkeeping import Bookkeeping
from paxos.state_machine._declarations.effects import Effect
from paxos.state_machine._declarations.running import RUNNING
from paxos.state_machine._evaluation.blueprint import IN_COMMAND, Blueprint, kept_from_init
from paxos.state_machine._evaluation.evaluator import Evaluator
from paxos.state_machine._evaluation.execution import Context, Execution, Plan
from paxos.state_machine._evaluation.instances import subclass_of
from paxos.state_machine._evaluation.without_views import without_views
from paxos.state_machine._tree.nodes import LEAF_BYTES, is_smaller, join
from paxos.state_machine._tree.tree import Tree

MAX_COPY_BYTES: Final = 256 << 10
"""A smaller attribute is returned as a plain copy, and a larger one as a view."""


def become_view(own: Any, blueprint: Blueprint, tree: Tree, context: Callable[[], Context]) -> None:
    """Drop the state of an instance. From now on, it can only read the tree."""
    state: dict[str, Any] = own.__dict__
    for name in blueprint.hints:
        state.pop(name, None)
    if Bookkeeping.KEY in state:
        state[Bookkeeping.KEY].stop_tracking()
    was_view = RUNNING in state
    state[RUNNING] = _Standing(blueprint, tree, context)
    if not was_view:
        members = {name: _Attribute(name, value) for name, value in blueprint.initial.items()}
        object.__setattr__(own, "__class__", subclass_of(blueprint.cls, blueprint.hints, members))


class _Attribute:
    def __init__(self, name: str, initial: Any) -> None:
        self._name = name
        self._initial = initial

    def __get__(self, machine: Any, owner: type) -> Any:
        return self._initial if machine is None else machine.__dict__[RUNNING].read(self._name)

    def __set__(self, machine: object, value: object) -> None:
        _refuse_change()

    def __delete__(self, machine: object) -> None:
        _refuse_change()


class _Standing:
    """Stands in for a running call. Each use sees the state of that moment."""

    def __init__(self, blueprint: Blueprint, tree: Tree, context: Callable[[], Context]) -> None:
        self._blueprint = blueprint
        self._tree = tree
        self._context = context

    def read(self, name: str) -> Any:
        """Return the value of an attribute. Changing it has no effect on the state."""
        self._check_outside_command()
        shared = self._tree.share()
        try:
            layout = self._blueprint.layout(shared.root)
            root = shared.root | layout.additions(shared.root, LEAF_BYTES)
            shape, path = layout.attributes[name]
            node = root[path[0]]  # type: ignore[index]  # it is a key
            if is_smaller(node, MAX_COPY_BYTES):
                node = join(node)
            call = Execution(root, layout, self._context(), Plan(), self._blueprint.cache)
        except BaseException:
            shared.release()
            raise
        call.views = deque(maxlen=0)  # without this cycle, the call ends with its last view
        finalize(call, shared.release)
        return call.open(shape, node, path)

    def call_inner(
        self, method: Any, machine: Any, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> Any:
        """Run a query."""
        self._check_outside_command()
        if method.kind == "command":
            _refuse_change()
        shared = self._tree.share()
        try:
            return Evaluator(self._blueprint).read(
                shared.root, lambda own: method.function(own, *args, **kwargs), self._context()
            )
        finally:
            shared.release()

    def now(self) -> datetime:
        """Return the time for `timers.now()`."""
        return self._context().now

    def record(self, effect: Effect) -> None:
        """Refuse a timer or a job."""
        _refuse_change()

    def plain(self, value: Any) -> Any:
        """Return a value without views."""
        return without_views(value)

    def _check_outside_command(self) -> None:
        if IN_COMMAND.get():
            raise kept_from_init(self._blueprint.cls)


def _refuse_change() -> NoReturn:
    raise MisuseError(
        "only a command that the cluster runs can change the state: send it, as in "
        "`client.call(MyClass.my_command.call(...))`"
    )

"""All that evaluation needs to know about a user's class and its fresh instance."""

from contextvars import ContextVar
from copy import copy, deepcopy
from decimal import getcontext
from typing import Any, Final

from paxos.errors import MisuseError
from paxos.state_machine._declarations.attributes import state_hints
from paxos.state_machine._declarations.bookkeeping import bookkeeping_of
from paxos.state_machine._declarations.declaration import other_attributes
from paxos.state_machine._declarations.methods import parameters_of
from paxos.state_machine._evaluation.cache import ScanCache
from paxos.state_machine._evaluation.instances import ended_class, running_class
from paxos.state_machine._evaluation.kept import Kept
from paxos.state_machine._evaluation.layout import Layout
from paxos.state_machine._evaluation.schema import SCHEMA
from paxos.state_machine._tree.nodes import Root, join
from paxos.state_machine._types.cached import cached_property
from paxos.state_machine._types.composites import cached_properties

IN_COMMAND: Final = ContextVar("in_command", default=False)
"""Whether this thread is running a command of a class with attributes that are not state."""

IN_TEST: Final = ContextVar("in_test", default=False)
"""Whether a node that starts in this context is part of a test, where checks may take any time."""

_MAX_LAYOUTS: Final = 4
"""During a deploy, the leader's worker and the queries see different schemas."""


class Blueprint:
    """Any thread may use it."""

    def __init__(
        self, cls: type, initial: dict[str, Any], others: dict[str, Any], *, is_thorough: bool
    ) -> None:
        self.cls: Any = cls
        self.hints = state_hints(cls)
        self.initial = initial
        self.others = others
        """The attributes that are not state. All calls on this node share their values."""

        self.cached_properties = cached_properties(cls)
        self.decimal_context = getcontext().copy()
        """Each call gets a copy."""

        self.cache = ScanCache()
        self.kept_by_commands = Kept(is_thorough=is_thorough)
        self.kept_by_queries = Kept(is_thorough=is_thorough)
        self._layouts: dict[bytes | None, Layout] = {}

    @cached_property
    def running_class(self) -> type:
        """The class of the instance that one call runs on."""
        return running_class(self.cls, self.initial, self.others)

    @cached_property
    def ended_class(self) -> type:
        """The class of such an instance after its call."""
        return ended_class(self.cls)

    @property
    def composites_in_calls(self) -> list[type]:
        """The classes of composites in the types of the commands' arguments and results."""
        calls = map(parameters_of, self.cls._commands)
        codecs = [codec for each in calls for codec in (*each.codecs.values(), each.result)]
        return [each.composite.cls for codec in codecs for each in codec.type.composites]

    def layout(self, root: Root) -> Layout:
        """Return the shapes for a root. Raises `SchemaError` if the class conflicts with it."""
        node = root.get(SCHEMA)
        stored = None if node is None else join(node)
        layout = self._layouts.get(stored)
        if layout is None:
            layout = Layout(self.cls, self.hints, self.initial, stored)
            latest = list(self._layouts.items())[1 - _MAX_LAYOUTS :]
            self._layouts = {**dict(latest), stored: layout}
        return layout


def initial_values_of(own: Any) -> dict[str, Any]:
    """Return a copy of each attribute that is state."""
    return {name: _initial_value(own, name) for name in state_hints(own.__class__)}


def others_of(own: Any) -> dict[str, Any]:
    """Return the attributes of an instance that are not state."""
    return {name: getattr(own, name) for name in other_attributes(own) if hasattr(own, name)}


def kept_from_init(cls: type) -> MisuseError:
    """Return the error for a command that uses another instance of its machine."""
    return MisuseError(
        f"this {cls.__name__} was kept from `__init__` or a test, and is not the one that the "
        "command runs on: pass the command's `self` to the helper"
    )


def _initial_value(own: Any, name: str) -> Any:
    """Return a real container. An instance may hold `name: dict = Counter()` as a plain dict."""
    value = deepcopy(getattr(own, name))
    empty = bookkeeping_of(own).initial_kinds.get(name)
    if empty is None:
        return value
    special: Any = copy(empty)
    for key, item in value.items():
        special[key] = item
    return special


def blueprint_of(own: Any) -> Blueprint:
    """Return the blueprint of an instance that no command has changed yet."""
    initial = initial_values_of(own)
    vars(own)  # if `__init__` has called a command, this restores the instance's class
    return Blueprint(own.__class__, initial, others_of(own), is_thorough=IN_TEST.get())


def schema_of(blueprint: Blueprint) -> bytes:
    """Return the schema of a state that only this class has written."""
    return blueprint.layout({}).schema

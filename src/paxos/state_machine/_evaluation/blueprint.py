"""All that evaluation needs to know about a user's class and its fresh instance."""

from contextvars import ContextVar
from copy import copy, deepcopy
from typing import Any, Final

from paxos.state_machine._classes.declaration import other_attributes
from paxos.state_machine._classes.methods import changes_of
from paxos.state_machine._classes.mode import state_hints
from paxos.state_machine._evaluation.cache import ScanCache
from paxos.state_machine._evaluation.descriptions import cached_properties
from paxos.state_machine._evaluation.instances import ended_class, running_class
from paxos.state_machine._evaluation.kept import Kept
from paxos.state_machine._evaluation.layout import Layout
from paxos.state_machine._evaluation.schema import SCHEMA
from paxos.state_machine._tree.nodes import Root, join
from paxos.state_machine._typed.cached import cached_property
from paxos.state_machine._typed.running import RUNNING

IN_COMMAND: Final = ContextVar("in_command", default=False)
"""Whether this thread is running a command of a class with attributes that are not state."""

_MAX_LAYOUTS: Final = 4
"""During a deploy, the leader's worker and the queries see different schemas."""


class Blueprint:
    """Any thread may use it."""

    def __init__(self, own: Any) -> None:
        self.cls: Any = type(own)
        self.hints = state_hints(self.cls)
        self.initial = {name: _initial_value(own, name) for name in self.hints}
        self.others = {
            name: getattr(own, name) for name in other_attributes(own) if hasattr(own, name)
        }
        """The attributes that are not state. All calls on this node share their values."""

        self.transient = {RUNNING, "active_version", *cached_properties(self.cls)}
        """What else an instance may hold at the end of a command."""

        self.cache = ScanCache()
        self.kept_by_commands = Kept()
        self.kept_by_queries = Kept()
        self._layouts: dict[bytes | None, Layout] = {}

    @cached_property
    def running_class(self) -> type:
        """The class of the instance that one call runs on."""
        return running_class(self.cls, self.initial, self.others)

    @cached_property
    def ended_class(self) -> type:
        """The class of such an instance after its call."""
        return ended_class(self.cls)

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


def _initial_value(own: Any, name: str) -> Any:
    """Return a real container. An instance may hold `name: dict = Counter()` as a plain dict."""
    value = deepcopy(getattr(own, name))
    empty = changes_of(own).initial_kinds.get(name)
    if empty is None:
        return value
    special: Any = copy(empty)
    for key, item in value.items():
        special[key] = item
    return special


def blueprint_of(own: Any) -> Blueprint:
    """Return the blueprint of an instance that no command has changed yet."""
    return Blueprint(own)


def schema_of(blueprint: Blueprint) -> bytes:
    """Return the schema of a state that only this class has written."""
    return blueprint.layout({}).schema

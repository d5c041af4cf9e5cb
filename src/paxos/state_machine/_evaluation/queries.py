"""Fails a query that has tried to write, because its caller would take that for a lasting change.

A query may still sort a list, edit a record, or fill in a default. Such changes are dropped.
"""

from collections import defaultdict
from functools import cache
from typing import Any

from paxos.errors import MisuseError
from paxos.state_machine._evaluation.containers import Container, DictShape
from paxos.state_machine._evaluation.execution import Execution
from paxos.state_machine._evaluation.kept import FirstSeen, collect
from paxos.state_machine._evaluation.shapes import Seen, View
from paxos.state_machine._evaluation.tasks import Invocation


class Query:
    """Runs an invocation, and checks what it has done to the attributes."""

    __slots__ = ("_invocation", "grown", "max_seen", "method", "seen", "traits")

    def __init__(self, invocation: Invocation) -> None:
        self._invocation = invocation
        self.method = invocation.method
        self.traits = invocation.traits
        self.grown: dict[str, None] = {}
        """The attributes with a real dict that has gained keys.

        Only another run can tell whether `setdefault` has added them, so it counts those calls.
        """

        self.max_seen = 0

    def search(self, max_objects: int) -> None:
        """Make the next run collect in `seen` up to this many of the objects that it reads."""
        self.max_seen = max_objects
        self.seen: Seen = {}

    def run(self, call: Execution, machine: Any) -> bytes:
        """Return the encoded result. Raises `MisuseError` if the query has written."""
        call.is_query = True
        opened = call.opened = {}
        for name in self.grown:
            value = getattr(machine, name)
            if not isinstance(value, View):
                kind: Any = type(value)
                call.state[name] = _counting_defaults(kind)(value)
                opened[name] = call.state[name], len(value)
        try:
            result = self._invocation.run(call, machine)
        finally:
            if self.max_seen:
                call.reads = None  # a watch does not depend on what the search reads
                self.seen = FirstSeen(self.max_seen)
                collect(call, self.seen)
        for name, value in call.state.items():
            if name in opened and opened[name][0] is value:
                length = opened[name][1]
                if length is not None and len(value) != length:
                    self._check_growth(call, name, len(value) - length)
            elif name in call.layout.attributes:
                raise self._refusal(f"assigns {name}")
        return result

    def _check_growth(self, call: Execution, name: str, growth: int) -> None:
        value = call.state[name]
        shape = call.layout.attributes[name][0].of_value(value)
        if not isinstance(shape, Container):  # a `TypedDict` is a record
            return
        if isinstance(shape, DictShape) and growth > 0:
            defaults = getattr(value, "_defaults", None)
            if shape.kind is defaultdict or growth == defaults:
                return
            if defaults is None:
                self.grown[name] = None
                return
        raise self._refusal(f"changes the length of {name}")

    def _refusal(self, action: str) -> MisuseError:
        return MisuseError(
            f"the query {self.method.name} {action}, but its changes would be lost: mark it with "
            "@command, or change a copy"
        )


@cache
def _counting_defaults(kind: Any) -> type:
    """Return a kind of dict that counts the keys which `setdefault` adds, as a view does."""

    def setdefault(self: Any, key: object, default: object = None) -> Any:
        self._defaults += key not in self
        return kind.setdefault(self, key, default)

    return type(kind.__name__, (kind,), {"_defaults": 0, "setdefault": setdefault})

"""Fails a query that has tried to write, because its caller would take that for a lasting change.

A query may still sort a list, edit a composite, or fill in a default. Such changes are dropped.
"""

from collections import defaultdict
from contextlib import suppress
from functools import cache
from operator import length_hint
from typing import Any, Final

from paxos.errors import MisuseError
from paxos.state_machine._evaluation.containers import Container, DictShape
from paxos.state_machine._evaluation.execution import Execution
from paxos.state_machine._evaluation.kept import FirstSeen, collect
from paxos.state_machine._evaluation.shapes import Seen, View, length_of
from paxos.state_machine._evaluation.tasks import Invocation

_ASSIGNED: Final = (object(), 0)


class Query(Invocation):
    """Also checks what the call has done to the attributes."""

    grown: frozenset[str] = frozenset()
    """The attributes with a real dict that has gained keys: see `CountedQuery`."""

    def run(self, call: Execution, machine: Any) -> bytes:
        """Return the encoded result. Raises `MisuseError` if the query has written."""
        opened = call.opened = {}
        result = Invocation.run(self, call, machine)
        for name, value in call.state.items():
            original, length = opened.get(name, _ASSIGNED)
            if value is not original:
                self._check_assignment(call, name)
            elif (length_of(value) if call.views else length_hint(value)) != length:
                self._check_growth(call, name, length_of(value) - length)
        return result

    def _check_assignment(self, call: Execution, name: str) -> None:
        if name in call.layout.attributes:
            raise _refusal(self, f"assigns {name}")

    def _check_growth(self, call: Execution, name: str, growth: int) -> None:
        value = call.state[name]
        shape = call.layout.attributes[name][0].of_value(value)
        if not isinstance(shape, Container) and not isinstance(value, bytearray):
            return  # a `TypedDict` is a composite
        if isinstance(shape, DictShape) and growth > 0:
            defaults = getattr(value, "_defaults", None)
            if shape.kind is defaultdict or growth == defaults:
                return
            if defaults is None:
                self.grown |= {name}
                return
        raise _refusal(self, f"changes the length of {name}")


def _refusal(query: Query, action: str) -> MisuseError:
    return MisuseError(
        f"the query {query.method.name} {action}, but its changes would be lost: mark it with "
        "@command, or change a copy"
    )


class CountedQuery:
    """Runs a query again, to tell whether `setdefault` has added the new keys of its real dicts."""

    def __init__(self, query: Query) -> None:
        self._query = query
        self.method = query.method
        self.traits = query.traits

    def run(self, call: Execution, machine: Any) -> None:
        """Raise `MisuseError` if something else has added one."""
        call.opened = {}
        counted: dict[str, tuple[Any, int]] = {}
        for name in self._query.grown:
            value: Any = getattr(machine, name)
            if not isinstance(value, View):
                call.state[name] = _counting_defaults(value.__class__)(value)
                counted[name] = call.state[name], len(value)
        with suppress(Exception):  # it has succeeded before, but `pickle` refuses these dicts
            Invocation.run(self._query, call, machine)
        for name, (value, length) in counted.items():
            if len(value) - length > value._defaults:
                raise _refusal(self._query, f"changes the length of {name}")


class SearchedQuery:
    """A query that also collects the objects that it has read, in `seen`."""

    def __init__(self, query: Query, max_objects: int) -> None:
        self._query = query
        self._max_objects = max_objects
        self.method = query.method
        self.traits = query.traits
        self.seen: Seen = {}

    def run(self, call: Execution, machine: Any) -> bytes:
        """Run the query, and search even if it fails."""
        try:
            return self._query.run(call, machine)
        finally:
            call.reads = None  # a watch does not depend on what the search reads
            self.seen = FirstSeen(self._max_objects)
            collect(call, self.seen)


@cache
def _counting_defaults(kind: Any) -> type:
    """Return a kind of dict that counts the keys which `setdefault` adds, as a view does."""

    def setdefault(self: Any, key: object, default: object = None) -> Any:
        self._defaults += key not in self
        return kind.setdefault(self, key, default)

    return type(kind.__name__, (kind,), {"_defaults": 0, "setdefault": setdefault})

"""Notices a change to an object that the user's code has kept from an earlier call.

In plain Python, that would change the state. Here, the object is only a copy.
"""

from collections import deque
from contextlib import suppress
from itertools import islice
from sys import getrefcount, maxsize
from typing import Any, Final

from paxos.errors import MisuseError
from paxos.state_machine._evaluation.composites import CompositeShape
from paxos.state_machine._evaluation.execution import Execution
from paxos.state_machine._evaluation.shapes import Seen, Shape, View
from paxos.state_machine._types.composites import cached_properties
from paxos.state_machine._types.contents import Contents

MAX_OBJECTS: Final = 256
"""Each command compares this many of the latest objects from commands, and from queries."""

MAX_ITEMS: Final = 256
"""A larger container is not compared."""

FREE_OBJECTS: Final = 100
"""Every call of a query is searched, until this many objects in a row were not kept."""

CALLS_PER_OBJECT: Final = 100
"""After that, each object that a search visits exempts this many calls."""

_CONTAINERS: Final = (dict, list, set, deque, bytearray)

type Before = list[tuple[Contents, Shape]]


def _references_of_an_item() -> int:
    entry = (object(), None)
    return getrefcount(entry[0])


_UNUSED: Final = _references_of_an_item()


class Kept:
    """The objects of finished calls that something still refers to. Any thread may use it."""

    def __init__(self, *, is_thorough: bool) -> None:
        """If `is_thorough`, neither the number of objects nor their size has a limit."""
        self.is_thorough = is_thorough
        self.max_objects = maxsize if is_thorough else MAX_OBJECTS
        self.objects = deque[tuple[Any, Shape]](maxlen=self.max_objects)

    def add(self, seen: Seen) -> bool:
        """Take the objects of a finished call, and return whether it has kept any.

        Each that is freed releases those after it.
        """
        has_kept = False
        for key in list(seen):
            entry = seen.pop(key)
            if not isinstance(entry[0], View) and getrefcount(entry[0]) > _UNUSED:
                self.objects.append(entry)
                has_kept = True
        return has_kept

    def add_later(self, seen: Seen) -> None:
        """Take the objects of a run that still refers to them. They displace no others."""
        entries = (entry for entry in seen.values() if not isinstance(entry[0], View))
        self.objects.extend(islice(entries, self.max_objects - len(self.objects)))

    def before_command(self) -> Before:
        """Forget the objects that are no longer used, and save the others."""
        self.add(self._take_all())
        objects = self.objects.copy()  # another thread may append
        return [
            (Contents(value), shape)
            for value, shape in objects
            if self.is_thorough or _is_small(value)
        ]

    def _take_all(self) -> Seen:
        entries: Seen = {}
        with suppress(IndexError):  # unlike `clear`, this loses no concurrent append
            for _ in range(len(self.objects)):
                entry = self.objects.popleft()
                entries[id(entry[0])] = entry
        return entries


class QuerySample:
    """Picks the queries to search for kept objects. Searching all would slow each of them."""

    def __init__(self, *, is_thorough: bool) -> None:
        self._is_thorough = is_thorough
        self._debts: dict[object, int] = {}
        """For each method, the cost of its searches since it last kept anything, in calls."""

    def is_due(self, method: object) -> bool:
        """Count a call, and return whether to search it."""
        debt = self._debts.get(method, 0)
        if debt < FREE_OBJECTS * CALLS_PER_OBJECT:
            return True
        self._debts[method] = debt - 1
        return False

    def record(self, method: object, objects: int, *, has_kept: bool) -> None:
        """Record a search that has looked at this many objects."""
        cost = (1 + objects) * CALLS_PER_OBJECT
        stays_due = has_kept or self._is_thorough
        self._debts[method] = 0 if stays_due else self._debts.get(method, 0) + cost


class FirstSeen(dict[int, tuple[Any, Shape]]):
    """Ends a search with `OverflowError` once it has as many objects as a command compares."""

    def __init__(self, max_objects: int) -> None:
        super().__init__()
        self._max_objects = max_objects

    def __setitem__(self, key: int, entry: tuple[Any, Shape]) -> None:
        if len(self) >= self._max_objects:
            raise OverflowError
        if entry[1].is_mutable:  # the cache of scans keeps the others
            super().__setitem__(key, entry)


def collect(call: Execution, seen: Seen) -> None:
    """Find the mutable objects of a run whose changes are dropped."""
    for name in call.state.keys() & call.layout.attributes.keys():
        with suppress(Exception):  # the value may be invalid, or a `FirstSeen` may be full
            call.layout.attributes[name][0].inspect(call.state[name], seen)


def is_any_shared(seen: Seen) -> bool:
    """Whether anything refers to one of these objects, besides the object that contains it."""
    return any(getrefcount(entry[0]) > _UNUSED + 1 for entry in seen.values())


def check_unchanged(before: Before, seen: Seen) -> None:
    """Raise `MisuseError` if a command has changed a kept object, and has not stored it again."""
    changed = [
        (contents, shape)
        for contents, shape in before
        if id(contents.value) not in seen and _has_changed(contents, shape)
    ]
    if not changed:
        return
    for contents, _ in changed:
        contents.restore()  # otherwise, a retry that assigns the same value would pass
    contents, shape = changed[0]
    raise MisuseError(
        f"this {type(contents.value).__name__} was kept from an earlier call, so changing "
        f"it does not change {shape.place}: read it from `self` in each call"
    )


def _has_changed(contents: Contents, shape: Shape) -> bool:
    """Reading a `cached_property` also changes a composite, but not its state."""
    if not contents.has_changed():
        return False
    cached = cached_properties(shape.kind) if isinstance(shape, CompositeShape) else None
    if not cached:
        return True
    now = Contents(contents.value)
    return _ids_without(cached, contents) != _ids_without(cached, now)


def _ids_without(names: set[str], composite: Contents) -> dict[str, int]:
    attributes = zip(composite.keys, composite.items, strict=False)
    return {name: id(item) for name, item in attributes if name not in names}


def _is_small(value: Any) -> bool:
    kind: type = value.__class__
    return not issubclass(kind, _CONTAINERS) or len(value) <= MAX_ITEMS

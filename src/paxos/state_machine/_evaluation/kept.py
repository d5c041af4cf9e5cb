"""Notices a change to an object that the user's code has kept from an earlier command.

In plain Python, that would change the state. Here, the object is only a copy.
"""

from collections import deque
from itertools import islice
from sys import getrefcount
from typing import Any, Final

from paxos.errors import MisuseError
from paxos.state_machine._evaluation.shapes import Seen, Shape, View
from paxos.state_machine._typed.contents import Contents

MAX_OBJECTS: Final = 256
"""Each command compares this many of the latest kept objects."""

MAX_ITEMS: Final = 256
"""A larger container is not compared."""

type Before = list[tuple[Contents, Shape]]


def _references_of_an_item() -> int:
    entry = (object(), None)
    return getrefcount(entry[0])


_UNUSED: Final = _references_of_an_item()


class Kept:
    """The objects that commands have left in the state, and that something else still refers to."""

    def __init__(self) -> None:
        self.objects = deque[tuple[Any, Shape]](maxlen=MAX_OBJECTS)

    def add(self, seen: Seen) -> None:
        """Take the objects of a finished command. Each that is freed releases those after it."""
        for key in list(seen):
            entry = seen.pop(key)
            if not isinstance(entry[0], View) and getrefcount(entry[0]) > _UNUSED:
                self.objects.append(entry)

    def add_later(self, seen: Seen) -> None:
        """Take the objects of a run that still refers to them. They displace no others."""
        entries = (entry for entry in seen.values() if not isinstance(entry[0], View))
        self.objects.extend(islice(entries, MAX_OBJECTS - len(self.objects)))

    def before_command(self) -> Before:
        """Forget the objects that are no longer used, and save the others."""
        entries: Seen = {id(entry[0]): entry for entry in self.objects}
        self.objects.clear()
        self.add(entries)
        return [(Contents(value), shape) for value, shape in self.objects if _is_small(value)]


def check_unchanged(before: Before, seen: Seen) -> None:
    """Raise `MisuseError` if a command has changed a kept object, and has not stored it again."""
    for contents, shape in before:
        if id(contents.value) not in seen and contents.has_changed():
            raise MisuseError(
                f"this {type(contents.value).__name__} was kept from an earlier call, so changing "
                f"it does not change {shape.place}: read it from `self` in each call"
            )


def _is_small(value: Any) -> bool:
    kind: type = value.__class__
    return not issubclass(kind, dict | list | set | deque | bytearray) or len(value) <= MAX_ITEMS

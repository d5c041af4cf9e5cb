"""Notices a change to a class attribute whose annotation was forgotten, such as `last = 0`.

It would stay in the memory of one leader. A `ClassVar` says that this is meant.
"""

from annotationlib import Format, get_annotations
from collections import ChainMap, UserDict, UserList, deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from copy import copy
from enum import Enum
from functools import partial
from gc import get_referents
from operator import length_hint
from types import MethodWrapperType, SimpleNamespace
from typing import Any, Final

from paxos.errors import MisuseError
from paxos.state_machine._types.composites import cached_properties
from paxos.state_machine._types.contents import SCALARS, Contents, class_of, is_mutable

FREE_ITEMS: Final = 1000
"""A value of at most this size is compared in every command."""

MAX_COMPARED_ITEMS: Final = 1_000_000
"""A larger one is taken for a table once commands have left this many items unchanged, in total."""

MAX_OBJECTS: Final = 20_000
"""Only this many of the containers and composites in a value are compared, outermost first."""

_LIBRARIES: Final = frozenset(
    {"abc", "builtins", "collections", "msgspec", "paxos", "pydantic", "sqlmodel", "typing"}
)
"""The base classes in these packages have no attributes of the user."""

_CONTAINERS: Final = (dict, list, set, deque, bytearray)
_NOT_DATA: Final = (type, Enum, tuple, *_CONTAINERS)
"""The `vars` of these do not hold their data."""

_NAMESPACES: Final = (ChainMap, SimpleNamespace, UserDict, UserList)
"""The `vars` of these hold nothing but the user's data."""

_MISSING: Final = object()
_items_of: Final[Any] = vars(dict)["items"]


class _SavedValue:
    """What one class attribute contains."""

    def __init__(self, cls: type, name: str) -> None:
        self.cls = cls
        self.name = name
        self.value = vars(cls)[name]
        self.objects: list[Contents] = []
        self.iterators: list[tuple[Any, list[Any]]] = []
        pending = [self.value]
        for each in pending:  # grows during the loop
            pending += self._save(each)[: MAX_OBJECTS - len(pending)]
        self.size = sum(len(contents.items) for contents in self.objects)

    def _save(self, value: Any) -> list[Any]:
        """Save one object, and return those in it."""
        kind = class_of(value)
        if kind is MethodWrapperType:  # as in `count().__next__`
            return [value.__self__]
        if _is_iterator(value):
            self.iterators.append((value, _position_of(value)))
            return []
        if cached := cached_properties(kind):  # reading one changes the object
            attributes: dict[str, Any] = value.__dict__ if self._is_users(kind) else {}
            return [item for name, item in attributes.items() if name not in cached]
        if self._is_users(kind):
            return [vars(value)]
        contents = Contents(value)
        if is_mutable(value):
            self.objects.append(contents)
        return contents.inner()

    def _is_users(self, kind: type) -> bool:
        """Whether this is a class for the user's own data. One derived from a logger is not."""
        if not kind.__dictoffset__ or hasattr(kind, "__get__") or issubclass(kind, _NOT_DATA):
            return False
        packages = set(map(_package_of, kind.__mro__)) - _LIBRARIES
        return packages == {_package_of(self.cls)} or kind in _NAMESPACES

    def has_changed(self) -> bool:
        """Whether anything in the value differs now."""
        return any(map(Contents.has_changed, self.objects)) or self.has_advanced()

    def has_advanced(self) -> bool:
        """Whether an iterator in the value has yielded an item."""
        return any(_position_of(iterator) != position for iterator, position in self.iterators)


class _Check:
    """Lets a comparison of lists run a function, so that classes without one pay nothing."""

    __hash__ = None  # type: ignore[assignment]  # as for any class with `__eq__`

    def __init__(self, differs: Callable[[], bool]) -> None:
        self._differs = differs

    def __eq__(self, other: object) -> bool:
        return not self._differs()


class ClassAttributes:
    """The attributes of some classes and their bases. It belongs to one thread.

    Most commands cost two comparisons of lists, which run in C.
    """

    def __init__(self, classes: Iterable[type]) -> None:
        self._exempt: dict[type, frozenset[str]] = {}
        for cls in classes:
            if not hasattr(cls, "__mapper__"):  # SQLAlchemy completes a class at its first use
                bases = [base for base in cls.__mro__[1:] if _package_of(base) not in _LIBRARIES]
                self._exempt |= dict.fromkeys([cls, *bases], _class_variables_of(cls))
        self._namespaces: dict[type, dict[str, Any]] = {}
        self._values: list[_SavedValue] = []
        self._tables: dict[tuple[type, str], object] = {}
        """The large values that are no longer compared."""

        self._live: list[Any] = []
        self._copies: list[Any] = []
        """Equal to `_live`, unless something has changed."""

        self._compared_items = 0
        self._save()

    def are_unchanged(self) -> bool:
        """Whether nothing needs `accept` or `undo`. This may also be false without a change."""
        try:
            return self._live == self._copies
        except Exception:  # noqa: BLE001 - only a new object is compared, by its own `__eq__`
            return False

    def accept(self) -> None:
        """Accept the changes that other code has made, between two commands."""
        if self._compared_items > 2 * MAX_COMPARED_ITEMS:  # each command compares twice
            large = [saved for saved in self._values if saved.size > FREE_ITEMS]
            self._tables |= {(saved.cls, saved.name): saved.value for saved in large}
            self._compared_items = 0
        self._save()

    def undo(self) -> MisuseError | None:
        """Undo what a command has changed. If there is anything, return the error for that."""
        changed = self._undo_assignments()
        for saved in self._values:
            if saved.has_changed():
                changed.append((saved.cls, saved.name))
                for contents in saved.objects:
                    contents.restore()
        self._save()
        if not changed:
            return None
        self._compared_items = 0
        cls, name = changed[0]
        return MisuseError(
            f"the class attribute {cls.__name__}.{name} is not state, so this change would be "
            "lost: annotate it with its type, and change it through the instance. Only what may "
            "be lost, such as a cache, can be a ClassVar"
        )

    def _undo_assignments(self) -> list[tuple[type, str]]:
        changed: list[tuple[type, str]] = []
        for cls, saved in self._namespaces.items():
            for name in sorted(saved.keys() | vars(cls).keys()):
                before = saved.get(name, _MISSING)
                if vars(cls).get(name, _MISSING) is before or self._is_exempt(cls, name):
                    continue
                changed.append((cls, name))
                if before is _MISSING:
                    type.__delattr__(cls, name)
                else:
                    type.__setattr__(cls, name, before)
        return changed

    def _is_exempt(self, cls: type, name: str) -> bool:
        return name in self._exempt[cls] or (name.startswith("__") and name.endswith("__"))

    def _save(self) -> None:
        self._namespaces = {cls: dict(vars(cls)) for cls in self._exempt}
        self._live = [vars(cls) for cls in self._namespaces]
        self._copies = list(self._namespaces.values())
        values = [
            _SavedValue(cls, name)
            for cls, namespace in self._namespaces.items()
            for name, value in namespace.items()
            if type(value) not in SCALARS and not self._is_exempt(cls, name)
            if self._tables.get((cls, name)) is not value
        ]
        self._values = [saved for saved in values if saved.objects or saved.iterators]
        for saved in self._values:
            if saved.size > FREE_ITEMS:
                self._add_check(partial(self._count_items, saved.size))
            if not self._compare_in_c(saved):
                self._add_check(saved.has_changed)

    def _add_check(self, needs_attention: Callable[[], bool]) -> None:
        self._live.append(_Check(needs_attention))
        self._copies.append(None)

    def _count_items(self, size: int) -> bool:
        self._compared_items += size
        return self._compared_items > 2 * MAX_COMPARED_ITEMS

    def _compare_in_c(self, saved: _SavedValue) -> bool:
        """Add a value to `_live` and `_copies`, or return False if it has more than containers."""
        objects = [contents.value for contents in saved.objects]
        if saved.iterators or not all(isinstance(each, _CONTAINERS) for each in objects):
            return False
        for container in objects:
            if isinstance(container, dict):  # `Counter.__eq__` is not in C
                self._live.append(_items_of(container))
                self._copies.append(dict(_items_of(container)).items())
            else:
                self._live.append(container)
                self._copies.append(copy(container))
        return True


def _class_variables_of(cls: type) -> frozenset[str]:
    """An annotation may be a string, or name what only a type checker imports."""
    annotations: dict[str, Any] = {}
    for base in reversed(cls.__mro__):
        annotations |= get_annotations(base, format=Format.FORWARDREF)
    return frozenset(name for name, hint in annotations.items() if "ClassVar" in repr(hint))


def _package_of(cls: type) -> str:
    return str(cls.__module__).partition(".")[0]


def _is_iterator(value: object) -> bool:
    kind = type(value)
    return issubclass(kind, Iterator) and not hasattr(kind, "fileno")  # a file holds no state


def _position_of(iterator: Any) -> list[Any]:
    """Return what an iterator reveals of its progress, and that of the iterators that it reads."""
    position: list[Any] = []
    pending = [iterator]
    for each in pending:  # grows during the loop
        if _is_iterator(each):
            frame = getattr(each, "gi_frame", None)
            position += repr(each), frame and frame.f_lasti
            with suppress(TypeError):
                position.append(length_hint(each))
        elif type(each) is not tuple:
            position.append(each if type(each) in SCALARS else id(each))
            continue
        pending += get_referents(each)[: FREE_ITEMS - len(pending)]
    return position

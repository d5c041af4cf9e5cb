"""Looks one level into a value of any supported type, without knowing its shape."""

from collections import deque
from operator import is_
from types import NoneType
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import force_setattr

from paxos.state_machine._types.builtin_types import FROZEN_DICT

SCALARS: Final = frozenset[type]({NoneType, bool, int, float, str, bytes})

_COLLECTIONS: Final = (list, tuple, deque, set, bytearray)
_DICTS: Final = (dict, FROZEN_DICT)
_COMPOSITE_MARKS: Final = ("__dataclass_fields__", "__attrs_attrs__", "__pydantic_fields_set__")
_PYDANTIC_PARTS: Final = ("__pydantic_fields_set__", "__pydantic_extra__", "__pydantic_private__")


class Contents:
    """What an object holds at one moment. An object of an unknown type holds nothing."""

    __slots__ = ("items", "keys", "value")

    def __init__(self, value: Any) -> None:
        self.value = value
        self.keys: list[Any] = []
        """The keys of a dict, or the names of a composite's attributes."""

        self.items: list[Any] = []
        kind = class_of(value)
        if issubclass(kind, _DICTS):
            self.keys = list(value)
            self.items = list(value.values())
        elif issubclass(kind, _COLLECTIONS):
            self.items = list(value)
        else:
            attributes = _attributes_of(value)
            self.keys = list(attributes)
            self.items = list(attributes.values())

    def inner(self) -> list[Any]:
        """Return the items, unless all are scalars."""
        return [] if SCALARS.issuperset(map(type, self.items)) else self.items

    def has_changed(self) -> bool:
        """Whether the object holds other objects now."""
        now = Contents(self.value)
        if len(now.items) != len(self.items) or now.keys != self.keys:
            return True
        return not all(map(is_, now.items, self.items))

    def restore(self) -> None:
        """Give the object these contents again."""
        if self.has_changed():
            self.write_to(self.value)

    def write_to(self, target: Any) -> None:
        """Give these contents to a mutable object of the same class."""
        kind = class_of(target)
        if issubclass(kind, dict):
            if list(target) != self.keys:  # a loop over it may be running
                target.clear()
            for key, item in zip(self.keys, self.items, strict=True):
                target[key] = item
        elif issubclass(kind, set):
            target.intersection_update(self.items)
            target.update(self.items)
        elif issubclass(kind, list | deque | bytearray):
            target.clear()
            target.extend(self.items)
        else:
            self._write_attributes(target)

    def _write_attributes(self, composite: Any) -> None:
        for name in getattr(composite, "__dict__", {}).keys() - set(self.keys):
            del composite.__dict__[name]
        is_struct = issubclass(class_of(composite), Struct)
        for name, item in zip(self.keys, self.items, strict=True):
            if is_struct and name in composite.__struct_fields__:
                force_setattr(composite, name, item)
            elif is_struct or name in getattr(composite, "__dict__", ()):
                composite.__dict__[name] = item
            else:
                object.__setattr__(composite, name, item)


def class_of(value: object) -> type:
    """Unlike `isinstance`, this does not take a view for a container."""
    return type(value)


def is_mutable(value: object) -> bool:
    """Whether a value is a composite, or a container that can change."""
    kind = type(value)
    if issubclass(kind, dict | list | deque | set | bytearray | Struct):
        return True
    return any(hasattr(kind, mark) for mark in _COMPOSITE_MARKS)


def _attributes_of(value: Any) -> dict[str, Any]:
    kind: Any = class_of(value)
    if issubclass(kind, Struct):
        names = list(kind.__struct_fields__)
    elif any(hasattr(kind, mark) for mark in _COMPOSITE_MARKS):
        names = [*getattr(kind, "__dataclass_fields__", ())] if hasattr(kind, "__slots__") else []
        names += [field.name for field in getattr(kind, "__attrs_attrs__", ())]
        names += [name for name in _PYDANTIC_PARTS if getattr(value, name, None) is not None]
    else:
        return {}
    attributes = {name: getattr(value, name) for name in names if hasattr(value, name)}
    return attributes | getattr(value, "__dict__", {})

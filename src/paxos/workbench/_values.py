"""Copies and describes messages and variables, which may be of any type."""

import re
from collections.abc import Sequence
from copy import deepcopy
from enum import Enum
from inspect import isroutine
from reprlib import Repr
from typing import Any

_ATOMS = frozenset({str, int, float, bool, bytes, type(None)})
_ADDRESS = re.compile(r"( object)? at 0x[0-9a-fA-F]+")
_TAG_FIELDS = ("type", "kind", "tag", "msg_type", "message_type")


def copy_of(value: Any) -> Any:
    """Return a deep copy. For the usual types, this is several times faster than `deepcopy`."""
    kind: Any = value.__class__
    if kind in _ATOMS:
        return value
    if kind is tuple:
        return value if _is_immutable(value) else tuple(map(copy_of, value))
    if kind is dict:
        return {key: copy_of(item) for key, item in value.items()}
    if kind is list:
        return list(map(copy_of, value))
    if hasattr(kind, "_make") and tuple in kind.__mro__:  # a named tuple
        return value if _is_immutable(value) else value._make(map(copy_of, value))
    if hasattr(kind, "__dataclass_fields__"):
        copy = kind.__new__(kind)
        for name in getattr(value, "__dict__", None) or kind.__dataclass_fields__:
            object.__setattr__(copy, name, copy_of(getattr(value, name)))
        return copy
    return deepcopy(value)


def _is_immutable(items: tuple[Any, ...]) -> bool:
    for item in items:
        kind = item.__class__
        if kind not in _ATOMS and not (issubclass(kind, tuple) and _is_immutable(item)):
            return False
    return True


def kind_of(message: object) -> str:
    """Name a message by its tag, as in `("prepare", 1)` or `{"type": "prepare"}`, or by its class.

    The name labels arrows, and lets the search tell the phases of a protocol apart.
    """
    for tag in _possible_tags(message):
        if type(tag) is str:
            return tag.partition(" ")[0]
        if isinstance(tag, Enum):
            return tag.name
    return type(message).__name__


def _possible_tags(message: Any) -> Sequence[object]:
    """Return the parts of a message that may name it, the most likely first."""
    kind = message.__class__
    if kind is tuple or kind is list:
        return [*message[:1]]
    if kind is dict:
        return [*map(message.get, _TAG_FIELDS), next(iter(message.values()), None)]
    return [message, *(getattr(message, field, None) for field in _TAG_FIELDS)]


def attributes_of(value: object) -> dict[str, object]:
    """Return the attributes of an instance, whether they are in slots or in a dict."""
    slots = [name for cls in type(value).__mro__ for name in vars(cls).get("__slots__", ())]
    filled = [name for name in slots if hasattr(value, name) and not name.startswith("__")]
    return {name: getattr(value, name) for name in filled} | dict(getattr(value, "__dict__", {}))


class _Describer(Repr):
    """Like `repr`, but it limits sizes, sorts sets, and shows the attributes of plain objects."""

    def __init__(self) -> None:
        super().__init__()
        self.maxtuple = self.maxlist = self.maxdict = self.maxset = self.maxdeque = 30
        self.maxstring = self.maxother = 1000

    def repr_dict(self, x: dict[Any, Any], level: int) -> str:
        """Keep the order of insertion, in which a message's tag comes first."""
        shown = list(x.items())[: self.maxdict] if level > 0 else []
        parts = [f"{self.repr1(k, level - 1)}: {self.repr1(v, level - 1)}" for k, v in shown]
        if len(shown) < len(x):
            parts.append("...")
        return "{" + ", ".join(parts) + "}"

    repr_defaultdict = repr_dict

    def repr_instance(self, x: object, level: int) -> str:
        kind: Any = type(x)
        if isroutine(x):
            return f"<{getattr(x, '__name__', 'function')}>"
        if kind.__repr__ is not object.__repr__:
            return _ADDRESS.sub("", super().repr_instance(x, level))
        if hasattr(x, "_workbench"):  # a role's reference to its process
            return f"<{kind.__name__}>"
        return type(x).__name__ + self.repr_dict(attributes_of(x), level)


describe = _Describer().repr

"""The base classes of messages, events and states.

These are msgspec structs, because a node spends most of its time creating its next state, and
creating a struct is ten times faster than creating a frozen dataclass. The functions in
`dataclasses` accept them too.
"""

from copy import deepcopy
from dataclasses import Field, make_dataclass, replace
from functools import cache
from typing import Any, ClassVar, Self, dataclass_transform

from msgspec import NODEFAULT, Struct
from msgspec.structs import fields

__all__ = ["Encodable", "Immutable", "replace"]  # callers may import `replace` from here


class _DataclassAttribute:
    """A descriptor that makes `dataclasses` and `pprint` treat a struct as a dataclass."""

    def __set_name__(self, _: object, name: str) -> None:
        self._name = name

    def __get__(self, _: object, owner: type[Struct]) -> Any:
        return getattr(_dataclass_like(owner), self._name)


@cache
def _dataclass_like(kind: type[Struct]) -> type:
    """Return a dataclass with the same fields as this struct."""
    names_and_types: list[tuple[str, Any]] = []
    defaults: dict[str, object] = {}
    for field in fields(kind):
        names_and_types.append((field.name, field.type))
        if field.default is not NODEFAULT:
            defaults[field.name] = field.default
    return make_dataclass(kind.__name__, names_and_types, namespace=defaults)


@dataclass_transform(frozen_default=True)
class Immutable(Struct, frozen=True, gc=False):
    """An immutable value. Two instances are equal, and hash alike, if their fields are equal.

    The garbage collector does not track it. Pass `gc=True` to a subclass that holds an exception or
    a client, because these can form a reference cycle through a traceback or a server.
    """

    __dataclass_fields__: ClassVar[dict[str, Field[Any]]] = _DataclassAttribute()  # type: ignore[assignment] # a descriptor
    __dataclass_params__: ClassVar[Any] = _DataclassAttribute()

    def __deepcopy__(self, memo: dict[int, object]) -> Self:
        """Return this object, or a copy if it contains something mutable."""
        if not self.__struct_config__.gc:
            return self
        values = [deepcopy(getattr(self, name), memo) for name in self.__struct_fields__]
        return type(self)(*values)


class Encodable(Immutable, array_like=True, forbid_unknown_fields=True):
    """An immutable value that is sent or stored.

    `codec` encodes it as an array: its tag, if it has one, and then its fields in their order. So a
    class may not change its tag or its fields within a version of the format.
    """

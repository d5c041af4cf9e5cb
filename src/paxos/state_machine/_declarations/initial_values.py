"""Checks and copies the initial values of a class that runs once. Its calls run on a tree."""

import dataclasses
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Mapping
from copy import deepcopy
from typing import Any

from paxos.errors import MisuseError
from paxos.state_machine._errors import shown
from paxos.state_machine._types.codecs import INVALID, Codec, codec_for
from paxos.state_machine._types.descriptions import ContainerType, describe


@dataclasses.dataclass(frozen=True, slots=True)
class Attribute:
    """An attribute that is state."""

    name: str
    codec: Codec[Any]
    initial: Any

    def first(self) -> Any:
        """Return a new copy of the initial value."""
        return self.checked_copy(self.initial)

    def checked_copy(self, value: Any) -> Any:
        """Return a value as it would be decoded. Raises `MisuseError` if it does not fit."""
        try:
            decoded = self.codec.read(self.codec.checked(value))
        except INVALID as error:
            raise MisuseError(f"{self.name} cannot hold {shown(value)}: {error}") from error
        has_options = any(each.cls in (deque, defaultdict) for each in self.codec.type.reachable)
        if has_options and decoded == value:  # keep its `maxlen` or its `default_factory`
            return deepcopy(value)
        return decoded


def empty_special_dicts(values: dict[str, Any], annotations: Mapping[str, Any]) -> dict[str, Any]:
    """Return an empty copy of each special dict among the values of plain `dict` attributes."""
    found: dict[str, Any] = {}
    for name, annotation in annotations.items():
        is_special = type(values.get(name)) in {Counter, OrderedDict, defaultdict}
        if is_special and describe(annotation).cls is dict:
            found[name] = values[name].copy()
            found[name].clear()
    return found


def attribute_of(cls: type, name: str, annotation: Any) -> Attribute:
    """Raises `MisuseError` for an invalid type or initial value."""
    where = f"{cls.__qualname__}.{name}"
    codec = codec_for(annotation, where)
    if hasattr(cls, name):
        value = getattr(cls, name)
    elif isinstance(codec.type, ContainerType) and codec.type.cls is not tuple:
        value = codec.type.make()
    else:
        raise MisuseError(f"{where}: give it an initial value, as in `{name}: int = 0`")
    if isinstance(value, dataclasses.Field):
        raise MisuseError(f"{where}: write the value itself, not `field`. It is copied")
    try:
        codec.checked(value)
    except INVALID as error:
        raise MisuseError(f"{where}: its initial value does not fit its type: {error}") from error
    own_copy = Attribute(name, codec, value).first()  # the class attribute may change later
    return Attribute(name, codec, own_copy)

"""Checks and copies the initial values of a class that runs once. Its calls run on a tree."""

import dataclasses
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Mapping
from copy import deepcopy
from typing import Any

from paxos.errors import MisuseError
from paxos.state_machine._errors import shown
from paxos.state_machine._types.annotations import kind_of, origin_of
from paxos.state_machine._types.codecs import INVALID, Codec, check_type, factory_for, parts_of
from paxos.state_machine._types.versions import NEWEST


@dataclasses.dataclass(frozen=True, slots=True)
class Attribute:
    """An attribute that is state."""

    name: str
    codec: Codec[Any]
    initial: Any

    def first(self) -> Any:
        """Return a new copy of the initial value."""
        return self.codec.copy(self.initial, NEWEST)

    def checked_copy(self, value: Any) -> Any:
        """Return a value as it would be decoded. Raises `MisuseError` if it does not fit."""
        try:
            return self.codec.copy(value, NEWEST)
        except INVALID as error:
            raise MisuseError(f"{self.name} cannot hold {shown(value)}: {error}") from error


def job_codec(job_type: Any, where: str) -> Codec[Any]:
    """Return the codec of an outbox. Raises `MisuseError` for an unsupported type."""
    check_type(job_type, where)
    return Codec(job_type)


def empty_special_dicts(values: dict[str, Any], annotations: Mapping[str, Any]) -> dict[str, Any]:
    """Return an empty copy of each special dict among the values of plain `dict` attributes."""
    found: dict[str, Any] = {}
    for name, annotation in annotations.items():
        is_special = type(values.get(name)) in {Counter, OrderedDict, defaultdict}
        if is_special and kind_of(annotation) is dict:
            found[name] = values[name].copy()
            found[name].clear()
    return found


def attribute_of(cls: type, name: str, annotation: Any) -> Attribute:
    """Raises `MisuseError` for an invalid type or initial value."""
    where = f"{cls.__qualname__}.{name}"
    check_type(annotation, where)
    factory = kind_of(annotation) or factory_for(annotation)
    if hasattr(cls, name):
        value = getattr(cls, name)
    elif factory is not None and factory not in (int, float, str, bool):
        value = factory()
    else:
        raise MisuseError(f"{where}: give it an initial value, as in `{name}: int = 0`")
    if isinstance(value, dataclasses.Field):
        raise MisuseError(f"{where}: write the value itself, not `field`. It is copied")
    codec = _CopyingCodec(annotation)
    try:
        codec.checked(value)
    except INVALID as error:
        raise MisuseError(f"{where}: its initial value does not fit its type: {error}") from error
    return Attribute(name, codec, value)


class _CopyingCodec(Codec[Any]):
    """Keeps the `maxlen` and the `default_factory` of the containers that it copies."""

    def __init__(self, annotation: Any) -> None:
        super().__init__(annotation)
        kinds = [origin_of(part) for part in parts_of(annotation)]
        self._has_options = deque in kinds or defaultdict in kinds

    def copy(self, value: Any, version: int = 0) -> Any:
        decoded = self.decode(self.checked(value) if self.has_models else self.encode(value))
        if self._has_options and decoded == value:
            return deepcopy(value)
        return decoded

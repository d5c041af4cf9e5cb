"""The attributes of a class with types that a classic class may not have, until its first call.

They only check and copy initial values. All calls of such a class run on a tree.
"""

import dataclasses
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Mapping
from copy import deepcopy
from functools import partial
from typing import Any

from paxos.errors import MisuseError
from paxos.state_machine._classic.shapes import Shape
from paxos.state_machine._types.annotations import kind_of, origin_of
from paxos.state_machine._types.codecs import INVALID, Codec, check_type, factory_for, parts_of
from paxos.state_machine._types.schemas import state_annotations


def untracked_attributes(cls: type, base: type) -> dict[str, Shape]:
    """Return the state of a class. Raises `MisuseError` for an invalid type or initial value."""
    annotations = state_annotations(cls, base)
    return {name: _attribute(cls, name, annotation) for name, annotation in annotations.items()}


def untracked_jobs(name: str, job_type: Any, where: str) -> Shape:
    """Return the shape of the jobs of an outbox."""
    check_type(job_type, where)
    return Shape(name=name, codec=Codec(job_type))


def empty_special_dicts(values: dict[str, Any], shapes: Mapping[str, Shape]) -> dict[str, Any]:
    """Return an empty copy of each special dict among the values of plain `dict` attributes."""
    found: dict[str, Any] = {}
    for name, shape in shapes.items():
        is_special = type(values.get(name)) in {Counter, OrderedDict, defaultdict}
        if is_special and kind_of(shape.codec.annotation) is dict:
            found[name] = values[name].copy()
            found[name].clear()
    return found


def _attribute(cls: type, name: str, annotation: Any) -> Shape:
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
    return Shape(name=name, codec=codec, first=partial(codec.copy, value))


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

"""The shapes of a plain instance whose class has types that a classic class may not have.

Containers and records log their changes, as in a classic class. Anything else that is mutable, such
as a model, is copied when a command reads it.
"""

import dataclasses
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Mapping
from contextlib import suppress
from copy import deepcopy
from functools import partial
from typing import Any, Final, get_args

from msgspec import Struct, inspect
from msgspec.structs import force_setattr

from paxos.codec._decoders import type_info
from paxos.errors import MisuseError
from paxos.state_machine._classes.codecs import (
    INVALID,
    Codec,
    check_type,
    default_factory_of,
    factory_for,
    field_hints,
    parts_of,
    stored_form,
)
from paxos.state_machine._classes.rewriting import CONTAINERS
from paxos.state_machine._encoding.schemas import classic_shape, state_annotations
from paxos.state_machine._typed import more_containers
from paxos.state_machine._typed.annotations import kind_of, origin_of, plain_type
from paxos.state_machine._typed.shapes import CollectionShape, RecordShape, Shape
from paxos.state_machine._typed.undo import Journal

_DICT_CLASSES: Final[dict[type, tuple[Any, Any]]] = {
    Counter: (more_containers.StateCounter, more_containers.StateCounter),
    defaultdict: (more_containers.StateDefaultDict, more_containers.NestedDefaultDict),
    OrderedDict: (more_containers.StateOrderedDict, more_containers.NestedOrderedDict),
}
"""The class that stands in for each kind of dict: with immutable values, and with mutable ones."""


def plain_attributes(cls: type, base: type) -> dict[str, Shape]:
    """Return the state of a class. Raises `MisuseError` for an invalid type or initial value."""
    annotations = state_annotations(cls, base)
    return {name: _attribute(cls, name, annotation) for name, annotation in annotations.items()}


def plain_jobs(name: str, job_type: Any, where: str) -> Shape:
    """Return the shape of the jobs of an outbox."""
    check_type(job_type, where)
    return Shape(name=name, codec=Codec(job_type))


def special_dict_shape(declared: Shape, kind: type) -> Shape | None:
    """Return the shape of a `dict` attribute that is of this kind, or None if it cannot be."""
    key, value = get_args(declared.codec.annotation)
    if kind is Counter and plain_type(value) is not int:
        return None
    generic: Any = kind
    return _shape(declared.name, generic[key] if kind is Counter else generic[key, value], ())


def empty_special_dicts(values: dict[str, Any], shapes: Mapping[str, Shape]) -> dict[str, Any]:
    """Return an empty copy of each special dict among the values of plain `dict` attributes."""
    found: dict[str, Any] = {}
    for name, shape in shapes.items():
        is_plain_dict = type(shape) is CollectionShape and shape.is_dict
        if is_plain_dict and type(values.get(name)) in _DICT_CLASSES:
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
    return _shape(name, annotation, enclosing=(), first=partial(codec.copy, value))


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


class _ContainerShape(CollectionShape, frozen=True, kw_only=True):
    """A set, a deque or a special dict. Its codec is that of a set, a list or a dict."""

    kind: type

    whole: _CopyingCodec

    def adopt(self, value: Any, journal: Journal) -> Any:
        return self.hold(Shape(name=self.name, codec=self.whole).check(value, journal), journal)

    def hold(self, value: Any, journal: Journal) -> Any:
        inside = self.inside
        if self.kind is set:
            return more_containers.StateSet.holding(value, journal, self)
        if self.kind is deque:
            items = value if inside is None else [inside.hold(item, journal) for item in value]
            return more_containers.StateDeque.holding(deque(items, value.maxlen), journal, self)
        entries = dict(value)
        if inside is not None:
            entries = {key: inside.hold(item, journal) for key, item in entries.items()}
        flat_class, nested_class = _DICT_CLASSES[self.kind]
        held = (flat_class if inside is None else nested_class).holding(entries, journal, self)
        if self.kind is defaultdict:
            declared = default_factory_of(self.codec.annotation)
            held.default_factory = getattr(value, "default_factory", declared)
        return held


def _shape(name: str, annotation: Any, enclosing: tuple[type, ...], **common: Any) -> Shape:
    """Build the shape of a type. `enclosing` has the records around it."""
    with suppress(MisuseError):
        return classic_shape(name, annotation, **common)
    plain = plain_type(annotation)
    kind = kind_of(plain) or origin_of(plain)
    if kind in (dict, list, set, *CONTAINERS):
        return _collection_shape(name, plain, kind, enclosing, common)
    codec = _CopyingCodec(annotation)
    is_record = isinstance(type_info(plain), inspect.StructType | inspect.DataclassType)
    if is_record and plain not in enclosing and not hasattr(plain, "__parameters__"):
        record = _record_shape(name, plain, (*enclosing, plain), codec, common)
        if record is not None:
            return record
    return Shape(name=name, codec=codec, is_opaque=kind is not frozenset, **common)


def _collection_shape(
    name: str, plain: Any, kind: type, enclosing: tuple[type, ...], common: dict[str, Any]
) -> Shape:
    stored = stored_form(plain) if kind in CONTAINERS else plain
    inside = None if kind is set else _shape(name, get_args(stored)[-1], enclosing)
    if inside is not None and not inside.is_mutable:
        inside = None
    if kind not in (dict, list):
        common = common | {"kind": kind, "whole": _CopyingCodec(plain)}
    shape_class = CollectionShape if kind in (dict, list) else _ContainerShape
    return shape_class(
        name=name,
        codec=_CopyingCodec(stored),
        is_dict=issubclass(kind, dict),
        inside=inside,
        lengths=None,
        may_be_heap=kind is list and inside is not None,
        **common,
    )


def _record_shape(
    name: str, cls: Any, enclosing: tuple[type, ...], codec: Codec[Any], common: dict[str, Any]
) -> Shape | None:
    """Return None if the changes of a field cannot be logged."""
    info: Any = type_info(cls)
    hints = field_hints(cls)
    fields: dict[str, Shape] = {}
    for field in info.fields:
        if field.name not in hints:
            return None
        fields[field.name] = _shape(f"{cls.__name__}.{field.name}", hints[field.name], enclosing)
    if any(shape.is_opaque for shape in fields.values()):
        return None
    is_struct = issubclass(cls, Struct)
    return RecordShape(
        name=name,
        codec=codec,
        fields=fields,
        mutable={field: shape for field, shape in fields.items() if shape.is_mutable},
        tracked={field: shape for field, shape in fields.items() if shape.is_tracked},
        post_init=getattr(cls, "__post_init__", getattr(cls, "__attrs_post_init__", None)),
        has_dict=cls.__dictoffset__ != 0,
        is_struct=is_struct,
        set=force_setattr if is_struct else object.__setattr__,
        **common,
    )

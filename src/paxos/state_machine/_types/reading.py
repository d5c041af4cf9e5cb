"""Decodes the values of a type. msgspec decodes each part that it can, and Python the others."""

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable
from contextlib import suppress
from decimal import Decimal
from functools import partial
from types import NoneType
from typing import Any, Final

from msgspec import NODEFAULT, UNSET, ValidationError, msgpack

from paxos.codec._decision import UNREADABLE
from paxos.codec._decoders import msgpack_decoder
from paxos.state_machine._types import encoded
from paxos.state_machine._types.builtin_types import is_text_class
from paxos.state_machine._types.descriptions import (
    CompositeType,
    ContainerType,
    MappingType,
    Names,
    TupleType,
    Type,
    UnionType,
)
from paxos.state_machine._types.hints import is_json_value
from paxos.state_machine._types.layouts import name_of
from paxos.state_machine._types.models import load_model

type Read = Callable[[bytes], Any]

_NIL: Final = msgpack.encode(None)
_SPECIAL_CONTAINERS: Final = (deque, Counter, defaultdict, OrderedDict)


def load(cls: Any, data: object) -> object:
    """Convert a plain value to a model, a path or the like. This is a `dec_hook`."""
    if not is_text_class(cls) or not isinstance(data, str):
        return load_model(cls, data)
    try:
        return cls(data)
    except (ValueError, LookupError, OSError, NotImplementedError) as error:  # it quotes the text
        raise ValueError(f"this is no valid {cls.__name__}") from error


def is_beyond_msgspec(declared: Type) -> bool:
    """Whether msgspec must not get this type, even though it might accept it."""
    if declared.in_model:
        return False
    if isinstance(declared, UnionType):
        return bool(declared.labels) or declared.breaks_msgspec
    return (
        declared.is_recursive
        if isinstance(declared, ContainerType)
        else is_json_value(declared.plain)
    )


def _needs_python(declared: Type) -> bool:
    is_special = declared.cls in _SPECIAL_CONTAINERS and not declared.in_model
    return is_special or is_beyond_msgspec(declared)


class Reader:
    """The decoder of one type. Raises `TypeError` if the type has a part that cannot be decoded."""

    def __init__(self, root: Type, *, is_strict: bool = True) -> None:
        self._is_strict = is_strict
        self._in_python = root.leading_to(_needs_python)
        self._reads: dict[Type, Read] = {}
        self._prepare(root)
        self.read = self._reads[root]
        self.is_native = len(self._reads) == 1
        """Whether msgspec decodes all of it."""

    def _prepare(self, declared: Type) -> None:
        if declared in self._reads:
            return
        is_model = isinstance(declared, CompositeType) and declared.composite.is_model
        if is_model or not declared.parts:
            self._reads[declared] = self._native(declared)
            return
        if declared not in self._in_python:
            with suppress(TypeError, NameError):  # as for a model in a union
                self._reads[declared] = self._native(declared)
                return
        self._reads[declared] = partial(self._method_for(declared), declared)
        for part in declared.parts:
            self._prepare(part)

    def _native(self, declared: Type) -> Read:
        annotation = Any if is_json_value(declared.plain) else declared.annotation
        return msgpack_decoder(annotation, strict=self._is_strict, dec_hook=load).decode

    def _method_for(self, declared: Type) -> Callable[[Any, bytes], Any]:
        if isinstance(declared, UnionType):
            return self._labeled if declared.labels else self._union
        if isinstance(declared, CompositeType):
            return self._composite
        return self._tuple if isinstance(declared, TupleType) else self._container

    def _container(self, declared: ContainerType, data: bytes) -> Any:
        contents: Any
        read = self._reads[declared.item]
        if isinstance(declared, MappingType):
            read_key = self._reads[declared.parts[0]]
            contents = {read_key(key): read(item) for key, item in encoded.entries_of(data)}
        else:
            contents = list(map(read, encoded.items_of(data)))
        least, greatest = declared.lengths
        if len(contents) < least or (greatest is not None and len(contents) > greatest):
            raise ValidationError(f"The length {len(contents)} is not allowed")
        return declared.make(contents)

    def _tuple(self, declared: TupleType, data: bytes) -> tuple[Any, ...]:
        items = encoded.items_of(data)
        if len(items) != len(declared.parts):
            raise ValidationError(f"Expected {len(declared.parts)} items, got {len(items)}")
        pairs = zip(declared.parts, items, strict=True)
        return tuple(self._reads[part](item) for part, item in pairs)

    def _composite(self, declared: CompositeType, data: bytes) -> Any:
        composite = declared.composite
        slots: dict[Any, bytes] = dict(
            enumerate(encoded.items_of(data))
            if composite.is_positional
            else encoded.entries_of(data)
        )
        for slot, tag in composite.encoded_tag.items():
            if slots.pop(slot, tag) != tag:
                raise ValidationError(f"This is not a {composite.cls.__name__}")
        values: dict[str, Any] = {}
        for slot, (field, field_type, _, _) in declared.slots[Names.OWN].items():
            if slot in slots:
                values[field.name] = self._reads[field_type](slots.pop(slot))
            elif field.factory is not None:
                values[field.name] = field.factory()
            elif field.default is NODEFAULT:
                raise ValidationError(f"Object missing required field `{field.name}`")
            elif field.default is not UNSET or not composite.is_dict:
                values[field.name] = field.default
        if slots and composite.rejects_unknown:
            raise ValidationError(f"Object contains unknown field `{name_of(next(iter(slots)))}`")
        return composite.build(values)

    def _union(self, declared: UnionType, data: bytes) -> Any:
        problems: list[Exception] = []
        for member in sorted(declared.members, key=lambda it: reading_order(it.cls)):
            try:
                return self._reads[member](data)
            except UNREADABLE as error:
                problems.append(error)
        raise problems[-1]

    def _labeled(self, declared: UnionType, data: bytes) -> Any:
        if data == _NIL and any(member.cls is NoneType for member in declared.members):
            return None
        entries = dict(encoded.entries_of(data))
        for member, label in declared.labels.items():
            if entries.keys() == {label}:
                return self._reads[member](entries[label])
        labels = ", ".join(map(name_of, declared.labels.values()))
        raise ValidationError(f"Expected an object whose only key is one of {labels}")


def reading_order(cls: type) -> int:
    """Rank the members of a union, so that no member takes a value that is meant for another."""
    return {NoneType: -1, float: 1, Decimal: 2}.get(cls, 0)  # both numbers also accept an int

"""Decodes the values of a type. msgspec decodes each part that it can, and Python the others."""

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable
from contextlib import suppress
from decimal import Decimal
from functools import partial
from types import NoneType
from typing import Any, Final

from msgspec import NODEFAULT, UNSET, Raw, ValidationError, defstruct, field, msgpack
from msgspec.structs import astuple

from paxos.codec._decision import UNREADABLE
from paxos.codec._decoders import msgpack_decoder
from paxos.state_machine._types import encoded
from paxos.state_machine._types.builtin_types import is_text_class
from paxos.state_machine._types.descriptions import (
    CompositeType,
    ContainerType,
    MappingType,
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
        self.is_native = root not in self._in_python
        """Whether msgspec decodes all of it."""

    def _prepare(self, declared: Type) -> None:
        if declared in self._reads:
            return
        is_model = isinstance(declared, CompositeType) and declared.composite.is_model
        if is_model or not declared.parts:
            self._reads[declared] = self._decoder(
                Any if is_json_value(declared.plain) else declared.annotation
            )
            return
        if declared not in self._in_python:
            with suppress(TypeError, NameError):  # as for a model in a union
                self._reads[declared] = self._decoder(declared.annotation)
                return
        self._in_python.add(declared)
        self._reads[declared] = partial(self._read_later, declared)  # it may contain itself
        for part in declared.parts:
            self._prepare(part)
        if isinstance(declared, UnionType):
            self._reads[declared] = partial(
                self._labeled if declared.labels else self._union, declared
            )
        elif isinstance(declared, CompositeType):
            self._reads[declared] = self._composite_reader(declared)
        elif isinstance(declared, ContainerType):
            self._reads[declared] = self._container_reader(declared)
        else:
            self._reads[declared] = partial(self._tuple, declared)

    def _read_later(self, declared: Type, data: bytes) -> Any:
        return self._reads[declared](data)

    def _decoder(self, annotation: Any) -> Read:
        return msgpack_decoder(annotation, strict=self._is_strict, dec_hook=load).decode

    def _container_reader(self, declared: ContainerType) -> Read:
        reads = [self._reads[part] for part in declared.parts]

        def read_items(data: bytes) -> Any:
            if isinstance(declared, MappingType):
                return {reads[0](key): reads[1](item) for key, item in encoded.entries_of(data)}
            return list(map(reads[0], encoded.items_of(data)))

        is_native = self._in_python.isdisjoint(declared.parts)
        read_plain = self._decoder(declared.plain_form) if is_native else read_items
        least, greatest = declared.lengths

        def read(data: bytes) -> Any:
            contents = read_plain(data)
            if len(contents) < least or (greatest is not None and len(contents) > greatest):
                raise ValidationError(f"The length {len(contents)} is not allowed")
            return declared.make(contents)

        return read

    def _composite_reader(self, declared: CompositeType) -> Read:
        """Let msgspec decode a struct of the same form, which leaves some fields encoded."""
        composite = declared.composite
        stand_ins: list[Any] = []
        for index, (each, part, _, _) in enumerate(declared.fields):
            is_required = each.default is NODEFAULT and each.factory is None
            options = field(name=each.encoded_name, default=NODEFAULT if is_required else UNSET)
            annotation = Raw if part in self._in_python else part.annotation
            stand_ins.append((f"field{index}", annotation, options))
        tag_field, tag = composite.tag or (None, None)
        struct = defstruct(
            composite.cls.__name__,
            stand_ins,
            kw_only=True,
            array_like=composite.is_positional,
            forbid_unknown_fields=composite.rejects_unknown,
            tag_field=tag_field,
            tag=tag,
        )
        decode = self._decoder(struct)
        reads = [self._reads[it] if it in self._in_python else None for it in declared.parts]

        def read(data: bytes) -> Any:
            values: dict[str, Any] = {}
            for each, rest, value in zip(composite.fields, reads, astuple(decode(data))):  # noqa: B905 - `strict` is slow
                if value is not UNSET:
                    values[each.name] = value if rest is None else rest(bytes(value))
                elif each.factory is not None:
                    values[each.name] = each.factory()
                elif not composite.is_dict:
                    values[each.name] = each.default
            return composite.build(values)

        return read

    def _tuple(self, declared: Type, data: bytes) -> tuple[Any, ...]:
        items = encoded.items_of(data)
        if len(items) != len(declared.parts):
            raise ValidationError(f"Expected {len(declared.parts)} items, got {len(items)}")
        pairs = zip(declared.parts, items, strict=True)
        return tuple(self._reads[part](item) for part, item in pairs)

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
        entries = dict(encoded.entries_of(data)) if data and encoded.is_map(data) else {}
        for member, label in declared.labels.items():
            if entries.keys() == {label}:
                return self._reads[member](entries[label])
        labels = ", ".join(map(name_of, declared.labels.values()))
        raise ValidationError(f"Expected an object whose only key is one of {labels}")


def reading_order(cls: type) -> int:
    """Rank the members of a union, so that no member takes a value that is meant for another."""
    return {NoneType: -1, float: 1, Decimal: 2}.get(cls, 0)  # both numbers also accept an int

"""State machine versions: `Since` markers, and encoding values for older code."""

from collections.abc import Iterator
from dataclasses import dataclass
from types import UnionType
from typing import (
    Annotated,
    Any,
    Final,
    Union,
    get_args,
    get_origin,
    get_type_hints,
)
from zlib import crc32

import msgspec
from msgspec import NODEFAULT, Struct
from msgspec.structs import FieldInfo
from msgspec.structs import fields as fields_of

from paxos.codec._decision import UNREADABLE
from paxos.codec._decoders import msgpack_decoder
from paxos.errors import MisuseError
from paxos.state_machine._errors import TooEarlyError, shown
from paxos.state_machine._types.annotations import origin_of
from paxos.state_machine._types.descriptions import Type

NEWEST: Final = 1 << 62
"""The version that applies outside of commands. It allows all fields."""

_encode = msgspec.msgpack.Encoder().encode


@dataclass(frozen=True, slots=True)
class Since:
    """Marks an attribute, field or parameter with the version that added it.

    For example: `notes: Annotated[dict[str, str], Since(2)]`.
    """

    version: int


class VersionedCodec[T]:
    """Encodes values of one type in the format of a given state machine version."""

    def __init__(self, annotation: Any) -> None:
        """Read the `Since` marks in a type. Raises `MisuseError` for an invalid mark."""
        self.annotation = annotation
        self.newest = max(_versions_in(annotation), default=1)
        """The version that added the newest field. From this version on, values are encoded in
        full."""

        self.decoder: msgspec.msgpack.Decoder[T] = msgpack_decoder(annotation)
        self.decode = self.decoder.decode
        self._decoders: dict[tuple[int, bool], msgspec.msgpack.Decoder[Any]] = {}

    def encode(self, value: T, version: int) -> bytes:
        """Encode a value in the format of this version.

        Raises `MisuseError` if that format cannot represent the whole value.
        """
        data = _encode(value)
        if version >= self.newest:
            return data
        older = _encode(self._older(version).decode(data))
        if _encode(self.decode(older)) != _encode(self.decode(data)):
            raise TooEarlyError(
                f"{shown(value)} has a field that older nodes do not support: leave it at its "
                f"default until the log has activated version {self.newest}"
            )
        return older

    def copy(self, value: T, version: int) -> T:
        """Return a value as it would be decoded."""
        return self.decode(self.encode(value, version))

    def encode_lossily(self, value: T, version: int) -> tuple[bytes, dict[str, int]]:
        """Encode a value as old code would. Also return the lost fields, with their versions."""
        data = _encode(value)
        older = _encode(self._older(version).decode(data))
        return older, dict(_lost_fields(self.decode(data), self.decode(older), version))

    def encode_for_all(self, value: T) -> bytes:
        """Encode a value in the oldest format that represents it without loss."""
        for version in range(1, self.newest):
            try:
                return self.encode(value, version)
            except MisuseError:
                pass
        return _encode(value)

    def oldest_form(self, data: bytes) -> Any:
        """Decode a value with the classes of the oldest version that has all that it holds."""
        value = self.decode(data)
        for version in range(1, self.newest):
            older = self._older(version).decode(data)
            if _encode(self.decode(_encode(older))) == _encode(value):
                return older
        return value

    def is_known(self, data: bytes, version: int) -> bool:
        """Whether code of this version can read these bytes."""
        if version >= self.newest:
            return True
        try:
            self._older(version, strict=True).decode(data)
        except UNREADABLE:
            return False
        return True

    def _older(self, version: int, *, strict: bool = False) -> msgspec.msgpack.Decoder[Any]:
        key = (version, strict)
        if key not in self._decoders:
            older = _older_type(self.annotation, version, strict=strict)
            self._decoders[key] = msgpack_decoder(older)
        return self._decoders[key]


OBJECTS_MARK: Final = b"\xc1"
"""The first byte of the objects' commands, queries and chunks. msgpack never uses it."""

WITH_OBJECTS: Final = 1 << 62
"""Versions from here on combine an application's version with that of the shared objects. An
application's own version is always lower, even if it counts nanoseconds.
"""

MAX_BESIDE_OBJECTS: Final = 1 << 52
"""The exclusive upper bound of an application's version when it runs with shared objects."""

ADDED: Final = 1 << 61
"""A flag for an application that was added to a cluster that had only shared objects."""

MAX_ADDED: Final = 1 << 32
"""The exclusive upper bound of such an application's version. Higher bits hash its name."""

BOOTSTRAP: Final = WITH_OBJECTS + 1023 * MAX_BESIDE_OBJECTS
"""Versions at or above this one do not enable commands: they record the cluster's `Origin`. No code
supports such a version.
"""


def added_as(name: str, own: int) -> int:
    """Return the version bits that identify an added application with this name and version."""
    if own >= MAX_ADDED:
        raise MisuseError(
            f"version {own} is too high to be added to a cluster: number versions from 1"
        )
    name_bits = (crc32(name.encode()) * MAX_ADDED) % MAX_BESIDE_OBJECTS
    return ADDED + name_bits


def added_of(version: int) -> int:
    """Return the bits of a version that identify an added application, or 0 without one."""
    if version < WITH_OBJECTS + ADDED:
        return 0
    name_bits = version & (MAX_BESIDE_OBJECTS - MAX_ADDED)
    return ADDED + name_bits


def version_of(objects: int, own: int) -> int:
    """Combine an application's version with that of the objects, which is 0 without objects."""
    if not objects:
        return own
    if own >= MAX_BESIDE_OBJECTS:
        raise MisuseError(
            f"version {own} is too high for a machine with shared objects: number versions from 1"
        )
    return WITH_OBJECTS + objects * MAX_BESIDE_OBJECTS + own


def parts_of(version: int) -> tuple[int, int]:
    """Split a combined version into the objects' version (0 if none) and the application's."""
    if version < WITH_OBJECTS:
        return 0, version
    return divmod(version - WITH_OBJECTS - added_of(version), MAX_BESIDE_OBJECTS)


def knows(own: int, version: int) -> bool:
    """Whether code of the version `own` supports everything in this version."""
    if added_of(version) not in {0, added_of(own)}:
        return False
    known_objects, known_application = parts_of(own)
    objects, application = parts_of(version)
    return known_objects >= objects and known_application >= application


def is_outdated(announced: int, version: int, *, has_storage: bool) -> bool:
    """Whether a node that announces `announced` would stop when the log activates `version`."""
    supported = joined(announced, 1)  # version 1 needs no activation
    if has_storage and supported < WITH_OBJECTS:
        # A bare machine with storage gains the objects when the log activates them.
        _, version = parts_of(version)
    return not knows(supported, version)


def joined(one: int, other: int) -> int:
    """Return the component-wise maximum of two versions."""
    added = added_of(one) or added_of(other)
    one_objects, one_application = parts_of(one)
    other_objects, other_application = parts_of(other)
    objects = max(one_objects, other_objects)
    application = max(one_application, other_application)
    return version_of(objects, application) + added


def requested(version: int, own: int) -> int:
    """Return the version that a node at version `own` activates for a client's request.

    Requesting any version of an added application activates that application.
    """
    added = added_of(own)
    if added and version < MAX_ADDED:
        return version_of(1, version) + added
    return version


def version_text(version: int) -> str:
    """Format a version: "2", or "2 with objects 1"."""
    objects, own = parts_of(version)
    added = added_of(version)
    if added:
        name_hash = (added % ADDED) // MAX_ADDED
        return f"{own} of added machine {name_hash:05x} with objects {objects}"
    return f"{own} with objects {objects}" if objects else str(own)


def newest_in(declared: Type) -> int:
    """Return the newest version that the `Since` of a field in a type names."""
    fields = [field for each in declared.composites for field in each.fields]
    return max((since_in(field.annotation) for field in fields), default=1)


def since_in(annotation: Any) -> int:
    """Return the version that is marked on an attribute or field itself, or 1."""
    if origin_of(annotation) is Annotated:
        for mark in get_args(annotation)[1:]:
            if isinstance(mark, Since):
                return mark.version
    return 1


def without_since(annotation: Any) -> Any:
    """Return the type without its own `Since` mark."""
    if since_in(annotation) == 1:
        return annotation
    plain, *marks = get_args(annotation)
    others = tuple(mark for mark in marks if not isinstance(mark, Since))
    return Annotated[(plain, *others)] if others else plain


def _versions_in(annotation: Any) -> Iterator[int]:
    """Yield the `Since` versions of all fields inside a type, and reject misplaced markers."""
    for inner_type in get_args(annotation):
        yield from _versions_in(inner_type)
    composite = origin_of(annotation)
    if not _is_struct(composite):  # a dataclass, for example, may still contain structs
        for name, inner_type in _hints_of(composite).items():
            if since_in(inner_type) > 1:
                raise MisuseError(f"{composite.__name__}.{name}: only Struct fields can have Since")
            yield from _versions_in(inner_type)
        return
    fields = fields_of(composite)
    for index, field in enumerate(fields):
        yield from _versions_in(field.type)
        since = since_in(field.type)
        if since == 1:  # the default for a field without a marker
            continue
        where = f"{composite.__name__}.{field.name}"
        if field.required:
            raise MisuseError(f"{where}: give it a default, to be used for older snapshots")
        if composite is not annotation:  # the annotation has type arguments, as in `Box[int]`
            raise MisuseError(f"{where}: a field of a generic type cannot have Since")
        precedes_older_field = any(since_in(later.type) < since for later in fields[index:])
        if composite.__struct_config__.array_like and precedes_older_field:
            raise MisuseError(f"{where}: in an array_like struct, new fields must come last")
        yield since


def _lost_fields(whole: Any, kept: Any, version: int) -> Iterator[tuple[str, int]]:
    """Yield the name and version of each newer field in which two decoded values differ."""
    kind = whole.__class__
    if _is_struct(kind):
        for field in fields_of(kind):
            given = getattr(whole, field.name)
            left = getattr(kept, field.name)
            if since_in(field.type) <= version:
                yield from _lost_fields(given, left, version)
            elif given != left:
                yield f"{kind.__name__}.{field.name}", since_in(field.type)
    elif issubclass(kind, dict):
        yield from _lost_fields(list(whole.items()), list(kept.items()), version)
    elif issubclass(kind, list | tuple):
        for given, left in zip(whole, kept, strict=False):
            if type(given) is type(left):
                yield from _lost_fields(given, left, version)


def _hints_of(composite: Any) -> dict[str, Any]:
    try:
        return get_type_hints(composite, include_extras=True) if isinstance(composite, type) else {}
    except NameError:  # msgspec resolves these names itself
        return {}


def _is_struct(annotation: Any) -> bool:
    return isinstance(annotation, type) and issubclass(annotation, Struct)


def _older_type(annotation: Any, version: int, *, strict: bool) -> Any:
    """Return the type as of this version, without the fields that were added later.

    If `strict` is true, the type rejects unknown fields; otherwise it skips them.
    """
    newest_field_version = max(_versions_in(annotation), default=1)
    if newest_field_version <= version:
        return annotation
    origin: Any = get_origin(annotation)
    arguments = get_args(annotation)
    if origin is Annotated:
        annotated_type, *metadata = arguments
        return Annotated[(_older_type(annotated_type, version, strict=strict), *metadata)]
    if arguments:  # a union, or a generic type such as `list[Item]`
        older = tuple(_older_type(item, version, strict=strict) for item in arguments)
        if origin in {Union, UnionType}:
            return Union[older]  # noqa: UP007 - `|` takes no tuple
        return origin[older]
    if not _is_struct(annotation):
        raise MisuseError(f"{annotation.__name__}: make it a Struct, because it contains Since")
    return _older_struct(annotation, version, strict=strict)


def _older_struct(struct: type[Struct], version: int, *, strict: bool) -> type[Struct]:
    """Define a struct that is encoded like `struct`, but has only the fields of this version."""
    fields: list[Any] = []
    encoded_names: dict[str, str] = {}
    for field in fields_of(struct):
        if since_in(field.type) <= version:
            older_type = _older_type(field.type, version, strict=strict)
            default_if_any = _default_of(field)  # a tuple with one item or none
            fields.append((field.name, older_type, *default_if_any))
            encoded_names[field.name] = field.encode_name
    config = struct.__struct_config__
    return msgspec.defstruct(
        struct.__name__,
        fields,
        rename=encoded_names,
        kw_only=True,
        frozen=True,
        tag=config.tag,
        tag_field=config.tag_field,
        array_like=config.array_like,
        omit_defaults=config.omit_defaults,
        forbid_unknown_fields=strict and config.forbid_unknown_fields,
    )


def _default_of(field: FieldInfo) -> tuple[Any, ...]:
    if field.required:
        return ()
    if field.default is NODEFAULT:
        return (msgspec.field(default_factory=field.default_factory),)
    return (field.default,)


def loses(before: Any, after: Any) -> bool:
    """Whether decoding and encoding with this code has dropped any data.

    `before` and `after` are the plain dicts, lists and scalars before and after that round trip.
    Decoding skips unknown fields. A missing empty value does not count, because it is probably the
    default.
    """
    if before.__class__ is after.__class__ is dict:
        for key, value in before.items():
            is_lost = loses(value, after[key]) if key in after else bool(value)
            if is_lost:
                return True
        return False
    if before.__class__ is after.__class__ is list:
        dropped_items = before[len(after) :]
        return any(map(loses, before, after)) or any(dropped_items)
    return bool(before != after)

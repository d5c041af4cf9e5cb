"""What two releases of a class must agree on: the encodings of its calls and of its state.

An interface is a flat list of parts, each with the version that added it. So two can be compared
at any active version, without their classes. Nodes store it, so paths and checksums never change.
"""

from collections.abc import Iterator
from enum import Enum
from typing import Any, Final, NamedTuple, TypeAlias
from zlib import crc32

from msgspec import structs
from msgspec.inspect import (
    EnumType,
    LiteralType,
    Metadata,
    NamedTupleType,
    StructType,
    TupleType,
    UnionType,
)

from paxos.codec._decoders import type_info
from paxos.state_machine._calls.composite import own_machine
from paxos.state_machine._classes.application import StateMachine
from paxos.state_machine._classes.mode import why_not_classic
from paxos.state_machine._disk.machine import DiskStateMachine
from paxos.state_machine._inspection.checksums import attributes_in
from paxos.state_machine._inspection.logged_calls import commands_of
from paxos.state_machine._inspection.type_checksums import meanings_in
from paxos.state_machine._typed.effects import effect_attributes
from paxos.state_machine._typed.versions import since_in

_BOUNDS: Final = (
    "gt",
    "ge",
    "lt",
    "le",
    "multiple_of",
    "pattern",
    "min_length",
    "max_length",
    "tz",
)


class MemberKind(Enum):
    """The kinds of members of a class."""

    COMMAND = 0
    ATTRIBUTE = 1
    EFFECT = 2  # `Timers` or an `Outbox`
    MIGRATION = 3


class Aspect(Enum):
    """What a part says about its member."""

    ENCODING = 0
    BOUNDS = 1
    CHOICE = 2  # a value of an enum or a `Literal`
    MEANING = 3  # see `meanings_in`


class Part(NamedTuple):
    """One fact about a member, or about a type inside it."""

    kind: MemberKind
    member: str
    aspect: Aspect
    path: str
    since: int
    checksum: int = 0


Interface: TypeAlias = tuple[Part, ...]


class Edits(NamedTuple):
    """How the parts of two interfaces differ."""

    added: list[Part]
    removed: list[Part]
    changed: list[Part]


def interface_of(machine: StateMachine) -> Interface:
    """Describe the user's class. Only a class that can be classic has parts."""
    own = own_machine(machine)
    if why_not_classic(type(own)):
        return ()
    parts: list[Part] = []
    for method in commands_of(machine):
        parts += _member(MemberKind.COMMAND, method.name, method.since, method.arguments)
    for name, shape in attributes_in(machine).items():
        parts += _member(MemberKind.ATTRIBUTE, name, shape.since, shape.codec.annotation)
    for effect in effect_attributes(type(own)):
        jobs = None if effect.jobs is None else effect.jobs.codec.annotation
        parts += _member(MemberKind.EFFECT, effect.name, effect.since, jobs)
    if isinstance(own, DiskStateMachine):
        for version, script in enumerate(getattr(own, "migrations", ()), start=1):
            name = f"migration {version}"
            parts.append(
                Part(MemberKind.MIGRATION, name, Aspect.ENCODING, name, version, _hash(script))
            )
    return tuple(parts)


def edits_between(old: Interface, new: Interface, version: int) -> Edits:
    """Compare the parts that exist in this version."""
    before = _by_key(old, version)
    after = _by_key(new, version)
    common = [key for key in after if key in before]
    return Edits(
        added=[part for key, part in after.items() if key not in before],
        removed=[part for key, part in before.items() if key not in after],
        changed=[after[key] for key in common if after[key].checksum != before[key].checksum],
    )


def _by_key(interface: Interface, version: int) -> dict[object, Part]:
    return {
        (part.kind, part.aspect, part.path): part for part in interface if part.since <= version
    }


def _member(kind: MemberKind, name: str, since: int, annotation: object) -> Iterator[Part]:
    yield from _parts_at(Part(kind, name, Aspect.ENCODING, name, since), type_info(annotation))
    for path, checksum in meanings_in(name, annotation).items():
        yield Part(kind, name, Aspect.MEANING, path, since, checksum)


def _parts_at(place: Part, info: Any) -> Iterator[Part]:
    """Describe a type from `msgspec.inspect`, and the types inside it."""
    if isinstance(info, Metadata):
        yield from _parts_at(place, info.type)
        return
    yield place._replace(checksum=_hash(_encoding_of(info)))
    bounds = [getattr(info, name, None) for name in _BOUNDS]
    if any(bound is not None for bound in bounds):
        yield place._replace(aspect=Aspect.BOUNDS, checksum=_hash(bounds))
    for value in _choices_of(info):
        yield place._replace(aspect=Aspect.CHOICE, path=f"{place.path} = {value!a}")
    for step, since, inner in _inner_types(info):
        inner_place = place._replace(path=place.path + step, since=max(place.since, since))
        yield from _parts_at(inner_place, inner)


def _encoding_of(info: Any) -> str:
    if isinstance(info, UnionType):
        return "|".join(sorted(map(_encoding_of, info.types)))
    if not hasattr(info, "fields"):
        return type(info).__name__.removesuffix("Type").lower()
    layout = "array" if _is_array(info) else "record"
    if isinstance(info, StructType) and info.tag is not None:
        return f"{layout} {info.tag_field}={info.tag}"
    return layout


def _is_array(info: Any) -> bool:
    return isinstance(info, NamedTupleType) or (isinstance(info, StructType) and info.array_like)


def _choices_of(info: Any) -> list[object]:
    if isinstance(info, EnumType):
        return [member.value for member in info.cls]
    return list(info.values) if isinstance(info, LiteralType) else []


def _inner_types(info: Any) -> Iterator[tuple[str, int, Any]]:
    """Yield the step in the path, the version and the type of each direct part of a type."""
    versions: dict[str, int] = {}
    if isinstance(info, StructType):
        versions = {field.name: since_in(field.type) for field in structs.fields(info.cls)}
    for position, field in enumerate(getattr(info, "fields", ())):
        step = f"[{position}]" if _is_array(info) else f".{field.encode_name}"
        yield step, versions.get(field.name, 1), field.type
    for name in ("key", "value", "item"):
        if hasattr(info, f"{name}_type"):
            yield f"[{name}]", 1, getattr(info, f"{name}_type")
    if isinstance(info, TupleType):
        for position, item in enumerate(info.item_types):
            yield f"[{position}]", 1, item
    if isinstance(info, UnionType):
        for option in info.types:
            yield f"({_encoding_of(option)})", 1, option


def _hash(value: object) -> int:
    return crc32(ascii(value).encode())

"""The schema that the state stores about itself, and the rules for code that differs from it.

It lists all that any release has declared. So old code knows which fields it must keep, and new
code cannot take a renamed field for a new one.

This is a stored format: an encoded `Stored`, in the attribute `__schema__`. A *place* is a path
such as `orders[key].lines[]`, which is made of stored names. Class names play no role, except as
the tag of a struct, or in a union of composites without tags.
"""

import re
from annotationlib import type_repr
from collections.abc import Collection, Iterable, Sequence
from collections.abc import Set as AbstractSet
from typing import Any, Final, Literal, NamedTuple

from msgspec import UNSET, Struct, UnsetType, field, msgpack

from paxos.codec._decision import UNREADABLE
from paxos.codec._decoders import msgpack_decoder
from paxos.errors import MisuseError

type Limits = dict[str, dict[str, str]]
"""For each kind at a place, the arguments of its `msgspec.Meta` as text."""

SCHEMA: Final = msgpack.encode("__schema__")

_READ_BY: Final = {
    "int": {"int", "float"},
    "int choice": {"int choice", "int", "float"},
    "str choice": {"str choice", "str"},
}
"""The kinds that can read a stored kind, if there are several. A choice is an enum or a literal."""


class SchemaError(MisuseError):
    """The class does not fit the stored state."""


class StoredField(Struct, omit_defaults=True):
    """An attribute, or a field of a composite."""

    default: bytes | None = None
    """The first constant default that it had."""

    may_be_absent: bool = False
    """Whether a stored composite can lack it. Such a composite has that default."""


class StoredPlace(Struct, omit_defaults=True):
    """The values of an attribute, a field, a key or an item."""

    first_kinds: list[str]
    later_kinds: list[str] = field(default_factory=list[str])
    """What later releases have added to its union. After a rollback, the code lacks these."""

    members: dict[str, str] = field(default_factory=dict[str, str])
    """The name and the `repr` of each value of a choice."""

    key_formats: list[str] = field(default_factory=list[str])
    """For a key, a description of each way in which a release has encoded it."""

    @property
    def kinds(self) -> list[str]:
        """All that any release has declared."""
        return [*self.first_kinds, *self.later_kinds]


class StoredHandle(Struct):
    """An attribute that is a `Timers` or an `Outbox`."""

    kind: str
    name_in_force: str
    """The name of its timers or its queue. That is its stored name, unless it has had some under
    its own name before it entered the schema, because 0.12.0 ignored its `StoredAs`."""


class Stored(Struct):
    """The whole schema."""

    version: Literal[1] = 1
    places: dict[str, StoredPlace] = field(default_factory=dict[str, StoredPlace])

    composites: dict[str, dict[str, StoredField]] = field(
        default_factory=dict[str, dict[str, StoredField]], name="records"
    )
    """The fields at each place, in the order in which they were added. "" has the attributes."""

    recursions: dict[str, str] = field(default_factory=dict[str, str])
    """The places whose composites are described at another place."""

    reordered: list[str] = field(default_factory=list[str])
    """The places whose composites have had their fields in another order, too."""

    handles: dict[str, StoredHandle] | UnsetType = UNSET
    """By their stored names. Only format level 2 has them, because 0.12.0 would drop them."""

    limits: dict[str, Limits] | UnsetType = UNSET
    """By place. Only the schema of a single release has them, and that is never in the state."""


class Handle(NamedTuple):
    """A `Timers` or an `Outbox`, as this code declares it."""

    attribute: str
    stored_name: str
    kind: str
    annotation: Any


class _Lacked(NamedTuple):
    """A stored name that this code lacks without saying so."""

    owner: str
    name: str
    handle_kind: str = ""


class _Added(NamedTuple):
    """A name that only this code has."""

    owner: str
    name: str
    annotation: Any
    handle_kind: str = ""


_decode: Final = msgpack_decoder(Stored).decode


class Schema:
    """Adds the declarations of one class to a stored schema. A conflict raises `SchemaError`."""

    def __init__(self, encoded: bytes | None, machine: str, removed: AbstractSet[str]) -> None:
        self.stored = Stored() if encoded is None else decode_schema(encoded)
        self._machine = machine
        self._removed = removed
        self._lacked: list[_Lacked] = []
        self._added: list[_Added] = []

    def check_renames(self) -> None:
        """Raise `SchemaError` if the code may have renamed or moved a field."""
        if self._lacked and self._added:
            raise _possible_rename(self._lacked, self._added)

    def finish(self) -> bytes:
        """Return the extended schema."""
        return msgpack.encode(self.stored)

    def is_removed(self, place: str, owner: str, name: str, removed: AbstractSet[str]) -> bool:
        """Whether the class of a composite, or that of the machine, has declared a removal."""
        if name in removed or not {f"{owner}.{name}", f"{place}.{name}"}.isdisjoint(self._removed):
            return True
        attributes = [*self.stored.composites.get("", ()), *(self.stored.handles or ())]
        return name in self._removed and name not in attributes

    def declare_fields(
        self, place: str, owner: str, declared: list[tuple[str, Any]], removed: AbstractSet[str]
    ) -> tuple[dict[str, StoredField], set[str]]:
        """Return all fields at a place, and the names of those that its stored composites lack.

        `declared` has the stored name and the annotation of each field in this code.
        """
        names = [name for name, _ in declared]
        _check_distinct(owner, names)
        is_known = place in self.stored.composites
        fields = self.stored.composites.setdefault(place, {})
        for name in [name for name in fields if name not in names]:
            fields[name].may_be_absent = bool(place)  # the root keeps its attributes
            if not self.is_removed(place, owner, name, removed):
                self._lacked.append(_Lacked(owner, name))
        added = [name for name in names if name not in fields]
        for name in added:
            fields[name] = StoredField(may_be_absent=is_known and bool(place))
        is_reordered = names != [name for name in fields if name in names]
        if is_reordered and place and place not in self.stored.reordered:
            self.stored.reordered.append(place)
        if not is_known:
            return fields, set()
        self._added += [_Added(owner, name, hint) for name, hint in declared if name in added]
        return fields, set(added)

    def declare_handles(self, handles: Sequence[Handle]) -> dict[str, str]:
        """Return the name in force of each attribute that is in the schema. This adds none."""
        stored = self.stored.handles or {}
        owner = self._machine
        keys = {entry.name_in_force: key for key, entry in stored.items()}
        keys |= {key: key for key in stored}
        declared = [keys.get(handle.stored_name, handle.stored_name) for handle in handles]
        _check_distinct(owner, declared)
        names: dict[str, str] = {}
        for key, handle in zip(declared, handles, strict=True):
            if key in stored and stored[key].kind != handle.kind:
                raise SchemaError(
                    f"{owner}.{key} is stored as {stored[key].kind}, which is incompatible with "
                    f"{handle.kind}: restore the type, or use another name"
                )
            if key in stored:
                names[handle.attribute] = stored[key].name_in_force
            elif stored:  # otherwise, it may be as old as the state
                self._added.append(_Added(owner, handle.attribute, handle.annotation, handle.kind))
        for key, entry in stored.items():
            if key not in declared and self._removed.isdisjoint([key, entry.name_in_force]):
                self._lacked.append(_Lacked(owner, key, entry.kind))
        return names

    def declare_kinds(self, place: str, kinds: list[str]) -> None:
        """Add the members of a union, or a single type."""
        stored = self.stored.places.setdefault(place, StoredPlace(kinds))
        known = stored.kinds
        added = [kind for kind in kinds if kind not in known]
        needed = known if added else stored.first_kinds
        for kind in needed:
            is_removed = kind.partition(" named ")[2] in self._removed
            if not can_read(kinds, kind) and not is_removed:
                raise SchemaError(
                    f"{self._machine}.{place} is stored as {_either(known)}, which is "
                    f"incompatible with {_either(kinds)}: restore the type. To change it, add "
                    "a field with another name, and copy the data in a command"
                )
        stored.later_kinds += added

    def declare_members(
        self, place: str, members: dict[str, str], removed: AbstractSet[str]
    ) -> set[str]:
        """Add the values of the enums and literals at a place. Return those that this code lacks.

        Each value is given as its `repr`. One that is declared as removed is not returned.
        """
        stored = self.stored.places[place].members
        where = f"{self._machine}.{place}"
        for name, value in members.items():
            if stored.get(name, value) != value:
                raise SchemaError(
                    f"{where} stores {name} as {stored[name]}, but this code has {value}: "
                    f"write `{name} = {stored[name]}`"
                )
        _check_numbers(where, stored, members)
        values = set(members.values())
        added = values.difference(stored.values())
        gone = {stored[name] for name in stored.keys() & {*removed, *self._removed}}
        lacked = {name: it for name, it in stored.items() if it not in values and it not in gone}
        if added and lacked:
            name, value = next(iter(lacked.items()))
            raise SchemaError(
                f"{where} may hold {value}, which this code lacks, and {min(added)} is new: "
                f'restore the value, or add `__paxos_removed__ = ("{name}",)` to {self._machine}'
            )
        stored.update(members)
        return set(lacked.values())

    def declare_key_format(self, place: str, key_format: str) -> bool:
        """Return whether all releases have encoded the keys at a place in this way."""
        formats = self.stored.places[place].key_formats
        if key_format not in formats:
            formats.append(key_format)
        return len(formats) == 1


def decode_schema(encoded: bytes) -> Stored:
    """Decode a schema. Raises `SchemaError` if it has a later format."""
    try:
        stored: Stored = _decode(encoded)
    except UNREADABLE as error:
        raise SchemaError(f"cannot read the stored schema ({error}): upgrade paxos") from error
    return stored


def can_read(kinds: Iterable[str], stored_kind: str) -> bool:
    """Whether a union of these kinds can read a value of that one."""
    return not _READ_BY.get(stored_kind, {stored_kind}).isdisjoint(kinds)


def check_former_handles(
    owner: str, handles: Sequence[Handle], former: Collection[str], removed: AbstractSet[str]
) -> None:
    """Like `check_renames`, before the schema has handles. `former` has their old names."""
    present = {name for handle in handles for name in (handle.attribute, handle.stored_name)}
    lacked = [name for name in former if name not in present and name not in removed]
    for handle in handles:
        if lacked and handle.attribute not in former and handle.stored_name not in former:
            added = _Added(owner, handle.attribute, handle.annotation)
            raise _possible_rename([_Lacked(owner, lacked[0])], [added])


def _possible_rename(all_lacked: list[_Lacked], all_added: list[_Added]) -> SchemaError:
    def may_be_one(old: _Lacked, new: _Added) -> bool:
        return old.owner == new.owner and old.handle_kind == new.handle_kind

    pairs = [(old, new) for old in all_lacked for new in all_added]
    old, new = max(pairs, key=lambda pair: may_be_one(*pair))
    hint = source_of(new.annotation)
    mark = f'StoredAs("{old.name}")'
    if not may_be_one(old, new):
        choice = "If the old data may go"
    elif "StoredAs(" in hint:
        choice = f"If it is a rename, change its mark to `{mark}`. Else"
    else:
        choice = f"If it is a rename, write `{new.name}: Annotated[{hint}, {mark}]`. Else"
    return SchemaError(
        f"the state has {old.owner}.{old.name}, which this code lacks, and {new.owner}.{new.name} "
        f'is new. {choice}, add `__paxos_removed__ = ("{old.name}",)` to {old.owner}'
    )


def _check_distinct(owner: str, names: list[str]) -> None:
    repeated = [name for name in names if names.count(name) > 1]
    if repeated:
        raise SchemaError(f"{owner} stores two fields as {repeated[0]!r}: change a StoredAs")


def _check_numbers(where: str, stored: dict[str, str], members: dict[str, str]) -> None:
    """Refuse a new enum member with the number of a former one, as `auto()` may give it."""
    for name, value in members.items():
        if name in stored or name == value or not value.lstrip("-").isdigit():
            continue  # the name of a literal is its value
        former = [old for old, it in stored.items() if it == value != old]
        if former and members.keys().isdisjoint(former):
            raise SchemaError(
                f"{where} stores {former[-1]} as {value}, which would be read as {name}. If it is "
                f"a rename, add `{former[-1]} = {name}` below it, for one release. Else, give "
                f"{name} an unused value"
            )


def source_of(annotation: Any) -> str:
    """Format a type as it is usually written, without the names of modules."""
    return re.sub(r"[\w<>]+\.(?=[\w<])", "", type_repr(annotation))


def _either(kinds: Iterable[str]) -> str:
    return " | ".join(kinds)

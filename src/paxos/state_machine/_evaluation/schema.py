"""The schema that the state stores about itself, and the rules for code that differs from it.

It lists all that any release has declared. So old code knows which fields it must keep, and new
code cannot take a renamed field for a new one.

This is a stored format: an encoded `Stored`, in the attribute `__schema__`. A *place* is a path
such as `orders[key].lines[]`, which is made of stored names. Class names play no role, except as
the tag of a struct, or in a union of records without tags.
"""

import re
from annotationlib import type_repr
from collections.abc import Iterable
from collections.abc import Set as AbstractSet
from typing import Any, Final, Literal

from msgspec import Struct, field, msgpack

from paxos.codec._decision import UNREADABLE
from paxos.codec._decoders import msgpack_decoder
from paxos.errors import MisuseError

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
    """An attribute, or a field of a record."""

    default: bytes | None = None
    """The first constant default that it had."""

    may_be_absent: bool = False
    """Whether a stored record can lack it. Such a record has that default."""


class StoredPlace(Struct, omit_defaults=True):
    """The values of an attribute, a field, a key or an item."""

    first_kinds: list[str]
    later_kinds: list[str] = field(default_factory=list[str])
    """What later releases have added to its union. After a rollback, the code lacks these."""

    members: dict[str, str] = field(default_factory=dict[str, str])
    """The name and the `repr` of each value of a choice."""

    key_formats: list[str] = field(default_factory=list[str])
    """For a key, a description of each way in which a release has encoded it."""


class Stored(Struct):
    """The whole schema."""

    version: Literal[1] = 1
    places: dict[str, StoredPlace] = field(default_factory=dict[str, StoredPlace])

    records: dict[str, dict[str, StoredField]] = field(
        default_factory=dict[str, dict[str, StoredField]]
    )
    """The fields at each place, in the order in which they were added. "" has the attributes."""

    recursions: dict[str, str] = field(default_factory=dict[str, str])
    """The places whose records are described at another place."""

    reordered: list[str] = field(default_factory=list[str])
    """The places whose records have had their fields in another order, too."""


_decode: Final = msgpack_decoder(Stored).decode


class Schema:
    """Adds the declarations of one class to a stored schema. A conflict raises `SchemaError`."""

    def __init__(self, encoded: bytes | None, machine: str, removed: AbstractSet[str]) -> None:
        try:
            self.stored = Stored() if encoded is None else _decode(encoded)
        except UNREADABLE as error:
            raise SchemaError(f"cannot read the stored schema ({error}): upgrade paxos") from error
        self._machine = machine
        self._removed = removed
        self._lacked: list[tuple[str, str]] = []
        """The class and the name of each stored field that this code lacks without saying so."""

        self._added: list[tuple[str, str, str]] = []
        """The class, the name and the type of each new field."""

    def check_renames(self) -> None:
        """Raise `SchemaError` if the code may have renamed or moved a field."""
        if self._lacked and self._added:
            owners = {owner for owner, _, _ in self._added}
            owner, old = min(self._lacked, key=lambda lacked: lacked[0] not in owners)
            new_owner, new, hint = min(self._added, key=lambda added: added[0] != owner)
            rename = (
                f'If it is a rename, write `{new}: Annotated[{hint}, StoredAs("{old}")]`. Else, '
            )
            if "StoredAs(" in hint:
                rename = f'If it is a rename, change its mark to `StoredAs("{old}")`. Else, '
            raise SchemaError(
                f"the state has {owner}.{old}, which this code lacks, and {new_owner}.{new} is "
                f"new. {rename if owner == new_owner else 'If the old data may go, '}"
                f'add `__paxos_removed__ = ("{old}",)` to {owner}'
            )

    def finish(self) -> bytes:
        """Return the extended schema."""
        return msgpack.encode(self.stored)

    def is_removed(self, place: str, owner: str, name: str, removed: AbstractSet[str]) -> bool:
        """Whether the class of a record, or that of the machine, has declared a removal."""
        if name in removed or not {f"{owner}.{name}", f"{place}.{name}"}.isdisjoint(self._removed):
            return True
        return name in self._removed and name not in self.stored.records.get("", ())

    def declare_fields(
        self, place: str, owner: str, declared: list[tuple[str, Any]], removed: AbstractSet[str]
    ) -> tuple[dict[str, StoredField], set[str]]:
        """Return all fields at a place, and the names of those that its stored records lack.

        `declared` has the stored name and the annotation of each field in this code.
        """
        names = [name for name, _ in declared]
        repeated = [name for name in names if names.count(name) > 1]
        if repeated:
            raise SchemaError(f"{owner} stores two fields as {repeated[0]!r}: change a StoredAs")
        is_known = place in self.stored.records
        fields = self.stored.records.setdefault(place, {})
        for name in [name for name in fields if name not in names]:
            fields[name].may_be_absent = bool(place)  # the root keeps its attributes
            if not self.is_removed(place, owner, name, removed):
                self._lacked.append((owner, name))
        added = [name for name in names if name not in fields]
        for name in added:
            fields[name] = StoredField(may_be_absent=is_known and bool(place))
        is_reordered = names != [name for name in fields if name in names]
        if is_reordered and place and place not in self.stored.reordered:
            self.stored.reordered.append(place)
        if not is_known:
            return fields, set()
        self._added += [(owner, name, _source_of(hint)) for name, hint in declared if name in added]
        return fields, set(added)

    def declare_kinds(self, place: str, kinds: list[str]) -> None:
        """Add the members of a union, or a single type."""
        stored = self.stored.places.setdefault(place, StoredPlace(kinds))
        known = [*stored.first_kinds, *stored.later_kinds]
        added = [kind for kind in kinds if kind not in known]
        needed = known if added else stored.first_kinds
        for kind in needed:
            is_removed = kind.partition(" named ")[2] in self._removed
            if _READ_BY.get(kind, {kind}).isdisjoint(kinds) and not is_removed:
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
        for name, value in lacked.items() if added else ():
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


def _source_of(annotation: Any) -> str:
    """Format a type as it is usually written, without the names of modules."""
    return re.sub(r"[\w<>]+\.(?=[\w<])", "", type_repr(annotation))


def _either(kinds: Iterable[str]) -> str:
    return " | ".join(kinds)

"""Compares two schemas: what one release may have written that the other cannot read."""

from collections.abc import Iterator
from decimal import Decimal
from typing import NamedTuple

from msgspec import NODEFAULT, UNSET

from paxos.state_machine._evaluation.composites import CompositeShape
from paxos.state_machine._evaluation.layout import Layout
from paxos.state_machine._evaluation.schema import (
    Stored,
    StoredField,
    StoredPlace,
    can_read,
    decode_schema,
)
from paxos.state_machine._tree.nodes import NIL


class Gap(NamedTuple):
    """Something that may be stored, and that a release cannot read."""

    place: str
    contents: str
    """Such as "a value of type float"."""


def release_schema(own: Layout) -> Stored:
    """Describe one release, given its layout for an empty state.

    Unlike in a stored schema, a field has a default whenever the release can do without it.
    """
    names = {handle.attribute: handle.stored_name for handle in own.handles}
    stored = decode_schema(own.schema_with_handles(names))
    stored.limits = own.limits
    shapes = [part for shape, _ in own.attributes.values() for part in shape.reachable()]
    for composite in [shape for shape in shapes if isinstance(shape, CompositeShape)]:
        for field, entry in zip(
            composite.fields, stored.composites[composite.place].values(), strict=False
        ):
            if entry.default is None and field.declared.default is not NODEFAULT:
                entry.default = NIL
                entry.may_be_absent = True
    return stored


def doubtful_attributes(layout: Layout, own: Layout) -> list[str]:
    """Return the attributes in which other releases may have stored what this one cannot read."""
    places = [gap.place for gap in gaps_between(layout.declared, release_schema(own))]
    return [
        name
        for name, (shape, _) in layout.attributes.items()
        if any(place.startswith(shape.place.partition("(")[0]) for place in places)
    ]


def gaps_between(writer: Stored, reader: Stored) -> list[Gap]:
    """`reader` describes one release. `writer` may describe all that have run."""
    gaps: list[Gap] = []
    for place, written in writer.places.items():
        if place in reader.places:
            gaps += [Gap(place, each) for each in _unknown_values(written, reader.places[place])]
    for place, fields in writer.composites.items():
        if place and place in reader.composites:
            gaps += _gaps_in_composite(place, fields, reader.composites[place])
    return [*gaps, *_looser_limits(writer, reader)]


def _looser_limits(writer: Stored, reader: Stored) -> Iterator[Gap]:
    if writer.limits is UNSET or reader.limits is UNSET:
        return
    for place in sorted(reader.limits.keys() & writer.places.keys()):
        for kind in writer.places[place].kinds:
            written = writer.limits.get(place, {}).get(kind, {})
            for name, limit in reader.limits[place].get(kind, {}).items():
                if not any(_implies(*own, name, limit) for own in written.items()):
                    yield Gap(place, f"a value that fails {name}={limit}")


def _implies(name: str, limit: str, other_name: str, other: str) -> bool:
    """Whether each value that meets the first constraint also meets the other."""
    names = {name, other_name}
    admits_limit = (name, other_name) in {("ge", "gt"), ("le", "lt")}
    if admits_limit and Decimal(limit) == Decimal(other):
        return False
    if names <= {"gt", "ge"} or names == {"min_length"}:
        return Decimal(limit) >= Decimal(other)
    if names <= {"lt", "le"} or names == {"max_length"}:
        return Decimal(limit) <= Decimal(other)
    return (name, limit) == (other_name, other)


def _unknown_values(written: StoredPlace, read: StoredPlace) -> Iterator[str]:
    for kind in written.kinds:
        if not can_read(read.kinds, kind):
            yield "None" if kind == "None" else f"a value of type {kind}"
    known = set(read.members.values())
    for value in written.members.values():
        if known and value not in known:
            yield f"the value {value}"


def _gaps_in_composite(
    place: str, written: dict[str, StoredField], read: dict[str, StoredField]
) -> Iterator[Gap]:
    for name, field in read.items():
        is_dropped = name not in written or written[name].may_be_absent
        is_omitted_by_both = name in written and field.may_be_absent
        if is_dropped and field.default is None and not is_omitted_by_both:
            yield Gap(place, f"a record without {name}")
    for name in written:
        if ".keys()" in place and name not in read:
            yield Gap(place, f"keys that differ only in {name}")

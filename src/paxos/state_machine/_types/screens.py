"""A quick test of whether a value has exactly its declared classes, within their constraints.

Each step handles one field of all items, so that its loop runs in C.
"""

from collections.abc import Callable, Container, Iterable
from datetime import UTC, time
from itertools import chain
from operator import attrgetter, itemgetter, methodcaller
from typing import Any, Final, cast

from msgspec import ValidationError

from paxos.codec._decoders import convert
from paxos.state_machine._types.descriptions import (
    ChoiceType,
    CollectionType,
    CompositeType,
    ContainerType,
    MappingType,
    ScalarType,
    TupleType,
    Type,
    UnionType,
)

type _Test = Callable[[Any, list[Any]], bool]

_MAX_WHOLE_FLOAT: Final = 1 << 53
_PLAIN_FORMS: Final = frozenset({"nil", "bool", "int", "float", "str", "bytes"})
_WITHOUT_OFFSET: Final = frozenset({None, UTC})
_zone_of: Final = attrgetter("tzinfo")
_values_of: Final = methodcaller("values")


def is_datetime(declared: Type) -> bool:
    """Whether this type is `datetime`."""
    return isinstance(declared, ScalarType) and declared.cls.__name__ == "datetime"


class Screen:
    """Looks at some parts of a type. A datetime or a time passes only if it is naive or in UTC."""

    def __init__(self, root: Type, relevant: Container[Type]) -> None:
        self._root = root
        self._relevant = relevant
        self._columns = {each: self._columns_of(each) for each in root.composites}
        self._plain_classes = {each: _plain_classes_of(each) for each in root.reachable}
        self._tests: dict[type, _Test] = {
            ScalarType: _are_scalars,
            ChoiceType: _are_choices,
            CollectionType: self._are_collections,
            MappingType: self._are_mappings,
            TupleType: self._are_tuples,
            CompositeType: self._are_composites,
            UnionType: self._are_members,
        }

    def _columns_of(self, declared: CompositeType) -> list[tuple[Callable[[Any], Any], Type]]:
        getter: Any = itemgetter if declared.cls is dict else attrgetter
        fields = [field for field in declared.fields if field.type in self._relevant]
        return [(getter(field.declared.name), field.type) for field in fields]

    def passes(self, value: object) -> bool:
        """Whether msgspec alone stores these parts of a value as they are. It must be finite."""
        try:
            return self._all_pass(self._root, [value])
        except AttributeError, LookupError, RecursionError, TypeError, ValidationError:
            # A field is absent, the value is deep, a zone is unhashable, or a constraint fails.
            return False

    def _all_pass(self, declared: Type, found: Iterable[Any]) -> bool:
        if declared not in self._relevant:
            return True
        values = list(found)
        if values and not self._tests.get(type(declared), _are_instances)(declared, values):
            return False
        return not declared.constraints or _are_within_limits(declared, values)

    def _are_plain(self, declared: Type, found: Iterable[Any]) -> bool:
        """Whether their classes alone let these values pass. This is the usual, and quick, case."""
        classes = self._plain_classes[declared]
        return bool(classes) and classes.issuperset(map(type, found))

    def _are_collections(self, declared: CollectionType, values: list[Any]) -> bool:
        if not _are_instances(declared, values):
            return False
        if self._are_plain(declared.item, chain.from_iterable(values)):
            return True
        return self._all_pass(declared.item, chain.from_iterable(values))

    def _are_mappings(self, declared: MappingType, values: list[Any]) -> bool:
        if not _are_instances(declared, values):
            return False
        if not self._all_pass(declared.parts[0], chain.from_iterable(values)):
            return False
        return self._all_pass(declared.item, chain.from_iterable(map(_values_of, values)))

    def _are_tuples(self, declared: TupleType, values: list[Any]) -> bool:
        if not _are_instances(declared, values) or set(map(len, values)) != {len(declared.parts)}:
            return False
        return all(map(self._all_pass, declared.parts, zip(*values, strict=True)))

    def _are_composites(self, declared: CompositeType, values: list[Any]) -> bool:
        if not _are_instances(declared, values):
            return False
        is_dict = declared.cls is dict
        if is_dict and set(map(len, values)) != {len(declared.fields)}:
            return False
        for getter, part in self._columns[declared]:
            if self._are_plain(part, map(getter, values)):
                continue
            if not self._all_pass(part, map(getter, values)):
                return False
        return True

    def _are_members(self, declared: UnionType, values: list[Any]) -> bool:
        classes = set(map(type, values))
        for cls in classes:
            members = (it for it in declared.members if it.cls is cls or it.cls is object)
            member = next(members, None)
            own = values if len(classes) == 1 else (it for it in values if type(it) is cls)
            if member is None or not self._all_pass(member, own):
                return False
        return True


def _plain_classes_of(declared: Type) -> frozenset[type]:
    """Return the classes all of whose instances pass as this type."""
    classes: set[type] = set()
    for member in declared.members:
        is_enum = isinstance(member, ChoiceType) and member.is_enum
        if (is_enum or member.form in _PLAIN_FORMS) and not member.constraints:
            classes.add(member.cls)
    return frozenset(classes)


def _are_instances(declared: Type, values: list[Any]) -> bool:
    return set(map(type, values)) == {declared.cls}


def _are_within_limits(declared: Type, values: list[Any]) -> bool:
    if isinstance(declared, ContainerType):
        least, greatest = declared.lengths
        lengths = set(map(len, values))
        return all(least <= it and (greatest is None or it <= greatest) for it in lengths)
    if isinstance(declared, ScalarType):
        convert(values, cast("Any", list)[declared.annotation])
    return True


def _are_scalars(declared: ScalarType, values: list[Any]) -> bool:
    classes = set(map(type, values))
    if classes == {declared.cls}:
        has_zone = is_datetime(declared) or declared.cls is time
        return not has_zone or _WITHOUT_OFFSET.issuperset(map(_zone_of, values))
    are_numbers = declared.cls is float and classes <= {int, float}
    numbers: list[float] = values
    return are_numbers and all(map(float(_MAX_WHOLE_FLOAT).__ge__, map(abs, numbers)))


def _are_choices(declared: ChoiceType, values: list[Any]) -> bool:
    if not _are_instances(declared, values):
        return False
    return declared.is_enum or set(values).issubset(declared.choices)

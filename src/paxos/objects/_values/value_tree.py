"""An encoded value as a tree, in which the fields that its type lacks are set apart."""

from collections import deque
from collections.abc import Hashable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import batched
from typing import Any, Final, cast

from msgspec import UNSET

from paxos.state_machine._types import encoded
from paxos.state_machine._types.cached import cached_property
from paxos.state_machine._types.descriptions import (
    AnyType,
    CompositeType,
    Field,
    MappingType,
    Names,
    Type,
    UnionType,
    describe,
)
from paxos.state_machine._types.encoded import Slot
from paxos.state_machine._types.equality import Fields, fields_of
from paxos.state_machine._types.layouts import parts_of, rewritten, type_of
from paxos.state_machine._types.models import dump_model, encode_part, is_model_class, is_root_model
from paxos.state_machine._types.writing import Writer

_WRITER: Final = Writer(encode_part, None)


@dataclass(eq=False)
class ValueNode:
    """A composite, a collection or a scalar within an encoded value."""

    data: bytes
    type: Type | None = None
    """None for a scalar, and for anything that is declared as `Any`."""

    value: object = None
    """The Python object that `data` encodes, if it is known."""

    children: dict[Hashable, ValueNode] = field(default_factory=dict[Hashable, "ValueNode"])
    """A composite's known fields by slot, the values of a dict by the `known` of their keys, or
    the items of any other collection by index.
    """

    keys: dict[Hashable, ValueNode] = field(default_factory=dict[Hashable, "ValueNode"])
    """The keys of a dict."""

    unknown: dict[Slot, bytes] = field(default_factory=dict[Slot, bytes])
    """The fields of a composite that its type lacks."""

    omitted: list[Slot] = field(default_factory=list[Slot])
    """The fields of a composite that `data` lacks. `children` has their defaults."""

    @property
    def is_untyped(self) -> bool:
        """Whether this is a map or array that is declared as `Any`, or as `dict[str, Any]`."""
        if isinstance(self.type, MappingType):
            key_type, item_type = self.type.parts
            has_plain_keys = key_type.form in {"str", "any"}
            return has_plain_keys and isinstance(item_type, AnyType)
        return self.type is None and (encoded.is_map(self.data) or encoded.is_array(self.data))

    @cached_property
    def cls(self) -> object:
        """The class of a composite, or None."""
        return self.type.composite.cls if isinstance(self.type, CompositeType) else None

    @cached_property
    def known(self) -> Hashable:
        """Equal for nodes that differ only in unknown fields."""
        if self.type is None:
            return self.data
        if self.type.cls in (set, frozenset):
            return frozenset(child.known for child in self.children.values())
        children = frozenset((place, child.known) for place, child in self.children.items())
        return self.cls, children

    def walk(self) -> Iterator[ValueNode]:
        """Yield this node and all composites and collections in it."""
        nodes: list[ValueNode] = [self]
        for node in nodes:  # grows during the loop
            if node.type is not None:
                yield node
                nodes += node.children.values()
                nodes += node.keys.values()


def parse(declared: Type, data: bytes, value: Any = None) -> ValueNode:
    """Return the tree of a valid encoded value, and link its nodes to the objects in `value`."""
    if declared.in_model:  # its unions have no labels, but the value knows its class
        declared = next((it for it in declared.members if it.cls is type(value)), declared)
    while is_root_model(value):
        value = value.root
    actual = type_of(data, declared, Names.STORED)
    node = ValueNode(data, actual, None if isinstance(actual, UnionType) else value)
    if isinstance(actual, CompositeType):
        _parse_fields(node, actual)
    elif isinstance(actual, UnionType):  # like a dict from its label to the value
        _parse_entries(node, actual, dict.fromkeys(actual.labels.values(), value))
    elif isinstance(actual, MappingType):
        given = fields_of(value) or {}
        _parse_entries(node, actual, {encode_part(key): item for key, item in given.items()})
    elif actual is not None:
        _parse_items(node, actual)
    return node


def infer_type(value: object) -> Type:
    """Return the type of a composite, or of a collection whose items may be anything."""
    if isinstance(value, dict):  # such as a subclass
        return describe(dict)
    try:
        return describe(type(value))
    except NameError, TypeError:  # msgspec can encode it nevertheless
        return describe(dict)


def matches_some_reading(wanted: ValueNode, first: ValueNode, second: ValueNode) -> bool:
    """Whether a stored value may have been decoded as `wanted`, given two other decodings of it.

    They differ where the value lacks a field whose default is new each time, such as a UUID.
    """
    if first.type is None or first.known == second.known:
        return wanted.known == first.known
    if wanted.cls != first.cls or wanted.children.keys() != first.children.keys():
        return False
    for place, child in first.children.items():
        other = second.children.get(place, child)
        is_generated = place in first.omitted and child.known != other.known
        if not is_generated and not matches_some_reading(wanted.children[place], child, other):
            return False
    return True


def _parse_fields(node: ValueNode, declared: CompositeType) -> None:
    slots = encoded.slots_of(node.data)
    values = _field_values(node.value)
    for tag in declared.composite.encoded_tag.keys() & slots.keys():
        node.children[tag] = ValueNode(slots.pop(tag))
    for slot, each in declared.slots[Names.STORED].items():
        value = values.get(each.declared.name, UNSET)
        is_excluded = declared.composite.is_model and each.declared.is_optional
        if slot in slots:
            node.children[slot] = parse(each.type, slots.pop(slot), value)
        elif value is not UNSET and not is_excluded:  # a default: omitted, or newer than the data
            node.children[slot] = parse(each.type, _encode_default(node.value, each, value))
            node.omitted.append(slot)
    node.unknown = slots


def _encode_default(owner: object, declared: Field, value: object) -> bytes:
    try:
        data = _WRITER.write(value, declared.type)
    except ValueError:  # such as an array, which only the serializer of its field can convert
        if not is_model_class(type(owner)):
            raise
        data = encode_part(dump_model(owner).get(declared.declared.name))
    return rewritten(data, declared.type, Names.OWN, Names.STORED)


def _field_values(composite: Any) -> Fields:
    """Return the fields of a composite by name, or nothing if its Python object is not known."""
    if hasattr(composite, "_asdict"):  # a named tuple
        return dict(composite._asdict())
    return fields_of(composite) or {}


def _parse_entries(node: ValueNode, declared: Type, values: Mapping[bytes, object]) -> None:
    pairs = batched(parts_of(node.data, declared), 2, strict=True)
    for (key_data, key_type), (data, item_type) in pairs:
        key = parse(key_type, key_data)
        node.keys[key.known] = key
        node.children[key.known] = parse(item_type, data, values.get(key_data))


def _parse_items(node: ValueNode, declared: Type) -> None:
    values: Sequence[object] = ()
    if isinstance(node.value, list | tuple | deque):  # a set's order differs from that of its data
        values = cast("Sequence[object]", node.value)
    for index, (data, item_type) in enumerate(parts_of(node.data, declared)):
        value = values[index] if index < len(values) else None
        node.children[index] = parse(item_type, data, value)

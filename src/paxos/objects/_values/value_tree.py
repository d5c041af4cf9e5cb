"""An encoded value as a tree, in which the fields that its type lacks are set apart."""

from collections import deque
from collections.abc import Hashable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import chain, repeat
from typing import Any, cast

from msgspec import UNSET, inspect

from paxos.codec._decoders import type_info
from paxos.state_machine._types import encoded
from paxos.state_machine._types.cached import cached_property
from paxos.state_machine._types.encoded import Record, Slot
from paxos.state_machine._types.equality import Fields, fields_of
from paxos.state_machine._types.layouts import LayoutBuilder, stored_fields
from paxos.state_machine._types.models import as_record, dump_model, encode_part, is_model_class


@dataclass(eq=False)
class ValueNode:
    """A record, a collection or a scalar within an encoded value."""

    data: bytes
    type: inspect.Type | None = None
    """None for a scalar, and for anything that is declared as `Any`."""

    value: object = None
    """The Python object that `data` encodes, if it is known."""

    children: dict[Hashable, ValueNode] = field(default_factory=dict[Hashable, "ValueNode"])
    """The known fields of a record by slot, the values of a dict by the `known` of their keys, or
    the items of any other collection by index.
    """

    keys: dict[Hashable, ValueNode] = field(default_factory=dict[Hashable, "ValueNode"])
    """The keys of a dict."""

    unknown: dict[Slot, bytes] = field(default_factory=dict[Slot, bytes])
    """The fields of a record that its type lacks."""

    omitted: list[Slot] = field(default_factory=list[Slot])
    """The fields of a record that `data` lacks. `children` has their defaults."""

    @property
    def is_untyped(self) -> bool:
        """Whether this is a map or array that is declared as `Any`, or as `dict[str, Any]`."""
        if isinstance(self.type, inspect.DictType):
            has_plain_keys = isinstance(self.type.key_type, inspect.StrType | inspect.AnyType)
            return has_plain_keys and isinstance(self.type.value_type, inspect.AnyType)
        return self.type is None and (encoded.is_map(self.data) or encoded.is_array(self.data))

    @cached_property
    def cls(self) -> object:
        """The class of a record, or None."""
        return self.type.cls if isinstance(self.type, Record) else None

    @cached_property
    def known(self) -> Hashable:
        """Equal for nodes that differ only in unknown fields."""
        if self.type is None:
            return self.data
        if isinstance(self.type, inspect.SetType | inspect.FrozenSetType):
            return frozenset(child.known for child in self.children.values())
        children = frozenset((place, child.known) for place, child in self.children.items())
        return self.cls, children

    def walk(self) -> Iterator[ValueNode]:
        """Yield this node and all records and collections in it."""
        nodes: list[ValueNode] = [self]
        for node in nodes:  # grows during the loop
            if node.type is not None:
                yield node
                nodes += node.children.values()
                nodes += node.keys.values()


def parse(declared: inspect.Type, data: bytes, value: object = None) -> ValueNode:
    """Return the tree of a valid encoded value, and link its nodes to the objects in `value`."""
    declared, value = as_record(declared, value)
    actual = encoded.type_of(data, declared)
    node = ValueNode(data, actual, value)
    if isinstance(actual, Record):
        _parse_record(node, actual)
    elif isinstance(actual, inspect.DictType):
        _parse_dict(node, actual)
    elif isinstance(actual, inspect.TupleType):
        surplus = repeat(inspect.AnyType())  # nothing validates a record that is declared as `Any`
        _parse_items(node, chain(actual.item_types, surplus))
    elif isinstance(actual, inspect.CollectionType):
        _parse_items(node, repeat(actual.item_type))
    return node


def infer_type(value: object) -> inspect.Type:
    """Return the type of a record, or of a collection whose items may be anything."""
    cls = type(value)
    if issubclass(cls, dict):  # msgspec does not know subclasses such as `defaultdict`
        return type_info(dict)
    if issubclass(cls, deque):
        return type_info(list)
    try:
        return type_info(cls)
    except NameError, TypeError, NotImplementedError:  # msgspec can encode it nevertheless
        return type_info(dict)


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


def _parse_record(node: ValueNode, record: Record) -> None:
    slots = encoded.slots_of(node.data)
    values = _field_values(node.value)
    tag = encoded.tag_slot(record)
    if tag is not None and tag in slots:
        node.children[tag] = ValueNode(slots.pop(tag))
    for slot, declared in stored_fields(record).items():
        field_value = values.get(declared.name, UNSET)
        if slot in slots:
            node.children[slot] = parse(declared.type, slots.pop(slot), field_value)
        elif field_value is not UNSET:  # a default, which was omitted or is newer than the data
            data = _encode_field(node.value, declared.name, field_value)
            if encoded.is_map(data) or encoded.is_array(data):
                data = LayoutBuilder().of_type(declared.type).renamed(data, is_stored=False)
            node.children[slot] = parse(declared.type, data)
            node.omitted.append(slot)
    node.unknown = slots


def _encode_field(record: object, name: str, value: object) -> bytes:
    try:
        return encode_part(value)
    except ValueError:  # such as an array, which only the serializer of its field can convert
        if not is_model_class(type(record)):
            raise
        return encode_part(dump_model(record).get(name))


def _field_values(record: Any) -> Fields:
    """Return the fields of a record by name, or nothing if its Python object is not known."""
    if hasattr(record, "_asdict"):  # a named tuple
        return dict(record._asdict())
    return fields_of(record) or {}


def _parse_dict(node: ValueNode, declared: inspect.DictType) -> None:
    given = fields_of(node.value) or {}
    values = {encode_part(key): value for key, value in given.items()}
    for key_data, data in encoded.entries_of(node.data):
        key = parse(declared.key_type, key_data)
        node.keys[key.known] = key
        node.children[key.known] = parse(declared.value_type, data, values.get(key_data))


def _parse_items(node: ValueNode, types: Iterator[inspect.Type]) -> None:
    values: Sequence[object] = ()
    if isinstance(node.value, list | tuple | deque):  # a set's order differs from that of its data
        values = cast("Sequence[object]", node.value)
    for index, data in enumerate(encoded.items_of(node.data)):
        value = values[index] if index < len(values) else None
        node.children[index] = parse(next(types), data, value)

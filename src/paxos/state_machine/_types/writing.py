"""Encodes the parts of a value that msgspec alone would get wrong, by their declared types."""

from collections import OrderedDict, deque
from collections.abc import Callable, Container, Iterable, Mapping
from datetime import datetime, timedelta
from decimal import Decimal
from enum import Enum
from types import NoneType
from typing import Any, Final, cast

from msgspec import UNSET

from paxos.state_machine._types import encoded
from paxos.state_machine._types.builtin_types import as_builtin_number, is_text_class
from paxos.state_machine._types.composites import Composite, composite_of
from paxos.state_machine._types.descriptions import (
    ANY,
    MEMBER,
    ChoiceType,
    CompositeType,
    MappingType,
    TextType,
    Type,
    UnionType,
)
from paxos.state_machine._types.equality import Fields, canonical, fields_of, is_same_number
from paxos.state_machine._types.models import dump_model, is_model_class, is_root_model, is_unset
from paxos.state_machine._types.screens import Screen, is_datetime

type Encode = Callable[[Any], bytes]

_SEQUENCES: Final = (list, tuple, deque)
_MINUTE: Final = timedelta(minutes=1)
_TIMESTAMP: Final = 0xFF
"""The type of this MessagePack extension. One byte is found faster than several."""

_TIMESTAMP_STARTS: Final = (b"\xd6\xff", b"\xd7\xff", b"\xc7\x0c\xff")


def with_offset(moment: Any) -> Any:
    """Return ISO 8601 text for a datetime that MessagePack's timestamp would convert to UTC."""
    offset = moment.utcoffset() if isinstance(moment, datetime) else None
    if not offset or offset % _MINUTE:  # the text has no seconds in its offset
        return moment
    return datetime.isoformat(moment)


def keeping_offsets(declared: Type, quick: Encode, careful: Encode) -> Encode:
    """Return an encoder that is only `careful` if a datetime in the value has an offset."""
    screen = Screen(declared, declared.leading_to(is_datetime))

    def encode(value: Any) -> bytes:
        data = quick(value)
        if _TIMESTAMP not in data or not any(map(data.__contains__, _TIMESTAMP_STARTS)):
            return data
        return data if screen.passes(value) else careful(value)

    return encode


def needs_writer(declared: Type) -> bool:
    """Whether msgspec can never encode this type itself. It ignores `move_to_end`, for example."""
    if isinstance(declared, UnionType):
        return bool(declared.labels)
    return not declared.in_model and (isinstance(declared, TextType) or declared.cls is OrderedDict)


def coerced(value: Any, declared: Type) -> Any:
    """Convert a number to the declared class. msgspec's lax mode would also read "2" as one."""
    number = as_builtin_number(value)
    if not isinstance(number, int | float | Decimal) or isinstance(number, bool | Enum):
        return number
    classes = {member.cls for member in declared.members}
    if isinstance(number, float) and classes & {float, Decimal}:
        return number
    if isinstance(number, Decimal) and classes & {Decimal, str}:
        return number
    whole = canonical(number)
    has_choices = any(isinstance(member, ChoiceType) for member in declared.members)
    if isinstance(whole, int) and (int in classes or has_choices):
        return whole
    if float in classes and is_same_number(number, float(number)):
        return float(number)
    return Decimal(number) if Decimal in classes else number  # it may not fit into 64 bits


class Writer:
    """Takes a value apart, as far as its types are relevant, and leaves the rest to `encode`.

    A value that does not fit its type is written as it is, so that decoding it finds the fault.
    """

    def __init__(
        self,
        encode: Encode,
        relevant: Container[Type] | None,
        *,
        convert: Callable[[Any, Type], Any] | None = None,
        sorts: bool = False,
        omits_unset: bool = False,
    ) -> None:
        """Without `relevant`, all types are. `convert` replaces each scalar.

        If it `omits_unset`, a model is read back with the same `model_fields_set`.
        """
        self._encode = encode
        self._relevant = relevant
        self._convert = convert
        self._sorts = sorts
        self._omits_unset = omits_unset

    def write(self, value: Any, declared: Type, is_key: bool = False) -> bytes:
        """Encode a value. The datetimes in a key are in UTC, so equal keys have equal bytes."""
        if self._relevant is not None and declared not in self._relevant:
            return self._encode(value)
        member = _member_for(value, declared)
        inspected: object = value  # narrowing `value` itself would give its items an unknown type
        if isinstance(declared, UnionType) and declared.labels and inspected is not None:
            return encoded.map_of([(declared.labels[member], self.write(value, member, is_key))])
        if is_model_class(value.__class__):
            return self.write(self._refined(value, dump_model(value), declared, is_key), ANY, True)
        if isinstance(inspected, _SEQUENCES):
            return self._sequence(value, member, is_key)
        if isinstance(inspected, set | frozenset):
            return encoded.array_of(
                sorted(self.write(it, member.part_at(MEMBER), True) for it in value)
            )
        if isinstance(inspected, Mapping):
            return self._mapping(value, member, is_key)
        if composite := composite_of(value.__class__):
            return self._composite(value, composite, member, is_key)
        if self._convert is not None:
            value = self._convert(value, declared)
        if isinstance(member, TextType) and is_text_class(value.__class__):
            return self._encode(str(value))
        return self._encode(with_offset(value) if is_datetime(member) and not is_key else value)

    def _sequence(self, items: Iterable[Any], declared: Type, is_key: bool) -> bytes:
        is_key = is_key or declared.cls in (set, frozenset)
        first = -len(declared.composite.encoded_tag) if isinstance(declared, CompositeType) else 0
        parts = [self.write(it, declared.part_at(at), is_key) for at, it in enumerate(items, first)]
        return encoded.array_of(parts)

    def _mapping(self, mapping: Mapping[Any, Any], declared: Type, is_key: bool) -> bytes:
        names = _encoded_names(declared)
        key_type = declared.part_at(MEMBER)
        keys = [(self.write(names.get(key, key), key_type, True), key) for key in mapping]
        if self._sorts and declared.cls is not OrderedDict:
            are_names = all(isinstance(key, str) for key in mapping)
            keys.sort(key=lambda pair: pair[1] if are_names else pair[0])
        return encoded.map_of(
            (data, self.write(mapping[key], declared.part_at(key), is_key)) for data, key in keys
        )

    def _composite(self, value: Any, composite: Composite, declared: Type, is_key: bool) -> bytes:
        names = _encoded_names(declared)
        slots = dict(composite.encoded_tag)
        for field in composite.fields:
            part = getattr(value, field.name, UNSET)
            if part is not UNSET:
                name = self._encode(names.get(field.name, field.encoded_name))
                slots[name] = self.write(part, declared.part_at(field.name), is_key)
        if composite.is_positional:
            return encoded.array_of(list(slots.values()))
        return encoded.map_of(slots.items())

    def _refined(self, value: Any, dumped: Any, declared: Type, is_key: bool) -> Any:
        """Correct Pydantic's dump of a value. A part that a serializer has reshaped stays."""
        if self._relevant is not None and declared not in self._relevant:
            return dumped
        member = _member_for(value, declared)
        if is_root_model(value):
            return self._refined(value.root, dumped, member.part_at("root"), is_key)
        known: object = dumped  # narrowing `dumped` itself would give its items an unknown type
        if isinstance(known, datetime):
            forms = {it.form for it in declared.members}
            stays_text = not forms.isdisjoint({"any", "str"})
            is_parsed = any(map(is_datetime, declared.members)) and not stays_text
            return with_offset(dumped) if is_parsed and not is_key else dumped
        if isinstance(known, list | tuple) and isinstance(value, _SEQUENCES):
            parts = dict(enumerate(cast("Iterable[Any]", value)))
            if len(parts) == len(dumped):
                return [
                    self._refined(parts[at], dumped[at], member.part_at(at), is_key) for at in parts
                ]
        fields = fields_of(value)
        if not isinstance(known, dict) or fields is None:
            return dumped
        if isinstance(member, MappingType) and _has_converted_keys(fields, dumped):
            fields = dict(zip(dumped, fields.values(), strict=True))
        omitted = _unset_fields(value, member, declared) if self._omits_unset else ()
        return {
            key: self._refined(fields[key], it, member.part_at(key), is_key)
            if key in fields
            else it
            for key, it in dumped.items()
            if key not in omitted
        }


def _has_converted_keys(given: Fields, dumped: Fields) -> bool:
    """Whether only the forms of the keys differ, as a path becomes text. Their order stays."""
    return len(given) == len(dumped) and given.keys() != dumped.keys()


def _unset_fields(value: Any, member: Type, declared: Type) -> list[str]:
    """Return the fields that a model can leave out. In a union, its tag tells its class."""
    if not is_model_class(value.__class__) or not isinstance(member, CompositeType):
        return []
    needs_tag = sum(isinstance(each, CompositeType) for each in declared.members) > 1
    fields = [field for field in member.fields if not needs_tag or len(field.tags) != 1]
    return [field.declared.name for field in fields if is_unset(value, field.declared.name)]


def _encoded_names(declared: Type) -> dict[object, str]:
    fields = declared.fields if isinstance(declared, CompositeType) else ()
    return {field.declared.name: field.declared.encoded_name for field in fields}


def _member_for(value: Any, declared: Type) -> Type:
    """Return the member of a union that a value belongs to, or that it can be converted to."""
    if not isinstance(declared, UnionType):
        return declared
    members = [member for member in declared.members if member.cls is not NoneType]
    related = [it for it in members if it.cls is value.__class__]
    related = related or [it for it in members if it.cls in value.__class__.__mro__]
    if len(related) > 1:  # as in `list[int] | list[str]`
        related = [it for it in related if Screen(it, it.reachable).passes(value)] or related
    return (related or [it for it in members if _has_form_of(value, it)] or members)[0]


def _has_form_of(value: Any, member: Type) -> bool:
    """Whether a collection or a dict looks like the encoding of a type, with its tag."""
    tag = member.composite.tag if isinstance(member, CompositeType) else None
    if issubclass(value.__class__, (*_SEQUENCES, set, frozenset)):
        return member.form.endswith("array") and (not tag or next(iter(value), None) == tag[1])
    fields = fields_of(value)
    if fields is None:
        return not member.parts
    own = composite_of(value.__class__)
    if own is not None and own.tag is not None:
        return own.tag == tag
    return member.form.endswith("map") and (not tag or fields.get(tag[0], tag[1]) == tag[1])

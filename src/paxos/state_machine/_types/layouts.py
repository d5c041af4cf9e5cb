"""Where the records are in the encoded values of a type, and under which names their fields are.

msgspec and Pydantic know neither `StoredAs` nor `__paxos_removed__`. So a layout renames fields in
the encoded form, and finds the records whose fields differ from those of their class.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, fields, is_dataclass
from itertools import repeat
from typing import Any, Literal, NamedTuple, get_args, get_type_hints

from msgspec import Struct, inspect, msgpack

from paxos.codec._decoders import type_info
from paxos.state_machine._types import encoded
from paxos.state_machine._types.annotations import members_of, origin_of, plain_type
from paxos.state_machine._types.encoded import Record, Slot
from paxos.state_machine._types.models import encode_part, is_model_class
from paxos.state_machine._types.schemas import types_in
from paxos.state_machine._types.stored_as import removed_from
from paxos.state_machine._types.stored_names import stored_names_of


class Difference(NamedTuple):
    """How the fields of an encoded record differ from those of its class."""

    record: RecordLayout
    missing: list[Slot]
    unknown: list[Slot]


class Layout:
    """The layout of a value. This base class is that of one without records."""

    def accepts(self, data: bytes) -> bool:
        """Whether the data has the right form: a map or an array."""
        return False

    def renamed(self, data: bytes, *, is_stored: bool) -> bytes:
        """Convert from the stored names if the data `is_stored`, and otherwise to them."""
        return data

    def differences(self, data: bytes, *, is_stored: bool = True) -> Iterator[Difference]:
        """Yield each record that lacks a field, or has an unknown one."""
        return iter(())


OPAQUE = Layout()


@dataclass(eq=False)
class _Items(Layout):
    """A list or set with one layout for all items, or a tuple with one for each."""

    layouts: list[Layout]
    is_tuple: bool = False

    def accepts(self, data: bytes) -> bool:
        return encoded.is_array(data)

    def renamed(self, data: bytes, *, is_stored: bool) -> bytes:
        if not self.accepts(data):
            return data
        items = [layout.renamed(item, is_stored=is_stored) for item, layout in self._parts(data)]
        return encoded.array_of(items)

    def differences(self, data: bytes, *, is_stored: bool = True) -> Iterator[Difference]:
        if self.accepts(data) and self.layouts != [OPAQUE]:
            for item, layout in self._parts(data):
                yield from layout.differences(item, is_stored=is_stored)

    def _parts(self, data: bytes) -> Iterable[tuple[bytes, Layout]]:
        items = encoded.items_of(data)
        if not self.is_tuple:
            return zip(items, repeat(self.layouts[0]))
        return zip(items, self.layouts + [OPAQUE] * len(items), strict=False)


@dataclass(eq=False)
class _Entries(Layout):
    """A dict."""

    key: Layout
    value: Layout

    def accepts(self, data: bytes) -> bool:
        return encoded.is_map(data)

    def renamed(self, data: bytes, *, is_stored: bool) -> bytes:
        if not self.accepts(data):
            return data
        entries: list[tuple[bytes, bytes]] = []
        for key, value in encoded.entries_of(data):
            new_key = self.key.renamed(key, is_stored=is_stored)
            entries.append((new_key, self.value.renamed(value, is_stored=is_stored)))
        return encoded.map_of(entries)

    def differences(self, data: bytes, *, is_stored: bool = True) -> Iterator[Difference]:
        if self.accepts(data):
            for key, value in encoded.entries_of(data):
                yield from self.key.differences(key, is_stored=is_stored)
                yield from self.value.differences(value, is_stored=is_stored)


@dataclass(eq=False)
class _Union(Layout):
    """A union. Its member is the one with the data's tag, or else the one that fits best."""

    members: list[Layout]

    def accepts(self, data: bytes) -> bool:
        return any(member.accepts(data) for member in self.members)

    def renamed(self, data: bytes, *, is_stored: bool) -> bytes:
        return self._member(data, is_stored).renamed(data, is_stored=is_stored)

    def differences(self, data: bytes, *, is_stored: bool = True) -> Iterator[Difference]:
        return self._member(data, is_stored).differences(data, is_stored=is_stored)

    def _member(self, data: bytes, is_stored: bool) -> Layout:
        def misfit(member: Layout) -> tuple[bool, int, bool]:
            found = member.differences(data, is_stored=is_stored)
            count = sum(len(each.missing) + len(each.unknown) for each in found)
            if isinstance(member, RecordLayout):
                return not member.has_tags(data, is_stored), count, False
            return False, count, True

        candidates = [member for member in self.members if member.accepts(data)]
        if len(candidates) == 1:
            return candidates[0]
        return min(candidates, key=misfit, default=OPAQUE)


class _Field(NamedTuple):
    slot: Slot
    """Where msgspec or Pydantic puts it."""

    stored_slot: Slot
    layout: Layout
    may_be_absent: bool = False
    """Whether this class does not always write it, although it has a value."""

    tags: frozenset[bytes] = frozenset()
    """If it tells the members of a union apart, its possible values."""


@dataclass(eq=False)
class RecordLayout(Layout):
    """A dataclass, a struct, a `TypedDict`, a named tuple or a model."""

    cls: Any
    is_array: bool = False
    is_sorted: bool = False
    """Whether its fields are encoded in alphabetical order, as those of a dict are."""

    rejects_unknown: bool = False
    keeps_unknown: bool = False
    """Whether any other field is part of the value, as in a model with `extra="allow"`."""

    removed: frozenset[bytes] = frozenset()
    fields: list[_Field] = field(default_factory=list[_Field])

    @property
    def renames(self) -> bool:
        """Whether any field is stored under another name."""
        return any(each.slot != each.stored_slot for each in self.fields)

    @property
    def needs_renaming(self) -> bool:
        """Whether its decoder cannot read the stored form."""
        return self.renames or (self.rejects_unknown and bool(self.removed))

    def accepts(self, data: bytes) -> bool:
        """Whether the data has the right form: a map or an array."""
        return encoded.is_array(data) if self.is_array else encoded.is_map(data)

    def has_tags(self, data: bytes, is_stored: bool) -> bool:
        """Whether no tag in the data belongs to another class."""
        slots = encoded.slots_of(data)
        for slot, declared in self._by_slot(is_stored).items():
            if declared.tags and slot in slots and slots[slot] not in declared.tags:
                return False
        return True

    def renamed(self, data: bytes, *, is_stored: bool) -> bytes:
        """Convert from the stored names if the data `is_stored`, and otherwise to them."""
        if not self.accepts(data):
            return data
        known = self._by_slot(is_stored)
        taken = self._by_slot(not is_stored)
        slots: dict[Slot, bytes] = {}
        for slot, part in encoded.slots_of(data).items():
            if slot in known:
                declared = known[slot]
                target = declared.slot if is_stored else declared.stored_slot
                slots[target] = declared.layout.renamed(part, is_stored=is_stored)
            elif slot not in taken and not (self.rejects_unknown and slot in self.removed):
                slots[slot] = part
        if self.is_sorted and not is_stored:  # a key must keep its bytes through a rename
            slots = {slot: slots[slot] for slot in sorted(slots, key=name_of)}
        if slots:
            return encoded.record_of(slots)
        return data if self.is_array else encoded.map_of([])

    def differences(self, data: bytes, *, is_stored: bool = True) -> Iterator[Difference]:
        """Yield each record that lacks a field, or has an unknown one."""
        if not self.accepts(data):
            return
        known = self._by_slot(is_stored)
        slots = encoded.slots_of(data)
        if slots.keys() != known.keys():
            absent = [slot for slot in known if slot not in slots]
            missing = [slot for slot in absent if not known[slot].may_be_absent]
            unknown = [slot for slot in slots if slot not in known]
            yield Difference(self, missing, unknown)
        for slot, declared in known.items():
            if declared.layout is not OPAQUE and slot in slots:
                yield from declared.layout.differences(slots[slot], is_stored=is_stored)

    def _by_slot(self, is_stored: bool) -> dict[Slot, _Field]:
        return {each.stored_slot if is_stored else each.slot: each for each in self.fields}


def name_of(slot: Slot) -> str:
    """Return the stored name of a field, or its index as text."""
    return f"index {slot}" if isinstance(slot, int) else str(msgpack.decode(slot))


def removed_slots(cls: Any) -> frozenset[bytes]:
    """Return the slots of the fields that a class lists in `__paxos_removed__`."""
    return frozenset(map(msgpack.encode, removed_from(origin_of(cls))))


def stored_fields(record: Record) -> dict[Slot, inspect.Field]:
    """Return the fields of a record type by where they are stored."""
    by_slot = encoded.fields_by_slot(record)
    return {_stored_slot(record.cls, each.name, slot): each for slot, each in by_slot.items()}


def _stored_slot(cls: Any, name: str, slot: Slot) -> Slot:
    stored_name = stored_names_of(origin_of(cls)).get(name)
    return slot if stored_name is None or isinstance(slot, int) else msgpack.encode(stored_name)


class LayoutBuilder:
    """Builds the layout of one type, which may contain itself."""

    def __init__(self) -> None:
        self.records: list[RecordLayout] = []
        self._built: dict[object, Layout] = {}
        self._enclosing: list[tuple[Any, _Union]] = []

    def of_hint(self, annotation: Any) -> Layout:
        """Like `of_type`, but also look into containers such as a `deque`."""
        info = type_info(annotation)
        return (
            self._of_annotation(annotation) if _has_opaque_container(info) else self.of_type(info)
        )

    def of_type(self, info: inspect.Type, *, in_model: bool = False) -> Layout:
        """Return the layout of a type. Raises `TypeError` if two fields have one stored name."""
        if isinstance(info, Record):
            return self._of_record(info, in_model)
        if isinstance(info, inspect.CustomType):
            return self._of_annotation(info.cls)

        def inner(part: inspect.Type) -> Layout:
            return self.of_type(part, in_model=in_model)

        match info:
            case inspect.Metadata():
                return inner(info.type)
            case inspect.UnionType():
                return _union_of(map(inner, info.types))
            case inspect.DictType():
                return _Entries(inner(info.key_type), inner(info.value_type))
            case inspect.TupleType():
                return _Items([*map(inner, info.item_types)], is_tuple=True)
            case inspect.CollectionType():
                return _Items([inner(info.item_type)])
            case _:
                return OPAQUE

    def _of_record(self, info: Record, in_model: bool) -> Layout:
        if (info.cls, in_model) in self._built:
            return self._built[info.cls, in_model]
        by_slot = encoded.fields_by_slot(info)
        is_array = isinstance(info, inspect.NamedTupleType) or getattr(info, "array_like", False)
        is_dict = in_model or isinstance(info, inspect.TypedDictType)
        record = RecordLayout(origin_of(info.cls), is_array, is_sorted=is_dict and not is_array)
        self._add((info.cls, in_model), record)
        tag_slot = encoded.tag_slot(info)
        if isinstance(info, inspect.StructType):
            record.rejects_unknown = info.forbid_unknown_fields
            if tag_slot is not None:
                tags = frozenset({msgpack.encode(info.tag)})
                record.fields.append(_Field(tag_slot, tag_slot, OPAQUE, True, tags))
        for slot, declared in by_slot.items():
            if _has_opaque_container(declared.type):
                layout = self._of_annotation(get_type_hints(record.cls)[declared.name])
            else:
                layout = self.of_type(declared.type, in_model=in_model)
            stored_slot = _stored_slot(info.cls, declared.name, slot)
            tags = _encoded_tags(getattr(declared.type, "values", ()))
            record.fields.append(_Field(slot, stored_slot, layout, tags=tags))
        return _checked(record)

    def _add(self, key: object, record: RecordLayout) -> None:
        record.removed = removed_slots(record.cls)
        self._built[key] = record
        self.records.append(record)

    # Within a model, where there are types that msgspec cannot describe.

    def _of_annotation(self, annotation: Any) -> Layout:
        annotation = plain_type(annotation)
        members = members_of(annotation)
        if len(members) > 1:
            return self._recursive(annotation, lambda: _union_of(map(self._of_annotation, members)))
        cls = origin_of(annotation)
        return self._of_class(cls, annotation) if isinstance(cls, type) else OPAQUE

    def _of_class(self, cls: Any, annotation: Any) -> Layout:
        if cls in self._built:
            return self._built[cls]
        if is_model_class(cls):
            return self._of_model(cls)
        has_hints = hasattr(cls, "__dataclass_fields__") or hasattr(cls, "__required_keys__")
        if has_hints and cls is annotation:
            return self._of_hints(cls)
        if has_hints or hasattr(cls, "_fields") or issubclass(cls, Struct):  # or it is generic
            with suppress(TypeError, NameError, NotImplementedError):
                return self.of_type(type_info(annotation), in_model=True)
            return OPAQUE
        return self._recursive(annotation, lambda: self._of_collection(cls, get_args(annotation)))

    def _recursive(self, annotation: Any, build: Callable[[], Layout]) -> Layout:
        """Build the layout of a type that an alias may put inside itself, as in `JsonValue`."""
        for outer, itself in self._enclosing:
            if outer == annotation:
                return itself
        itself = _Union([])
        self._enclosing.append((annotation, itself))
        itself.members.append(build())
        self._enclosing.pop()
        return itself.members[0]

    def _of_collection(self, cls: type, arguments: tuple[Any, ...]) -> Layout:
        parts = [self._of_annotation(each) for each in arguments if each is not Ellipsis]
        if issubclass(cls, Mapping):
            return _Entries(*parts) if len(parts) == len(("key", "value")) else OPAQUE
        if not parts or not issubclass(cls, Iterable):
            return OPAQUE
        return _Items(parts, is_tuple=cls is tuple and Ellipsis not in arguments)

    def _of_hints(self, cls: Any) -> Layout:
        try:
            hints = get_type_hints(cls)
        except NameError:  # only Pydantic can resolve the local names of a function
            return OPAQUE
        record = RecordLayout(cls, is_sorted=True)
        self._add(cls, record)
        for name in [each.name for each in fields(cls)] if is_dataclass(cls) else hints:
            record.fields.append(_named_field(cls, name, hints[name], self._of_annotation))
        return _checked(record)

    def _of_model(self, cls: Any) -> Layout:
        if cls.__pydantic_root_model__:
            root = _Union([])
            self._built[cls] = root
            root.members.append(self._of_annotation(cls.model_fields["root"].annotation))
            return root
        extra = cls.model_config.get("extra")
        record = RecordLayout(cls, is_sorted=True)
        record.rejects_unknown = extra == "forbid"
        record.keeps_unknown = extra == "allow"
        self._add(cls, record)
        for name, info in cls.model_fields.items():
            declared = _named_field(cls, name, info.annotation, self._of_annotation)
            is_excluded = info.exclude or getattr(info, "exclude_if", None)
            record.fields.append(declared._replace(may_be_absent=bool(is_excluded)))
        return _checked(record)


def _has_opaque_container(info: inspect.Type) -> bool:
    """Whether msgspec has dropped the item type of a container in this type."""
    custom = (each.cls for each in types_in(info) if isinstance(each, inspect.CustomType))
    return not all(map(is_model_class, custom))


def _named_field(cls: Any, name: str, annotation: Any, layout_of: Any) -> _Field:
    slot = msgpack.encode(name)
    plain = plain_type(annotation)
    tags = _encoded_tags(get_args(plain) if origin_of(plain) is Literal else ())
    return _Field(slot, _stored_slot(cls, name, slot), layout_of(annotation), tags=tags)


def _encoded_tags(values: Iterable[object]) -> frozenset[bytes]:
    return frozenset(map(encode_part, values))


def _union_of(members: Iterable[Layout]) -> Layout:
    containers = [member for member in members if member is not OPAQUE]
    return _Union(containers) if containers else OPAQUE


def _checked(record: RecordLayout) -> RecordLayout:
    slots = [each.stored_slot for each in record.fields]
    for slot in slots:
        if slots.count(slot) > 1:
            name = record.cls.__name__
            raise TypeError(f"two fields of {name} are stored as {name_of(slot)!r}: rename one")
    return record

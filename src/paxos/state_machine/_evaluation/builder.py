"""Builds the shapes of a class from its annotations, and declares each in the schema."""

import sys
from collections import Counter, OrderedDict, abc, defaultdict, deque
from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import partial
from types import NoneType
from typing import Annotated, Any, Final, Literal, cast, get_args
from uuid import UUID

from msgspec import NODEFAULT, UNSET, Meta

from paxos.errors import MisuseError
from paxos.state_machine._evaluation.containers import (
    Container,
    DictShape,
    Keyed,
    ListShape,
    SetShape,
)
from paxos.state_machine._evaluation.descriptions import Declared, RecordClass, describe
from paxos.state_machine._evaluation.hints import (
    Alternative,
    alternatives,
    mark_in,
    substituted,
    type_arguments,
)
from paxos.state_machine._evaluation.records import Field, RecordShape, Step, Unknown
from paxos.state_machine._evaluation.schema import Schema, SchemaError, StoredField
from paxos.state_machine._evaluation.shapes import (
    Adapted,
    Anything,
    ByteArray,
    LenientEnum,
    Shape,
    Tuple,
    encode,
)
from paxos.state_machine._evaluation.unions import LabeledUnion, Union
from paxos.state_machine._types.codecs import INVALID
from paxos.state_machine._types.contents import SCALARS
from paxos.state_machine._types.stored_as import StoredAs, removed_from
from paxos.state_machine._types.versions import since_in

_KINDS: Final[dict[Any, tuple[str, str]]] = {
    NoneType: ("None", "nil"),
    bool: ("bool", "bool"),
    int: ("int", "int"),
    float: ("float", "float"),
    str: ("str", "str"),
    bytes: ("bytes", "bytes"),
    bytearray: ("bytes", "bytes"),
    datetime: ("datetime", "str"),
    date: ("date", "str"),
    time: ("time", "str"),
    timedelta: ("timedelta", "str"),
    UUID: ("UUID", "str"),
    Decimal: ("Decimal", "str"),
    Any: ("Any", "any"),
    object: ("Any", "any"),
}
"""The kind of each type in the schema, and the form of its encoding."""

_INEXACT: Final = (float, bool, Decimal, time, bytearray)  # 1 == 1.0 == True, and 1.5 == 1.50
_DICTS: Final = (dict, defaultdict, OrderedDict, Counter)

_CONTAINERS: Final[dict[Any, type]] = {
    **{kind: kind for kind in (*_DICTS, set, frozenset, list, deque)},
    abc.Mapping: dict,
    abc.MutableMapping: dict,
    abc.Set: set,
    abc.MutableSet: set,
    abc.Collection: list,
    abc.Sequence: list,
    abc.MutableSequence: list,
}

_MAX_DEPTH: Final = 64


class Builder:
    """Builds the shapes for one stored schema. They are usable after `finish`."""

    def __init__(self, schema: Schema) -> None:
        self.has_renames: set[Shape] = set()
        """The records in which `StoredAs` renames a field."""

        self._schema = schema
        self._shapes: list[Shape] = []
        self._records: dict[tuple[str, Any], RecordShape] = {}
        self._enclosing: list[RecordShape] = []
        self._recursive: dict[Any, str] = {}
        """The place that describes each recursive class of the present attribute."""

        self._containers: list[Any] = []
        self._defaults: list[Callable[[], None]] = []
        """The steps that settle the records' defaults, which need usable shapes."""

    def attribute(self, place: str, annotation: Any, initial: Any) -> Shape:
        """Return the shape of an attribute."""
        self._recursive = {}
        return self._shape(place, annotation, initial)

    def finish(self) -> None:
        """Complete all shapes. A default is encoded in Python, since msgspec may not be usable."""
        for shape in self._shapes:
            if not shape.parts and not isinstance(shape, RecordShape | Tuple):
                shape.finish()
        for settle in self._defaults:
            settle()
        for shape in self._shapes:
            shape.finish()
        for shape in self._shapes:
            if isinstance(shape, RecordShape):
                shape.speed_up()
            elif isinstance(shape, Keyed):
                is_uniform = self._schema.declare_key_format(shape.key.place, _format_of(shape.key))
                # A view finds a key by its bytes, so every release must encode equal keys alike.
                is_found = shape.key.is_exact or _can_index(shape.key)
                shape.has_view = is_uniform and is_found and shape.kind is not frozenset

    def _shape(self, place: str, annotation: Any, example: Any = None) -> Shape:
        """`example` is an initial value. It supplies what an annotation cannot say."""
        hints = list(alternatives(annotation))
        if any(hint.plain in self._containers for hint in hints):  # a recursive alias, as for JSON
            hints = [Alternative(Any, ())]
        if self._enclosing and _stores_enum_values(self._enclosing[-1].kind):
            hints = [_values_of_enum(hint) for hint in hints]
        kinds = [_kind_of(hint) for hint in hints]
        if _is_ambiguous(kinds):
            return self._labeled_union(place, hints, example)
        self._schema.declare_kinds(place, list(dict.fromkeys(kind for kind, _ in kinds)))
        lacked = self._declare_members(place, hints)
        members = [
            self._added(LenientEnum(place, hint.origin, lacked))
            if lacked and _has_fallback(hint.origin)
            else self._member(place, hint, example)
            for hint in hints
        ]
        if self._schema.stored.places[place].later_kinds:  # a stored int may be read as a float
            for member in members:
                member.is_canonical = False
        return members[0] if len(members) == 1 else self._added(Union(place, members))

    def _labeled_union(self, place: str, hints: list[Alternative], example: Any) -> Shape:
        members: dict[str, Shape] = {}
        for hint in hints:
            label = getattr(hint.origin, "__name__", "value")
            while label in members:
                label += "+"
            members[label] = self._shape(f"{place}({label})", _annotation_of(hint), example)
        self._schema.declare_kinds(place, [f"a type named {label}" for label in members])
        return self._added(LabeledUnion(place, members))

    def _declare_members(self, place: str, hints: list[Alternative]) -> set[str]:
        members: dict[str, str] = {}
        removed: set[str] = set()
        for hint in hints:
            if hint.origin is Literal:
                values = [getattr(value, "value", value) for value in get_args(hint.plain)]
                members |= {str(value): repr(value) for value in values if value is not None}
            elif _is_enum(hint.origin):
                members |= {name: repr(it.value) for name, it in hint.origin.__members__.items()}
                removed |= removed_from(hint.origin)
        return self._schema.declare_members(place, members, removed) if members else set()

    def _added[S: Shape](self, shape: S) -> S:
        self._shapes.append(shape)
        return shape

    def _member(self, place: str, hint: Alternative, example: Any) -> Shape:
        if hint.origin in _CONTAINERS:
            self._containers.append(hint.plain)
            container = self._container(place, hint, example)
            self._containers.pop()
            return self._added(container)
        if hint.origin is tuple:
            return self._added(self._tuple(place, hint))
        description = describe(hint.origin)
        if description is None:
            return self._added(_scalar(place, hint))
        return self._record(place, hint.plain, description, example)

    def _tuple(self, place: str, hint: Alternative) -> Shape:
        if _repeats(hint):
            return Tuple(place, [self._shape(f"{place}[]", hint.argument(0))], repeats=True)
        arguments = enumerate(get_args(hint.plain))
        items = [self._shape(f"{place}[{index}]", item) for index, item in arguments]
        return Tuple(place, items, repeats=False)

    def _container(self, place: str, hint: Alternative, example: Any) -> Container:
        kind = _CONTAINERS[hint.origin]
        shape: Container
        if kind in {list, deque}:
            is_deque = isinstance(example, deque)
            item = self._shape(f"{place}[]", hint.argument(0))
            shape = ListShape(place, deque if is_deque else kind, item)
            shape.maxlen = getattr(example, "maxlen", None)
            shape.is_canonical = shape.kind is list
        elif kind in {set, frozenset}:
            key = self._shape(f"{place}.keys()", hint.argument(0))
            shape = SetShape(place, kind, key, self._shape(f"{place}[key]", None))
        else:
            shape = self._dict(place, hint, example)
        for meta in hint.marks:
            if isinstance(meta, Meta):
                shape.min_length = meta.min_length or shape.min_length
                shape.max_length = shape.max_length if meta.max_length is None else meta.max_length
        return shape

    def _dict(self, place: str, hint: Alternative, example: Any) -> DictShape:
        kind = _CONTAINERS[hint.origin]
        item_type = int if kind is Counter else hint.argument(1)
        if kind is dict and example.__class__ in _DICTS:
            kind = example.__class__
        factory = getattr(example, "default_factory", None)
        has_example = factory is not None and _has_parts(item_type)
        key = self._shape(f"{place}.keys()", hint.argument(0))
        item = self._shape(
            f"{place}[key]", item_type, factory() if factory and has_example else None
        )
        shape = DictShape(place, kind, key, item)
        if kind is defaultdict:
            shape.factory = factory or _factory_of(item)
        return shape

    def _record(self, place: str, annotation: Any, description: RecordClass, example: Any) -> Shape:
        if description.tag is not None:
            place = f"{place}({description.tag[1]})"
        place = self._describing_place(place, annotation)
        if (place, annotation) in self._records:
            return self._records[place, annotation]
        if len(self._enclosing) > _MAX_DEPTH:
            raise MisuseError(f"the type of {place:.100} is nested too deeply: flatten it")
        record = self._added(RecordShape(place, annotation, description))
        self._records[place, annotation] = record
        outer_containers = self._containers
        self._containers = []
        self._enclosing.append(record)
        self._define(record, example if example.__class__ is record.kind else None)
        self._enclosing.pop()
        self._containers = outer_containers
        return record

    def _describing_place(self, place: str, annotation: Any) -> str:
        """Return the place whose fields a record shares, so that a recursion ends."""
        stored = self._schema.stored
        enclosing = [record.annotation for record in self._enclosing]
        if annotation in enclosing:
            for record in self._enclosing[enclosing.index(annotation) :]:
                self._recursive.setdefault(record.annotation, record.place)
        if place not in stored.records and annotation in self._recursive:
            stored.recursions.setdefault(place, self._recursive[annotation])
        return stored.recursions.get(place, place)

    def _define(self, record: RecordShape, example: Any) -> None:
        description = record.description
        owner = description.cls.__name__
        removed = removed_from(description.cls)
        names = [stored_name(each.encoded_name, each.annotation) for each in description.fields]
        hints = [
            (name, each.annotation) for name, each in zip(names, description.fields, strict=True)
        ]
        stored, added = self._schema.declare_fields(record.place, owner, hints, removed)
        steps = _steps_of(description, list(stored))
        given = type_arguments(record.annotation)
        fields: list[Field] = []
        for name, declared in zip(names, description.fields, strict=True):
            annotation = substituted(declared.annotation, given)
            default = _constant_default(declared, annotation)
            initial = getattr(example, declared.name, None) if default is NODEFAULT else default
            shape = self._shape(f"{record.place}.{name}", annotation, initial)
            fields.append(Field(declared.name, steps[name], shape, declared, None))
            if description.omits_defaults or since_in(annotation) > 1:
                stored[name].may_be_absent = True
            settle = partial(_settle_default, record, len(fields) - 1, stored[name], default)
            self._defaults.append(partial(settle, is_new=name in added))
        unknown = {
            steps[name]: Unknown(
                name, known.default, self._schema.is_removed(record.place, owner, name, removed)
            )
            for name, known in stored.items()
            if name not in names
        }
        if names != [declared.encoded_name for declared in description.fields]:
            self.has_renames.add(record)
            record.is_native = False
        if description.is_positional and names != list(stored):
            record.is_native = False
        record.is_exact = not any(known.may_be_absent for known in stored.values())
        record.is_canonical = record.is_exact and record.place not in self._schema.stored.reordered
        record.define(fields, unknown)


def stored_name(name: str, annotation: Any) -> str:
    """Return the name under which an attribute or field is stored."""
    mark = mark_in(annotation, StoredAs)
    return name if mark is None else mark.name


def _steps_of(description: RecordClass, names: list[str]) -> dict[str, Step]:
    if not description.is_positional:
        return {name: encode(name) for name in names}
    first = 0 if description.tag is None else 1
    return {name: index for index, name in enumerate(names, first)}


def _constant_default(declared: Declared, annotation: Any) -> Any:
    """Return NODEFAULT if there is none. A factory of scalars, such as `uuid4`, is never called."""
    factory: Any = declared.factory
    if factory is None:
        return declared.default
    return factory() if factory in _KINDS or _has_parts(annotation) else NODEFAULT


def _settle_default(
    record: RecordShape, index: int, stored: StoredField, value: Any, *, is_new: bool
) -> None:
    """Store the first default of a field, and use it for the records that lack the field."""
    field = record.fields[index]
    default = None
    if value is not NODEFAULT and value is not UNSET:
        with suppress(*INVALID):
            default = field.shape.encode(value)
    if stored.default is None and default is not None:
        factory = field.declared.factory
        if factory is None or field.shape.encode(factory()) == default:
            stored.default = default
    if is_new and stored.default is None and value is not UNSET:
        raise SchemaError(
            f"{record.description.cls.__name__}.{field.name} is new, and stored records lack it: "
            f"give it a constant default, as in `{field.name}: ... | None = None`"
        )
    if stored.may_be_absent:
        record.fields[index] = field._replace(default=stored.default)
        record.is_native &= stored.default in {None, default}
        is_shared = field.declared.factory is None and type(value) not in SCALARS
        is_mutable = any(shape.is_mutable for shape in field.shape.reachable())
        if default is not None and is_shared and is_mutable:
            record.is_native = False  # msgspec would give one default object to all records


def _kind_of(hint: Alternative) -> tuple[str, str]:
    """Return the kind of a type in the schema, and the form of its encoding."""
    origin = hint.origin
    if origin in _KINDS:
        return _KINDS[origin]
    if origin in _CONTAINERS:
        return ("list", "array") if _CONTAINERS[origin] in {list, deque} else ("dict", "map")
    if origin is tuple:
        return "list" if _repeats(hint) else f"tuple of {len(get_args(hint.plain))}", "array"
    if origin is Literal or _is_enum(origin):
        form = _class_of_choice(hint).__name__
        return f"{form} choice", f"{form} choice"
    description = describe(origin)
    if description is None:
        return getattr(origin, "__name__", str(origin)), "str"
    kind, form = ("row", "array") if description.is_positional else ("record", "map")
    if description.tag is None:
        return kind, form
    return f"{kind} named {description.tag[1]}", f"tagged {form}"


def _is_ambiguous(kinds: list[tuple[str, str]]) -> bool:
    """Whether the encoding of one member of a union could be read as another."""
    forms = Counter(form for _, form in kinds if form != "nil")
    if "any" in forms and len(forms) > 1:
        return True
    if "str choice" in forms and any(kind != form == "str" for kind, form in kinds):
        return True
    for form in ("map", "array"):
        if form in forms and f"tagged {form}" in forms:
            return True
    return any(forms[form] > 1 for form in ("map", "array", "str", "bytes"))


def _scalar(place: str, hint: Alternative) -> Shape:
    origin = hint.origin
    annotation = _annotation_of(hint)
    if origin is Any or origin is object:
        return Anything(place, Any, object)
    if origin is bytearray:
        return ByteArray(place, annotation, bytearray)
    if origin not in _KINDS and origin is not Literal and not _is_enum(origin):
        return _adapted(place, hint.plain)
    shape = Shape(place, annotation, _class_of_choice(hint) if origin is Literal else origin)
    shape.is_exact = shape.kind not in _INEXACT
    if annotation in SCALARS:
        shape.verbatim = annotation
    return shape


def _adapted(place: str, annotation: Any) -> Shape:
    pydantic = sys.modules.get("pydantic")
    if pydantic is not None:
        with suppress(pydantic.PydanticUserError):
            return Adapted(place, annotation, pydantic.TypeAdapter(annotation))
    raise MisuseError(f"{place} cannot store a {annotation}: use a dataclass or a built-in type")


def _annotation_of(hint: Alternative) -> Any:
    constraints = [mark for mark in hint.marks if isinstance(mark, Meta)]
    return cast("Any", Annotated)[hint.plain, *constraints] if constraints else hint.plain


def _is_enum(origin: object) -> bool:
    return isinstance(origin, type) and issubclass(origin, Enum)


def _has_fallback(origin: Any) -> bool:
    """Whether this is an enum that defines `_missing_`."""
    return _is_enum(origin) and origin._missing_.__module__ != Enum.__module__


def _class_of_choice(hint: Alternative) -> type:
    """Return the class of the stored values of an enum or a literal."""
    members = get_args(hint.plain) if hint.origin is Literal else hint.origin.__members__.values()
    values = [getattr(member, "value", member) for member in members]
    return next((value.__class__ for value in values if value is not None), NoneType)


def _stores_enum_values(cls: type) -> bool:
    return bool(getattr(cls, "model_config", {}).get("use_enum_values"))


def _values_of_enum(hint: Alternative) -> Alternative:
    if not _is_enum(hint.origin):
        return hint
    return Alternative(cast("Any", Literal)[tuple(member.value for member in hint.origin)], ())


def _repeats(hint: Alternative) -> bool:
    return hint.plain is tuple or ... in get_args(hint.plain)


def _has_parts(annotation: Any) -> bool:
    forms = {_kind_of(hint)[1] for hint in alternatives(annotation)}
    return any(form.endswith(("map", "array")) for form in forms)


def _factory_of(item: Shape) -> Callable[[], Any] | None:
    """Return the `default_factory` of a `defaultdict` that has no initial value."""
    if isinstance(item, Container):
        return item.make
    factory: Callable[[], Any] | None = None if item.kind is object else item.kind
    return factory


def _can_index(key: Shape) -> bool:
    """Whether each stored key decodes to a constant, which equals no other stored key."""
    records = [shape for shape in key.reachable() if isinstance(shape, RecordShape)]
    are_distinct = all(each.description.compares_fields and not each.unknown for each in records)
    return are_distinct and not key.is_mutable


def _format_of(key: Shape) -> str:
    """Describe what the bytes of a key depend on, besides its value."""
    records = [shape for shape in key.reachable() if isinstance(shape, RecordShape)]
    steps = [encode([field.step for field in record.fields]).hex() for record in records]
    return " ".join(["exact" if key.is_exact else "inexact", *steps])

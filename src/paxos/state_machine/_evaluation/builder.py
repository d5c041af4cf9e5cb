"""Builds the shapes of a class from its types, and declares each in the schema."""

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final, Literal, cast

from msgspec import NODEFAULT, UNSET

from paxos.errors import MisuseError
from paxos.state_machine._evaluation.composites import CompositeShape, Field, Step, Unknown
from paxos.state_machine._evaluation.containers import (
    Container,
    DictShape,
    Keyed,
    ListShape,
    SetShape,
)
from paxos.state_machine._evaluation.schema import Limits, Schema, SchemaError, StoredField
from paxos.state_machine._evaluation.shapes import (
    Adapted,
    Anything,
    ByteArray,
    EnumShape,
    Moment,
    Shape,
    Text,
    Tuple,
    encode,
)
from paxos.state_machine._evaluation.times import TimeOfDay
from paxos.state_machine._evaluation.unions import LabeledUnion, Union
from paxos.state_machine._types import descriptions
from paxos.state_machine._types.annotations import origin_of
from paxos.state_machine._types.builtin_types import FROZEN_DICT
from paxos.state_machine._types.codecs import INVALID
from paxos.state_machine._types.composites import Composite
from paxos.state_machine._types.contents import SCALARS
from paxos.state_machine._types.descriptions import (
    ANY,
    AnyType,
    ChoiceType,
    CompositeType,
    ContainerType,
    MappingType,
    ScalarType,
    TextType,
    TupleType,
    Type,
    UnionType,
    describe,
    is_ambiguous,
    unique_labels,
)
from paxos.state_machine._types.hints import Alternative, is_json_value
from paxos.state_machine._types.screens import is_datetime
from paxos.state_machine._types.stored_as import removed_from
from paxos.state_machine._types.versions import since_in

_KINDS: Final = {"NoneType": "None", "bytearray": "bytes"}
"""The kind of a scalar in the schema, if it is not the name of its class."""

_JSON_KINDS: Final = ("list", "dict", "str", "bool", "int", "float", "None")
_INEXACT: Final = ("float", "bool", "Decimal")  # 1 == 1.0 == True, and 1.5 == 1.50
_DICTS: Final = (dict, defaultdict, OrderedDict, Counter)
_SETS: Final = (set, frozenset)
_MAX_DEPTH: Final = 64


class Builder:
    """Builds the shapes for one stored schema. They are usable after `finish`."""

    def __init__(self, schema: Schema) -> None:
        self.has_renames: set[Shape] = set()
        """The composites in which `StoredAs` renames a field."""

        self.limits: dict[str, Limits] = {}
        self._schema = schema
        self._shapes: list[Shape] = []
        self._composites: dict[tuple[str, Any, bool], CompositeShape] = {}
        self._enclosing: list[CompositeShape] = []
        self._recursive: dict[Any, str] = {}
        """The place that describes each recursive class of the present attribute."""

        self._containers: list[Any] = []
        self._is_in_key = False
        self._defaults: list[Callable[[], None]] = []
        """The steps that settle the composites' defaults, which need usable shapes."""

    def attribute(self, place: str, annotation: Any, initial: Any) -> Shape:
        """Return the shape of an attribute."""
        self._recursive = {}
        return self._shape(place, describe(annotation), initial)

    def finish(self) -> None:
        """Complete all shapes. A default is encoded in Python, since msgspec may not be usable."""
        for shape in self._shapes:
            if not shape.parts and not isinstance(shape, CompositeShape | Tuple):
                shape.finish()
        for settle in self._defaults:
            settle()
        for shape in self._shapes:
            shape.finish()
        for shape in self._shapes:
            if isinstance(shape, CompositeShape):
                shape.speed_up()
            elif isinstance(shape, Keyed):
                is_uniform = self._schema.declare_key_format(shape.key.place, _format_of(shape.key))
                # A view finds a key by its bytes, so every release must encode equal keys alike.
                is_found = shape.key.is_exact or _can_index(shape.key)
                shape.has_view = is_uniform and is_found and not shape.is_frozen

    def _shape(self, place: str, declared: Type, example: Any = None) -> Shape:
        """`example` is an initial value. It supplies what an annotation cannot say."""
        members: list[Type] = [self._as_stored(place, member) for member in declared.members]
        if any(member.plain in self._containers for member in members):  # a recursive alias
            members = [ANY]
        if [is_json_value(it.plain) for it in members if it.form != "nil"] == [True]:
            self._schema.declare_kinds(place, list(_JSON_KINDS))
            return self._added(Anything(place), declared)
        if is_ambiguous(map(_form_of, members)) or self._would_share_fields(place, members):
            return self._added(self._labeled_union(place, members, example), declared)
        self._schema.declare_kinds(place, list(dict.fromkeys(map(_kind_of, members))))
        if limits := {_kind_of(it): it.limits for it in members if it.limits}:
            self.limits[place] = limits
        lacked = self._declare_members(place, members)
        shapes = [self._member(place, member, example, lacked) for member in members]
        if self._schema.stored.places[place].later_kinds:  # a stored int may be read as a float
            for shape in shapes:
                shape.is_canonical = False
        if len(shapes) == 1:
            return shapes[0]
        union = Union(place, shapes)
        union.is_native = not (isinstance(declared, UnionType) and declared.breaks_msgspec)
        return self._added(union, declared)

    def _as_stored(self, place: str, member: Type) -> Type:
        """Return the type as which the values of a type are stored at a place."""
        config = getattr(self._enclosing[-1].kind, "model_config", {}) if self._enclosing else {}
        if isinstance(member, ChoiceType) and member.is_enum and config.get("use_enum_values"):
            return describe(cast("Any", Literal)[tuple(each.value for each in member.cls)])
        kinds = self._stored_kinds(place)
        if member.cls is FROZEN_DICT and any(kind.endswith("frozendict") for kind in kinds):
            # 0.12.0 did not know this class, and stored it as Pydantic's JSON.
            return Type(Alternative(member.plain, ()), member.cls, in_model=True)
        return member

    def _would_share_fields(self, place: str, members: list[Type]) -> bool:
        """Whether a union has a row and a composite, for which the schema has only one place."""
        both = {"row", "record"}
        is_stored = both.issubset(self._stored_kinds(place))  # by 0.12.0, if their fields agree
        return both.issubset(map(_kind_of, members)) and not is_stored

    def _stored_kinds(self, place: str) -> list[str]:
        stored = self._schema.stored.places.get(place)
        return [] if stored is None else stored.first_kinds + stored.later_kinds

    def _labeled_union(self, place: str, members: list[Type], example: Any) -> Shape:
        names = [getattr(origin_of(member.plain), "__name__", "value") for member in members]
        labeled = zip(unique_labels(names), members, strict=True)
        shapes = {label: self._shape(f"{place}({label})", it, example) for label, it in labeled}
        self._schema.declare_kinds(place, [f"a type named {label}" for label in shapes])
        return LabeledUnion(place, shapes)

    def _declare_members(self, place: str, types: list[Type]) -> set[str]:
        members: dict[str, str] = {}
        removed: set[str] = set()
        for choice in (each for each in types if isinstance(each, ChoiceType)):
            if choice.is_enum:
                members |= {name: repr(it.value) for name, it in choice.cls.__members__.items()}
                removed |= removed_from(choice.cls)
            else:
                values = [getattr(value, "value", value) for value in choice.choices]
                members |= {str(value): repr(value) for value in values if value is not None}
        return self._schema.declare_members(place, members, removed) if members else set()

    def _added[S: Shape](self, shape: S, declared: Type) -> S:
        shape.declared = declared
        self._shapes.append(shape)
        return shape

    def _member(self, place: str, member: Type, example: Any, lacked: set[str]) -> Shape:
        if isinstance(member, CompositeType):
            return self._composite(place, member, example)
        shape: Shape
        if isinstance(member, TupleType):
            items = [self._shape(f"{place}[{at}]", item) for at, item in enumerate(member.parts)]
            shape = Tuple(place, items, repeats=False)
        elif isinstance(member, ContainerType):
            self._containers.append(member.plain)
            shape = self._container(place, member, example)
            self._containers.pop()
        elif is_datetime(member):
            shape = Moment(place, member.annotation, member.cls, is_key=self._is_in_key)
        else:
            shape = _without_parts(place, member, lacked)
        return self._added(shape, member)

    def _container(self, place: str, declared: ContainerType, example: Any) -> Shape:
        shape: Container
        if declared.cls is tuple:
            return Tuple(place, [self._shape(f"{place}[]", declared.item)], repeats=True)
        if isinstance(declared, MappingType):
            shape = self._dict(place, declared, example)
        elif declared.cls in _SETS:
            key = self._key(place, declared)
            shape = SetShape(place, declared.cls, key, self._shape(f"{place}[key]", describe(None)))
        else:
            maxlen = getattr(example, "maxlen", None)
            kind = deque if isinstance(example, deque) else declared.cls
            shape = ListShape(place, kind, self._shape(f"{place}[]", declared.item))
            shape.maxlen = maxlen
            shape.is_canonical = kind is list
        shape.min_length, shape.max_length = declared.lengths
        return shape

    def _key(self, place: str, container: ContainerType) -> Shape:
        was_in_key = self._is_in_key
        self._is_in_key = True
        key = self._shape(f"{place}.keys()", container.parts[0])
        self._is_in_key = was_in_key
        return key

    def _dict(self, place: str, declared: MappingType, example: Any) -> DictShape:
        kind = declared.cls
        if kind is dict and example.__class__ in _DICTS:
            kind = example.__class__
        factory = getattr(example, "default_factory", None)
        key = self._key(place, declared)
        item_example = factory() if factory and _has_parts(declared.item) else None
        item = self._shape(f"{place}[key]", declared.item, item_example)
        shape = DictShape(place, kind, key, item)
        if kind is defaultdict:
            shape.factory = factory or _factory_of(item)
        return shape

    def _composite(self, place: str, declared: CompositeType, example: Any) -> Shape:
        description = declared.composite
        if description.tag is not None:
            place = f"{place}({description.tag[1]})"
        place = self._describing_place(place, declared.plain)
        key = place, declared.plain, self._is_in_key
        if key in self._composites:
            return self._composites[key]
        if len(self._enclosing) > _MAX_DEPTH:
            raise MisuseError(f"the type of {place:.100} is nested too deeply: flatten it")
        composite = self._added(CompositeShape(place, declared.plain, description), declared)
        self._composites[key] = composite
        outer_containers = self._containers
        self._containers = []
        self._enclosing.append(composite)
        self._define(composite, declared, example if example.__class__ is composite.kind else None)
        self._enclosing.pop()
        self._containers = outer_containers
        return composite

    def _describing_place(self, place: str, annotation: Any) -> str:
        """Return the place whose fields a composite shares, so that a recursion ends."""
        stored = self._schema.stored
        enclosing = [composite.annotation for composite in self._enclosing]
        if annotation in enclosing:
            for composite in self._enclosing[enclosing.index(annotation) :]:
                self._recursive.setdefault(composite.annotation, composite.place)
        if place not in stored.composites and annotation in self._recursive:
            stored.recursions.setdefault(place, self._recursive[annotation])
        return stored.recursions.get(place, place)

    def _define(self, composite: CompositeShape, declared: CompositeType, example: Any) -> None:
        description = composite.description
        owner = description.cls.__name__
        removed = removed_from(description.cls)
        names = [each.stored_name for each in declared.fields]
        hints = [(each.stored_name, each.declared.annotation) for each in declared.fields]
        stored, added = self._schema.declare_fields(composite.place, owner, hints, removed)
        steps = _steps_of(description, list(stored))
        fields: list[Field] = []
        for name, each in zip(names, declared.fields, strict=True):
            default = _constant_default(each)
            initial = (
                getattr(example, each.declared.name, None) if default is NODEFAULT else default
            )
            shape = self._shape(f"{composite.place}.{name}", each.type, initial)
            fields.append(Field(each.declared.name, steps[name], shape, each.declared, None))
            if description.omits_defaults or since_in(each.annotation) > 1:
                stored[name].may_be_absent = True
            settle = partial(_settle_default, composite, len(fields) - 1, stored[name], default)
            self._defaults.append(partial(settle, is_new=name in added))
        unknown = {
            steps[name]: Unknown(
                name, known.default, self._schema.is_removed(composite.place, owner, name, removed)
            )
            for name, known in stored.items()
            if name not in names
        }
        if names != [declared.encoded_name for declared in description.fields]:
            self.has_renames.add(composite)
            composite.is_native = False
        if description.is_positional and names != list(stored):
            composite.is_native = False
        composite.is_exact = not any(known.may_be_absent for known in stored.values())
        composite.is_canonical = (
            composite.is_exact and composite.place not in self._schema.stored.reordered
        )
        composite.define(fields, unknown)


def _steps_of(description: Composite, names: list[str]) -> dict[str, Step]:
    if not description.is_positional:
        return {name: encode(name) for name in names}
    first = 0 if description.tag is None else 1
    return {name: index for index, name in enumerate(names, first)}


def _constant_default(field: descriptions.Field) -> Any:
    """Return NODEFAULT if there is none. A factory of scalars, such as `uuid4`, is never called."""
    factory: Any = field.declared.factory
    if factory is None:
        return field.declared.default
    is_constant = isinstance(factory, type) and isinstance(describe(factory), ScalarType)
    return factory() if is_constant or _has_parts(field.type) else NODEFAULT


def _settle_default(
    composite: CompositeShape, index: int, stored: StoredField, value: Any, *, is_new: bool
) -> None:
    """Store the first default of a field, and use it for the composites that lack the field."""
    field = composite.fields[index]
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
            f"{composite.description.cls.__name__}.{field.name} is new, and "
            "stored records lack it: "
            f"give it a constant default, as in `{field.name}: ... | None = None`"
        )
    if stored.may_be_absent:
        composite.fields[index] = field._replace(default=stored.default)
        composite.is_native &= stored.default in {None, default}
        is_shared = field.declared.factory is None and type(value) not in SCALARS
        is_mutable = any(shape.is_mutable for shape in field.shape.reachable())
        if default is not None and is_shared and is_mutable:
            composite.is_native = False  # msgspec would give one default object to all composites


def _kind_of(declared: Type) -> str:
    """Return the name of a type in the schema."""
    match declared:
        case AnyType() if declared.cls is object:
            return "Any"
        case ChoiceType():
            return declared.form
        case ContainerType():
            return "dict" if _form_of(declared) == "map" else "list"
        case TupleType():
            return f"tuple of {len(declared.parts)}"
        case CompositeType(composite=composite):
            kind = "row" if composite.is_positional else "record"
            return kind if composite.tag is None else f"{kind} named {composite.tag[1]}"
        case _:
            name: str = getattr(declared.cls, "__name__", str(declared.cls))
            return _KINDS.get(name, name)


def _form_of(declared: Type) -> str:
    """In the state, a set is a map, so that a change can name one item."""
    return "map" if declared.cls in _SETS else declared.form


def _without_parts(place: str, declared: Type, lacked: set[str]) -> Shape:
    if isinstance(declared, AnyType) and declared.cls is object:
        return Anything(place)
    if isinstance(declared, ChoiceType) and declared.is_enum:
        return EnumShape(place, declared.cls, lacked)
    if isinstance(declared, TextType):
        return Text(place, declared.cls)
    if not isinstance(declared, ScalarType | ChoiceType):
        return Adapted(place, declared.plain)
    if declared.cls is bytearray:
        return ByteArray(place, declared.annotation, bytearray)
    if declared.cls.__name__ == "time":
        return TimeOfDay(place, declared.annotation, declared.cls)
    shape = Shape(place, declared.annotation, declared.cls)
    shape.is_exact = declared.cls.__name__ not in _INEXACT
    if shape.annotation in SCALARS:
        shape.verbatim = shape.annotation
    return shape


def _has_parts(declared: Type) -> bool:
    return any(member.form.endswith(("map", "array")) for member in declared.members)


def _factory_of(item: Shape) -> Callable[[], Any] | None:
    """Return the `default_factory` of a `defaultdict` that has no initial value."""
    if isinstance(item, Container):
        return item.make
    factory: Callable[[], Any] | None = None if item.kind is object else item.kind
    return factory


def _can_index(key: Shape) -> bool:
    """Whether each stored key decodes to a constant, which equals no other stored key."""
    composites = [shape for shape in key.reachable() if isinstance(shape, CompositeShape)]
    are_distinct = all(each.description.compares_fields and not each.unknown for each in composites)
    return are_distinct and not key.is_mutable


def _format_of(key: Shape) -> str:
    """Describe what the bytes of a key depend on, besides its value."""
    composites = [shape for shape in key.reachable() if isinstance(shape, CompositeShape)]
    steps = [encode([field.step for field in composite.fields]).hex() for composite in composites]
    return " ".join(["exact" if key.is_exact else "inexact", *steps])

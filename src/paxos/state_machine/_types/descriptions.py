"""The one description of a type. All that encodes, decodes, checks or names a value reads it.

`describe` turns an annotation into a graph of `Type` nodes, which has cycles if the type is
recursive. `docs/reference/types.md` lists the types.
"""

from collections import Counter, OrderedDict, abc, defaultdict, deque
from collections.abc import Callable, Iterable
from datetime import date, datetime
from enum import EnumType, IntEnum, auto
from functools import partial
from types import NoneType
from typing import Annotated, Any, Final, Literal, NamedTuple, Union, cast, get_args

from msgspec import Meta, msgpack

from paxos.state_machine._types.annotations import origin_of
from paxos.state_machine._types.builtin_types import FROZEN_DICT, is_text_class
from paxos.state_machine._types.cached import cached_property
from paxos.state_machine._types.composites import Composite, Declared, composite_of
from paxos.state_machine._types.encoded import Slot
from paxos.state_machine._types.hints import (
    Alternative,
    alternatives,
    is_json_value,
    qualified_name,
    substituted,
    type_arguments,
)
from paxos.state_machine._types.models import encode_part
from paxos.state_machine._types.stored_as import stored_name

MEMBER: Final = object()
"""The step to a key of a dict, or to an item of a set."""

_SCALAR_FORMS: Final = {
    "builtins.NoneType": "nil",
    "builtins.bool": "bool",
    "builtins.int": "int",
    "builtins.float": "float",
    "builtins.str": "str",
    "builtins.bytes": "bytes",
    "builtins.bytearray": "bytes",
    "datetime.datetime": "text",
    "datetime.date": "text",
    "datetime.time": "text",
    "datetime.timedelta": "text",
    "decimal.Decimal": "text",
    "uuid.UUID": "text",
}
_UNTYPED: Final = ("builtins.memoryview", "msgspec.Raw", "msgspec.msgpack.Ext")

_BOUNDS: Final = ("gt", "ge", "lt", "le", "multiple_of", "min_length", "max_length")

_COLLECTIONS: Final[dict[Any, type]] = {
    **{cls: cls for cls in (list, deque, set, frozenset)},
    abc.Collection: list,
    abc.Sequence: list,
    abc.MutableSequence: list,
    abc.Set: set,
    abc.MutableSet: set,
}
_MAPPINGS: Final[dict[Any, type]] = {
    **{cls: cls for cls in (dict, FROZEN_DICT, defaultdict, OrderedDict, Counter)},
    abc.Mapping: dict,
    abc.MutableMapping: dict,
}

_VALIDATED: Final[dict[str, type]] = {
    "pydantic.types.AwareDatetime": datetime,
    "pydantic.types.NaiveDatetime": datetime,
    "pydantic.types.PastDatetime": datetime,
    "pydantic.types.FutureDatetime": datetime,
    "pydantic.types.PastDate": date,
    "pydantic.types.FutureDate": date,
    "pydantic.networks.EmailStr": str,
}
"""Pydantic's names for checks of plain values. A stored value may no longer pass them."""


class Type:
    """A type. This base class stands for one that only Pydantic knows, such as a URL."""

    form = "text"
    """What its encoding looks like. Members of a union with equal forms need labels."""

    def __init__(self, hint: Alternative, cls: Any, *, in_model: bool) -> None:
        self.plain = hint.plain
        """The annotation, without aliases and metadata."""

        self.cls = cls
        """The class of the decoded values."""

        self.in_model = in_model
        """Whether a Pydantic model contains it, and so serializes and validates it."""

        self.constraints = [it for it in hint.marks if isinstance(it, Meta) and cls is not NoneType]
        self.parts: list[Type] = []
        self.members: list[Type] = [self]
        """The types in a union, or else only this one."""

    @property
    def annotation(self) -> Any:
        """The annotation, with its constraints."""
        if not self.constraints:
            return self.plain
        return cast("Any", Annotated)[self.plain, *self.constraints]

    @property
    def limits(self) -> dict[str, str]:
        """The arguments of its constraints that refuse values, as text."""
        names = (*_BOUNDS, "pattern", "tz")
        found = [(name, getattr(meta, name)) for meta in self.constraints for name in names]
        return {name: str(limit) for name, limit in found if limit is not None}

    @cached_property
    def reachable(self) -> list[Type]:
        """This type and all that it contains, each once."""
        found: dict[Type, None] = {self: None}
        pending: list[Type] = [self]
        for each in pending:  # grows during the loop
            pending += [part for part in each.parts if part not in found]
            found |= dict.fromkeys(each.parts)
        return list(found)

    @cached_property
    def composites(self) -> list[CompositeType]:
        """The classes with fields among these."""
        return [each for each in self.reachable if isinstance(each, CompositeType)]

    def leading_to(self, matters: Callable[[Type], bool]) -> set[Type]:
        """Return the reachable types that matter, and those that contain one."""
        found = set(filter(matters, self.reachable))
        if not found:
            return found
        return {each for each in self.reachable if not found.isdisjoint(each.reachable)}

    def part_at(self, step: Any) -> Type:
        """Return the type of what a value has under a field name, a key, an index or `MEMBER`."""
        return ANY


class ScalarType(Type):
    """A type without parts that msgspec encodes, such as `int` or `UUID`."""

    def __init__(self, hint: Alternative, cls: type, *, in_model: bool) -> None:
        super().__init__(hint, cls, in_model=in_model)
        self.form = _SCALAR_FORMS[qualified_name(cls)]


class TextType(Type):
    """A path, an IP address or a time zone. It is stored as its `str`, which its class parses."""


class ChoiceType(Type):
    """An enum or a `Literal`."""

    def __init__(self, hint: Alternative, *, in_model: bool) -> None:
        self.is_enum = origin_of(hint.plain) is not Literal
        self.choices = [*hint.plain.__members__.values()] if self.is_enum else get_args(hint.plain)
        stored: list[object] = [getattr(choice, "value", choice) for choice in self.choices]
        stored_class = next((type(value) for value in stored if value is not None), NoneType)
        super().__init__(hint, hint.plain if self.is_enum else stored_class, in_model=in_model)
        self.form = f"{stored_class.__name__} choice"


class AnyType(Type):
    """`Any`, `JsonValue` or raw MessagePack. It holds what MessagePack can decode by itself."""

    form = "any"

    def part_at(self, step: Any) -> Type:
        return self


class ContainerType(Type):
    """A type whose values have any number of items."""

    is_recursive = False
    """Whether an alias puts it inside itself."""

    @property
    def item(self) -> Type:
        """The type of the items, or of the values of a dict."""
        return self.parts[-1]

    @cached_property
    def lengths(self) -> tuple[int, int | None]:
        """The least and the greatest length that the constraints allow."""
        least = [meta.min_length for meta in self.constraints if meta.min_length is not None]
        greatest = [meta.max_length for meta in self.constraints if meta.max_length is not None]
        return max(least, default=0), min(greatest, default=None)

    @property
    def plain_form(self) -> Any:
        """The annotation of the list or the dict that has the same encoding."""
        plain: Any = dict if self.form == "map" else list
        return plain[*(part.annotation for part in self.parts)]

    def make(self, contents: Any = ()) -> Any:
        """Return a value with the contents of a list or a dict."""
        if self.cls is not defaultdict:
            return self.cls(contents)
        item = self.item
        if item.cls is defaultdict:
            return defaultdict(cast("ContainerType", item).make, contents)
        has_default = isinstance(item, ScalarType | ContainerType | CompositeType)
        return defaultdict(item.cls if has_default else None, contents)

    def part_at(self, step: Any) -> Type:
        return self.parts[0] if step is MEMBER else self.item


class CollectionType(ContainerType):
    """A list, a deque, a set, or a tuple of any length."""

    form = "array"


class MappingType(ContainerType):
    """Any kind of dict. Its parts are the types of its keys and of its values."""

    form = "map"


class TupleType(Type):
    """A tuple with a type for each item."""

    form = "array"

    def part_at(self, step: Any) -> Type:
        index: int = step
        return self.parts[index] if index in range(len(self.parts)) else ANY


class Names(IntEnum):
    """The names that fields have in an encoded value."""

    OWN = auto()
    """Those that msgspec and Pydantic use."""

    STORED = auto()
    """Those that `StoredAs` declares."""


class Field(NamedTuple):
    """A field of a `CompositeType`."""

    declared: Declared
    type: Type
    annotation: Any
    """With all metadata, and the values of type variables."""

    stored_name: str

    @property
    def tags(self) -> set[bytes]:
        """For a `Literal`, which can tell the members of a union apart, its encoded values."""
        if isinstance(self.type, ChoiceType) and not self.type.is_enum:
            return set(map(encode_part, self.type.choices))
        return set()


class CompositeType(Type):
    """A class with fields, such as a dataclass or a Pydantic model."""

    def __init__(self, hint: Alternative, composite: Composite, *, in_model: bool) -> None:
        super().__init__(hint, dict if composite.is_dict else composite.cls, in_model=in_model)
        self.composite = composite
        self.fields: list[Field] = []
        self.form = "array" if composite.is_positional else "map"
        if composite.tag is not None:
            self.form = f"tagged {self.form}"

    @cached_property
    def slots(self) -> dict[Names, dict[Slot, Field]]:
        """The fields by where they are in an encoded value."""
        if self.composite.is_positional:
            first = len(self.composite.encoded_tag)
            return {names: dict(enumerate(self.fields, first)) for names in Names}
        return {
            Names.OWN: {msgpack.encode(it.declared.encoded_name): it for it in self.fields},
            Names.STORED: {msgpack.encode(it.stored_name): it for it in self.fields},
        }

    @cached_property
    def _by_step(self) -> dict[object, Type]:
        types: dict[object, Type] = dict(enumerate(self.parts))
        types |= {field.declared.name: field.type for field in self.fields}
        return types | {field.declared.encoded_name: field.type for field in self.fields}

    def part_at(self, step: Any) -> Type:
        return self._by_step.get(step, ANY_IN_MODEL if self.composite.is_model else ANY)


class UnionType(Type):
    """Several types, none of which is a union."""

    def __init__(self, members: list[Type], *, in_model: bool) -> None:
        plain = cast("Any", Union)[tuple(member.annotation for member in members)]
        super().__init__(Alternative(plain, ()), object, in_model=in_model)
        self.parts = self.members = members

    @cached_property
    def labels(self) -> dict[Type, bytes]:
        """The encoded label of each member, or none if their encodings differ anyway.

        A value with a label is a map with one entry, but None is always nil.
        """
        distinct = {it if it.parts else (it.cls, it.form): it.form for it in self.members}
        if self.in_model or "any" in distinct.values() or not is_ambiguous(distinct.values()):
            return {}
        names = unique_labels(stored_name(member.cls) for member in self.members)
        return dict(zip(self.members, map(msgpack.encode, names), strict=True))

    @property
    def breaks_msgspec(self) -> bool:
        """Whether msgspec 0.23 would confuse a constraint with a tuple's length, and crash."""
        has_tuple = any(isinstance(member, TupleType) for member in self.members)
        constraints = [meta for member in self.members for meta in member.constraints]
        return has_tuple and any(
            getattr(it, name) is not None for it in constraints for name in _BOUNDS
        )


def is_ambiguous(forms: Iterable[str]) -> bool:
    """Whether the encoding of one member of a union could be read as another."""
    counts = Counter(form for form in forms if form != "nil")
    if "any" in counts and len(counts) > 1:
        return True
    if counts["text"] and (counts["str"] or counts["str choice"]):
        return True
    if any(counts[form] and counts[f"tagged {form}"] for form in ("map", "array")):
        return True
    return any(counts[form] > 1 for form in ("map", "array", "str", "text", "bytes"))


def unique_labels(names: Iterable[str]) -> list[str]:
    """Return a label for each member of a union, given their names."""
    labels: list[str] = []
    for name in names:
        labels.append(name + "+" * sum(label.rstrip("+") == name for label in labels))
    return labels


def describe(annotation: Any) -> Type:
    """Describe a type. Raises `TypeError`, or `NameError` for a name that is not defined."""
    try:
        return _Describer().describe(annotation, in_model=False)
    except RecursionError:
        raise TypeError("the type is nested too deeply: flatten it") from None


class _Describer:
    def __init__(self) -> None:
        self._composites: dict[tuple[Any, bool], Type] = {}
        self._enclosing: list[ContainerType] = []
        """The containers around the present type, up to the closest class with fields."""

    def describe(self, annotation: Any, *, in_model: bool) -> Type:
        members = [self._member(hint, in_model) for hint in alternatives(annotation)]
        if not members:
            raise TypeError("UnsetType needs another type beside it, as in `int | UnsetType`")
        return members[0] if len(members) == 1 else UnionType(members, in_model=in_model)

    def _member(self, hint: Alternative, in_model: bool) -> Type:
        if in_model and (validated := _VALIDATED.get(qualified_name(hint.plain))):
            hint = hint._replace(plain=validated)
        origin = origin_of(hint.plain)
        arguments = get_args(hint.plain)
        if qualified_name(origin) in _SCALAR_FORMS:
            return ScalarType(hint, origin, in_model=in_model)
        if origin is tuple and Ellipsis not in arguments and hasattr(hint.plain, "__args__"):
            fixed = TupleType(hint, tuple, in_model=in_model)
            fixed.parts = [self.describe(item, in_model=in_model) for item in arguments]
            return fixed
        if origin is tuple or origin in _COLLECTIONS or origin in _MAPPINGS:
            return self._container(hint, in_model)
        try:
            composite = composite_of(origin)
        except NameError:  # Pydantic can also resolve the local names of a function
            if not in_model:
                raise
            composite = None
        if composite is None:
            return _without_parts(hint, in_model)
        return self._composite(hint, composite, in_model)

    def _container(self, hint: Alternative, in_model: bool) -> Type:
        for outer in self._enclosing:
            if outer.plain == hint.plain:
                outer.is_recursive = True
                return outer
        origin = origin_of(hint.plain)
        first, second = (*get_args(hint.plain), Any, Any)[:2]
        container: ContainerType
        if origin in _MAPPINGS:
            container = MappingType(hint, _MAPPINGS[origin], in_model=in_model)
            arguments = [first, int if origin is Counter else second]
        else:
            container = CollectionType(hint, _COLLECTIONS.get(origin, tuple), in_model=in_model)
            arguments = [first]
        self._enclosing.append(container)
        container.parts = [self.describe(each, in_model=in_model) for each in arguments]
        self._enclosing.pop()
        return container

    def _composite(self, hint: Alternative, composite: Composite, in_model: bool) -> Type:
        key = hint.plain, in_model
        if key in self._composites:
            return self._composites[key]
        described = CompositeType(hint._replace(marks=()), composite, in_model=in_model)
        self._composites[key] = described
        outer_containers = self._enclosing
        self._enclosing = []
        given = type_arguments(hint.plain)
        describe_field = partial(self.describe, in_model=in_model or composite.is_model)
        for declared in composite.fields:
            annotation = substituted(declared.annotation, given)
            field = Field(declared, describe_field(annotation), annotation, declared.stored_name)
            described.fields.append(field)
            described.parts.append(field.type)
        self._enclosing = outer_containers
        return described


def _without_parts(hint: Alternative, in_model: bool) -> Type:
    origin = origin_of(hint.plain)
    if origin is Any or origin is object or is_json_value(origin):
        return AnyType(hint, object, in_model=in_model)
    if qualified_name(origin) in _UNTYPED:
        return AnyType(hint, origin, in_model=in_model)
    if origin is Literal or isinstance(origin, EnumType):
        return ChoiceType(hint, in_model=in_model)
    if is_text_class(origin):
        return TextType(hint, origin, in_model=in_model)
    return Type(hint, origin, in_model=in_model)


ANY: Final = AnyType(Alternative(Any, ()), object, in_model=False)
ANY_IN_MODEL: Final = AnyType(Alternative(Any, ()), object, in_model=True)

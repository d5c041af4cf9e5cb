"""Hypothesis strategies for types and their values, and a comparison. Neither uses the library."""

import dataclasses
from collections import deque
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, IntEnum, StrEnum
from functools import partial
from itertools import count
from pathlib import PurePosixPath
from typing import Annotated, Any, NamedTuple, Union
from uuid import UUID

import msgspec
import pydantic
from hypothesis import strategies as st

Color = Enum("Color", {"RED": "a", "BLUE": "b"})
Grade = StrEnum("Grade", {"GOOD": "a", "BAD": "1"})
Level = IntEnum("Level", {"LOW": 0, "HIGH": 1})
NUMBERS = count()


class Drawn(NamedTuple):
    """A type, and a strategy for pairs of a value to write and the value to read back."""

    annotation: Any
    pairs: st.SearchStrategy


def unchanged(annotation, values):
    return Drawn(annotation, values.map(lambda value: (value, value)))


TEXTS = st.sampled_from(["a", "", "B", "1", "é", "2030-01-02", str(UUID(int=1))])
ZONES = st.sampled_from([None, UTC, timezone(timedelta(hours=9))])
YEARS = [datetime.fromisoformat(day) for day in ("1970-01-02", "2100-01-01")]
SCALARS = [
    unchanged(int, st.sampled_from([0, 1, -1, 2**53 + 1, 2**64 - 1, 2**64])),
    unchanged(str, TEXTS),
    unchanged(bool, st.booleans()),
    unchanged(type(None), st.none()),
    unchanged(bytes, st.binary(max_size=2)),
    unchanged(float, st.floats()),
    unchanged(Decimal, st.sampled_from(["1", "0.1", "2.50", "1E+30"]).map(Decimal)),
    unchanged(UUID, st.integers(0, 2).map(lambda number: UUID(int=number))),
    unchanged(datetime, st.datetimes(*YEARS, timezones=ZONES)),
    unchanged(date, st.dates()),
    unchanged(time, st.times()),
    unchanged(timedelta, st.timedeltas(timedelta(-400), timedelta(400))),
    *[unchanged(enum, st.sampled_from(enum)) for enum in (Color, Grade, Level)],
]
ONLY_IN_MODELS = [
    # Pydantic gives other items of a deque their JSON form, which `plain` does not model.
    unchanged(deque[int], st.just(deque([2, 1]))),
    unchanged(pydantic.SecretStr, st.just(pydantic.SecretStr("hunter2"))),
    unchanged(pydantic.SecretBytes, st.just(pydantic.SecretBytes(b"hunter2"))),
    unchanged(PurePosixPath, TEXTS.map(PurePosixPath)),
    unchanged(pydantic.HttpUrl, st.just(pydantic.HttpUrl("https://example.com/a"))),
    unchanged(Annotated[str, pydantic.AfterValidator(str.lower)], TEXTS),
    unchanged(Annotated[str | None, pydantic.AfterValidator(lambda it: it or None)], TEXTS),
    unchanged(Annotated[list[int], pydantic.AfterValidator(lambda it: [*it, 0])], st.just([1])),
]
CONVERSIONS = [
    Drawn(float, st.just((3, 3.0))),
    Drawn(Decimal, st.just((0.1, Decimal("0.1")))),
    Drawn(UUID, st.just((UUID(int=255).hex.upper(), UUID(int=255)))),
    Drawn(str, st.just((UUID(int=1), str(UUID(int=1))))),
    Drawn(Color, st.just(("a", Color.RED))),
    Drawn(int, st.just((Level.HIGH, 1))),
    Drawn(bytes, st.just((bytearray(b"a"), b"a"))),
    Drawn(tuple[int, ...], st.just(([2, 1], (2, 1)))),
    Drawn(set[int], st.just(([2, 1, 2], {1, 2}))),
]


@st.composite
def types(draw, depth=3, *, in_model=False, is_exact=False):
    """Draw a type. If it `is_exact`, as in a union, its values need no conversion."""
    scalars = st.sampled_from(SCALARS + ONLY_IN_MODELS if in_model else SCALARS)
    inner = partial(types, depth - 1, in_model=in_model, is_exact=is_exact)
    if depth == 0:
        return draw(scalars)
    member = inner(is_exact=True)
    keys = st.one_of(st.sampled_from(SCALARS), st.builds(union, *[st.sampled_from(SCALARS)] * 2))
    choices = [
        models(inner(in_model=True)),
        scalars,
        records(inner()),
        st.builds(union, member, member if in_model else scalars),
        st.builds(collection, st.just(list), inner()),
        st.builds(collection, st.sampled_from([set, frozenset]), keys),
        st.builds(pair, inner(), inner()),
        st.builds(mapping, keys, inner()),
    ]
    if in_model:
        choices.append(twins(member))
    else:
        choices.append(models(inner(in_model=True)))
    if not is_exact:
        choices += [member.map(untyped), st.sampled_from(CONVERSIONS)]
    return draw(choices[draw(st.integers(0, len(choices) - 1))])


def both(make, lists_of_pairs):
    """Build the written and the expected container from their parts."""
    return lists_of_pairs.map(lambda pairs: [make([it[side] for it in pairs]) for side in (0, 1)])


def union(one, other):
    return Drawn(Union[one.annotation, other.annotation], one.pairs | other.pairs)  # noqa: UP007 - any operands


def collection(cls, item):
    return Drawn(cls[item.annotation], both(cls, st.lists(item.pairs, max_size=3)))


def pair(one, other):
    return Drawn(
        tuple[one.annotation, other.annotation], both(tuple, st.tuples(one.pairs, other.pairs))
    )


def mapping(key, value):
    entries = st.lists(pair(key, value).pairs, max_size=3)
    return Drawn(dict[key.annotation, value.annotation], both(dict, entries))


def untyped(drawn):
    return Drawn(Any, drawn.pairs.map(lambda pair: (pair[0], plain(pair[0]))))


def instances(cls, make, fields):
    def build(values):
        return make(**dict(zip(fields, values, strict=True)))

    return Drawn(cls, both(build, st.tuples(*[field.pairs for field in fields.values()])))


def fields_of(field_types):
    lists = st.lists(field_types, min_size=1, max_size=2)
    return lists.map(lambda drawn: dict(zip("ba", drawn, strict=False)))


@st.composite
def records(draw, field_types):
    fields = draw(fields_of(field_types))
    makers = [
        dataclasses.make_dataclass,
        partial(dataclasses.make_dataclass, eq=False),
        partial(dataclasses.make_dataclass, eq=False, namespace={"__eq__": lambda *_: True}),
        NamedTuple,
        msgspec.defstruct,
        partial(msgspec.defstruct, rename="upper"),
        partial(msgspec.defstruct, array_like=True),
    ]
    declared = [(name, field.annotation) for name, field in fields.items()]
    cls = draw(st.sampled_from(makers))(f"Record{next(NUMBERS)}", declared)
    return instances(cls, cls, fields)


@st.composite
def models(draw, field_types):
    fields = draw(fields_of(field_types))
    base = pydantic.BaseModel
    if draw(st.integers(0, 5)) == 5:
        base = pydantic.RootModel
        fields = {"root": fields["b"]}
    declared = {}
    for name, field in fields.items():
        options = [
            {},
            {"default": None},
            {"alias": name.upper()},
            {"default": None, "exclude": True},
        ]
        chosen = {} if name == "root" else draw(st.sampled_from(options))
        declared[name] = (field.annotation, pydantic.Field(**chosen))
    config = {"arbitrary_types_allowed": True}
    cls = pydantic.create_model(
        f"Model{next(NUMBERS)}", __base__=base, __cls_kwargs__=config, **declared
    )
    return instances(cls, cls.model_construct, fields)  # as if the fields were assigned


@st.composite
def twins(draw, field_types):
    """Draw a union of two classes whose fields have the same type."""
    field = st.just(draw(field_types))
    classes = models(field) | records(field)
    return union(draw(classes), draw(classes))


class AnyOrder(list):
    """The plain form of a set."""


def attributes(value):
    """Return the fields of a record by their stored names, or None."""
    if isinstance(value, msgspec.Struct):
        return dict(
            zip(value.__struct_encode_fields__, msgspec.structs.astuple(value), strict=True)
        )
    if dataclasses.is_dataclass(value):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    return vars(value) if isinstance(value, pydantic.BaseModel) else None


def plain(value):
    """Return the form that the manual promises for `Any`. A secret has none."""
    if isinstance(value, pydantic.RootModel):
        return plain(value.root)
    if isinstance(value, msgspec.Struct) and value.__struct_config__.array_like:
        value = msgspec.structs.astuple(value)
    if attributes(value) is not None:
        omitted = [
            name for name, it in getattr(type(value), "model_fields", {}).items() if it.exclude
        ]
        value = {
            name: it
            for name, it in attributes(value).items()
            if name not in omitted or it is not None
        }
    if isinstance(value, dict):
        entries = {plain(key): plain(item) for key, item in value.items()}
        return entries if len(entries) == len(value) else object()
    if isinstance(value, set | frozenset):
        return AnyOrder(map(plain, value))
    if isinstance(value, list | tuple | deque):
        return [plain(item) for item in value]
    return plain_scalar(value)


def plain_scalar(value):
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, date | time) and getattr(value, "tzinfo", None) is None:
        return value.isoformat()
    if isinstance(value, timedelta):
        return msgspec.to_builtins(value)
    is_text = isinstance(value, UUID | Decimal | PurePosixPath | pydantic.HttpUrl)
    return str(value) if is_text else value


def is_same(expected, found):
    """Whether two values have the same classes and contents. No record's `==` is used."""
    if type(expected) is not type(found) and are_interchangeable(expected, found):
        return expected == found  # the documented conversion between the members of a union
    if type(found) is not (list if isinstance(expected, AnyOrder) else type(expected)):
        return False
    if attributes(expected) is not None:
        return is_same(attributes(expected), attributes(found))
    if isinstance(expected, dict):
        return have_same_items(expected.items(), found.items())
    if isinstance(expected, set | frozenset | AnyOrder):
        return have_same_items(expected, found)
    if isinstance(expected, list | tuple | deque):
        return len(expected) == len(found) and all(map(is_same, expected, found))
    return repr(expected) == repr(found) if isinstance(expected, float) else expected == found


def are_interchangeable(one, other):
    families = [int | float | Decimal, str, set | frozenset, tuple]
    is_related = any(isinstance(one, family) and isinstance(other, family) for family in families)
    return is_related and not (hasattr(one, "_fields") and hasattr(other, "_fields"))


def have_same_items(expected, found):
    remaining = list(found)
    for item in expected:
        matches = [index for index, other in enumerate(remaining) if is_same(item, other)]
        if not matches:
            return False
        del remaining[matches[0]]
    return not remaining


@st.composite
def writes(draw):
    """Draw a type, a value to write, and the value to read back."""
    drawn = draw(types())
    return drawn.annotation, *draw(drawn.pairs)

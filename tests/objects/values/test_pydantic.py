"""Pydantic models as keys, values and items."""

import dataclasses
from collections import OrderedDict, deque
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from functools import cached_property
from ipaddress import IPv4Address
from pathlib import Path, PurePosixPath
from traceback import format_exception
from typing import Annotated, Any, Generic, Literal, TypeVar
from uuid import UUID, uuid4

import msgspec
import pydantic
import pytest
from msgspec import Meta
from pydantic import (
    AfterValidator,
    BaseModel,
    ConfigDict,
    Field,
    HttpUrl,
    RootModel,
    SecretStr,
    computed_field,
    create_model,
    field_serializer,
)

from objects.samples import SAMPLES
from paxos.blocking import DecodeError, MisuseError
from paxos.objects._values.stored_coder import StoredCoder
from paxos.objects._values.unknown_fields import UnknownFields
from paxos.testing import AsyncLocalCluster, LocalCluster, run_in_virtual_time

T = TypeVar("T")


class Color(Enum):
    RED = "red"


class Point(BaseModel, frozen=True):
    x: float = 0


class Cat(BaseModel):
    kind: Literal["cat"] = "cat"


class Tree(BaseModel):
    children: list[Tree] = []


class Page(BaseModel, Generic[T]):
    items: list[T]


FIELDS = [
    (bytes, b"\xff"),
    (float, float("inf")),
    (Decimal, Decimal("2.50")),
    (datetime, datetime(2030, 1, 2, tzinfo=UTC)),
    (datetime, datetime(2030, 1, 2)),  # noqa: DTZ001 - naive on purpose
    (date, date(2030, 1, 2)),
    (timedelta, timedelta(days=400, microseconds=1)),
    (UUID, UUID(int=7)),
    (Color, Color.RED),
    (HttpUrl, HttpUrl("https://example.com/a")),
    (dict[Path, list[IPv4Address]], {Path("/a"): [IPv4Address("10.0.0.1")]}),
    (set[Path], {Path("/a"), Path("/b")}),
    (deque[int], deque([1])),
    (dict[int, tuple[int, str]], {2: (1, "a"), 1: (2, "b")}),
    (Point | Cat, Cat()),
    (Tree, Tree(children=[Tree()])),
    (Page[Point], Page[Point](items=[Point()])),
    (RootModel[list[int]], RootModel[list[int]]([1])),
    (Annotated[int, Field(alias="other")], 1),
]


@pytest.mark.parametrize(("annotation", "value"), FIELDS, ids=[str(it)[:30] for it, _ in FIELDS])
@pytest.mark.parametrize("strict", [False, True])
def test_a_model_round_trips(annotation: Any, value: object, strict: bool) -> None:
    model = create_model("Box", __config__=ConfigDict(strict=strict), field=annotation)
    box = model.model_validate({"field": value}, by_name=True)
    coder = StoredCoder(list[model | None])
    assert coder.kind == "list[Box | None]"
    assert coder.decode(coder.encode([box, None])) == [box, None]


def test_a_computed_field_is_not_stored() -> None:
    class Square(BaseModel, extra="forbid"):
        side: int

        @computed_field
        def area(self) -> int:
            return self.side**2

    assert StoredCoder(Square).encode(Square(side=2)) == b"\x81\xa4side\x02"


def test_a_field_is_stored_by_its_name_whatever_its_alias() -> None:
    class Span(BaseModel, serialize_by_alias=True):
        start: int = Field(alias="end")
        end: int = Field(alias="start")

    coder, span = StoredCoder(Span), Span.model_validate({"end": 1, "start": 2})
    assert StoredCoder(Any).decode(coder.encode(span)) == {"start": 1, "end": 2}
    assert coder.decode(coder.encode(span)) == span


def test_a_value_that_only_pydantic_can_encode_does_not_change_its_neighbors() -> None:
    files = create_model("Files", field=list[frozenset[tuple[Path, bytes]]])
    value = files(field=[{(Path("/a"), b"\xff")}])
    assert StoredCoder(Any).decode(StoredCoder(files).encode(value)) == {
        "field": [[["/a", b"\xff"]]]
    }


def test_equal_models_are_one_key() -> None:
    coder = StoredCoder(Point)
    first, second = (coder.encode(Point(x=x), is_key=True) for x in (0.0, -0.0))
    assert coder.canonical(first) == coder.canonical(second)


ONLY_IN_MODELS = (deque[int], PurePosixPath, IPv4Address, HttpUrl)


@pytest.mark.parametrize("declared", [kind for kind in SAMPLES if kind not in ONLY_IN_MODELS])
def test_none_is_a_key_of_any_optional_type(declared: Any) -> None:
    if declared == Literal["on", 3] and msgspec.__version__.startswith("0.21."):
        pytest.skip("this version of msgspec cannot inspect a Literal of mixed types")
    coder = StoredCoder(declared | None)
    assert coder.decode(coder.encode(None, is_key=True)) is None


def test_a_value_that_cannot_be_encoded_is_refused_with_the_reason() -> None:
    class Opaque(BaseModel, arbitrary_types_allowed=True):
        field: Exception

    with pytest.raises(MisuseError, match="objects of type complex is unsupported"):
        StoredCoder(Point).encode(1j)
    with pytest.raises(MisuseError, match=r"Unable to serialize .*ValueError"):
        StoredCoder(Opaque).encode(Opaque(field=ValueError()))


def test_a_model_that_pydantic_cannot_use_is_refused() -> None:
    for model in (BaseModel, create_model("Early", field="NotYetDefined")):
        with pytest.raises(MisuseError, match=r"instantiated directly|not fully defined"):
            StoredCoder(model).encode({"field": 1})


def test_a_value_that_would_not_round_trip_is_refused() -> None:
    class Point3(Point):
        z: int = 1

    class Opaque(BaseModel, arbitrary_types_allowed=True):
        field: Exception

    secret = create_model("Secret", field=SecretStr)
    growing = create_model("Growing", field=Annotated[int, AfterValidator(lambda it: it + 1)])
    hidden = create_model("Hidden", field=(int, Field(0, exclude=True)))
    for model, value in [
        (Point, Point3()),
        (Page[Point], Page[Point](items=[Point3()])),
        (Point, Point.model_construct(x="far")),
        (Point, 7),
        (Opaque, Opaque(field=ValueError())),
        (secret, secret(field="password")),
        (growing, growing(field=1)),
        (hidden, hidden(field=1)),
    ]:
        with pytest.raises(MisuseError, match=r"would be read back as|expected"):
            StoredCoder(model).encode(value)


def test_a_model_replaces_a_dataclass_of_its_stored_name() -> None:
    class Place(BaseModel):
        __paxos_name__ = "Point"
        x: float

    old = dataclasses.make_dataclass("Point", [("x", float)])
    assert StoredCoder(Place).kind == StoredCoder(old).kind
    assert StoredCoder(Place).decode(StoredCoder(old).encode(old(1.5))) == Place(x=1.5)


@pytest.mark.long
def test_models_work_in_all_objects(paxos_cluster: LocalCluster) -> None:
    trees = paxos_cluster.dict[Point, Tree]("trees")
    trees.set(Point(x=0.0), Tree())
    assert trees.compare_and_set(Point(x=-0.0), Tree(), Tree(children=[Tree()]))
    assert trees.copy() == {Point(): Tree(children=[Tree()])}
    assert [paxos_cluster.set[Point]("points").add(Point()) for _ in "ab"] == [True, False]
    paxos_cluster.queue[Point]("jobs").put(Point(x=-1))
    positive = create_model("Point", x=Annotated[float, Field(gt=0)])
    with pytest.raises(DecodeError, match="greater than 0"):
        paxos_cluster.queue[positive]("jobs").copy()
    assert paxos_cluster.queue[Point]("jobs").pop() == Point(x=-1)


Old = create_model("Account", cents=int)
New = create_model("Account", cents=int, is_blocked=(bool, False))


def in_field(annotation: Any, wrap: Any = lambda it: it, unwrap: Any = lambda it: it) -> Any:
    """Return a model with this field, and how to put an account into it and to take it out."""
    model = create_model("Box", field=annotation)
    return model, lambda it: model(field=wrap(it)), lambda it: unwrap(it.field)


def in_dataclass(account: Any) -> Any:
    box = dataclasses.make_dataclass("Box", [("field", account)])
    return box, box, lambda it: it.field


PLACES = {
    "alone": lambda it: (it, lambda it: it, lambda it: it),
    "optional": lambda it: (it | None, lambda it: it, lambda it: it),
    "annotated": lambda it: (Annotated[it, Meta(title="x")], lambda it: it, lambda it: it),
    "list": lambda it: (list[it], lambda it: [it], lambda it: it[0]),
    "dataclass": in_dataclass,
    "root": lambda it: (RootModel[it], RootModel[it], lambda it: it.root),
    "root list": lambda it: (RootModel[list[it]], lambda it: [it], lambda it: it.root[0]),
    "field": in_field,
    "union": lambda it: in_field(Annotated[it | Cat, Field(union_mode="left_to_right")]),
    "dict of unions": lambda it: in_field(
        dict[str, list[it | Cat]], lambda it: {"a": [it]}, lambda it: it["a"][0]
    ),
}


@pytest.mark.parametrize("place", PLACES)
def test_old_code_keeps_the_fields_that_it_does_not_know(place: str) -> None:
    new_type, wrap, unwrap_new = PLACES[place](New)
    old_type, _, unwrap_old = PLACES[place](Old)
    new, old, unknown = StoredCoder(new_type), StoredCoder(old_type), UnknownFields()
    data = new.encode(wrap(New(cents=1, is_blocked=True)))
    value = old.decode(data)
    unknown.read("accounts", b"key", old, data, value)
    unwrap_old(value).cents = 2
    written = unknown.write("accounts", b"key", old, old.encode(value), value)
    unknown.check()
    assert unwrap_new(new.decode(written)) == New(cents=2, is_blocked=True)


def test_a_changed_copy_of_a_model_in_a_list_is_refused() -> None:
    old, changed = StoredCoder(list[Old]), [Old(cents=2)]
    found, unknown = StoredCoder(list[New]).encode([New(cents=1)]), UnknownFields()
    unknown.swap("teams", b"red", old, found, old.encode(changed), changed)
    with pytest.raises(MisuseError, match=r"class Account .* does not know \(is_blocked\)"):
        unknown.check()


@pytest.mark.long
def test_a_write_that_would_lose_a_field_is_refused(paxos_cluster: LocalCluster) -> None:
    paxos_cluster.dict[str, list[New]]("teams").set("red", [New(cents=1, is_blocked=True)])
    with pytest.raises(MisuseError, match=r"does not know \(is_blocked\)"):
        paxos_cluster.dict[str, list[Old]]("teams").compare_and_set(
            "red", [Old(cents=1)], [Old(cents=2)]
        )


def test_a_change_of_an_extra_field_survives_the_merge() -> None:
    loose = create_model("Loose", __config__=ConfigDict(extra="allow"))
    new, old, unknown = (
        StoredCoder(tuple[New, loose]),
        StoredCoder(tuple[Old, loose]),
        UnknownFields(),
    )
    data = new.encode((New(cents=1), loose(note="a")))
    value = old.decode(data)
    unknown.read("pairs", b"key", old, data, value)
    value[1].note = "b"
    written = unknown.write("pairs", b"key", old, old.encode(value), value)
    assert new.decode(written)[1].note == "b"


def test_compare_and_set_accepts_a_generated_default(paxos_cluster: LocalCluster) -> None:
    newer = create_model("Account", cents=int, id=(UUID, Field(default_factory=uuid4)))
    paxos_cluster.dict[str, Old]("accounts").set("alice", Old(cents=1))
    accounts = paxos_cluster.dict[str, newer]("accounts")
    assert not accounts.compare_and_set("alice", newer(cents=5), newer(cents=2))
    assert accounts.compare_and_set("alice", accounts.get("alice"), newer(cents=2))


Credit = create_model("Credit", cents=int)
Debit = create_model("Debit", cents=int)
Login = create_model("Login", user=str, pin=SecretStr)
Hashed = create_model("Hashed", pin=(str | None, Field(None, exclude=True)))


@dataclasses.dataclass
class Holder(Generic[T]):
    items: list[T]


@pytest.mark.parametrize(
    ("annotation", "value", "text"),
    [
        (list[Credit | Debit], [Debit(cents=1)], r"field\[0\] \(Debit\) .* as Credit.*`Literal`"),
        (dict[str, UUID | str], {"a": UUID(int=7)}, r"field\['a'\] \(UUID\) .* as str"),
        (Holder[Path | str], Holder([Path("/a")]), r"field\.items\[0\] \(\w*Path\) .* as str"),
        (Hashed, Hashed(pin="a"), r"field\.pin \(str\) .* as None. Pydantic excludes"),
        (Any, Login(user="a", pin="b"), r"field\.pin \(SecretStr\) .*field_serializer"),
        (datetime | date, date(2030, 1, 2), r"field \(date\) .* as datetime"),
        (OrderedDict[str, int], OrderedDict(b=1, a=2), "list of pairs"),
    ],
)
def test_a_refusal_has_the_path_and_a_remedy(annotation, value, text):
    model, wrap, _ = in_field(annotation)
    with pytest.raises(MisuseError, match=text):
        StoredCoder(model).encode(wrap(value))


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Login, {"user": "a", "pin": "hunter2"}),
        (Login, {"pin": "hunter2"}),
        (Hashed, Hashed(pin="hunter2")),
        (int, Hashed(pin="hunter2")),
        (RootModel[SecretStr], "hunter2"),
        (Any, RootModel[SecretStr]("hunter2")),
    ],
)
def test_a_refusal_shows_no_secret(annotation, value):
    with pytest.raises(MisuseError) as caught:
        StoredCoder(annotation).encode(value)
    assert "hunter2" not in "".join(format_exception(caught.value))


@pytest.mark.parametrize("options", [{}, {"max_attempts": 1, "dead_letters": "failed"}])
def test_the_warning_about_an_undecodable_model_shows_no_secret(options, caplog):
    written = create_model("Account", pin=str)
    expected = create_model("Account", pin=SecretStr, user=str)

    async def main():
        async with AsyncLocalCluster(seed=1) as cluster:
            await cluster.queue[written]("jobs").put(written(pin="hunter2"))
            with pytest.raises(TimeoutError):
                await cluster.queue[expected]("jobs", **options).receive(timeout=1)

    run_in_virtual_time(main())
    assert "bytes>" in caplog.text
    assert "hunter2" not in caplog.text


@pytest.mark.parametrize("is_declared", [True, False])
def test_a_secret_is_stored_if_its_serializer_reveals_it(is_declared):
    class Revealed(Login):
        @field_serializer("pin")
        def reveal(self, pin):
            return pin.get_secret_value()

    login = Revealed(user="a", pin="b")
    data = StoredCoder(Revealed if is_declared else Any).encode(login)
    assert StoredCoder(Revealed).decode(data) == login


def test_a_dict_is_parsed_as_the_declared_model():
    model = create_model("Hook", url=HttpUrl, tries=int, color=Color, wait=timedelta)
    given = {"url": "https://example.com", "tries": "3", "color": "red", "wait": 5}
    assert StoredCoder(model).decode(StoredCoder(model).encode(given)) == model(**given)


def test_a_generic_model_is_accepted_without_its_parameters():
    coder = StoredCoder(Page[int])
    assert coder.decode(coder.encode(Page(items=[1]))) == Page[int](items=[1])


def test_a_subclass_may_override_and_add_methods():
    class Custom(BaseModel):
        size: int = Field(alias="Size")

        @classmethod
        def model_validate(cls, data):
            return super().model_validate(data)

        def model_dump(self):
            return super().model_dump(by_alias=True)

        def __iter__(self):
            return iter(range(self.size))

        @cached_property
        def double(self):
            return 2 * self.size

    value = Custom(Size=2)
    assert value.double == 4
    assert StoredCoder(Custom).decode(StoredCoder(Custom).encode(value)) == value


def test_an_old_pydantic_is_named(monkeypatch):
    monkeypatch.setattr(pydantic, "VERSION", "2.9.2")
    with pytest.raises(MisuseError, match=r"Pydantic 2\.11 or later, but 2\.9\.2 is installed"):
        StoredCoder(Holder[Point])


@pytest.mark.long
@pytest.mark.parametrize("table", [False, True])
def test_a_sqlmodel_round_trips(table):
    import sqlmodel

    class Product(sqlmodel.SQLModel, table=table):
        id: UUID = sqlmodel.Field(default_factory=uuid4, primary_key=True)
        price: Decimal = sqlmodel.Field(alias="Price")

    name = Product.model_fields["price"].validation_alias or "price"  # older ones ignore the alias
    products = [Product(**{name: Decimal("3.50")})]
    coder = StoredCoder(list[Product])
    assert coder.decode(coder.encode(products)) == products


@pytest.mark.long
def test_a_sqlmodel_row_is_stored_only_while_it_is_loaded():
    import sqlmodel

    class Row(sqlmodel.SQLModel, table=True):
        id: int | None = sqlmodel.Field(default=None, primary_key=True)

    coder = StoredCoder(Row)
    engine = sqlmodel.create_engine("sqlite://")
    Row.__table__.create(engine)
    with sqlmodel.Session(engine) as session:
        row = coder.decode(coder.encode(Row(id=7)))
        session.add(row)
        session.commit()
        with pytest.raises(MisuseError, match=r"not loaded id: call `session\.refresh`"):
            coder.encode(row)
        session.refresh(row)
        assert coder.decode(coder.encode(row)).id == 7
    engine.dispose()

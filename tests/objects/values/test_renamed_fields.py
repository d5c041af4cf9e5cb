"""A renamed field is an error until `StoredAs` or `__paxos_removed__` declares the change."""

from collections import deque
from dataclasses import dataclass, make_dataclass
from typing import Annotated, Any, Literal, NotRequired, TypedDict

import pytest
from msgspec import defstruct
from pydantic import (
    BaseModel,
    ConfigDict,
    JsonValue,
    RootModel,
    create_model,
    model_serializer,
    model_validator,
)

from paxos import MisuseError
from paxos.objects import DecodeError
from paxos.objects._values.stored_coder import StoredCoder
from paxos.state_machine import StoredAs
from paxos.testing import LocalCluster

CENTS = Annotated[int, StoredAs("cents")]


def a_dataclass(name, kind):
    return make_dataclass("Account", [("owner", str), (name, kind, 0)], frozen=True)


def a_struct(**options):
    def define(name, kind):
        return defstruct("Account", [("owner", str), (name, kind, 0)], frozen=True, **options)

    return define


def a_model(**options):
    def define(name, kind):
        config = ConfigDict(frozen=True, **options)
        return create_model("Account", __config__=config, owner=str, **{name: (kind, 0)})

    return define


def a_typed_dict(name, kind):
    return TypedDict("Account", {"owner": str, name: NotRequired[kind]})


CLASSES = {
    "dataclass": a_dataclass,
    "struct": a_struct(),
    "tagged": a_struct(tag=True),
    "omit_defaults": a_struct(omit_defaults=True),
    "strict struct": a_struct(forbid_unknown_fields=True),
    "model": a_model(),
    "strict model": a_model(extra="forbid"),
    "TypedDict": a_typed_dict,
}
Other = create_model("Other", color=(str, "red"))

PLACES = {
    "value": (lambda it: it, lambda it: it),
    "optional": (lambda it: it | None, lambda it: it),
    "list": (lambda it: list[it], lambda it: [it, it]),
    "tuple": (lambda it: tuple[str, it], lambda it: ("a", it)),
    "dict": (lambda it: dict[int, it], lambda it: {7: it}),
    "field": (lambda it: make_dataclass("Outer", [("it", it)]), lambda it: {"it": it}),
}
IN_A_MODEL = {
    "in a model": (lambda it: create_model("Outer", it=it), lambda it: {"it": it}),
    "deque": (lambda it: create_model("Outer", it=deque[it]), lambda it: {"it": [it]}),
    "union": (lambda it: create_model("Outer", it=list[Other | it]), lambda it: {"it": [it]}),
    "root": (lambda it: RootModel[list[it]], lambda it: [it]),
}
CASES = [(record, place) for record in CLASSES for place in PLACES]
CASES += [(record, place) for record in ("dataclass", "model") for place in IN_A_MODEL]


def stored(record, place, name, kind):
    """Return a coder, a value with 500 in the field, and its encoding."""
    declare, wrap = (PLACES | IN_A_MODEL)[place]
    cls = CLASSES[record](name, kind)
    outer = declare(cls)
    value = wrap(cls(owner="ann", **{name: 500}))
    if place == "root":
        value = outer(value)
    elif outer is not cls and isinstance(outer, type):
        value = outer(**value)
    coder = StoredCoder(outer)
    return coder, value, coder.encode(value)


OMITTING = ["omit_defaults", "TypedDict"]


@pytest.mark.parametrize("record", OMITTING)
def test_a_key_that_a_writer_may_omit_is_not_taken_for_a_rename(record):
    _, _, data = stored(record, "value", "cents", int)
    coder, _, _ = stored(record, "value", "balance", int)
    assert coder.decode(data) == coder.codec.annotation(owner="ann")


@pytest.mark.parametrize(("record", "place"), [it for it in CASES if it[0] not in OMITTING])
def test_an_undeclared_rename_is_an_error_that_shows_what_to_write(record, place):
    _, _, data = stored(record, place, "cents", int)
    coder, _, _ = stored(record, place, "balance", int)
    with pytest.raises(MisuseError, match=r"'balance'.*StoredAs\('cents'\).*__paxos_removed__"):
        coder.decode(data)


@pytest.mark.parametrize(("record", "place"), CASES)
def test_a_declared_rename_keeps_the_stored_bytes(record, place):
    _, _, data = stored(record, place, "cents", int)
    coder, value, written = stored(record, place, "wealth", CENTS)
    assert (written, coder.decode(data)) == (data, value)


@pytest.mark.parametrize("record", CLASSES)
def test_a_declared_removal_lets_a_new_field_have_its_default(record):
    _, _, data = stored(record, "value", "cents", int)
    cls = CLASSES[record]("points", int)
    cls.__paxos_removed__ = ("cents",)
    assert StoredCoder(cls).decode(data) == cls(owner="ann")


def test_two_fields_can_trade_their_names():
    @dataclass
    class Pair:
        a: Annotated[int, StoredAs("b")]
        b: Annotated[int, StoredAs("a")] | None

    data = StoredCoder(Pair).encode(Pair(1, 2))
    assert StoredCoder(Any).decode(data) == {"b": 1, "a": 2}
    assert StoredCoder(Pair).decode(data) == Pair(1, 2)


def test_two_fields_with_one_stored_name_are_refused():
    with pytest.raises(MisuseError, match="two fields of Account are stored as 'cents'"):
        StoredCoder(make_dataclass("Account", [("cents", int), ("balance", CENTS)]))


@dataclass
class Node:
    balance: CENTS
    children: list[Node]


def test_a_class_that_contains_itself_is_renamed_at_each_level():
    data = StoredCoder(Node).encode(Node(1, [Node(2, [])]))
    plain = {"cents": 1, "children": [{"cents": 2, "children": []}]}
    assert StoredCoder(Any).decode(data) == plain


def test_the_tag_of_a_model_selects_its_renames():
    cat = create_model("Cat", kind=Literal["cat"], n=Annotated[int, StoredAs("lives")])
    dog = create_model("Dog", kind=Literal["dog"], n=Annotated[int, StoredAs("barks")])
    pets = RootModel[list[cat | dog]]
    value = pets([dog(kind="dog", n=1), cat(kind="cat", n=9)])
    data = StoredCoder(pets).encode(value)
    plain = [{"kind": "dog", "barks": 1}, {"kind": "cat", "lives": 9}]
    assert (StoredCoder(Any).decode(data), StoredCoder(pets).decode(data)) == (plain, value)


def test_the_extra_fields_of_a_model_are_not_taken_for_renamed_ones():
    cls = a_model(extra="allow")("cents", int)
    data = StoredCoder(Any).encode({"owner": "ann", "color": "red"})
    assert StoredCoder(cls).decode(data) == cls(owner="ann", color="red")


class Wrapped(BaseModel):
    owner: str
    balance: int = 0

    @model_serializer(mode="wrap")
    def with_version(self, handler):
        return handler(self) | {"version": 1}


def test_a_rename_is_an_error_also_in_a_model_with_its_own_serializer():
    data = StoredCoder(Any).encode({"owner": "ann", "cents": 500, "version": 1})
    with pytest.raises(MisuseError, match="lacks the field 'balance'"):
        StoredCoder(Wrapped).decode(data)


def test_the_names_that_a_serializer_chooses_are_not_taken_for_a_rename():
    class Short(BaseModel):
        balance: int = 0

        @model_serializer
        def shortened(self):
            return {"b": self.balance}

        @model_validator(mode="before")
        @classmethod
        def lengthened(cls, data):
            return {"balance": data["b"]} if "b" in data else data

    coder = StoredCoder(Short)
    assert coder.decode(coder.encode(Short(balance=5))) == Short(balance=5)


Old = a_dataclass("cents", int)
Undeclared = a_dataclass("balance", int)
Declared = a_dataclass("balance", CENTS)


@pytest.fixture
def local():
    with LocalCluster(nodes="A") as cluster:
        yield cluster


def test_a_job_with_an_undeclared_rename_stays_in_its_queue(local):
    local.queue[Old]("jobs").put(Old("ann", 500))
    with pytest.raises(DecodeError, match="StoredAs"):
        local.queue[Undeclared]("jobs").pop()
    with pytest.raises(TimeoutError), local.queue[Undeclared]("jobs").take(timeout=1):
        pass
    with local.queue[Declared]("jobs").take(timeout=1) as job:
        assert job == Declared("ann", 500)


def test_a_renamed_field_is_written_beside_an_unknown_one(local):
    newer = make_dataclass("Account", [("note", str, "")], bases=(Old,), frozen=True)
    local.dict[str, newer]("accounts").set("a", newer("ann", 500, "keep"))
    accounts = local.dict[str, Declared]("accounts")
    assert accounts.compare_and_set("a", Declared("ann", 500), Declared("ann", 501))
    accounts.set("a", Declared("ann", accounts.get("a").balance + 1))
    assert local.dict[str, newer]("accounts").get("a") == newer("ann", 502, "keep")


@pytest.mark.parametrize("record", ["dataclass", "struct", "model"])
def test_a_key_is_found_after_a_declared_rename(local, record):
    old, new = CLASSES[record]("cents", int), CLASSES[record]("wealth", CENTS)
    local.set[old]("seen").add(old(owner="ann", cents=5))
    seen = local.set[new]("seen")
    assert [new(owner="ann", wealth=cents) in seen for cents in (5, 6)] == [True, False]


def test_a_model_with_a_recursive_alias_can_be_renamed():
    old = create_model("Event", cents=(int, 0), details=(JsonValue, None))
    new = create_model("Event", balance=(CENTS, 0), details=(JsonValue, None))
    data = StoredCoder(old).encode(old(cents=5, details={"a": [1, {"b": None}]}))
    assert StoredCoder(new).decode(data) == new(balance=5, details={"a": [1, {"b": None}]})

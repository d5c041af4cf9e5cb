"""Which annotations are accepted, and how those that msgspec cannot decode are stored."""

from collections import deque
from dataclasses import dataclass, make_dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, ClassVar

import pytest
from msgspec import Meta, Struct, msgpack
from pydantic import BaseModel, SecretStr

from objects.shared_node import node, shared_node
from paxos import MisuseError
from paxos.objects._values.stored_coder import StoredCoder
from paxos.state_machine import TypedStateMachine, command
from state_machine.values import places

if TYPE_CHECKING:
    from collections.abc import Mapping

__all__ = ["node", "shared_node"]

PLACES = [places.ObjectValue, places.State, places.Argument, places.Result, places.Job]

type Tree = int | list[Tree]


@dataclass(frozen=True)
class Cat:
    name: str


@dataclass(frozen=True)
class Dog:
    name: str


@dataclass
class Priced:
    PRICES: ClassVar[Mapping[str, int]] = {}
    item: str


class PricedStruct(Struct):
    PRICES: ClassVar[Mapping[str, int]] = {}
    items: list[str] = []


class Login(BaseModel):
    password: SecretStr


BOUNDED = Annotated[int, Meta(ge=0, le=5)] | tuple[Cat, Dog]


@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Priced, Priced("tea")),
        (PricedStruct, PricedStruct(["tea"])),
        (list[BOUNDED], [1, (Cat("a"), Dog("b"))]),
        (list[list[int] | list[str]], [[1], ["a"]]),
        (Tree, [1, [2, []]]),
    ],
    ids=str,
)
def test_a_type_that_msgspec_cannot_decode_works(place, annotation, value):
    found = place(annotation)
    assert found.read(found.write(value)) == value


def test_a_classic_class_cannot_have_a_union_that_crashes_msgspec():
    with pytest.raises(MisuseError, match="use a NamedTuple"):
        places.Classic(BOUNDED)


@pytest.mark.parametrize("flag", [False, True])
def test_the_annotation_of_a_class_variable_may_be_anything(flag):
    class Till(TypedStateMachine):
        runs_on_every_node = flag
        PRICES: ClassVar[Mapping[str, int]] = {"tea": 3}
        BROKEN: ClassVar[int[str]] = 0
        QUOTED: "ClassVar[Mapping[str, int]]" = {}  # noqa: RUF012, UP037 - as in older code
        cats: list[Cat]

        @command
        def sell(self, item: str) -> int:
            return self.PRICES[item] + len(self.cats)

    assert Till().sell("tea") == 3


def test_a_member_of_a_union_is_labeled_with_its_stored_name():
    hound = make_dataclass("Hound", [("name", str)], namespace={"__paxos_name__": "Dog"})
    data = StoredCoder(Cat | hound | None).encode(hound("a"))
    assert msgpack.decode(data) == {"Dog": {"name": "a"}}
    assert StoredCoder(Dog | Cat).decode(data) == Dog("a")


def test_a_value_without_a_label_is_not_guessed():
    with pytest.raises(MisuseError, match="only key is one of Cat, Dog"):
        StoredCoder(Cat | Dog).decode(StoredCoder(Cat).encode(Cat("a")))


def test_members_of_a_union_are_different_keys(node):
    pets = node.dict[Cat | Dog | Path, int]("pets")
    for key in (Cat("a"), Dog("a"), Dog("a"), Path("a")):
        pets.increment(key)
    assert pets.copy() == {Cat("a"): 1, Dog("a"): 2, Path("a"): 1}


def test_a_member_of_a_union_keeps_its_unknown_fields(node):
    new = make_dataclass("Dog", [("name", str), ("age", int, 0)])
    node.dict[str, deque[Cat | new]]("pets").set("a", deque([new("rex", 3)]))
    pets = node.dict[str, deque[Cat | Dog]]("pets")
    pets.set("a", deque([Cat("tom"), *pets.get("a")]))
    assert node.dict[str, deque[Cat | new]]("pets").get("a") == deque([Cat("tom"), new("rex", 3)])


def test_an_object_may_have_a_field_of_an_unknown_class_that_is_never_set():
    cls = make_dataclass("Cached", [("value", complex | None, None)])
    coder = StoredCoder(cls)
    assert coder.decode(coder.encode(cls())) == cls()


@pytest.mark.parametrize("padding", [0, 1000])
def test_an_untyped_result_does_not_mask_a_secret(padding):
    login = Login(password="hunter2")  # noqa: S106 - an example
    with pytest.raises(MisuseError, match="masks secrets"):
        places.Result(list[Any]).write(["-" * padding, login])

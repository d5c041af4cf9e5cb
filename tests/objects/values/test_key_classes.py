"""A lookup is refused if an equal key may be stored in another form."""

from dataclasses import dataclass, field, make_dataclass
from enum import Enum
from typing import NamedTuple

import pytest
from msgspec import Struct, defstruct
from pydantic import BaseModel, create_model

from paxos import MisuseError
from paxos.testing import LocalCluster

ROW, DECK = ("row", int), ("deck", str, "main")


def both(define, **options):
    return define("Seat", [ROW], **options), define("Seat", [ROW, DECK], **options)


def named_tuples():
    class Seat(NamedTuple):
        row: int
        deck: str = "main"

    return NamedTuple("Seat", [ROW]), Seat


def models():
    frozen = {"frozen": True}
    old = create_model("Seat", __config__=frozen, row=int)
    return old, create_model("Seat", __base__=old, deck=(str, "main"))


GAINED = {
    "dataclass": both(make_dataclass, frozen=True),
    "struct": both(defstruct, frozen=True),
    "array_like": both(defstruct, frozen=True, array_like=True),
    "named tuple": named_tuples(),
    "model": models(),
}
CHANGES = GAINED | {f"{name}, lost": classes[::-1] for name, classes in GAINED.items()}
CHANGES["reordered"] = (
    GAINED["struct"][1],
    defstruct("Seat", [DECK, ROW], frozen=True, kw_only=True),
)
del CHANGES["named tuple, lost"]  # it cannot be decoded

LOOKUPS = [
    lambda owners, key: owners.get(key),
    lambda owners, key: key in owners,
    lambda owners, key: owners.get_many([key]),
    lambda owners, key: owners.set(key, "bob"),
    lambda owners, key: owners.update({key: "bob"}),
    lambda owners, key: owners.compare_and_set(key, None, "bob"),
    lambda owners, key: owners.compare_and_set(key, "ann", None),
    lambda owners, key: owners.pop(key),
    lambda owners, key: owners.set_ttl(key, 5),
    lambda owners, key: owners.ttl(key),
    lambda owners, key: owners.wait_for_change({key: "ann"}, timeout=0),
    lambda owners, key: owners.mirror().get(key),
]


@pytest.fixture
def local():
    with LocalCluster(nodes="A") as cluster:
        yield cluster


@pytest.mark.parametrize("change", CHANGES)
def test_keys_of_a_changed_class_can_be_copied_but_not_looked_up(local, change):
    old, new = CHANGES[change]
    local.dict[old, str]("owners").set(old(row=12), "ann")
    owners = local.dict[new, str]("owners")
    for lookup in LOOKUPS:
        with pytest.raises(MisuseError, match="stored with other fields"):
            lookup(owners, new(row=12))
    with pytest.raises(MisuseError, match="stored with other fields"):
        local.transact(lambda tx: tx.dict[new, str]("owners").get(new(row=12)))
    assert owners.copy() == {new(row=12): "ann"}


def test_a_set_refuses_items_that_contain_a_changed_class(local):
    old, new = GAINED["dataclass"]
    local.set[tuple[str, old]]("taken").add(("a", old(12)))
    taken = local.set[tuple[str, new]]("taken")
    for method in (taken.add, taken.contains, taken.discard):
        with pytest.raises(MisuseError, match="stored with other fields"):
            method(("a", new(12)))


def test_a_client_that_has_seen_no_keys_checks_again(local):
    old, new = GAINED["dataclass"]
    owners = local.dict[new, str]("owners")
    assert owners.get(new(12)) is None
    local.connect("old").dict[old, str]("owners").set(old(12), "ann")
    with pytest.raises(MisuseError, match="stored with other fields"):
        owners.set(new(12), "bob")


def test_an_omitted_default_leaves_the_keys_as_they_were(local):
    old, new = both(defstruct, frozen=True, omit_defaults=True)
    local.dict[old, str]("owners").set(old(12), "ann")
    owners = local.dict[new, str]("owners")
    owners.set(new(12, "upper"), "bob")
    assert owners.get_many([new(12), new(12, "upper"), new(13)]) == owners.copy()


def test_a_key_with_a_new_enum_member_does_not_stop_lookups(local):
    decks = Enum("Deck", ["MAIN"]), Enum("Deck", ["MAIN", "UPPER"])
    old, new = (make_dataclass("Seat", [("deck", deck)], frozen=True) for deck in decks)
    local.set[new]("taken").add(new(decks[1].UPPER))
    assert local.set[old]("taken").add(old(decks[0].MAIN))


@dataclass(frozen=True)
class Uncompared:
    __paxos_name__ = "User"
    name: str
    nickname: str = field(default="", compare=False)


class AnyCase(Struct, frozen=True):
    __paxos_name__ = "User"
    name: str
    nickname: str = ""

    def __eq__(self, other):
        return self.name.lower() == other.name.lower()

    def __hash__(self):
        return hash(self.name.lower())


class ByName(BaseModel, frozen=True):
    __paxos_name__ = "User"
    name: str
    nickname: str = ""

    def __eq__(self, other):
        return self.name == other.name

    def __hash__(self):
        return hash(self.name)


@pytest.mark.parametrize("cls", [Uncompared, AnyCase, ByName])
def test_a_class_with_its_own_equality_finds_only_its_stored_keys(local, cls):
    plain = make_dataclass("User", [("name", str), ("nickname", str)], frozen=True)
    local.dict[plain, str]("owners").set(plain("ann", ""), "ann")
    owners = local.dict[cls, str]("owners")
    for lookup in LOOKUPS:
        with pytest.raises(MisuseError, match="its own `__eq__` or a field that is not compared"):
            lookup(owners, cls(name="ann", nickname="annie"))
    assert owners.pop(cls(name="ann")) == "ann"


@pytest.mark.parametrize("change", GAINED)
def test_copied_keys_can_be_looked_up_in_a_new_object(local, change):
    old, new = GAINED[change]
    local.dict[old, str]("owners").set(old(row=12), "ann")
    moved = local.dict[new, str]("moved")
    moved.update(local.dict[new, str]("owners").copy())
    assert moved.get_many([new(row=12), new(row=13)]) == {new(row=12): "ann"}

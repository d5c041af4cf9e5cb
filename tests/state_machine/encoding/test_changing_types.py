"""Old and new code exchange snapshots, below and above the size at which values are split."""

from dataclasses import make_dataclass
from itertools import product
from typing import Annotated

import pytest
from msgspec import Meta, UnsetType, defstruct, field, to_builtins

from paxos.state_machine import Replica, Since, SnapshotError, TypedStateMachine
from paxos.state_machine._classic import chunking
from state_machine.machines import restarted


@pytest.fixture(autouse=True)
def small_parts(monkeypatch):
    monkeypatch.setattr(chunking, "ITEMS_PER_PART", 4)
    monkeypatch.setattr(chunking, "NESTED_ITEMS_PER_PART", 8)
    monkeypatch.setattr(chunking, "PART_BYTES", 200)


def machine_of(annotation, version=1):
    body = {"__annotations__": {"state": dict[str, annotation]}, "version": version}
    return type("Machine", (TypedStateMachine,), body)


def replica_with(machine, value):
    replica = Replica(machine)
    replica.machine.run_kept(lambda: replica.machine.state.update(before=value, key=value))
    return replica


def since(annotation, default):
    return "added", Annotated[annotation, Since(2)], field(default_factory=lambda: default)


Inner = defstruct("Inner", [("rows", list[int])])

ADDED = {
    "int": since(int, 5),
    "long string": since(str, "x" * 150),
    "empty dict": since(dict[str, int], {}),
    "dict": since(dict[str, int], {"daily": 100}),
    "dict of lists": since(dict[str, list[int]], {"daily": [1]}),
    "list": since(list[int], [1, 2, 3]),
    "minimum": since(Annotated[list[int], Meta(min_length=1)], [1]),
    "optional list": since(list[int] | None, [1]),
    "struct": since(Inner, Inner([1])),
}
CONTENTS = {
    "dict": (dict[int, int], lambda size: dict.fromkeys(range(size), 0)),
    "list": (list[int], lambda size: [*range(size)]),
    "equal parts": (list[int], lambda size: [0] * size),
    "strings": (list[str], lambda size: ["x" * 30] * size),
    "nested": (dict[str, list[int]], lambda size: {"only": [0] * size}),
}
LAYOUTS = {
    "map": {},
    "array_like": {"array_like": True},
    "omit_defaults": {"omit_defaults": True},
    "tagged": {"tag": True, "rename": "upper"},
}
PLACES = {
    "value": (lambda it: it, lambda it: it),
    "optional": (lambda it: it | None, lambda it: it),
    "nested": (lambda it: dict[int, it], lambda it: {1: it}),
}
SIZES = [0, 2, 7, 8, 9, 16, 41]


def check_added_field(added, contents, layout, place):
    kind, fill = CONTENTS[contents]
    declare, wrap = PLACES[place]
    fields = [("pair", tuple[int, int]), ("members", kind)]
    options = LAYOUTS[layout] | {"forbid_unknown_fields": True}
    old_room = defstruct("Room", fields, **options)
    new_room = defstruct("Room", [*fields, ADDED[added]], **options)
    old, new = machine_of(declare(old_room)), machine_of(declare(new_room), version=2)
    for size in SIZES:
        case = added, contents, layout, place, size
        one = replica_with(old, wrap(old_room((1, 2), fill(size))))
        upgraded = restarted(one, new)
        assert upgraded.machine.state["key"] == wrap(new_room((1, 2), fill(size))), case
        assert upgraded.state_digest() == one.state_digest(), case
        assert restarted(upgraded, old).machine.state == one.machine.state, case
        upgraded.machine.active_version = 2
        assert restarted(upgraded, new).machine.state == upgraded.machine.state, case


@pytest.mark.parametrize("added", ADDED)
def test_an_added_field_gets_its_default_at_any_size(added):
    check_added_field(added, "equal parts", "map", "value")


@pytest.mark.long
@pytest.mark.parametrize("added", ADDED)
def test_an_added_field_gets_its_default_in_any_struct(added):
    for case in product(CONTENTS, LAYOUTS, PLACES):
        check_added_field(added, *case)


def count_members(room):
    room.count = len(room.members)


def room(members=list[int], rest=list[int] | None, *more, **options):
    return defstruct("Room", [("members", members), ("rest", rest), *more], **options)


COMPATIBLE = {
    "same": room(),
    "list to optional": room(list[int] | None),
    "list to tuple": room(tuple[int, ...]),
    "minimum": room(Annotated[list[int], Meta(min_length=2)]),
    "dataclass": make_dataclass("Room", [("members", list[int]), ("rest", list[int] | None)]),
    "optional to list": room(list[int], list[int]),
    "unmarked field": room(
        list[int], list[int] | None, ("added", list[int], field(default_factory=lambda: [1]))
    ),
    "post_init": room(
        list[int], list[int] | None, ("count", int, 0), namespace={"__post_init__": count_members}
    ),
}


@pytest.mark.parametrize("size", [2, 9, 41])
@pytest.mark.parametrize("change", COMPATIBLE)
def test_a_compatible_change_restores_the_whole_value(change, size):
    old = room()
    one = replica_with(machine_of(old), old([*range(size)], [7]))
    found = to_builtins(restarted(one, machine_of(COMPATIBLE[change])).machine.state["key"])
    assert [*found["members"]] == [*range(size)]
    assert (found["rest"], found.get("added", [1]), found.get("count", size)) == ([7], [1], size)


@pytest.mark.parametrize("size", [6, 9, 41])
@pytest.mark.parametrize(
    ("new", "words"),
    [
        (room(Annotated[list[int], Meta(max_length=5)]), "length <= 5|not 0 to 5"),
        (room(list[str]), "Expected `str`, got `int`"),
        (defstruct("Room", [("rest", list[int] | None)]), "fields that this code does not know"),
        (
            defstruct("Room", [("rest", list[int] | None), ("renamed", list[int], [])]),
            "fields that this code does not know",
        ),
    ],
    ids=["maximum", "item type", "removed", "renamed"],
)
def test_a_change_that_would_lose_data_is_refused_at_any_size(new, words, size):
    old = room()
    one = replica_with(machine_of(old), old([*range(size)], None))
    with pytest.raises(SnapshotError, match=words):
        restarted(one, machine_of(new))


@pytest.mark.parametrize("size", [2, 9, 41])
def test_an_emptied_field_can_be_removed(size):
    old = room(list[int], list[int])
    one = replica_with(machine_of(old), old([*range(size)], []))
    new = defstruct("Room", [("members", list[int])])
    assert restarted(one, machine_of(new)).machine.state["key"] == new([*range(size)])


def test_a_field_that_holds_a_struct_can_be_removed_once_it_is_none():
    releases = [room(list[int], Inner), room(list[int], Inner | None)]
    removed = defstruct("Room", [("members", list[int])])
    first = replica_with(machine_of(releases[0]), releases[0]([1], Inner([])))
    with pytest.raises(SnapshotError):
        restarted(first, machine_of(removed))

    second = restarted(first, machine_of(releases[1]))
    state = second.machine.state
    second.machine.run_kept(lambda: state.update(dict.fromkeys(state, releases[1]([1], None))))
    assert restarted(second, machine_of(removed)).machine.state["key"] == removed([1])


def test_an_attribute_can_be_removed_only_once_it_is_empty():
    class Without(TypedStateMachine):
        pass

    old = machine_of(int)
    assert [*restarted(Replica(old), Without).machine.snapshot()] == []
    with pytest.raises(SnapshotError, match="does not know the attribute state: start the code"):
        restarted(replica_with(old, 1), Without)


def test_a_lost_field_is_noticed_after_an_unchanged_attribute():
    def machine_with(record):
        body = {"__annotations__": {"count": int, "state": dict[str, record]}, "count": 0}
        return type("Machine", (TypedStateMachine,), body)

    old = replica_with(machine_with(Inner), Inner([1]))
    with pytest.raises(SnapshotError, match="state has fields that this code does not know"):
        restarted(old, machine_with(defstruct("Inner", [])))


def test_equal_parts_are_refused_if_they_could_belong_to_two_fields():
    old = room()
    one = replica_with(machine_of(old), old([0] * 12, [7]))
    with pytest.raises(SnapshotError, match="dicts and lists of Room differ from those in the"):
        restarted(one, machine_of(COMPATIBLE["optional to list"]))


@pytest.mark.parametrize(
    ("new", "rest"),
    [
        (room(tuple[int, ...]), None),
        (room(rest=Annotated[list[int] | None, Meta(title="x")]), [7]),
    ],
)
def test_equal_parts_are_joined_if_only_one_field_can_have_been_split(new, rest):
    old = room()
    one = replica_with(machine_of(old), old([0] * 12, rest))
    restored = restarted(one, machine_of(new)).machine.state["key"]
    assert ([*restored.members], restored.rest) == ([0] * 12, rest)


def test_a_split_dict_field_cannot_be_removed():
    old = room(dict[int, int])
    one = replica_with(machine_of(old), old(dict.fromkeys(range(9), 1), None))
    with pytest.raises(SnapshotError, match="fields that this code does not know"):
        restarted(one, machine_of(defstruct("Room", [("rest", list[int] | None)])))


def test_a_split_struct_can_become_immutable():
    old = room(list[int], int)
    new = room(tuple[int, ...], int, frozen=True)
    one = replica_with(machine_of(old), old([*range(9)], 7))
    assert restarted(one, machine_of(new)).machine.state["key"] == new(tuple(range(9)), 7)


def test_a_dict_of_split_structs_can_become_optional():
    inner = room(list[int], int)
    old = room(dict[str, inner])
    new = room(dict[str, inner] | None)
    members = {"a": inner([*range(9)], 7)}
    one = replica_with(machine_of(old), old(members, None))
    assert restarted(one, machine_of(new)).machine.state["key"] == new(members, None)


def test_a_restore_that_loses_a_part_is_refused():
    old = machine_of(list[int])

    class Forgetful(old):
        def restore(self, chunks):
            super().restore([*chunks][:-1])

    with pytest.raises(SnapshotError):
        restarted(replica_with(old, [*range(41)]), Forgetful)


def test_a_struct_with_a_list_that_may_be_unset_stays_whole_for_earlier_releases():
    kind = room(list[int], list[int] | UnsetType)
    machine = machine_of(kind)()
    machine.run_kept(lambda: machine.state.update(key=kind([*range(41)], [1])))
    assert len([*machine.snapshot()]) == 1

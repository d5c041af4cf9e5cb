"""States are compared attribute by attribute, and only between equal schemas."""

from typing import Annotated

import pytest
from msgspec import defstruct

from paxos.objects import with_objects
from paxos.state_machine import Since, TypedStateMachine
from paxos.state_machine._calls.combined import OWN
from paxos.state_machine._inspection.checksums import Checksummer, checksums_of, differing_names

Item = defstruct("Item", [("count", int, 0), ("note", str, "")])


def shop(item_class=Item, *, count=1, sold=0):
    class Shop(TypedStateMachine):
        version = 2
        sold: int = 0
        items: dict[str, item_class]

    machine = Shop()
    machine.sold = sold
    machine.run_kept(lambda: machine.items.update(tea=item_class(count=count)))
    return machine


def differences(one, other):
    return differing_names(checksums_of(one), checksums_of(other))


@pytest.mark.parametrize(
    "same_schema",
    [
        defstruct("Renamed", [("count", int, 0), ("note", str, "")]),
        defstruct("Item", [("count", int, 0), ("text", str, "")], rename={"text": "note"}),
        defstruct("Item", [("price", Annotated[int, Since(2)], 0)], bases=(Item,)),
    ],
)
def test_an_edit_that_keeps_the_encoding_keeps_an_attribute_comparable(same_schema):
    assert differences(shop(), shop(same_schema)) == []
    assert differences(shop(), shop(same_schema, count=2)) == ["items"]


@pytest.mark.parametrize(
    "other_schema",
    [
        defstruct("Item", [("count", int, 0)]),
        defstruct("Item", [("note", str, ""), ("count", int, 0)]),
        defstruct("Item", [("count", float, 0.0), ("note", str, "")]),
        defstruct("Item", [], bases=(Item,), omit_defaults=True),
        defstruct("Item", [], bases=(Item,), array_like=True),
        defstruct("Item", [], bases=(Item,), tag=True),
    ],
)
def test_another_encoding_excludes_only_its_own_attribute(other_schema):
    assert differences(shop(), shop(other_schema, sold=1)) == ["sold"]


def test_a_snapshot_gives_the_same_checksums_as_a_direct_read():
    machine = with_objects(type(shop()))()
    machine.active_version = machine.version
    checksummer = Checksummer(machine)
    list(checksummer.tap(machine.snapshot()))
    assert checksummer.checksums == checksums_of(machine)
    assert [key.name for key in checksummer.checksums] == ["sold", "items", "the shared objects"]


def test_a_read_that_exceeds_its_limit_keeps_only_whole_attributes():
    checksummer = Checksummer(shop())
    checksummer.read(OWN, shop(), max_bytes=10)
    assert [key.name for key in checksummer.checksums] == ["sold"]

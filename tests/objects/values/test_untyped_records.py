"""A record keeps its unknown fields where it is declared as `Any`."""

from collections import defaultdict
from dataclasses import make_dataclass, replace
from typing import Any

import msgspec
import pytest
from msgspec import defstruct

from objects.local import on_local_nodes
from objects.values.test_changing_types import RECORDS, A, B, New, Old
from paxos import MisuseError
from paxos.objects._values.stored_coder import StoredCoder
from paxos.objects._values.unknown_fields import UnknownFields

Envelope = defstruct("Envelope", [("body", Any)], rename="upper")
Unresolved = make_dataclass("Unresolved", [("body", "Missing")])
Mistyped = make_dataclass("Mistyped", [("body", tuple[int])])

# Where a record can be without its type: the declaration, how to wrap it, and how to find it again.
UNTYPED_PLACES = {
    "value": (Any, lambda it: it, lambda it: it),
    "converted to a dict": (dict[str, Any], lambda it: it, lambda it: it),
    "declared dict": (dict[str, Any], lambda it: {"a": it}, lambda it: it["a"]),
    "declared list": (list[Any], lambda it: [it], lambda it: it[0]),
    "declared field": (Envelope, Envelope, lambda it: it.body),
    "nested": (Any, lambda it: {"a": [1, (it,)]}, lambda it: it["a"][1][0]),
    "defaultdict": (Any, lambda it: defaultdict(list, a=it), lambda it: it["a"]),
    "field": (Any, Envelope, lambda it: it["BODY"]),
    "unresolved annotation": (Any, Unresolved, lambda it: it["body"]),
    "wrong annotation": (Any, lambda it: Mistyped((1, it)), lambda it: it["body"][1]),
}


@pytest.mark.parametrize("place", UNTYPED_PLACES)
def test_a_record_declared_as_any_keeps_its_unknown_fields(place):
    declared, wrap, find = UNTYPED_PLACES[place]
    target = StoredCoder(declared)
    for name, (old, new) in RECORDS.items():
        if "array_like" in name and place == "converted to a dict":
            continue  # an array is not a dict
        source = StoredCoder(old)
        stored = StoredCoder(new).encode(new(cents=1, note="keep"))
        record = source.decode(stored)
        unknown = UnknownFields()
        unknown.read("accounts", b"a", source, stored, record)
        unknown.remove("accounts", b"a")
        value = wrap(record)
        written = unknown.write("archive", b"b", target, target.encode(value), value)
        unknown.check()
        assert find(target.decode(written)) == msgspec.msgpack.decode(stored), name


@on_local_nodes
async def test_a_transaction_moves_unknown_fields_into_an_untyped_object(local):
    await local.dict[str, New]("accounts").set("a", A)
    await local.dict[str, New]("accounts").set("b", B)

    async def move(tx):
        old = tx.dict[str, Old]("accounts")
        await tx.dict[str, Any]("archive").set("a", replace(await old.pop("a"), cents=0))
        await tx.queue[Any]("closed").put(await old.pop("b"))

    await local.transact(move)
    assert await local.dict[str, Any]("archive").get("a") == {"cents": 0, "note": "a"}
    assert await local.queue[Any]("closed").copy() == [{"cents": 2, "note": "b"}]


@on_local_nodes
async def test_a_changed_copy_under_another_key_of_an_untyped_dict_is_refused(local):
    await local.dict[str, New]("accounts").set("a", A)

    async def move(tx):
        account = await tx.dict[str, Old]("accounts").pop("a")
        await tx.dict[str, Any]("archive").set("b", replace(account, cents=0))

    with pytest.raises(MisuseError, match="cannot be matched"):
        await local.transact(move)

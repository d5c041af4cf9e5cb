"""A plain `set` of old code keeps the fields that its earlier read did not know."""

import asyncio
from collections import deque
from contextlib import aclosing
from dataclasses import dataclass, field, replace

import pytest
from pydantic import create_model

from objects.local import on_local_nodes
from objects.values.test_changing_types import PLACES, RECORDS, A, B, New, Old, changed, fields
from paxos import MisuseError
from paxos.objects import DecodeError, Dict
from paxos.objects._values import past_reads
from paxos.testing import AsyncLocalCluster, LocalCluster, run_in_virtual_time


async def watched(accounts, _key):
    async with aclosing(accounts.watch()) as changes:
        return (await anext(changes)).value


async def mirrored(accounts, key):
    return (await accounts.mirror())[key]


async def read_in_a_transaction(accounts, key):
    async def read(tx):
        return await tx.dict[str, Old]("accounts").get(key)

    return await accounts._cluster.transact(read)


READS = {
    "get": lambda accounts, key: accounts.get(key),
    "get_many": lambda accounts, key: accounts.get_many([key]),
    "copy": lambda accounts, key: accounts.copy(),
    "wait_for_change": lambda accounts, key: accounts.wait_for_change({key: None}),
    "watch": watched,
    "mirror": mirrored,
    "transaction": read_in_a_transaction,
}


async def set_in_a_transaction(accounts, key, value):
    async def write(tx):
        await tx.dict[str, Old]("accounts").set(key, value)

    await accounts._cluster.transact(write)


WRITES = {
    "set": lambda accounts, key, value: accounts.set(key, value),
    "ttl": lambda accounts, key, value: accounts.set(key, value, ttl=60),
    "keep_ttl": lambda accounts, key, value: accounts.set(key, value, keep_ttl=True),
    "ephemeral": lambda accounts, key, value: accounts.set(key, value, ephemeral=True),
    "update": lambda accounts, key, value: accounts.update({key: value}),
    "transaction": set_in_a_transaction,
}


@pytest.mark.parametrize("read", READS)
@pytest.mark.parametrize("had_the_field", [True, False])
def test_each_write_keeps_the_latest_stored_field_after_each_read(read, had_the_field):
    async def main():
        async with AsyncLocalCluster(nodes="A") as local:
            accounts = local.dict[str, New]("accounts")
            for name, write in WRITES.items():
                await accounts.delete()
                first = New if had_the_field else Old
                await local.dict[str, first]("accounts").set("a", first(1))
                async with local.connect(name) as worker:
                    old = worker.dict[str, Old]("accounts")
                    await READS[read](old, "a")
                    await accounts.set("a", New(1, "latest"))
                    for cents in (2, 3):
                        await write(old, "a", Old(cents))
                        assert await accounts.get("a") == New(cents, "latest"), name

    run_in_virtual_time(main())


@pytest.mark.parametrize("record", RECORDS)
def test_a_set_keeps_an_added_field_of_each_record_in_each_place(record):
    old, new = RECORDS[record]
    with LocalCluster(nodes="A") as local:
        for place, (declare, wrap, find) in PLACES.items():
            values = local.dict[str, declare(new)](place)
            values.set("key", wrap(new(cents=1, note="keep")))
            older = local.dict[str, declare(old)](place)
            written = wrap(changed(find(older.get("key")), cents=0))
            if "list" in place:
                with pytest.raises(MisuseError, match="cannot be matched"):
                    older.set("key", written)
            else:
                older.set("key", written)
                assert find(older.get("key")) == find(older.copy()["key"])
            assert fields(find(values.get("key"))) == {"cents": "list" in place, "note": "keep"}


@pytest.mark.parametrize("container", [list, deque])
def test_a_model_keeps_the_fields_of_the_models_in_it(container):
    def team(**added):
        member = create_model("Member", name=str, **added)
        return create_model("Team", size=int, members=container[member])

    old, new = team(), team(is_admin=(bool, False))
    with LocalCluster(nodes="A") as local:
        teams = local.dict[str, new]("teams")
        teams.set("ops", new(size=1, members=[{"name": "ann", "is_admin": True}]))
        older = local.dict[str, old]("teams")
        older.set("ops", older.get("ops").model_copy(update={"size": 2}))
        assert teams.get("ops") == new(size=2, members=[{"name": "ann", "is_admin": True}])


@pytest.fixture
def local():
    with LocalCluster(nodes="A") as cluster:
        yield cluster


def test_a_write_without_a_read_of_that_key_by_that_client_replaces_the_value(local):
    accounts = local.dict[str, New]("accounts")
    accounts.update(dict.fromkeys("abc", A))
    old = local.connect("reader").dict[str, Old]("accounts")
    old.get("a")
    old.update({"a": Old(5), "b": Old(5)})
    local.connect("other").dict[str, Old]("accounts").set("c", Old(5))
    assert accounts.copy() == {"a": New(5, "a"), "b": New(5), "c": New(5)}


def test_a_list_item_that_is_changed_in_place_keeps_its_fields(local):
    local.dict[str, list[New]]("teams").set("ops", [A, B])
    old = local.dict[str, list[Old]]("teams")
    members = old.get("ops")
    for cents in (7, 8):
        members[0].cents = cents
        members.reverse()
        old.set("ops", members)
    assert local.dict[str, list[New]]("teams").get("ops") == [New(7, "a"), New(8, "b")]


def test_a_list_item_may_be_replaced_if_its_unknown_fields_are_declared_as_removed(local):
    @dataclass
    class Account:
        __paxos_removed__ = ("note",)
        cents: int

    local.dict[str, list[New]]("teams").set("ops", [A, B])
    teams = local.dict[str, list[Account]]("teams")
    teams.set("ops", [Account(9), teams.get("ops")[1]])
    assert local.dict[str, list[New]]("teams").get("ops") == [New(9), B]


def test_after_a_removal_only_the_record_that_was_read_gets_its_fields_back(local):
    teams, old = local.dict[str, list[New]]("teams"), local.dict[str, list[Old]]("teams")
    teams.set("ops", [A])
    old.set("ops", old.pop("ops"))
    assert teams.get("ops") == [A]
    old.pop("ops")
    old.set("ops", [Old(5)])
    assert teams.get("ops") == [New(5)]


def test_a_value_that_could_not_be_decoded_can_be_overwritten(local):
    @dataclass
    class Account:
        cents: str
        note: str = ""

    old = local.dict[str, Old]("accounts")
    old.set("a", Old(1))
    old.get("a")
    local.dict[str, Account]("accounts").set("a", Account("many"))
    with pytest.raises(DecodeError):
        old.set("a", Old(2))
    with pytest.raises(DecodeError):
        old.get("a")
    old.set("a", Old(2))
    assert old.get("a") == Old(2)


def test_writing_the_same_value_makes_an_ephemeral_key_permanent(local):
    with local.connect("owner") as owner:
        owner.dict[str, New]("accounts").set("a", A, ephemeral=True)
        old = local.dict[str, Old]("accounts")
        old.set("a", old.get("a"))
    assert local.dict[str, New]("accounts").get("a") == A


def test_a_read_that_was_forgotten_still_counts(local, monkeypatch):
    monkeypatch.setattr(past_reads, "MAX_KEYS", 3)
    accounts, old = local.dict[int, New]("accounts"), local.dict[int, Old]("accounts")
    accounts.update(dict.fromkeys(range(10), A))
    old.update({key: replace(value, cents=2) for key, value in old.copy().items()})
    assert accounts.copy() == dict.fromkeys(range(10), New(2, "a"))


def test_a_transaction_may_write_the_maximum_number_of_keys_that_were_read_before(local):
    accounts = local.dict[int, Old]("accounts")
    accounts.update(dict.fromkeys(range(1000), Old(1)))
    entries = dict.fromkeys(accounts.copy(), Old(2))
    local.transact(lambda tx: tx.dict[int, Old]("accounts").update(entries))
    assert accounts.copy() == entries


@dataclass
class Cart:
    owner: str
    lines: list[str] = field(default_factory=list)


def count_requests(cluster):
    sent = []
    for method in ("change", "read"):

        def counted(call, *arguments, send=getattr(cluster, method), **options):  # noqa: B008 - one for each method
            sent.append(call.name)
            return send(call, *arguments, **options)

        setattr(cluster, method, counted)
    return sent


@on_local_nodes
async def test_a_set_after_a_read_takes_one_request_even_if_the_value_shrinks(local):
    carts = Dict[str, Cart](local, "carts")
    await carts.set("a", Cart("ann", ["tea", "jam"]))
    await carts.get("a")
    sent = count_requests(local)
    await carts.set("a", Cart("ann", ["tea"]))
    await carts.set("a", Cart("ann"))
    assert len(sent) == 2


@on_local_nodes
async def test_concurrent_sets_after_a_read_do_not_conflict(local):
    accounts = Dict[str, Old](local, "accounts")
    await accounts.set("a", Old(0))
    await accounts.get("a")
    sent = count_requests(local)
    await asyncio.gather(*(accounts.set("a", Old(cents)) for cents in range(20)))
    assert len(sent) == 20

"""`keep_ttl`, `set_ttl`, `increment` and `get_many`."""

from __future__ import annotations

from dataclasses import make_dataclass
from typing import Annotated, Any

import pytest
from msgspec import Meta

from paxos.blocking import CommandError, DecodeError, MisuseError
from paxos.objects._machine.machine import Objects
from paxos.state_machine import UnknownCommandError
from paxos.testing import LocalCluster

KEEPING = {
    "set": lambda it, key, **how: it.set(key, 2, keep_ttl=True, **how),
    "swap": lambda it, key, **how: it.compare_and_set(key, it.get(key), 2, keep_ttl=True, **how),
    "increment": lambda it, key, **how: it.increment(key, 2 - it.get(key, 0), **how),
}


@pytest.mark.long
@pytest.mark.parametrize("write", KEEPING)
@pytest.mark.parametrize("in_transaction", [False, True])
def test_keep_ttl_sets_a_ttl_only_if_there_is_none(
    paxos_cluster: LocalCluster, write: str, in_transaction: bool
) -> None:
    def write_all(objects: Any) -> None:
        for key in ("expiring", "permanent", "missing"):
            KEEPING[write](objects.dict[str, int]("seen"), key)
            KEEPING[write](objects.dict[str, int]("seen"), f"{key} with ttl", ttl=500)

    seen = paxos_cluster.dict[str, int]("seen")
    for suffix in ("", " with ttl"):
        seen.set("expiring" + suffix, 1, ttl=60)
        seen.set("permanent" + suffix, 1)
    paxos_cluster.advance(20)
    if in_transaction:
        paxos_cluster.transact(write_all)
    else:
        write_all(paxos_cluster)
    assert {*seen.copy().values()} == {2}
    assert {key: seen.ttl(key) for key in seen} == {
        "expiring": pytest.approx(40, abs=1),
        "expiring with ttl": pytest.approx(40, abs=1),
        "permanent": None,
        "permanent with ttl": pytest.approx(500, abs=1),
        "missing": None,
        "missing with ttl": pytest.approx(500, abs=1),
    }


def test_adding_an_item_again_can_keep_its_ttl(paxos_cluster: LocalCluster) -> None:
    members = paxos_cluster.set[str]("members")
    assert members.add("a", ttl=30, keep_ttl=True)
    paxos_cluster.advance(20)
    assert not members.add("a", ttl=30, keep_ttl=True)
    paxos_cluster.advance(11)
    assert members.copy() == set()


def test_an_increment_sets_the_ttl_of_a_counter_that_has_none(paxos_cluster: LocalCluster) -> None:
    hits = paxos_cluster.counter("hits")
    assert [hits.add(-1), hits.add(ttl=60)] == [-1, 0]
    assert hits.ttl() == pytest.approx(60, abs=1)


@pytest.mark.long
def test_set_ttl_changes_only_the_ttl_of_existing_keys(paxos_cluster: LocalCluster) -> None:
    seen, members = paxos_cluster.dict[str, int]("seen"), paxos_cluster.set[str]("members")
    hits = paxos_cluster.counter("hits")

    def set_ttls(ttl: float | None) -> list[bool]:
        return [seen.set_ttl("a", ttl), members.set_ttl("a", ttl), hits.set_ttl(ttl)]

    assert set_ttls(60) == [False] * 3
    assert paxos_cluster.list_objects() == []
    seen.set("a", 1, ttl=10)
    members.add("a", ttl=10)
    hits.add(ttl=10)
    assert set_ttls(None) == [True] * 3
    paxos_cluster.advance(100)
    assert set_ttls(60) == [True] * 3
    paxos_cluster.advance(59)
    assert [seen.get("a"), members.contains("a"), hits.get()] == [1, True, 1]
    paxos_cluster.advance(1)
    assert [seen.get("a"), members.contains("a"), hits.get()] == [None, False, 0]


@pytest.mark.long
def test_a_key_stays_ephemeral_unless_its_ttl_is_replaced(paxos_cluster: LocalCluster) -> None:
    with paxos_cluster.connect("other") as other:
        theirs = other.dict[str, int]("seen")
        for key in ("refused", "incremented", "kept", "expiring"):
            theirs.set(key, 1, ephemeral=True)
        assert theirs.increment("refused", limit=1) is None
        theirs.increment("incremented")
        theirs.set("kept", 2, keep_ttl=True)
        theirs.set_ttl("expiring", 600)
        paxos_cluster.cut("other")
        paxos_cluster.sleep(15)
        paxos_cluster.heal()
        paxos_cluster.sleep(15)
        assert theirs.get("refused") == 1
    assert [*paxos_cluster.dict[str, int]("seen")] == ["expiring"]


def test_a_limit_refuses_only_positive_amounts_that_exceed_it(paxos_cluster: LocalCluster) -> None:
    used = paxos_cluster.dict[str, int]("used")
    assert used.increment("a", 4, limit=3) is None
    assert paxos_cluster.list_objects() == []
    assert [used.increment("a", amount, limit=3) for amount in (0, 2, 2, 1)] == [0, 2, None, 3]
    assert used.increment("a", -1, limit=0) == 2


def test_bad_arguments_change_nothing(paxos_cluster: LocalCluster) -> None:
    used = paxos_cluster.dict[str, int]("used")
    used.set("a", 2**63 - 1)
    with pytest.raises(CommandError, match="64 bits"):
        used.increment("a")
    for bad in (1.5, "1", True, 2**63, -(2**64)):
        with pytest.raises(MisuseError, match="`amount` must be a 64-bit integer"):
            used.increment("b", bad)
        with pytest.raises(MisuseError, match="`limit` must be a 64-bit integer"):
            used.increment("b", limit=bad)
    for values in (float, str, bool, int | None, Annotated[int, Meta(ge=0)]):
        with pytest.raises(MisuseError, match="needs values of the type int"):
            paxos_cluster.dict[str, values]("other").increment("a")
    with pytest.raises(MisuseError, match="`ttl` must be a positive"):
        used.set_ttl("a", 0)
    with pytest.raises(MisuseError, match="`ephemeral` or `keep_ttl`"):
        used.set("b", 1, ephemeral=True, keep_ttl=True)
    for keys in ("ab", 7, [["a"]]):
        with pytest.raises(MisuseError, match="collection of"):
            used.get_many(keys)
    assert used.copy() == {"a": 2**63 - 1}


def test_get_many_returns_the_keys_that_exist(paxos_cluster: LocalCluster) -> None:
    stock = paxos_cluster.dict[str, int]("stock")
    assert stock.get_many(["bolt"]) == stock.get_many([]) == {}
    stock.set("bolt", 0)
    stock.set("nut", 2)
    keys = ["nut", "gear", "bolt", "nut"]
    expected = [("nut", 2), ("bolt", 0)]
    assert [*stock.get_many(key for key in keys).items()] == expected
    found = paxos_cluster.transact(lambda tx: tx.dict[str, int]("stock").get_many(keys))
    assert [*found.items()] == expected


@pytest.mark.long
@pytest.mark.paxos_cluster(value_bytes=3000)
def test_get_many_splits_what_does_not_fit_into_one_call(
    paxos_cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Objects, "page_bytes", 1000)
    pages = paxos_cluster.dict[str, bytes]("pages")
    contents = {f"{number:400}": bytes(100 * number) for number in range(20)}
    for key, value in contents.items():
        pages.set(key, value)
    assert pages.get_many([*contents, *map(str, range(1500))]) == contents


def test_get_many_names_a_key_that_it_cannot_decode(paxos_cluster: LocalCluster) -> None:
    new, old = (make_dataclass("Job", [("by", it)]) for it in (str, int))
    paxos_cluster.dict[str, new]("jobs").set("a", new("sms"))
    with pytest.raises(DecodeError, match="key 'a'"):
        paxos_cluster.dict[str, old]("jobs").get_many(["a"])


def test_an_old_entry_with_newer_writes_is_rejected_as_a_whole_under_version_3() -> None:
    objects = Objects()
    objects.active_version = 3
    write = Objects.put_keeping.call("seen", "dict", b"a", b"1", 0)
    with pytest.raises(UnknownCommandError):
        objects.apply(Objects.transact_4.call({}, [write.payload]).payload)

"""Dicts and sets: keys that do not fit, comparisons, batched reads, and ephemeral neighbors."""

from __future__ import annotations

from dataclasses import dataclass, field, make_dataclass
from decimal import Decimal
from typing import Any, Literal

import pytest
from msgspec.msgpack import encode

from objects.shared_node import after_read, change, first_change, largest_size
from paxos.blocking import DecodeError, MisuseError, UnknownOutcomeError
from paxos.objects._containers.base import HEADER_BYTES, first_that_fit
from paxos.objects._machine.machine import Objects
from paxos.testing import LocalCluster

OldJob = make_dataclass("Job", [("by", Literal["mail"])], frozen=True)
NewJob = make_dataclass("Job", [("by", str)], frozen=True)
MutableJob = make_dataclass("Job", [("by", str)])

OldAccount = make_dataclass("Account", [("cents", int)])
NewAccount = make_dataclass("Account", [("cents", int), ("note", str, field(default=""))])


@dataclass(frozen=True)
class Mail:
    to: str


@dataclass(frozen=True)
class CopiedMail(Mail):
    copy_to: str


def directly(cluster: LocalCluster, function: Any) -> Any:
    return function(cluster)


def in_a_transaction(cluster: LocalCluster, function: Any) -> Any:
    return cluster.transact(function)


both_ways = pytest.mark.parametrize("run", [directly, in_a_transaction])


# Keys and values that do not fit their type.


def test_a_key_that_would_lose_a_field_can_be_looked_up_but_not_stored(node: LocalCluster) -> None:
    sent = node.dict[Mail, int]("sent")
    seen = node.set[Mail]("seen")
    key = CopiedMail("ann", "bob")
    for store in (
        lambda: sent.set(key, 1),
        lambda: sent.compare_and_set(key, None, 1),
        lambda: sent.increment(key),
        lambda: seen.add(key),
    ):
        with pytest.raises(MisuseError, match="would be read back as"):
            store()
    assert sent.get(key) is None
    assert not sent.compare_and_set(key, 1, None)
    assert not seen.discard(key)


def test_a_value_that_would_lose_a_field_can_be_expected_but_not_stored(node: LocalCluster) -> None:
    drafts = node.dict[str, Mail]("drafts")
    with pytest.raises(MisuseError, match="would be read back as"):
        drafts.compare_and_set("a", None, CopiedMail("ann", "bob"))
    assert not drafts.compare_and_set("a", CopiedMail("ann", "bob"), None)


@pytest.mark.parametrize(
    ("declared", "reason"), [(OldJob, "different definition"), (MutableJob, "class frozen")]
)
def test_a_key_that_cannot_be_collected_is_reported_with_its_object(
    node: LocalCluster, declared: Any, reason: str
) -> None:
    node.dict[NewJob, int]("tries").set(NewJob("sms"), 1)
    node.set[NewJob]("done").add(NewJob("sms"))
    for shared in (node.dict[declared, int]("tries"), node.set[declared]("done")):
        what = "key {'by': 'sms'}" if shared.name == "tries" else "an item"
        message = f"'{shared.name}', {what}: .*{reason}"
        with pytest.raises(DecodeError, match=message):
            shared.copy()
        with pytest.raises(DecodeError, match=message):
            list(shared)
        errors: list[DecodeError] = []
        assert not shared.copy(on_error=errors.append)
        assert [error.name for error in errors] == [shared.name]


def test_a_watch_reports_an_undecodable_key_and_continues(node: LocalCluster) -> None:
    for by in ("sms", "mail"):
        node.dict[NewJob, bool]("tried").set(NewJob(by), value=True)
        node.set[NewJob]("done").add(NewJob(by))
    for shared in (node.dict[OldJob, bool]("tried"), node.set[OldJob]("done")):
        errors: list[DecodeError] = []
        first = first_change(shared, on_error=errors.append)
        assert (first.key, first.value) == (OldJob("mail"), True)
        assert [(error.name, error.key) for error in errors] == [(shared.name, {"by": "sms"})]


def test_pop_puts_back_an_undecodable_value_that_arrived_after_its_check(
    node: LocalCluster,
) -> None:
    jobs = node.dict[str, NewJob]("jobs")
    size = largest_size(lambda size: jobs.set("a", NewJob("x" * size)))
    largest = NewJob("x" * size)
    jobs.set("a", NewJob("mail"))
    after_read(node, Objects.get, lambda other: other.dict[str, NewJob]("jobs").set("a", largest))
    with pytest.raises(DecodeError, match="'jobs', key 'a'"):
        node.dict[str, OldJob]("jobs").pop("a")
    assert jobs.copy() == {"a": largest}


# Compare and set.


@both_ways
def test_compare_and_set_compares_values_and_not_their_bytes(node: LocalCluster, run: Any) -> None:
    def swap(objects: Any) -> list[bool]:
        prices = objects.dict[str, Decimal]("prices")
        candidates = [None, Decimal("2.51"), Decimal("2.5")]
        return [prices.compare_and_set("tea", old, Decimal(3)) for old in candidates]

    node.dict[str, Decimal]("prices").set("tea", Decimal("2.50"))
    assert run(node, swap) == [False, False, True]


@both_ways
def test_compare_and_set_follows_the_records_that_move_in_a_list(
    node: LocalCluster, run: Any
) -> None:
    def drop_first(objects: Any) -> bool:
        banks = objects.dict[str, list[OldAccount]]("banks")
        accounts = banks.get("a")
        return banks.compare_and_set("a", accounts, accounts[1:])

    banks = node.dict[str, list[NewAccount]]("banks")
    banks.set("a", [NewAccount(1, "first"), NewAccount(1, "second")])
    assert run(node, drop_first)
    assert banks.get("a") == [NewAccount(1, "second")]


def test_a_removal_by_compare_and_set_takes_no_lifetime(node: LocalCluster) -> None:
    stock = node.dict[str, int]("stock")
    stock.set("a", 1)
    for option in ({"ttl": 5}, {"ephemeral": True}):
        with pytest.raises(MisuseError, match="omit `ttl` and `ephemeral`"):
            stock.compare_and_set("a", 1, None, **option)
    assert stock.compare_and_set("a", 1, None, keep_ttl=True)
    assert stock.copy() == {}


# Ephemeral keys.


def end_leases(cluster: LocalCluster) -> None:
    """End all leases without telling their clients, as a restore from a backup does."""
    objects = cluster.program("A")._inner.server.replica.machine.objects
    for lease in list(objects.leases):
        change(cluster, Objects.end_lease.call(lease))


def test_compare_and_set_can_make_a_key_ephemeral(node: LocalCluster) -> None:
    alive = node.dict[str, int]("alive")
    with node.connect("owner") as owner:
        assert owner.dict[str, int]("alive").compare_and_set("a", None, 1, ephemeral=True)
        assert alive.copy() == {"a": 1}
    assert alive.copy() == {}


def test_an_ephemeral_key_is_restored_after_writes_that_did_not_change_it(
    node: LocalCluster,
) -> None:
    with node.connect("owner") as owner:
        alive = owner.dict[str, int]("alive")
        alive.set("ephemeral", 1, ephemeral=True)
        assert alive.compare_and_set("ephemeral", 1, 1)
        assert alive.compare_and_set("other", None, 1)
        assert alive.compare_and_set("other", 1, 2, ttl=60)
        assert alive.increment("other") == 3
        assert alive.set_ttl("other", None)
        assert alive.pop("other") == 3
        end_leases(node)
        assert alive.copy() == {}
        alive.set("under a new lease", 2, ephemeral=True)
        assert alive.get("ephemeral") == 1


def pop_both(tx: Any) -> None:
    for key in ("removed", "other"):
        tx.dict[str, int]("alive").pop(key)


REMOVALS = {
    "pop": lambda it: it.dict[str, int]("alive").pop("removed"),
    "compare_and_set": lambda it: it.dict[str, int]("alive").compare_and_set("removed", 1, None),
    "delete": lambda it: it.dict[str, int]("alive").delete(),
    "transact": lambda it: it.transact(pop_both),
}


@pytest.mark.parametrize("removal", REMOVALS)
def test_an_ephemeral_key_is_not_restored_after_a_removal_whose_reply_was_lost(
    node: LocalCluster, monkeypatch: pytest.MonkeyPatch, removal: str
) -> None:
    async def lose_reply(payload: bytes, *options: Any) -> None:
        monkeypatch.undo()
        await owner._inner.client.submit(payload, *options)
        raise UnknownOutcomeError

    with node.connect("owner") as owner:
        alive = owner.dict[str, int]("alive")
        alive.set("removed", 1, ephemeral=True)
        monkeypatch.setattr(owner._inner.client, "submit", lose_reply)
        with pytest.raises(UnknownOutcomeError):
            REMOVALS[removal](owner)
        end_leases(node)
        alive.set("under a new lease", 2, ephemeral=True)
        assert alive.copy() == {"under a new lease": 2}


# Reading many keys.


def test_get_many_splits_keys_that_exceed_one_call(node: LocalCluster) -> None:
    stock = node.dict[str, int]("a long name takes room too " * 20)
    keys = [f"{number:200}" for number in range(30)]
    expected = {keys[0]: 1, keys[-1]: 2}
    for key, value in expected.items():
        stock.set(key, value)
    assert stock.get_many(keys) == expected


def test_get_many_names_the_dict_of_an_undecodable_value(node: LocalCluster) -> None:
    node.dict[str, NewJob]("jobs").set("a", NewJob("sms"))
    with pytest.raises(DecodeError, match="'jobs', key 'a'"):
        node.dict[str, OldJob]("jobs").get_many(["a"])


def test_a_batch_has_the_parts_that_fit_with_their_headers_but_at_least_one() -> None:
    parts = [b"a" * 10, b"b" * 300, b"c", b"d" * 40]
    assert first_that_fit(parts, 0) == parts[:1]
    for count in (2, 3, 4):
        batch = parts[:count]
        room = sum(map(len, batch)) + (1 + count) * HEADER_BYTES
        assert len(encode(batch)) <= room
        assert first_that_fit(parts, room) == batch
        assert first_that_fit(parts, room - 1) == batch[:-1]

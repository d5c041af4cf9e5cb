"""What one attempt at a transaction may do, and what the next one keeps."""

from __future__ import annotations

from dataclasses import replace
from itertools import pairwise
from typing import Any

import pytest

from objects.containers.test_dicts import NewAccount, OldAccount
from objects.shared_node import record_commands
from paxos.blocking import CommandError, MisuseError, UnreachableError
from paxos.objects._machine.machine import Objects
from paxos.objects._transactions import buffer as buffer_module
from paxos.objects._transactions.buffer import MAX_OPERATIONS, TransactionBuffer
from paxos.testing import LocalCluster

NOT_IN_A_TRANSACTION = """
    put_fitting put_many fenced elapse_at record_clocks confirm_gap end_delays_early hit_moving
    hit_sliding transact_plain finish_many
    create delete delete_if_empty put_under swap_under put_again guarded while_leased transact
    transact_4 append_attempted pop_first take take_job take_many attempt finish refund return_later
    cancel move move_to_end open_lease end_lease renew claim claim_as release identify tick elapse
    elapse_after record_time reset_time retry_failed discard_failed
"""

# Limits.


def test_every_command_is_either_allowed_or_listed_as_refused() -> None:
    commands = {method.name for method in Objects()._commands}
    assert commands - buffer_module._SUPPORTED == set(NOT_IN_A_TRANSACTION.split())


def test_a_transaction_allows_exactly_the_maximum_number_of_operations() -> None:
    buffer = TransactionBuffer()
    for number in range(MAX_OPERATIONS):
        buffer.load("stock", "dict", b"%d" % number, None)
    with pytest.raises(MisuseError, match="at most 1000 reads and writes"):
        buffer.run(Objects.put.call("stock", "dict", b"a", b"1"))
    assert buffer.writes == []


def test_a_transaction_may_read_exactly_the_maximum_number_of_bytes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(buffer_module, "MAX_READ_BYTES", 10)
    buffer = TransactionBuffer()
    for key, value in {b"a": bytes(4), b"b": bytes(6), b"missing": None}.items():
        buffer.load("stock", "dict", key, value)
    with pytest.raises(MisuseError, match="a transaction reads at most"):
        buffer.load("stock", "dict", b"c", bytes(1))


def test_a_transaction_without_newer_writes_commits_under_version_3() -> None:
    buffer = TransactionBuffer()
    buffer.run(Objects.put_for.call("stock", "dict", b"a", b"1", 1000))
    objects = Objects()
    objects.active_version = 3
    objects.apply(buffer.commit().payload)
    assert objects.get("stock", "dict", b"a") == b"1"


def test_the_expected_value_of_a_swap_takes_no_room_in_the_commit(node: LocalCluster) -> None:
    old, new = "a" * 2000, "b" * 2000
    node.dict[str, str]("pages").set("a", old)
    assert node.transact(lambda tx: tx.dict[str, str]("pages").compare_and_set("a", old, new))
    assert node.dict[str, str]("pages").get("a") == new


def test_a_transaction_that_only_reads_adds_nothing_to_the_log(node: LocalCluster) -> None:
    node.counter("hits").add()
    with node.connect("reader") as reader:
        commands = record_commands(reader)
        assert reader.transact(lambda tx: tx.counter("hits").get()) == 1
        assert commands == []


# Retries.


def test_a_retry_is_fenced_like_the_first_attempt(node: LocalCluster) -> None:
    totals: list[int] = []

    def add(tx: Any) -> None:
        totals.append(tx.counter("hits").add())
        if len(totals) == 1:
            node.counter("hits").add(10)
        else:
            held.release()

    held = node.acquire("lock")
    with pytest.raises(CommandError, match="no longer held"):
        node.transact(add, holding=held)
    assert totals == [1, 11]
    assert node.counter("hits").get() == 10


def test_the_longest_delay_after_a_conflict_doubles_up_to_a_fifth_of_a_second(
    node: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    starts: list[float] = []

    def conflict(tx: Any) -> None:
        starts.append(node.now)
        tx.counter("hits").get()
        if len(starts) <= 7:
            node.counter("hits").add()

    node.counter("hits").add()
    monkeypatch.setattr(node._inner.client.rng, "random", lambda: 1.0)
    node.transact(conflict)
    gaps = [later - earlier for earlier, later in pairwise(starts)]
    assert gaps == pytest.approx([0.005, 0.01, 0.02, 0.04, 0.08, 0.16, 0.2], abs=0.015)


def test_a_read_gets_only_the_time_that_the_transaction_has_left(node: LocalCluster) -> None:
    def read_late(tx: Any) -> None:
        node.sleep(0.5)
        node.cut("worker")
        tx.counter("hits").get()

    with node.connect("worker") as worker:
        start = node.now
        with pytest.raises(UnreachableError):
            worker.transact(read_late, timeout=2)
        assert node.now - start == pytest.approx(2, abs=0.1)


def test_only_the_connection_that_began_a_transaction_commits_it(
    node: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A forked child has a new connection. If it committed too, the writes would apply twice."""
    totals: list[int] = []

    def reconnect_in_the_retry(tx: Any) -> None:
        totals.append(tx.counter("hits").add())
        if len(totals) == 1:
            node.counter("hits").add(10)
        else:
            monkeypatch.setattr(node._inner, "client", child._inner.client)

    with node.connect("child") as child:
        with pytest.raises(MisuseError, match="forked inside the function of a transaction"):
            node.transact(reconnect_in_the_retry)
        monkeypatch.undo()
    assert node.counter("hits").get() == 10


# Fields that this code does not know.


def test_get_many_lets_a_transaction_keep_unknown_fields(node: LocalCluster) -> None:
    def empty(tx: Any) -> None:
        old = tx.dict[str, OldAccount]("accounts")
        for key, account in old.get_many(["a"]).items():
            old.set(key, replace(account, cents=0))

    accounts = node.dict[str, NewAccount]("accounts")
    accounts.set("a", NewAccount(1, "keep"))
    node.transact(empty)
    assert accounts.get("a") == NewAccount(0, "keep")


def test_unknown_fields_that_were_dropped_do_not_return_with_a_later_write(
    node: LocalCluster,
) -> None:
    def drop(tx: Any) -> None:
        old = tx.dict[str, OldAccount]("accounts")
        assert old.compare_and_set("a", old.get("a"), OldAccount(2), keep_unknown=False)
        old.set("a", OldAccount(3))

    accounts = node.dict[str, NewAccount]("accounts")
    accounts.set("a", NewAccount(1, "drop"))
    node.transact(drop)
    assert accounts.get("a") == NewAccount(3)


def test_a_write_that_would_lose_fields_is_retried_if_its_read_is_outdated(
    node: LocalCluster,
) -> None:
    def rename(tx: Any) -> None:
        old = tx.dict[str, OldAccount]("accounts")
        account = old.pop("a")
        old.set("b", replace(account, cents=10 * account.cents))
        if account.cents == 1:
            node.dict[str, OldAccount]("accounts").set("a", OldAccount(2))

    accounts = node.dict[str, NewAccount]("accounts")
    accounts.delete()  # the reads of earlier tests would make the `set` above keep the field
    accounts.set("a", NewAccount(1, "unknown"))
    node.transact(rename)
    assert accounts.copy() == {"b": NewAccount(20)}

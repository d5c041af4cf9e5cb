"""Transactions, in both APIs."""

from __future__ import annotations

import asyncio
import random
import threading
from contextlib import aclosing, suppress
from datetime import timedelta
from typing import Any

import pytest
from msgspec.msgpack import encode

from objects.local import on_local_nodes, programs
from paxos import MisuseError
from paxos.objects import CommandError, Transaction, UnknownOutcomeError, UnreachableError
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.state import LARGEST
from paxos.objects._transactions.buffer import MAX_OPERATIONS
from paxos.testing import AsyncLocalCluster, LocalCluster, run_in_virtual_time

on_one_node = lambda test: on_local_nodes(test, nodes="A")  # noqa: E731 - a decorator


def objects_of(cluster: AsyncLocalCluster) -> Objects:
    return cluster.program("A").server.replica.machine.objects


def operation(rng: random.Random) -> Any:
    """Return a random operation, which takes a cluster or a transaction."""
    key, old, new = rng.choice("ab"), rng.choice([None, 1, 2]), rng.choice([None, 1, 2])
    ttl = rng.choice([{}, {"ttl": 1000}])
    return rng.choice(
        [
            lambda it: it.dict[str, int]("dict").get(key),
            lambda it: it.dict[str, int]("dict").set(key, new or 0, **ttl),
            lambda it: it.dict[str, int]("dict").pop(key),
            lambda it: it.dict[str, int]("dict").compare_and_set(
                key, old, new, **ttl if new else {}
            ),
            lambda it: it.set[str]("set").add(key, **ttl),
            lambda it: it.set[str]("set").discard(key),
            lambda it: it.set[str]("set").contains(key),
            lambda it: it.counter(key).add(3, **ttl),
            lambda it: it.counter(key).get(),
            lambda it: it.queue[str]("queue").put(key),
        ]
    )


def test_operations_have_the_same_results_and_effects_as_outside() -> None:
    async def main(*, in_transactions: bool) -> list[object]:
        rng, seen = random.Random(1), list[object]()
        async with AsyncLocalCluster(nodes="A", seed=1) as cluster:
            for _ in range(60):
                operations = [operation(rng) for _ in range(rng.randrange(6))]

                async def run(it: Any, operations: list[Any] = operations) -> list[object]:
                    return [await step(it) for step in operations]

                seen.append(await (cluster.transact(run) if in_transactions else run(cluster)))
                state = objects_of(cluster)
                seen.append({name: dict(it.entries) for name, it in state.objects.items()})
                seen.append({*state.starting, *state.deadlines})
        return seen

    inside, outside = (run_in_virtual_time(main(in_transactions=it)) for it in (True, False))
    assert inside == outside


@on_local_nodes
async def test_concurrent_transfers_keep_their_sum_while_leaders_crash(
    cluster: AsyncLocalCluster,
) -> None:
    rng = random.Random(cluster.seed)

    async def transfer(tx: Transaction) -> None:
        accounts, (one, other) = tx.dict[int, int]("accounts"), rng.sample(range(3), 2)
        await accounts.set(one, await accounts.get(one, 0) - 1)
        await accounts.set(other, await accounts.get(other, 0) + 1)
        await tx.counter("transfers").add()

    async def audit(tx: Transaction) -> int:
        return sum([await tx.dict[int, int]("accounts").get(it, 0) for it in range(3)])

    async def work(client: Any) -> None:
        for _ in range(10):
            await client.transact(transfer, timeout=60)
            assert await client.transact(audit, timeout=60) == 0

    async def crash() -> None:
        async with aclosing(cluster.counter("transfers").watch()) as counts:
            await anext(counts)
        await cluster.crash(await cluster.leader())

    async with programs(cluster, "x", "y", "z") as clients:
        await asyncio.gather(crash(), *map(work, clients))
    assert await cluster.counter("transfers").get() == 30


READS = {
    "get": lambda tx: tx.dict[str, int]("dict").get("a"),
    "pop": lambda tx: tx.dict[str, int]("dict").pop("a"),
    "compare_and_set": lambda tx: tx.dict[str, int]("dict").compare_and_set("a", 7, 8),
    "contains": lambda tx: tx.set[str]("set").contains("a"),
    "add to a set": lambda tx: tx.set[str]("set").add("a"),
    "add with a TTL": lambda tx: tx.set[str]("set").add("a", ttl=5),
    "discard": lambda tx: tx.set[str]("set").discard("a"),
    "add to a counter": lambda tx: tx.counter("counter").add(),
    "get of a counter": lambda tx: tx.counter("counter").get(),
}
BLIND_WRITES = {
    "set": lambda tx: tx.dict[str, int]("dict").set("a", 5),
    "set with a TTL": lambda tx: tx.dict[str, int]("dict").set("a", 5, ttl=5),
    "put": lambda tx: tx.queue[int]("queue").put(5),
}


@on_one_node
async def test_exactly_the_operations_that_read_can_conflict(cluster: AsyncLocalCluster) -> None:
    async def create() -> None:
        await cluster.dict[str, int]("dict").set("a", 1)
        await cluster.set[str]("set").add("a")
        await cluster.counter("counter").add()
        await cluster.queue[int]("queue").put(1)

    async def delete() -> None:
        await cluster.dict[str, int]("dict").delete()
        await cluster.set[str]("set").delete()
        await cluster.counter("counter").delete()

    for name, step in (READS | BLIND_WRITES).items():
        for before, meanwhile in (create, delete), (delete, create):
            await before()
            pending = [meanwhile]
            runs = 0

            async def run(tx: Transaction, step: Any = step, pending: Any = pending) -> None:
                nonlocal runs
                runs += 1
                await step(tx)
                if pending:
                    await pending.pop()()

            await cluster.transact(run)
            assert runs == (2 if name in READS else 1), name


@on_one_node
async def test_an_exception_propagates_only_after_consistent_reads(
    cluster: AsyncLocalCluster,
) -> None:
    seen: list[int] = []

    async def fail(tx: Transaction) -> None:
        seen.append(await tx.counter("n").get())
        await tx.queue[int]("queue").put(1)
        if len(seen) == 1:
            await cluster.counter("n").add()
        raise KeyError(seen[-1])

    with pytest.raises(KeyError, match="1"):
        await cluster.transact(fail)
    assert (seen, await cluster.queue[int]("queue").size()) == ([0, 1], 0)


@on_one_node
async def test_conflicts_end_with_a_timeout_and_no_write(cluster: AsyncLocalCluster) -> None:
    async def conflict(tx: Transaction) -> None:
        await tx.dict[str, int]("dict").set("a", await tx.counter("n").get())
        await cluster.counter("n").add()

    for timeout, seconds in (0, 0), (timedelta(seconds=1), 1):
        began = cluster.now
        with pytest.raises(TimeoutError, match="nothing was written"):
            await cluster.transact(conflict, timeout=timeout)
        assert seconds <= cluster.now - began < seconds + 0.5
    assert await cluster.dict[str, int]("dict").size() == 0


@on_one_node
async def test_the_timeout_also_limits_an_outage(cluster: AsyncLocalCluster) -> None:
    await cluster.stop("A")
    began = cluster.now
    with pytest.raises(UnreachableError):
        await cluster.transact(lambda tx: tx.counter("n").add(), timeout=2)
    assert cluster.now - began == pytest.approx(2, abs=0.1)


@on_local_nodes
async def test_an_unknown_outcome_is_not_retried(cluster: AsyncLocalCluster) -> None:
    await cluster.counter("n").add()
    runs: list[int] = []

    async def run(tx: Transaction) -> None:
        runs.append(await tx.counter("n").add())
        cluster.cut("test")

    with pytest.raises(UnknownOutcomeError):
        await cluster.transact(run, timeout=3)
    assert runs == [2]


@on_one_node
async def test_an_unknown_outcome_of_the_function_is_not_retried(
    cluster: AsyncLocalCluster,
) -> None:
    async def run(tx: Transaction) -> None:
        await tx.counter("n").get()
        await cluster.counter("n").add()
        raise UnknownOutcomeError

    with pytest.raises(UnknownOutcomeError):
        await cluster.transact(run)
    assert await cluster.counter("n").get() == 1


@on_one_node
async def test_a_failed_transaction_changes_nothing(cluster: AsyncLocalCluster) -> None:
    async def too_many(tx: Transaction) -> None:
        queue = tx.queue[int]("queue")
        for item in range(MAX_OPERATIONS):
            await queue.put(item)

    async def too_large(tx: Transaction) -> None:
        for _ in range(2):
            await tx.queue[bytes]("queue").put(bytes(150_000))

    await cluster.counter("full").add(LARGEST)
    async with cluster.lock("lock") as lost:
        pass
    failures = [
        (CommandError, "is a counter", lambda tx: tx.queue[int]("full").put(1)),
        (CommandError, "is a counter", lambda tx: tx.set[int]("full").contains(1)),
        (CommandError, "64 bits", lambda tx: tx.counter("full").add()),
        (MisuseError, "as a counter and as a queue", lambda tx: tx.queue[int]("first").put(1)),
        (MisuseError, "expected int", lambda tx: tx.queue[int]("queue").put("1")),
        (MisuseError, "at most 1000", too_many),
        (MisuseError, "allows 266240", too_large),
        (MisuseError, "pass `holding` to", lambda tx: tx.counter("n").add(holding=lost)),
        *[
            (MisuseError, "a transaction can only", unsupported)
            for unsupported in (
                lambda tx: tx.dict[str, int]("dict").set("a", 1, ephemeral=True),
                lambda tx: tx.dict[str, int]("dict").compare_and_set("a", None, 1, ephemeral=True),
                lambda tx: tx.dict[str, int]("dict").copy(),
                lambda tx: tx.dict[str, int]("dict").size(),
                lambda tx: tx.dict[str, int]("dict").ttl("a"),
                lambda tx: tx.dict[str, int]("dict").delete(),
                lambda tx: anext(tx.dict[str, int]("dict").watch()),
                lambda tx: tx.queue[int]("queue").pop(),
                lambda tx: tx.queue[int]("queue").take().__aenter__(),
            )
        ],
    ]
    last = objects_of(cluster).last
    for error, text, step in failures:

        async def run(tx: Transaction, step: Any = step) -> None:
            await tx.counter("first").add()
            await step(tx)

        with pytest.raises(error, match=text):
            await cluster.transact(run)
    for step in READS.values():
        with pytest.raises(CommandError, match="no longer held"):
            await cluster.transact(step, holding=lost)
    assert objects_of(cluster).last == last


@on_one_node
async def test_the_bytes_that_a_commit_hashes_are_limited(cluster: AsyncLocalCluster) -> None:
    async def read(tx: Transaction, count: int) -> None:
        for key in range(count):
            await tx.dict[int, bytes]("pages").get(key)

    value = encode(bytes(256 << 10))
    for key in range(70):
        objects_of(cluster).put("pages", "dict[int, bytes]", encode(key), value)
    await cluster.counter("activates the objects").add()
    await cluster.transact(lambda tx: read(tx, 64))
    with pytest.raises(MisuseError, match="reads at most 17 MiB"):
        await cluster.transact(lambda tx: read(tx, 70))


@on_one_node
async def test_a_new_type_of_an_object_that_was_read_is_a_conflict(
    cluster: AsyncLocalCluster,
) -> None:
    async def run(tx: Transaction, name: str) -> bool:
        try:
            await tx.dict[str, int](name).get("a")
        except CommandError:
            return True
        await cluster.counter(name).add()
        if name == "writes":
            await tx.counter("n").add()
        return False

    assert await cluster.transact(lambda tx: run(tx, "reads"))
    assert await cluster.transact(lambda tx: run(tx, "writes"))
    assert await cluster.counter("n").get() == 0


@on_local_nodes
async def test_a_type_error_of_a_lagging_node_is_ignored(cluster: AsyncLocalCluster) -> None:
    async def read(tx: Transaction) -> int | None:
        await tx.counter("first").get()
        cluster.cut("reader", *others)  # the next read goes to the lagging node
        asyncio.get_running_loop().call_later(15, cluster.heal)
        return await tx.dict[str, int]("retyped").get("a")

    await cluster.counter("retyped").add()
    await asyncio.sleep(1)
    leader = await cluster.leader()
    lagging, *others = sorted("ABC", key=leader.__eq__)
    cluster.cut(lagging, *others)
    await cluster.counter("retyped").delete()
    await cluster.dict[str, int]("retyped").set("a", 1)
    async with cluster.connect("reader") as reader:
        assert await reader.transact(read, timeout=60) == 1


@on_one_node
async def test_bad_arguments_raise_misuse_error(cluster: AsyncLocalCluster) -> None:
    add = READS["add to a counter"]
    for timeout in (-1, float("nan"), True, "1"):
        with pytest.raises(MisuseError, match="`timeout`"):
            await cluster.transact(add, timeout=timeout)
    with pytest.raises(MisuseError, match="`holding`"):
        await cluster.transact(add, holding="lock")
    for function in (None, lambda _: 1):
        with pytest.raises(MisuseError, match="function"):
            await cluster.transact(function)
    assert await cluster.counter("counter").get() == 0


@on_one_node
async def test_objects_of_an_ended_transaction_cannot_be_used(cluster: AsyncLocalCluster) -> None:
    async def leak(tx: Transaction) -> Any:
        return tx.counter("n")

    with pytest.raises(MisuseError, match="has ended"):
        await (await cluster.transact(leak)).add()


@on_one_node
async def test_concurrent_calls_in_a_transaction_see_each_other(cluster: AsyncLocalCluster) -> None:
    await cluster.counter("n").add(10)
    totals = await cluster.transact(
        lambda tx: asyncio.gather(*(tx.counter("n").add() for _ in "abc"))
    )
    assert (sorted(totals), await cluster.counter("n").get()) == ([11, 12, 13], 13)


@on_one_node
async def test_only_a_committed_write_ends_ephemeral_ownership(cluster: AsyncLocalCluster) -> None:
    async def overwrite(tx: Transaction) -> None:
        await tx.dict[str, int]("alive").set("permanent", 2)
        await tx.dict[str, int]("alive").pop("removed")
        await tx.dict[str, int]("alive").compare_and_set("mismatch", 5, 6)

    async def conflict(tx: Transaction) -> None:
        await tx.dict[str, int]("alive").set("conflict", await tx.counter("n").get())
        await cluster.counter("n").add()

    alive = cluster.dict[str, int]("alive")
    async with cluster.connect("owner") as owner:
        for key in ("permanent", "removed", "mismatch", "conflict"):
            await owner.dict[str, int]("alive").set(key, 1, ephemeral=True)
        await owner.transact(overwrite)
        with suppress(TimeoutError):
            await owner.transact(conflict, timeout=0)
        cluster.cut("owner")
        await asyncio.sleep(16)
        assert await alive.copy() == {"permanent": 2}
        cluster.heal()
        await asyncio.sleep(10)
        assert await alive.copy() == {"permanent": 2, "mismatch": 1, "conflict": 1}


@on_local_nodes
async def test_a_transfer_takes_one_quorum_read_and_one_entry(cluster: AsyncLocalCluster) -> None:
    async def swap(tx: Transaction) -> None:
        accounts = tx.dict[str, int]("accounts")
        one, other = await accounts.get("a", 0), await accounts.get("b", 1)
        await accounts.set("a", other)
        await accounts.set("b", one)
        assert await accounts.get("a") == other

    await cluster.transact(swap)
    execute, sent = cluster.client._execute, list[object]()

    def record(operation: Any, timeout: float) -> Any:
        sent.append("command" if operation.command else operation.call.stale)
        return execute(operation, timeout)

    cluster.client._execute = record
    await cluster.transact(swap)
    assert sent == [False, True, "command"]


def test_a_commit_applies_all_its_writes_or_none() -> None:
    objects = Objects()
    objects.active_version = Objects.version
    writes = [Objects.put.call("bank", "dict", key, b"1").payload for key in (b"a", b"b")]
    assert not objects.transact({"bank": ("dict", {b"a": None, b"b": b"outdated"})}, writes)
    assert objects.objects == {}
    assert objects.transact({"bank": ("dict", {b"a": None, b"b": None})}, writes)
    assert objects.objects["bank"].entries == {b"a": b"1", b"b": b"1"}


def test_an_invalid_write_of_a_faulty_client_undoes_the_others() -> None:
    objects = Objects()
    objects.active_version = Objects.version
    writes = [Objects.add.call("n", "counter", LARGEST).payload] * 2
    with pytest.raises(ValueError, match="64 bits"):
        objects.apply(Objects.transact.call({}, writes).payload)
    assert (objects.objects, objects.last) == ({}, 0)


def test_a_blocking_function_runs_in_its_thread_and_may_call_the_cluster() -> None:
    runs: list[tuple[int, int]] = []

    def double(tx: Any) -> int:
        runs.append((threading.get_ident(), tx.counter("n").get()))
        if len(runs) < 3:
            cluster.counter("n").add()
        if len(runs) == 1:
            raise KeyError
        return tx.counter("n").add(runs[-1][1])

    with LocalCluster(nodes="A") as cluster:
        assert cluster.transact(double) == cluster.counter("n").get() == 4
        with pytest.raises(ZeroDivisionError):
            cluster.transact(lambda tx: tx.set[int]("set").add(1) / 0)
        assert not cluster.set[int]("set").contains(1)
    assert runs == [(threading.get_ident(), total) for total in range(3)]


def test_the_blocking_api_rejects_an_async_function() -> None:
    async def forgotten(_: Any) -> None:
        pass

    with LocalCluster(nodes="A") as cluster, pytest.raises(MisuseError, match="async"):
        cluster.transact(forgotten)

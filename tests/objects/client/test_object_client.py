"""How a client of objects adds objects or a machine to a log, and limits its waits."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.msgpack import encode

from objects.direct import LATENCY, SETTINGS, TIMEOUT, DirectCluster, Request, without_nodes
from objects.local import logged
from objects.machine.test_timers import elapse
from paxos._engine.client.operations import Priority
from paxos._engine.pacing.defaults import DEFAULT_TIMEOUT, LARGEST_COMMAND_BYTES
from paxos.objects import (
    MisuseError,
    ObjectCluster,
    RefusedError,
    UnknownCommandError,
    UnknownOutcomeError,
    UnreachableError,
    join,
)
from paxos.objects._client import cluster as cluster_module
from paxos.objects._client.client import RETRY_DELAY, WARN_AFTER
from paxos.objects._machine.machine import Objects
from paxos.objects._node.combined import MARK
from paxos.state_machine import Call
from paxos.state_machine._types.versions import parts_of
from runtime.event_loop import in_event_loop
from runtime.log_loopback import Ledger, LogLoopback

STOCK = "stock", "dict[str, int]"


def time_left(timeout: float, answers: int) -> Any:
    return pytest.approx(timeout - answers * LATENCY)


# Your own state machine.


@pytest.mark.parametrize(("timeout", "expected"), [(None, DEFAULT_TIMEOUT), (2.0, 2.0)])
@without_nodes
async def test_a_machine_that_was_just_added_is_activated_by_its_first_call(
    local: DirectCluster, timeout: float | None, expected: float
) -> None:
    local.client.fail("add", UnknownCommandError("not active"), times=1)
    assert await local.call(Ledger.add.call("tea"), timeout=timeout) == 1
    assert await local.ask(Ledger.count.call("tea"), timeout=timeout) == 1
    names = ["add", "node_info", "activate", "add", "count"]
    timeouts = [time_left(expected, answers) for answers in (0, 0, 1, 2, 0)]
    assert local.client.requests == list(map(Request, names, timeouts))


@without_nodes
async def test_a_call_says_why_its_machine_cannot_be_activated(local: DirectCluster) -> None:
    local.client.fail("add", UnknownCommandError("not active"), times=1)
    local.client.fail("activate", RefusedError("C is not connected"))
    with pytest.raises(UnknownCommandError, match="cannot be activated yet: C is not connected"):
        await local.call(Ledger.add.call("tea"))


# Adding objects to a log.


@pytest.mark.parametrize(
    ("call", "priority"),
    [
        (Objects.put.call(*STOCK, b"key", b"1"), Priority.NORMAL),
        (Objects.refund.call(1, 1), Priority.RELEASE),
    ],
)
@without_nodes
async def test_the_first_command_adds_the_current_objects(
    local: DirectCluster, call: Call[Any], priority: Priority
) -> None:
    local.log.start_without_objects()
    await local.change(call)
    assert parts_of(local.log.machine.active_version) == (Objects.version, 1)
    command = Request(call.name, TIMEOUT, priority=priority)
    activation = Request("activate", time_left(TIMEOUT, 1))
    repeated = command._replace(timeout=time_left(TIMEOUT, 2))
    assert local.client.requests == [command, activation, repeated]


@without_nodes
async def test_a_refused_activation_is_retried_until_the_timeout(local: DirectCluster) -> None:
    local.log.start_without_objects()
    local.client.fail("activate", RefusedError("C has no objects"))
    started = local.now
    with pytest.raises(RefusedError, match=r"^C has no objects$"):
        await local.counter("hits").add(ttl=60)
    assert TIMEOUT <= local.now - started <= TIMEOUT + 1.5 * RETRY_DELAY
    local.client.heal()
    assert await local.counter("hits").add(ttl=60) == 1
    assert local.refusal == ""


@without_nodes
async def test_an_unanswered_activation_does_not_make_the_outcome_of_a_command_unknown(
    local: DirectCluster,
) -> None:
    local.log.start_without_objects()
    local.client.fail("activate", UnknownOutcomeError("no reply"))
    with pytest.raises(UnreachableError, match=r"^nothing was done: .* add objects$"):
        await local.counter("hits").add(ttl=60)


@without_nodes
async def test_objects_read_as_empty_on_a_node_that_does_not_support_them(
    local: DirectCluster,
) -> None:
    local.log.start_without_objects()
    local.client.fail("size", UnknownCommandError("no objects"))
    size = Objects.size.call(*STOCK)
    assert await local.read(size) == 0
    assert local.client.requests == [Request("size", TIMEOUT)]
    known = await local.read_when_changed(size, None)
    assert size.decode(known) == 0
    started = local.now
    assert await local.read_when_changed(size, known) is None
    assert local.now - started == pytest.approx(RETRY_DELAY)


@pytest.mark.parametrize(("timeout", "expected"), [(0.5, DEFAULT_TIMEOUT), (60.0, 60.0)])
@without_nodes
async def test_a_long_poll_outlasts_a_short_call_timeout(
    local: DirectCluster, timeout: float, expected: float
) -> None:
    local.timeout = timeout
    assert await local.read_when_changed(Objects.first_in_line.call("invoices"), encode([])) is None
    assert local.client.requests == [Request("first_in_line", expected)]


@without_nodes
async def test_all_holders_are_listed_with_their_hold_times(
    local: DirectCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cluster_module, "TOKENS_PER_READ", 2)
    local.log.objects.open_lease(1, 60_000)
    for number, name in enumerate("abcde"):
        local.log.objects.claim(name, 1, number, "")
        elapse(local.log.objects, 1, 999)
    times = [lock.holders[0].held_for for lock in await local.list_locks()]
    assert times == [4.999, 3.999, 2.999, 1.999, 0.999]
    assert local.client.requests[1:] == [Request("held_for", TIMEOUT, stale=False)] * 3


# Sizes.


def put_of_size(size: int) -> Call[Any]:
    overhead = len(MARK + Objects.put.call(*STOCK, b"", bytes(size)).payload) - size
    return Objects.put.call(*STOCK, b"", bytes(size - overhead))


@pytest.mark.parametrize(
    ("size", "remedy"),
    [
        (LARGEST_COMMAND_BYTES, "write less, or raise value_bytes in the cluster.toml of all"),
        (LARGEST_COMMAND_BYTES + 1, "write less$"),
    ],
)
@without_nodes
async def test_a_higher_limit_is_suggested_only_if_one_would_help(
    local: DirectCluster, size: int, remedy: str
) -> None:
    with pytest.raises(MisuseError, match=f"{size} bytes, but the cluster allows 1000: {remedy}"):
        local.check_size(put_of_size(size))


@without_nodes
async def test_the_guard_of_a_lock_counts_toward_the_size_of_a_command(
    local: DirectCluster,
) -> None:
    assert local.fits(put_of_size(1000))
    assert not local.fits(put_of_size(1001))
    async with local.lock("invoices") as held:
        with pytest.raises(MisuseError, match="write less"):
            await local.change(put_of_size(500), held, sized_as=put_of_size(1000))


@without_nodes
async def test_a_swap_of_an_ephemeral_key_has_the_size_limit_of_a_plain_write(
    local: DirectCluster,
) -> None:
    await local.dict[str, int]("stock").set("bolt", 1, ephemeral=True)
    with pytest.raises(MisuseError, match="takes 1001 bytes"):
        await local.overwrite(put_of_size(500), None, [("stock", None)], False, put_of_size(1001))


# Other writes of ephemeral keys.


async def end_lease(local: DirectCluster) -> None:
    """End the client's lease, and wait until its next renewal would have told it."""
    (lease,) = local.log.objects.leases
    local.log.objects.end_lease(lease)
    await asyncio.sleep(4)


OVERWRITES = {
    "set": lambda stock: stock.set("bolt", 2),
    "swap": lambda stock: stock.compare_and_set("bolt", 1, 2),
    "failed swap": lambda stock: stock.compare_and_set("bolt", 7, 2),
    "pop": lambda stock: stock.pop("bolt"),
    "delete": lambda stock: stock.delete(),
}


@pytest.mark.parametrize("overwrite", OVERWRITES)
@without_nodes
async def test_an_ephemeral_key_is_given_up_after_a_write_that_had_an_effect(
    local: DirectCluster, overwrite: str
) -> None:
    stock = local.dict[str, int]("stock")
    await stock.set("bolt", 1, ephemeral=True)
    if overwrite == "delete":  # it finds nothing, but the key must not return
        local.log.objects.delete(*STOCK)
    await OVERWRITES[overwrite](stock)
    await end_lease(local)
    assert ("put_again" in local.client.sent) == (overwrite == "failed swap")


@pytest.mark.parametrize("removes", [False, True])
@pytest.mark.parametrize("error", [UnknownOutcomeError, UnreachableError])
@without_nodes
async def test_a_missing_key_stays_missing_if_its_client_may_have_removed_it(
    local: DirectCluster, error: type[Exception], removes: bool
) -> None:
    stock = local.dict[str, int]("stock")
    await stock.set("bolt", 1, ephemeral=True)
    local.client.fail("delete" if removes else "put", error("no reply"))
    with pytest.raises(error):
        await (stock.delete() if removes else stock.set("bolt", 2))
    await end_lease(local)
    may_have_removed = removes and error is UnknownOutcomeError
    assert await stock.get("bolt") == (None if may_have_removed else 1)


@without_nodes
async def test_the_wait_for_an_earlier_write_counts_toward_the_timeout(
    local: DirectCluster,
) -> None:
    stock = local.dict[str, int]("stock")
    local.client.delay("put_under", TIMEOUT - 0.5)
    await asyncio.sleep(60)  # so that a time cannot pass for a duration
    await asyncio.gather(stock.set("bolt", 1, ephemeral=True), stock.set("bolt", 2))
    (put,) = (request for request in local.client.requests if request.name == "put")
    assert put.timeout == pytest.approx(0.5 - 2 * LATENCY)  # of `open_lease` and `put_under`


# A node in the same process.


def without_leader(local: DirectCluster, **peers: bool) -> ObjectCluster:
    """Return the client of a node that has not seen a leader, and is connected to these peers."""
    server = SimpleNamespace(
        identity=SimpleNamespace(node_id="A"),
        stats=SimpleNamespace(leaders=0),
        world=SimpleNamespace(peers=SimpleNamespace(connected=peers)),
    )
    local.client.fail("line", UnreachableError("no leader"), after=WARN_AFTER)
    return ObjectCluster(SETTINGS, local.client, server)


@pytest.mark.parametrize(
    ("is_connected", "missing"), [(False, "C, D"), (True, "none, so a leader should come soon")]
)
@without_nodes
async def test_calls_wait_for_the_first_leader_and_warn_once(
    local: DirectCluster, is_connected: bool, missing: str, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = without_leader(local, B=True, C=is_connected, D=is_connected)
    adding = asyncio.create_task(cluster.counter("hits").add())
    await asyncio.sleep(4.5 * WARN_AFTER)
    cluster.server.stats.leaders = 1
    assert await adding == 1
    assert local.client.requests == [
        *[Request("line", WARN_AFTER)] * 5,
        Request("add", DEFAULT_TIMEOUT),
    ]
    warning = "A: there is no leader yet: calls wait until a majority of nodes are running."
    assert logged(caplog) == [f"{warning} Missing: {missing}"]


@pytest.mark.parametrize("is_refused", [False, True])
@without_nodes
async def test_any_reply_from_another_node_ends_the_wait_for_a_leader(
    local: DirectCluster, is_refused: bool
) -> None:
    cluster = without_leader(local)
    local.client.heal()
    if is_refused:
        local.client.fail("line", RefusedError("no"))
    await cluster.ask(Ledger.count.call("tea"))
    await cluster.call(Ledger.add.call("tea"))
    assert local.client.sent == ["line", "count", "add"]


@without_nodes
async def test_a_call_with_its_own_timeout_does_not_wait_for_the_first_leader(
    local: DirectCluster,
) -> None:
    cluster = without_leader(local)
    await cluster.call(Ledger.add.call("tea"), timeout=1)
    await cluster.transact(lambda tx: tx.counter("hits").get(), timeout=1)
    assert "line" not in local.client.sent


@pytest.mark.long
@in_event_loop
async def test_leaving_join_cancels_the_tasks_that_hold_locks(one: LogLoopback) -> None:
    has_lock = asyncio.Event()

    async def hold(cluster: ObjectCluster) -> None:
        async with cluster.lock("invoices"):
            has_lock.set()
            await asyncio.Event().wait()

    async with join(one.cluster, "A", data_dir=one.data_dir("A")) as cluster:
        holder = asyncio.create_task(hold(cluster))
        await has_lock.wait()
    assert holder.cancelled()

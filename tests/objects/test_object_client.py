"""How a client of objects activates versions, falls back for older nodes, and limits its waits."""

from __future__ import annotations

import asyncio
import functools
import random
from collections.abc import Callable, Coroutine
from contextlib import suppress
from types import SimpleNamespace
from typing import Any, NamedTuple, ParamSpec

import pytest
from msgspec.msgpack import decode, encode

from objects.test_timers import elapse
from paxos import Quorums
from paxos.engine.identity import NodeInfo
from paxos.engine.operations import Priority
from paxos.objects import (
    MisuseError,
    ObjectCluster,
    RefusedError,
    UnknownCommandError,
    UnknownOutcomeError,
    UnreachableError,
    join,
    with_objects,
)
from paxos.objects import cluster as cluster_module
from paxos.objects.client import OLDER_NODE_PERIOD, RETRY_DELAY, WARN_AFTER
from paxos.objects.combined import MARK, EmptyMachine
from paxos.objects.machine import Objects
from paxos.runtime import Address, Cluster
from paxos.runtime.cluster_file import LARGEST_COMMAND_BYTES
from paxos.runtime.log_client import DEFAULT_TIMEOUT
from paxos.state_machine import Call
from paxos.state_machine._typed.versions import parts_of, version_of
from paxos.testing import run_in_virtual_time
from runtime.event_loop import in_event_loop
from runtime.log_loopback import Ledger, LogLoopback

P = ParamSpec("P")
TIMEOUT = 3.0
STOCK = "stock", "dict[str, int]"


class Request(NamedTuple):
    name: str
    timeout: float
    stale: bool = False
    priority: Priority = Priority.NORMAL


class MixedLog:
    """Stands in for the `LogClient` of a cluster whose nodes may run earlier releases.

    It has the real state machine, but activates no version by itself.
    """

    def __init__(self, version: int) -> None:
        self.rng = random.Random(1)
        self.machine = with_objects(Ledger)()
        self.machine.active_version = version_of(version, 1)
        self.objects = self.machine.objects
        self.requests: list[Request] = []
        self.unknown: set[str] = set()
        """The calls that the node does not know."""

        self.errors: dict[str, Exception] = {}
        """What each kind of request raises without any effect."""

        self.delays: dict[str, float] = {}

    def check_loop(self) -> None: ...

    def names(self) -> list[str]:
        return [request.name for request in self.requests]

    async def _receive(self, request: Request) -> None:
        self.requests.append(request)
        await asyncio.sleep(self.delays.get(request.name, 0))
        if request.name in self.errors:
            raise self.errors[request.name]
        if request.name in self.unknown:
            raise UnknownCommandError(request.name)

    async def submit(
        self, command: bytes, timeout: float, priority: Priority = Priority.NORMAL
    ) -> bytes:
        await self._receive(Request(name_in(command), timeout, priority=priority))
        return self.machine.apply(command)

    async def query(
        self, query: bytes, *, stale: bool = False, timeout: float = DEFAULT_TIMEOUT
    ) -> bytes:
        await self._receive(Request(name_in(query), timeout, stale))
        return self.machine.query(query)

    async def call(self, call: Call[Any], *, timeout: float = DEFAULT_TIMEOUT) -> Any:
        return call.decode(await self.submit(call.payload, timeout))

    async def ask(self, call: Call[Any], **options: Any) -> Any:
        return call.decode(await self.query(call.payload, **options))

    async def ask_when_changed(self, query: bytes, known: bytes | None, **options: Any) -> Any:
        result = await self.query(query, **options)
        return None if result == known else result

    async def node_info(self, *, timeout: float = DEFAULT_TIMEOUT) -> NodeInfo:
        await self._receive(Request("node_info", timeout))
        return NodeInfo(machine=EmptyMachine.machine_name)

    async def activate_version(self, version: int, *, timeout: float = DEFAULT_TIMEOUT) -> None:
        await self._receive(Request("activate", timeout))
        self.machine.active_version = version
        self.unknown.discard("add")


def name_in(payload: bytes) -> str:
    return decode(payload.removeprefix(MARK))[0]


def settings_with(**options: Any) -> Cluster:
    addresses = {"A": Address("127.0.0.1", 1)}  # nothing connects to it
    return Cluster("shop", addresses, Quorums.majority("A"), is_log=True, **options)


def connected(version: int = 4, **options: Any) -> tuple[ObjectCluster, MixedLog]:
    log = MixedLog(version)
    return ObjectCluster(settings_with(**options), log, None, TIMEOUT), log


def in_virtual_time(test: Callable[P, Coroutine[Any, Any, None]]) -> Callable[P, None]:
    @functools.wraps(test)
    def run(*args: P.args, **kwargs: P.kwargs) -> None:
        run_in_virtual_time(test(*args, **kwargs))

    return run


def now() -> float:
    return asyncio.get_running_loop().time()


# Your own state machine.


@pytest.mark.parametrize(("timeout", "expected"), [(None, DEFAULT_TIMEOUT), (2.0, 2.0)])
@in_virtual_time
async def test_a_machine_that_was_just_added_is_activated_by_its_first_call(
    timeout: float | None, expected: float
) -> None:
    cluster, log = connected()
    log.unknown = {"add"}
    assert await cluster.call(Ledger.add.call("tea"), timeout=timeout) == 1
    assert await cluster.ask(Ledger.count.call("tea"), timeout=timeout) == 1
    names = ["add", "node_info", "activate", "add", "count"]
    assert log.requests == [Request(name, expected) for name in names]


@in_virtual_time
async def test_a_call_says_why_its_machine_cannot_be_activated() -> None:
    cluster, log = connected()
    log.unknown = {"add"}
    log.errors["activate"] = RefusedError("C is not connected")
    with pytest.raises(UnknownCommandError, match="cannot be activated yet: C is not connected"):
        await cluster.call(Ledger.add.call("tea"))


# Versions.


@pytest.mark.parametrize(
    ("call", "version", "priority"),
    [
        (Objects.put.call(*STOCK, b"key", b"1"), 2, Priority.NORMAL),
        (Objects.refund.call(1, 1), 3, Priority.RELEASE),
        (Objects.create.call(*STOCK), 4, Priority.NORMAL),
    ],
)
@in_virtual_time
async def test_a_command_activates_only_the_version_that_it_needs(
    call: Call[Any], version: int, priority: Priority
) -> None:
    cluster, log = connected(version=0)
    await cluster.change(call)
    assert parts_of(log.machine.active_version) == (version, 1)
    command = Request(call.name, TIMEOUT, priority=priority)
    assert log.requests == [command, Request("activate", TIMEOUT), command]


@pytest.mark.parametrize(
    ("call", "version"),
    [(Objects.since.call(*STOCK, 0, b"prefix"), 3), (Objects.get_many.call(*STOCK, []), 4)],
)
@in_virtual_time
async def test_a_query_activates_the_version_that_it_needs_and_then_asks_the_leader(
    call: Call[Any], version: int
) -> None:
    """Another node may not have applied the activation yet."""
    cluster, log = connected(version=2)
    assert await cluster.read(call, stale=True) == []
    assert log.objects.active_version == version
    assert log.requests[0] == Request(call.name, TIMEOUT, stale=True)
    assert log.requests[-1] == Request(call.name, TIMEOUT, stale=False)


@in_virtual_time
async def test_a_refused_activation_is_retried_until_the_timeout() -> None:
    cluster, log = connected(version=2)
    log.errors["activate"] = RefusedError(f"version {version_of(3, 1)} is unknown to C")
    started = now()
    with pytest.raises(RefusedError, match=r"^version 1 with objects 3 is unknown to C$"):
        await cluster.counter("hits").add(ttl=60)
    assert TIMEOUT <= now() - started <= TIMEOUT + 1.5 * RETRY_DELAY
    log.errors.clear()
    assert await cluster.counter("hits").add(ttl=60) == 1
    assert cluster.refusal == ""


@in_virtual_time
async def test_an_unanswered_activation_does_not_make_the_outcome_of_a_command_unknown() -> None:
    cluster, log = connected(version=2)
    log.errors["activate"] = UnknownOutcomeError("no reply")
    with pytest.raises(UnreachableError, match=r"^nothing was done: .* version 1 with objects 3$"):
        await cluster.counter("hits").add(ttl=60)


# Older nodes.


@in_virtual_time
async def test_a_node_without_objects_has_only_empty_ones() -> None:
    cluster, log = connected(version=0)
    log.unknown = {"size", "line"}
    size = Objects.size.call(*STOCK)
    assert await cluster.read(size) == 0
    assert log.requests == [Request("size", TIMEOUT), Request("line", TIMEOUT)]
    known = await cluster.read_when_changed(size, None)
    assert size.decode(known) == 0
    started = now()
    assert await cluster.read_when_changed(size, known) is None
    assert now() - started == pytest.approx(RETRY_DELAY)


@pytest.mark.parametrize(("timeout", "expected"), [(0.5, DEFAULT_TIMEOUT), (60.0, 60.0)])
@in_virtual_time
async def test_a_long_poll_outlasts_a_short_call_timeout(timeout: float, expected: float) -> None:
    cluster, log = connected()
    cluster.timeout = timeout
    assert await cluster.poll_first_in_line("invoices", encode([])) is None
    assert log.requests == [Request("first_in_line", expected)]


@in_virtual_time
async def test_an_older_node_is_asked_for_the_whole_line_for_a_while() -> None:
    cluster, log = connected()
    log.unknown = {"first_in_line"}
    log.objects.open_lease(1, 1000)
    log.objects.claim("invoices", 1, 1, "web-1")
    for pause, first_query in [(OLDER_NODE_PERIOD - 1, "first_in_line"), (2, "line")] * 2:
        log.requests.clear()
        (claim,) = await cluster.read_first_in_line("invoices")
        assert (claim.note, log.names()[0]) == ("web-1", first_query)
        await asyncio.sleep(pause)


@pytest.mark.parametrize("version", [3, 4])
@in_virtual_time
async def test_all_holders_are_listed_with_their_hold_times_from_version_4(
    version: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cluster_module, "TOKENS_PER_READ", 2)
    cluster, log = connected(version)
    log.objects.open_lease(1, 60_000)
    for number, name in enumerate("abcde"):
        log.objects.claim(name, 1, number, "")
        elapse(log.objects, 1, 999)
    times = [lock.holders[0].held_for for lock in await cluster.list_locks()]
    if version == 3:
        assert (times, log.objects.active_version) == ([None] * 5, 3)
    else:
        assert times == [4.999, 3.999, 2.999, 1.999, 0.999]
        assert log.requests[1:] == [Request("held_for", TIMEOUT, stale=False)] * 3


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
def test_a_higher_limit_is_suggested_only_if_one_would_help(size: int, remedy: str) -> None:
    cluster, _ = connected(value_bytes=1000)
    with pytest.raises(MisuseError, match=f"{size} bytes, but the cluster allows 1000: {remedy}"):
        cluster.check_size(put_of_size(size))


@in_virtual_time
async def test_the_guard_of_a_lock_counts_toward_the_size_of_a_command() -> None:
    cluster, _ = connected(value_bytes=1000)
    assert cluster.fits(put_of_size(1000), None)
    assert not cluster.fits(put_of_size(1001), None)
    async with cluster.lock("invoices") as held:
        assert not cluster.fits(put_of_size(1000), held)
        with pytest.raises(MisuseError, match="write less"):
            await cluster.change(put_of_size(500), held, sized_as=put_of_size(1000))
    await cluster.close()


@in_virtual_time
async def test_a_swap_of_an_ephemeral_key_has_the_size_limit_of_a_plain_write() -> None:
    cluster, _ = connected(value_bytes=1000)
    await cluster.dict[str, int]("stock").set("bolt", 1, ephemeral=True)
    with pytest.raises(MisuseError, match="takes 1001 bytes"):
        await cluster.overwrite(put_of_size(500), None, [("stock", None)], False, put_of_size(1001))
    await cluster.close()


# Other writes of ephemeral keys.


async def end_lease(log: MixedLog) -> None:
    """End the client's lease, and wait until its next renewal would have told it."""
    (lease,) = log.objects.leases
    log.objects.end_lease(lease)
    await asyncio.sleep(4)


OVERWRITES = {
    "set": lambda stock: stock.set("bolt", 2),
    "swap": lambda stock: stock.compare_and_set("bolt", 1, 2),
    "failed swap": lambda stock: stock.compare_and_set("bolt", 7, 2),
    "pop": lambda stock: stock.pop("bolt"),
    "delete": lambda stock: stock.delete(),
}


@pytest.mark.parametrize("overwrite", OVERWRITES)
@in_virtual_time
async def test_an_ephemeral_key_is_given_up_after_a_write_that_had_an_effect(
    overwrite: str,
) -> None:
    cluster, log = connected()
    stock = cluster.dict[str, int]("stock")
    await stock.set("bolt", 1, ephemeral=True)
    if overwrite == "delete":  # it finds nothing, but the key must not return
        log.objects.delete(*STOCK)
    await OVERWRITES[overwrite](stock)
    await end_lease(log)
    assert ("put_again" in log.names()) == (overwrite == "failed swap")
    await cluster.close()


@pytest.mark.parametrize("removes", [False, True])
@pytest.mark.parametrize("error", [UnknownOutcomeError, UnreachableError])
@in_virtual_time
async def test_a_missing_key_stays_missing_if_its_client_may_have_removed_it(
    error: type[Exception], removes: bool
) -> None:
    cluster, log = connected()
    stock = cluster.dict[str, int]("stock")
    await stock.set("bolt", 1, ephemeral=True)
    log.errors = dict.fromkeys(["put", "delete"], error("no reply"))
    with pytest.raises(error):
        await (stock.delete() if removes else stock.set("bolt", 2))
    await end_lease(log)
    may_have_removed = removes and error is UnknownOutcomeError
    assert await stock.get("bolt") == (None if may_have_removed else 1)
    await cluster.close()


@pytest.mark.parametrize("delay", [TIMEOUT - 0.5, TIMEOUT + 0.5])
@in_virtual_time
async def test_the_wait_for_an_earlier_write_counts_toward_the_timeout(delay: float) -> None:
    cluster, log = connected()
    stock = cluster.dict[str, int]("stock")
    log.delays["put_under"] = delay
    await asyncio.sleep(60)  # so that a time cannot pass for a duration
    earlier = asyncio.create_task(stock.set("bolt", 1, ephemeral=True))
    await asyncio.sleep(0)
    with suppress(UnreachableError):
        await stock.set("bolt", 2)
    timeouts = [request.timeout for request in log.requests if request.name == "put"]
    assert timeouts == ([pytest.approx(0.5)] if delay < TIMEOUT else [])
    await earlier
    await cluster.close()


# Locks.


@in_virtual_time
async def test_a_semaphore_shows_its_note_and_names_an_invalid_limit() -> None:
    cluster, _ = connected()
    async with cluster.semaphore("gpu", limit=2, note="web-1"):
        assert [claim.note for claim in await cluster.contenders("gpu")] == ["web-1"]
    with pytest.raises(MisuseError, match="a positive 64-bit integer, not -7"):
        cluster.semaphore("gpu", limit=-7)
    await cluster.close()


# A node in the same process.


def without_leader(**peers: bool) -> tuple[ObjectCluster, MixedLog]:
    """Return the client of a node that has not seen a leader, and is connected to these peers."""
    server = SimpleNamespace(
        identity=SimpleNamespace(node_id="A"),
        stats=SimpleNamespace(leaders=0),
        world=SimpleNamespace(peers=SimpleNamespace(connected=peers)),
    )
    log = MixedLog(version=4)
    log.errors["line"] = UnreachableError("no leader")
    log.delays["line"] = WARN_AFTER
    return ObjectCluster(settings_with(), log, server), log


@pytest.mark.parametrize(
    ("is_connected", "missing"), [(False, "C, D"), (True, "none, so a leader should come soon")]
)
@in_virtual_time
async def test_calls_wait_for_the_first_leader_and_warn_once(
    is_connected: bool, missing: str, caplog: pytest.LogCaptureFixture
) -> None:
    cluster, log = without_leader(B=True, C=is_connected, D=is_connected)
    adding = asyncio.create_task(cluster.counter("hits").add())
    await asyncio.sleep(4.5 * WARN_AFTER)
    cluster.server.stats.leaders = 1
    assert await adding == 1
    assert log.requests == [*[Request("line", WARN_AFTER)] * 5, Request("add", DEFAULT_TIMEOUT)]
    warning = "A: there is no leader yet: calls wait until a majority of nodes are running."
    assert caplog.messages == [f"{warning} Missing: {missing}"]


@pytest.mark.parametrize("is_refused", [False, True])
@in_virtual_time
async def test_any_reply_of_another_node_ends_the_wait_for_good(is_refused: bool) -> None:
    cluster, log = without_leader()
    log.errors = {"line": RefusedError("no")} if is_refused else {}
    await cluster.ask(Ledger.count.call("tea"))
    await cluster.call(Ledger.add.call("tea"))
    assert log.names() == ["line", "count", "add"]


@in_virtual_time
async def test_a_call_with_its_own_timeout_does_not_wait_for_the_first_leader() -> None:
    cluster, log = without_leader()
    await cluster.call(Ledger.add.call("tea"), timeout=1)
    await cluster.transact(lambda tx: tx.counter("hits").get(), timeout=1)
    assert "line" not in log.names()


@pytest.mark.long
@in_event_loop
async def test_leaving_join_cancels_the_tasks_that_hold_locks(one: LogLoopback) -> None:
    has_lock = asyncio.Event()

    async def hold(cluster: ObjectCluster) -> None:
        async with cluster.lock("invoices"):
            has_lock.set()
            await asyncio.Event().wait()

    async with join(one.cluster, "A", data_dir=one.folder("A")) as cluster:
        holder = asyncio.create_task(hold(cluster))
        await has_lock.wait()
    assert holder.cancelled()

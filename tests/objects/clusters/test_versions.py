"""The objects of a log whose active version is old, as just after an upgrade."""

from __future__ import annotations

import pytest
from msgspec.msgpack import encode

from objects.clusters.test_cluster import joined
from objects.upgrades import NEW_CALLS, Use, upgrade_without_c, version_in
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.structs import Watched
from paxos.objects._machine.timers import CALL
from paxos.objects._node.ticking import Ticker
from paxos.runtime import LogClient
from runtime.event_loop import in_event_loop, until
from runtime.log_loopback import LogLoopback

STOCK = "stock", "dict[str, int]"
JOBS = "jobs", "queue[int]"
BOLT = encode("bolt")

WRITES = [
    Objects.put.call(*STOCK, BOLT, encode(3)),
    Objects.put.call(*STOCK, encode("nut"), encode(4)),
    Objects.append.call(*JOBS, encode(7)),
    Objects.open_lease.call(1, 500),
    Objects.claim.call("invoices", 1, 1, "web-1"),
]
"""Every version has these commands."""

QUERIES = [
    Objects.catalog.call(None),
    Objects.changed_locks.call([("invoices", 0)]),
    Objects.count_failed.call(None),
    Objects.delayed_page.call(*JOBS, None),
    Objects.delivery.call(1, 1),
    Objects.export.call(["stock", "jobs"]),
    Objects.first_in_line.call("invoices"),
    Objects.first_item.call(*JOBS),
    Objects.get.call(*STOCK, BOLT),
    Objects.get_many.call(*STOCK, [BOLT]),
    Objects.has_lifetimes.call(*STOCK),
    Objects.held_for.call([1]),
    Objects.held_page.call(*JOBS, None),
    Objects.is_current.call({}),
    Objects.is_due.call((CALL, "timers", BOLT)),
    Objects.item.call(1, 1),
    Objects.kind_of.call("stock"),
    Objects.last_due.call(),
    Objects.latest_change.call(),
    Objects.lifetimes.call(*STOCK, [BOLT]),
    Objects.line.call("invoices"),
    Objects.list_failed.call(None),
    Objects.lock_page.call(None),
    Objects.news.call([Watched(*STOCK, 0, b"b")]),
    Objects.page.call(*STOCK, None, 0),
    Objects.ready_page.call(*JOBS, None),
    Objects.ready_queues.call([JOBS]),
    Objects.sample_keys.call(*STOCK),
    Objects.since.call(*STOCK, 0, b"b"),
    Objects.size.call(*STOCK),
    Objects.stats.call(*JOBS),
    Objects.time_left.call(*STOCK, BOLT),
    Objects.token_of.call(1, 1),
    Objects.tokens.call(1),
    Objects.values_since.call(*STOCK, [BOLT], 0),
    Objects.view.call(*STOCK, 0, 0, b"b"),
    Objects.waiting_counts.call([JOBS]),
]


def test_all_queries_are_listed() -> None:
    assert {call.name for call in QUERIES} == {query.name for query in Objects()._queries}


@pytest.mark.parametrize("version", range(1, Objects.version))
def test_a_query_has_the_same_result_before_and_after_an_activation(version: int) -> None:
    objects = Objects()
    objects.active_version = version
    for write in WRITES:
        objects.apply(write.payload)
    before = {call.name: objects.query(call.payload) for call in QUERIES}
    objects.active_version = Objects.version
    assert {call.name: objects.query(call.payload) for call in QUERIES} == before


async def write_old_log(three: LogLoopback, version: int) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Objects, "version", version)
        patch.setattr(Ticker, "due", lambda *_: None)  # version 2 lacks the current ticks
        async with joined(three, "ABC", timeout=60) as nodes:
            for write in WRITES:
                await nodes[0].change(write)
            await until(lambda: all(node.server.replica.machine.objects.locks for node in nodes))
            assert version_in(nodes[0]) == version


@pytest.mark.parametrize("via", ["leader", "follower"])
@pytest.mark.parametrize("first", NEW_CALLS)
@in_event_loop
async def test_an_old_log_serves_new_calls_at_once_while_a_member_is_down(
    three: LogLoopback, first: Use, via: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    await write_old_log(three, 2)
    monkeypatch.delattr(LogClient, "activate_version")  # only the leader may do that
    async with joined(three, "AB") as nodes:
        await until(lambda: any(node.server.leads for node in nodes))
        (node,) = [node for node in nodes if node.server.leads == (via == "leader")]
        node.timeout = 1
        await first(node)


@pytest.mark.long
@pytest.mark.parametrize("version", range(2, Objects.version))
@in_event_loop
async def test_a_member_that_was_down_and_one_that_joins_get_the_same_state(
    three: LogLoopback, version: int
) -> None:
    await write_old_log(three, version)
    await upgrade_without_c(three)


@pytest.mark.parametrize("version", [2, 3])
@in_event_loop
async def test_a_lease_from_an_old_log_expires(three: LogLoopback, version: int) -> None:
    await write_old_log(three, version)
    async with joined(three, "AB") as (a, _), a.lock("invoices", timeout=30) as held:
        assert held.fencing_token > 1


@in_event_loop
async def test_a_stale_read_of_an_old_log_needs_no_quorum(three: LogLoopback) -> None:
    await write_old_log(three, 2)
    async with joined(three, "A", timeout=1) as (a,):
        stock = a.dict[str, int]("stock")
        assert await stock.get_many(["bolt", "screw"], stale=True) == {"bolt": 3}
        assert await stock.copy(prefix="n", stale=True) == {"nut": 4}
        assert version_in(a) == 2

"""Single-decision nodes over real sockets: deciding, learning, restarting and status."""

from __future__ import annotations

import asyncio
from contextlib import aclosing

import pytest
import uvloop

from paxos import (
    NOTHING_ACCEPTED,
    LeadershipAcquired,
    MisuseError,
    ProposalID,
    Timing,
    ValueChosen,
)
from paxos._engine.decision_service import Happened
from paxos.runtime._data_dir.create import inspect_store
from paxos.runtime._decision import client, server
from paxos.runtime._driver.loop import StoppedError
from runtime.event_loop import in_event_loop, with_threads
from runtime.loopback import Loopback


@in_event_loop
async def test_three_nodes_decide_and_all_learn_the_value(three: Loopback) -> None:
    async with three.serve("ABC") as (a, b, c):
        chosen = await a.decide(b"a value")
        assert chosen.value == b"a value"
        assert await b.chosen() == await c.chosen() == chosen


@in_event_loop
async def test_two_proposers_get_one_answer(three: Loopback) -> None:
    async with three.serve("ABC") as (a, b, _):
        one, other = await asyncio.gather(a.decide(b"one"), b.decide(b"other"))
        assert one.value == other.value
        assert one.value in (b"one", b"other")


@in_event_loop
async def test_a_single_node_decides(alone: Loopback) -> None:
    async with alone.serve("A") as (a,):
        assert (await a.decide(b"a value")).value == b"a value"


@with_threads
async def test_other_threads_may_only_read_the_status(alone: Loopback) -> None:
    no_election = alone.with_cluster(timing=Timing(window=80.0))  # it would change the status
    async with no_election.serve("A") as (a,):
        assert await asyncio.to_thread(a.status) == a.status()
        for wait in (a.decide(b"a value"), a.chosen()):
            with pytest.raises(MisuseError, match="runs in another event loop"):
                await asyncio.to_thread(asyncio.run, wait)
        assert a.status().accepted == "none"


def test_an_immediately_due_timer_works_under_uvloop(alone: Loopback) -> None:
    """For it uvloop gives another handle, which does not know when it is due."""
    hasty = alone.with_cluster(timing=Timing(interval=1e-5, window=3e-5, backoff=1e-5))

    async def serve() -> None:
        async with hasty.serve("A") as (a,):
            assert a.status().node_id == "A"

    uvloop.run(serve())


@in_event_loop
async def test_a_majority_is_enough(three: Loopback) -> None:
    async with three.serve("AB") as (a, _):
        assert (await a.decide(b"a value")).value == b"a value"


@in_event_loop
async def test_one_node_out_of_two_cannot_decide(pair: Loopback) -> None:
    async with pair.serve("A") as (a,):
        deciding = asyncio.create_task(a.decide(b"a value"))
        async with pair.serve("B") as (b,):  # until now there was no quorum
            assert (await b.chosen()).value == b"a value"
        assert (await deciding).value == b"a value"


@in_event_loop
async def test_empty_bytes_are_a_value(three: Loopback) -> None:
    async with three.serve("ABC") as (a, b, _):
        assert (await a.decide(b"")).value == b""
        assert (await b.chosen()).value == b""


@in_event_loop
async def test_a_later_value_does_not_change_what_is_chosen(three: Loopback) -> None:
    async with three.serve("ABC") as (a, b, _):
        await a.decide(b"first")
        assert (await b.decide(b"later")).value == b"first"


@in_event_loop
async def test_the_largest_value_that_the_cluster_allows_is_decided(three: Loopback) -> None:
    value = bytes(three.cluster.value_bytes)
    async with three.serve("ABC") as (a, _, c):
        assert (await a.decide(value)).value == value
        assert (await c.chosen()).value == value


@in_event_loop
async def test_a_late_node_learns_the_decision(three: Loopback) -> None:
    async with three.serve("AB") as (a, _):
        chosen = await a.decide(b"a value")
        async with three.serve("C") as (c,):
            assert await c.chosen() == chosen


@in_event_loop
async def test_the_decision_survives_a_full_restart(three: Loopback) -> None:
    async with three.serve("ABC") as (a, _, _):
        chosen = await a.decide(b"a value")
    async with three.serve("ABC") as (a, b, c):
        for node in (a, b, c):
            assert (await node.chosen()).value == chosen.value


@in_event_loop
async def test_after_a_restart_no_other_value_is_chosen(three: Loopback) -> None:
    async with three.serve("ABC") as (a, _, _):
        await a.decide(b"first")
    async with three.serve("BC") as (b, _):
        assert (await b.decide(b"later")).value == b"first"


@in_event_loop
async def test_a_restart_keeps_promises_and_votes(alone: Loopback) -> None:
    async with alone.serve("A") as (a,):
        await a.decide(b"a value")
        before = a.node.durable
    assert inspect_store(alone.data_dir("A")).state == before
    async with alone.serve("A") as (a,):
        assert a.node.durable == before


@in_event_loop
async def test_an_oversized_value_is_refused_without_effect(alone: Loopback) -> None:
    async with alone.serve("A") as (a,):
        before = a.node
        with pytest.raises(MisuseError, match="3001 bytes, but this cluster allows 3000"):
            await a.decide(bytes(3001))
        assert a.node == before


@pytest.mark.parametrize(
    "value",
    ["text", bytearray(b"may change"), memoryview(b"a view"), None],
    ids=["text", "bytearray", "memoryview", "nothing"],
)
def test_a_value_that_is_not_bytes_is_refused_without_effect(
    alone: Loopback, value: object
) -> None:
    # Text would be saved as text, and the node could never read its memory again.
    @in_event_loop
    async def propose() -> None:
        async with alone.serve("A") as (a,):
            with pytest.raises(MisuseError, match="bytes"):
                await a.decide(value)  # type: ignore[arg-type] # the wrong type is the point

    propose()
    assert inspect_store(alone.data_dir("A")).is_sound


@in_event_loop
async def test_a_wait_that_is_cancelled_does_not_cancel_the_proposal(pair: Loopback) -> None:
    async with pair.serve("A") as (a,):
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0):
                await a.decide(b"a value")
        async with pair.serve("B") as (b,):
            assert (await b.chosen()).value == b"a value"


@in_event_loop
async def test_a_waiter_gets_an_error_when_the_node_stops(pair: Loopback) -> None:
    async with pair.serve("A") as (a,):
        waiting = asyncio.create_task(a.chosen())
        await asyncio.sleep(0)
    with pytest.raises(StoppedError, match="before the outcome was known"):
        await waiting


@in_event_loop
async def test_a_watcher_sees_events_in_order(alone: Loopback) -> None:
    async with alone.serve("A") as (a,):
        with a.watch() as events:
            chosen = await a.decide(b"a value")
        seen = [events.get_nowait() for _ in range(events.qsize())]
        assert seen[-1] == ValueChosen(chosen)
        assert LeadershipAcquired(chosen.id) in seen


@in_event_loop
async def test_a_slow_watcher_loses_the_oldest_events(
    alone: Loopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "MAX_UNSEEN_EVENTS", 1)
    async with alone.serve("A") as (a,):
        with a.watch() as events:
            chosen = await a.decide(b"a value")
        assert events.qsize() == 1
        assert events.get_nowait() == ValueChosen(chosen)


@in_event_loop
async def test_a_watcher_is_forgotten_when_it_leaves(alone: Loopback) -> None:
    async with alone.serve("A") as (a,):
        with a.watch() as events:
            pass
        await a.decide(b"a value")
        assert events.empty()


@in_event_loop
async def test_the_status_is_correct_before_and_after_the_decision(alone: Loopback) -> None:
    async with alone.serve("A") as (a,):
        fresh = a.status()
        assert (fresh.node_id, fresh.incarnation) == ("A", "first")
        assert (fresh.leader, fresh.promised, fresh.accepted) == ("none", "none", "none")
        assert (fresh.leads, fresh.chosen) == (False, None)
        chosen = await a.decide(b"a value")
        decided = a.status()
        assert decided.accepted == decided.promised == str(chosen.id)
        assert decided.chosen is not None
        assert decided.chosen.value == b"a value"


@in_event_loop
async def test_a_client_can_propose_a_value(three: Loopback) -> None:
    async with three.serve("ABC") as (a, _, _):
        outcome = await client.decide(three.cluster, "B", b"a value")
        chosen = await a.chosen()
        assert (ProposalID(outcome.number, outcome.node_id), outcome.value) == (
            chosen.id,
            b"a value",
        )


@in_event_loop
async def test_a_client_asks_for_the_status(alone: Loopback) -> None:
    async with alone.serve("A") as (a,):
        assert await client.status(alone.cluster, "A") == a.status()
        await a.decide(b"")
        status = await client.status(alone.cluster, "A")
        assert status == a.status()
        assert status.chosen is not None


@in_event_loop
async def test_a_client_watches_from_the_status_to_the_decision(alone: Loopback) -> None:
    async with alone.serve("A") as (a,), aclosing(client.watch(alone.cluster, "A")) as watching:
        assert await anext(watching) == a.status()
        await a.decide(b"a value")
        async for update in watching:
            assert isinstance(update, Happened)
            if update.event == "ValueChosen":
                assert "b'a value' is chosen" in update.text
                break


@in_event_loop
async def test_a_client_of_a_down_node_reports_that_nothing_was_sent(
    alone: Loopback,
) -> None:
    for call in (
        client.status(alone.cluster, "A"),
        client.decide(alone.cluster, "A", b"a value"),
        anext(client.watch(alone.cluster, "A")),
    ):
        with pytest.raises(client.UnreachableError, match=r"A at 127.* does not answer"):
            await call


@in_event_loop
async def test_the_error_for_an_unknown_node_lists_the_known_ones(alone: Loopback) -> None:
    with pytest.raises(MisuseError, match="'Z' is not a node of this cluster: A"):
        await client.status(alone.cluster, "Z")


@pytest.mark.parametrize("excess", [1, 100_000, 1 << 20])
def test_a_client_with_too_large_a_value_is_refused(alone: Loopback, excess: int) -> None:
    @in_event_loop
    async def propose() -> None:
        async with alone.serve("A") as (a,):
            before = a.node.durable
            with pytest.raises(MisuseError):
                await client.decide(alone.cluster, "A", bytes(alone.cluster.value_bytes + excess))
            assert a.node.durable == before
            assert a.node.durable.accepted is NOTHING_ACCEPTED

    propose()


@in_event_loop
async def test_there_is_no_leader_after_the_decision(three: Loopback) -> None:
    """No heartbeat says so any more, and a leader that died would seem to lead forever."""
    async with three.serve("ABC") as nodes:
        await nodes[0].decide(b"a value")
        for node in nodes:
            await node.chosen()
        assert [node.status().leads for node in nodes] == [False, False, False]

"""What `LogServer` offers to an application that serves clients from its replica."""

import asyncio

import pytest
from prometheus_client import CollectorRegistry, Counter

from paxos.runtime import LogServer, StoppedError, UnreachableError
from paxos.runtime._embedded import embedding
from runtime.event_loop import in_event_loop, until
from runtime.log_loopback import Ledger
from runtime.metrics.test_health import BESIDE, figures, get


@in_event_loop
async def test_a_late_node_has_all_earlier_commands_once_it_has_caught_up(log_of_three):
    async with log_of_three.serving("AB") as servers, servers["A"].client() as client:
        await client.call(Ledger.add.call("x"))
        async with log_of_three.serve("C") as late:
            assert late.machine.counts == {}
            await late.caught_up()
            assert late.machine.counts == {"x": 1}


@in_event_loop
async def test_catching_up_outlasts_a_time_without_a_quorum(log_of_three, monkeypatch):
    failed, barrier = asyncio.Event(), LogServer.read_barrier

    async def short_barrier(server):
        try:
            await barrier(server, timeout=5 if failed.is_set() else 0.01)
        except UnreachableError:
            failed.set()
            raise

    monkeypatch.setattr(LogServer, "read_barrier", short_barrier)
    monkeypatch.setattr(embedding, "RETRY_DELAY", 0)
    async with log_of_three.serve("A") as server:
        waiting = asyncio.create_task(server.caught_up())
        await failed.wait()
        assert not waiting.done()
        async with log_of_three.serve("B"):
            await waiting
        await server.caught_up()  # without a quorum again


@in_event_loop
async def test_a_stopped_node_never_catches_up(log_of_three):
    async with log_of_three.serve("A") as server:
        pass
    with pytest.raises(StoppedError):
        await server.caught_up()


@in_event_loop
async def test_a_callback_learns_of_a_leader_and_of_its_loss(log_of_three):
    seen = []
    async with log_of_three.serve("A") as server:
        server.on_leader_changed(seen.append)
        server.on_leader_changed(lambda _: seen.append("unregistered"))()
        async with log_of_three.serve("B"):
            await until(lambda: seen)
        await until(lambda: seen[-1] == server.leader == "")
    assert seen[0] in {"A", "B"}
    assert "unregistered" not in seen


@in_event_loop
async def test_readiness_includes_the_checks_of_the_application(log_of_one):
    log, reasons = log_of_one.with_cluster(http=BESIDE), ["the cache is cold"]
    async with log.serve("A") as server:
        server.add_readiness_check(lambda: "".join(reasons))
        await until(lambda: server.not_ready_reason() == "the cache is cold")
        assert (await get(log, "/readyz"))[0] == 503
        reasons.clear()
        await until(lambda: not server.not_ready_reason())


@in_event_loop
async def test_metrics_include_those_of_the_application(log_of_one):
    log, registry = log_of_one.with_cluster(http=BESIDE), CollectorRegistry()
    Counter("orders", "Orders taken.", registry=registry).inc(3)
    async with log.serve("A") as server:
        server.add_metrics(registry.collect)
        assert (await figures(log))["orders_total"] == 3


@pytest.mark.parametrize(("urgent", "position"), [(True, 1), (False, 51)])
@in_event_loop
async def test_only_an_urgent_command_overtakes_the_earlier_ones(log_of_three, urgent, position):
    add = Ledger.add.call("x")
    async with log_of_three.serving("AB") as servers, servers["A"].client() as client:
        earlier = [client.call(add) for _ in range(50)]
        *_, last = await asyncio.gather(*earlier, client.command(add.payload, urgent=urgent))
    assert add.decode(last) == position

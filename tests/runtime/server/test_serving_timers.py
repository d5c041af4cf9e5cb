"""A class with `Timers` under `serve_log`, and its metrics."""

import asyncio
import re

import pytest

from objects.rentals import Rentals
from paxos import MisuseError
from paxos.objects import connect, join, ticking, with_objects
from paxos.runtime import serve_log
from runtime.event_loop import in_event_loop, until
from runtime.metrics.test_health import get, one

__all__ = ["one"]


@in_event_loop
async def test_a_plain_log_refuses_the_class_before_it_creates_a_directory(one, tmp_path):
    with pytest.raises(MisuseError, match=r"with_objects\(Rentals\).*serve_log"):
        await serve_log(one.cluster, tmp_path / "new", Rentals, node_id="A").__aenter__()
    assert not (tmp_path / "new").exists()


@pytest.mark.long
@in_event_loop
async def test_a_wall_clock_that_jumps_moves_the_time_forward_and_fires_nothing(one, tmp_path):
    readings = [1e9]
    machine = with_objects(Rentals)
    serving = serve_log(
        one.cluster, tmp_path / "new", machine, node_id="A", clock=lambda: readings[-1]
    )
    seen = []
    async with serving as server, ticking(server), server.client() as client:
        for reading in (1e9, 2e9, 1.5e9, 1e30, -1, 3e9):
            readings.append(reading)
            now = await client.call(Rentals.rent.call(str(reading), 600))
            seen.append(now.timestamp())
            await asyncio.sleep(1)
        assert await client.ask(Rentals.history.call()) == []
    assert seen == [1e9, 2e9, 2e9, 2e9, 2e9, 3e9]


@in_event_loop
async def test_a_failed_timer_is_logged_and_counted(one, tmp_path, caplog):
    async with join(one.cluster, "A", machine=Rentals, data_dir=tmp_path / "new") as cluster:
        await cluster.call(Rentals.rent.call("blue", 600))
        await cluster.call(Rentals.rent.call("red", 0, "rejects"))
        await until(lambda: "paxos timers" in caplog.text)
        _, body = await get(one, "/metrics")
    assert {"paxos_timers 1.0", "paxos_timer_failures_total 1.0"} <= set(body.splitlines())
    assert re.search(r"has a failed timer, overdue in slot \d+\. See", caplog.text)


@in_event_loop
async def test_a_ttl_ends_without_ticking(one, tmp_path):
    serving = serve_log(one.cluster, tmp_path / "new", with_objects(Rentals), node_id="A")
    async with serving, connect(one.cluster) as cluster:
        stock = cluster.dict[str, int]("stock")
        await stock.set("tea", 1, ttl=1)
        await asyncio.sleep(3)
        assert await stock.get("tea") is None

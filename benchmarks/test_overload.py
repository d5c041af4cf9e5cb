"""The tools of `overload.py`: the links, what counts as goodput, and the report."""

import asyncio
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from xml.etree import ElementTree as ET

import pytest

sys.path.append(str(Path(__file__).parent))

import overload
from fleet import Offer, Outcome, Repeat, Result, Settings, start_fleet
from links import Link, Shape
from testbed import PaxosTestbed

from paxos import blocking

PAGE = Path(__file__).parent.parent / "docs/reference/performance.md"

HEALTHY = overload.Trial(
    overload.LINK,
    capacity=30,
    factor=2,
    offered=60,
    goodput=29,
    idle_latency=0.002,
    later_latency=0.003,
    locks_lost_in_failover=0,
)


def test_a_small_packet_waits_behind_a_large_one() -> None:
    link = Link(Shape(bits_per_second=8000, round_trip=0.5))
    assert link.enqueue(2000, now=10) == 12.25
    assert link.enqueue(125, now=11) == 12.375


def test_a_link_is_full_until_its_backlog_fits_the_buffer() -> None:
    link = Link(Shape(bits_per_second=8000, buffer_bytes=1000))
    link.enqueue(3000, now=10)
    assert link.full_until == 12


def test_goodput_counts_only_acknowledged_calls_of_the_steady_state() -> None:
    start = overload.WARM_UP
    in_warm_up = Outcome(0, start - 1, "")
    steady = Outcome(start - 1, start + 1, "")
    failed = Outcome(start - 1, start + 1, "OverloadedError")
    after_the_load = Outcome(start + 1, start + 3, "")
    trial = replace(HEALTHY)
    overload.record_load(trial, Result([in_warm_up, steady, failed, after_the_load], 0), seconds=2)
    assert trial.goodput == 0.5
    assert trial.errors == {"OverloadedError": 1}


@pytest.mark.parametrize(
    "miss",
    [
        {"offered": 50},
        {"goodput": 23},
        {"quiet_errors": 1},
        {"later_latency": 0.005},
        {"node_growth": 100},
        {"client_growth": 400, "client_growth_in_warm_up": 200},
        {"loading_locks_lost": 1},
        {"quiet_locks_lost": 1},
        {"locks_lost_in_failover": 1},
    ],
    ids=lambda miss: next(iter(miss)),
)
def test_each_missed_goal_fails_the_run(miss: dict[str, float]) -> None:
    assert overload.report([HEALTHY], None)
    assert not overload.report([HEALTHY, replace(HEALTHY, **miss)], None)


def test_the_page_gets_both_tables_and_the_chart(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text(PAGE.read_text())
    overload.report([HEALTHY, replace(HEALTHY, factor=10, offered=300, goodput=0)], page)
    text = page.read_text()
    assert "Goodput / capacity" in text
    assert "Locks lost in failover" in text
    assert "](overload.svg)" in text
    assert "missed" not in text
    chart = ET.parse(tmp_path / "overload.svg")  # noqa: S314 - our own file
    assert sum(element.tag.endswith("circle") for element in chart.iter()) == 2


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="the proxy needs Linux")
def test_the_proxy_delays_the_links_between_real_nodes() -> None:
    async def write() -> Result:
        testbed = PaxosTestbed("AB", Shape(round_trip=0.1))
        async with (
            testbed.running(),
            start_fleet(Settings("log", await testbed.target(), holds_locks=True)) as fleet,
        ):
            await fleet.run(Repeat(tasks=1, seconds=0))
            return await fleet.run(Offer(rate=10, seconds=1))

    result = asyncio.run(write())
    assert len(result.acknowledged()) == 10
    assert min(call.ended - call.started for call in result.calls) >= 0.099


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="the proxy needs Linux")
def test_the_links_keep_working_while_the_benchmark_blocks_its_event_loop() -> None:
    def write_and_read(target: str) -> int | None:
        with blocking.connect(target) as cluster:
            stock = cluster.dict[str, int]("stock")
            stock.set("tea", 3)
            return stock.get("tea")

    async def block_on_a_write() -> int | None:
        testbed = PaxosTestbed("AB", Shape())
        async with testbed.running():
            with ThreadPoolExecutor() as thread:
                return thread.submit(write_and_read, await testbed.target()).result()

    assert asyncio.run(block_on_a_write()) == 3

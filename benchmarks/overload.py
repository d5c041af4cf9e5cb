"""Measure goodput under overload, when the links, the disks or the CPU limit a cluster.

    python benchmarks/overload.py --baseline /path/to/earlier/release/bin/python
    python benchmarks/overload.py --only link --factors 10 --capacity 30

Three nodes run as real processes with default settings. First, closed loops find the capacity. Then
20 clients offer multiples of it in an open loop, each time to a new cluster. Each of them holds a
lock, and so does a quiet client that makes small writes. If etcd and `aetcd` are installed, etcd
gets the same load over the same links. The exit status is 1 if a goal is missed. This needs Linux.
"""

import argparse
import asyncio
import math
import os
import re
import shutil
import sys
from collections import Counter
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from importlib.util import find_spec
from pathlib import Path
from statistics import median

import chart
from fleet import SESSION_TTL, TIMEOUT, Fleet, Offer, Repeat, Result, Settings, start_fleet
from links import Shape
from report import Row, against, filled, publish, rounded_down
from testbed import PAXOS_NODE, EtcdTestbed, PaxosTestbed, Testbed

CLIENTS = 20
OWN_NODE = str(Path(__file__).with_name("overload_node.py"))

WARM_UP = TIMEOUT + 1
"""Seconds of load before goodput is measured. Until calls time out, any queue looks healthy."""

RECOVERY = 2.0
"""Seconds between the return of the last call and the measurement of latency."""

BURST = 5.0
"""Seconds of renewed overload before the leader is killed."""

SPARE_MIB = 64
"""The memory that a process may gain under load, besides the values that it has to keep."""


@dataclass(frozen=True)
class Bottleneck:
    """A cluster and a workload, chosen so that one resource limits the rate."""

    name: str
    value_bytes: int = 100_000
    shape: Shape | None = None
    program: tuple[str, ...] = PAXOS_NODE
    computes: bool = False
    concurrencies: tuple[int, ...] = (1, 4, 20)
    """The numbers of calls in flight with which the capacity is sought."""

    loop_seconds: float = 3.0
    """How long each of those closed loops runs, and the one that warms the cluster up."""

    is_etcd: bool = False

    def testbed(self, python: str) -> Testbed:
        if self.is_etcd:
            return EtcdTestbed(shape=self.shape)
        return PaxosTestbed(shape=self.shape, python=python, program=self.program)


LINK = Bottleneck("link", shape=Shape(bits_per_second=24e6))
# A sustained rate includes preallocating segments and taking snapshots, about every 16 MiB.
DISK = Bottleneck(
    "disk", program=(OWN_NODE, "--disk", "6e6"), concurrencies=(4, 20), loop_seconds=12
)
CPU = Bottleneck("CPU", 0, program=(OWN_NODE,), computes=True, concurrencies=(6, 20, 60))


@dataclass
class Trial:
    """The measurements at one offered load."""

    bottleneck: Bottleneck
    capacity: float
    factor: float
    offered: float = 0.0
    goodput: float = 0.0
    acknowledged: int = 0
    errors: Counter[str] = field(default_factory=Counter)
    quiet_errors: int = 0
    slowest_quiet_write: float = 0.0
    idle_latency: float = 0.0
    later_latency: float = 0.0
    leader_changes: int = 0
    node_growth: float = 0.0
    """How far the peak memory of the busiest node exceeds its idle memory, in MiB."""

    client_growth: float = 0.0
    client_growth_in_warm_up: float = 0.0
    loading_locks_lost: int = 0
    quiet_locks_lost: int = 0
    locks_lost_in_failover: int | None = None

    @property
    def rate(self) -> float:
        return self.factor * self.capacity

    def goal(self, limit: float) -> float | None:
        """Return the limit if goals apply, which is to Plain Paxos under overload."""
        return limit if self.factor > 1 and not self.bottleneck.is_etcd else None


def peak_memory(pid: int) -> float:
    """Return the highest resident memory of a process so far, in MiB."""
    status = Path(f"/proc/{pid}/status").read_text()
    return int(re.findall(r"VmHWM:\s*(\d+)", status)[0]) / 1024


def separate_cores(testbed: Testbed, load: Fleet) -> None:
    """Give the clients a core of their own, so that offering more does not lower the capacity."""
    *for_nodes, for_clients = sorted(os.sched_getaffinity(0))
    if for_nodes:
        os.sched_setaffinity(load.pid, [for_clients])
        for process in testbed.processes.values():
            os.sched_setaffinity(process.pid, for_nodes)


@asynccontextmanager
async def loaded_cluster(
    bottleneck: Bottleneck, python: str, logs: Path | None
) -> AsyncGenerator[tuple[Testbed, Fleet]]:
    """Start a cluster, and the clients that will load it."""
    testbed = bottleneck.testbed(python)
    async with testbed.running(logs):
        settings = Settings(
            testbed.system,
            await testbed.target(),
            clients=CLIENTS,
            value_bytes=bottleneck.value_bytes,
            computes=bottleneck.computes,
            holds_locks=True,
        )
        async with start_fleet(settings, python) as load:
            if bottleneck.computes:
                separate_cores(testbed, load)
            yield testbed, load


async def find_capacity(bottleneck: Bottleneck, python: str) -> float:
    """Return the best rate of several closed loops."""
    rates: list[float] = []
    async with loaded_cluster(bottleneck, python, None) as (_, load):
        await load.run(Repeat(bottleneck.concurrencies[0], bottleneck.loop_seconds))
        for tasks in bottleneck.concurrencies:
            result = await load.run(Repeat(tasks, bottleneck.loop_seconds))
            rates.append(result.rate())
    listed = ", ".join(f"{rate:.1f}" for rate in rates)
    progress(f"{bottleneck.name}: closed loops reach {listed} calls per second with {python}")
    return max(rates)


async def latency(quiet: Fleet) -> float:
    """Return the median latency of small writes. If one fails, it is infinite."""
    result = await quiet.run(Repeat(tasks=1, seconds=1, pause=0.01))
    if result.errors():
        return math.inf
    return median(call.ended - call.started for call in result.calls)


def record_load(trial: Trial, result: Result, seconds: float) -> None:
    """Record the rates in the steady state, and the errors of the whole run."""
    end = WARM_UP + seconds
    trial.offered = sum(WARM_UP <= call.started < end for call in result.calls) / seconds
    trial.goodput = sum(WARM_UP <= call.ended < end for call in result.acknowledged()) / seconds
    trial.acknowledged = len(result.acknowledged())
    trial.errors = Counter(result.errors())


async def overload(
    trial: Trial, testbed: Testbed, load: Fleet, quiet: Fleet, seconds: float
) -> None:
    """Offer the load, and measure what happens during it and afterward."""
    trial.idle_latency = await latency(quiet)
    terms = await testbed.terms()
    idle_nodes = {node.pid: peak_memory(node.pid) for node in testbed.processes.values()}
    idle_clients = peak_memory(load.pid)

    small_writes = asyncio.create_task(quiet.run(Repeat(1, WARM_UP + seconds, pause=0.25)))
    loading = asyncio.create_task(load.run(Offer(trial.rate, WARM_UP + seconds)))
    await asyncio.sleep(WARM_UP)
    trial.client_growth_in_warm_up = peak_memory(load.pid) - idle_clients
    record_load(trial, await loading, seconds)
    written = await small_writes
    await asyncio.sleep(RECOVERY)
    trial.later_latency = await latency(quiet)

    trial.quiet_errors = len(written.errors())
    trial.slowest_quiet_write = max(call.ended - call.started for call in written.calls)
    trial.leader_changes = await testbed.terms() - terms
    trial.node_growth = max(peak_memory(pid) - idle for pid, idle in idle_nodes.items())
    trial.client_growth = peak_memory(load.pid) - idle_clients
    trial.loading_locks_lost = await load.locks_lost()
    trial.quiet_locks_lost = await quiet.locks_lost()


async def fail_over(trial: Trial, testbed: Testbed, load: Fleet, quiet: Fleet) -> None:
    """Overload the cluster again, and kill the leader at the moment that the load stops."""
    leader = await testbed.current_leader()
    await load.run(Offer(trial.rate, BURST, abandons=True))
    testbed.kill(await testbed.current_leader() or leader or testbed.names[0])
    await asyncio.sleep(SESSION_TTL + 1)
    lost = await load.locks_lost() + await quiet.locks_lost()
    trial.locks_lost_in_failover = lost - trial.loading_locks_lost - trial.quiet_locks_lost


async def run_trial(trial: Trial, seconds: float, logs: Path | None) -> None:
    """Measure one offered load on a new cluster."""
    async with loaded_cluster(trial.bottleneck, sys.executable, logs) as (testbed, load):
        settings = Settings(testbed.system, await testbed.target(), "quiet", holds_locks=True)
        async with start_fleet(settings) as quiet:
            await overload(trial, testbed, load, quiet, seconds)
            if trial.goal(0) is not None:
                await fail_over(trial, testbed, load, quiet)
    progress(
        f"{trial.bottleneck.name}: {trial.goodput:.1f} of {trial.offered:.1f} calls per second; "
        f"latency {trial.idle_latency * 1000:.1f} ms before, {trial.later_latency * 1000:.1f} after"
    )


async def measure(bottleneck: Bottleneck, options: argparse.Namespace) -> list[Trial]:
    """Find the capacity, and run a trial for each factor."""
    capacity = options.capacity
    if capacity is None:
        capacity = await find_capacity(bottleneck, sys.executable)
        if options.baseline and not bottleneck.is_etcd:
            capacity = max(capacity, await find_capacity(bottleneck, options.baseline))
    trials = [Trial(bottleneck, capacity, factor) for factor in options.factors]
    for trial in trials:
        await run_trial(trial, options.seconds, options.logs)
    return trials


async def measure_all(options: argparse.Namespace) -> list[Trial]:
    """Measure the chosen bottlenecks. etcd runs beside the link, which leaves the CPU idle."""
    shape = Shape(bits_per_second=options.mbits * 1e6, buffer_bytes=options.buffer)
    link = replace(LINK, shape=shape, value_bytes=options.value_bytes)
    etcd = replace(link, name="etcd", is_etcd=True)
    disk = replace(DISK, value_bytes=options.value_bytes)
    trials: list[Trial] = []
    for group in ([link, etcd], [disk], [CPU]):
        chosen = [each for each in group if each.name.lower() in options.only]
        for series in await asyncio.gather(*(measure(each, options) for each in chosen)):
            trials += series
    return trials


def _labels(trial: Trial) -> Row:
    name = "link, etcd" if trial.bottleneck.is_etcd else trial.bottleneck.name
    return {"Bottleneck": name, "Load": f"{trial.factor:g}x"}


def goodput_row(trial: Trial) -> Row:
    """Return what the loading clients saw."""
    errors = ", ".join(f"{count:,} {kind}" for kind, count in trial.errors.most_common())
    share = rounded_down(trial.goodput / trial.capacity)
    return _labels(trial) | {
        "Capacity (/s)": trial.capacity,
        "Offered (/s)": against(trial.offered, 0.95 * trial.rate),  # or the trial is invalid
        "Goodput (/s)": trial.goodput,
        "Goodput / capacity": against(share, trial.goal(0.8)),
        "Leader changes": trial.leader_changes,
        "Errors": errors or "none",
    }


def effects_row(trial: Trial) -> Row:
    """Return what the load did to the quiet client, to locks and to memory."""
    value_mib = trial.bottleneck.value_bytes / 2**20
    # A node keeps what it has committed until the next snapshot, as a request and as an entry.
    node_limit = SPARE_MIB + 2 * trial.acknowledged * value_mib
    # In an open loop, the callers pile up until the first ones time out. Then growth must stop.
    client_limit = SPARE_MIB + 1.25 * trial.client_growth_in_warm_up
    slowdown = trial.later_latency / trial.idle_latency
    locks = {
        "Locks lost, loading": trial.loading_locks_lost,
        "Locks lost, quiet": trial.quiet_locks_lost,
        "Locks lost in failover": trial.locks_lost_in_failover,
    }
    row = _labels(trial) | {
        "Failed small writes": against(trial.quiet_errors, trial.goal(0), "≤"),
        "Slowest (s)": trial.slowest_quiet_write,
        "Latency after / idle": against(slowdown, trial.goal(2), "≤"),
        "Node (+MiB)": against(trial.node_growth, trial.goal(node_limit), "≤"),
        "Clients (+MiB)": against(trial.client_growth, trial.goal(client_limit), "≤"),
    }
    for heading, lost in locks.items():
        if lost is None or trial.bottleneck.is_etcd:
            row[heading] = ""
        else:
            row[heading] = against(lost, trial.goal(0), "≤")
    return row


def report(trials: list[Trial], page: Path | None) -> bool:
    """Print the tables, write them and the chart to the page, and return whether goals are met."""
    has_goodput = publish("goodput", [*map(goodput_row, trials)], page)
    is_harmless = publish("effects of overload", [*map(effects_row, trials)], page)
    if page is not None:
        lines: dict[str, list[chart.Point]] = {}
        for trial in trials:
            point = chart.Point(trial.factor, 100 * trial.goodput / trial.capacity)
            lines.setdefault(trial.bottleneck.name, []).append(point)
        picture = page.with_name("overload.svg")
        picture.write_text(chart.goodput_svg(lines))
        link = f"![Goodput against offered load]({picture.name})"
        page.write_text(filled(page.read_text(), {"goodput chart": link}))
    return has_goodput and is_harmless


def progress(line: str) -> None:
    sys.stderr.write(line + "\n")


def main() -> None:
    """Run the benchmark, and print its tables."""
    available = ["link", "disk", "cpu"]
    if shutil.which("etcd") and find_spec("aetcd"):
        available.append("etcd")
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("--only", nargs="+", choices=available, default=available)
    add("--factors", nargs="+", type=float, default=[1, 2, 10], help="multiples of the capacity")
    add("--seconds", type=float, default=10, help="how long to measure, after the warm-up")
    add("--baseline", metavar="PYTHON", help="another release, whose capacity counts if higher")
    add("--capacity", type=float, help="calls per second, instead of measuring it")
    add("--value-bytes", type=int, default=LINK.value_bytes, help="for the link and the disk")
    add("--mbits", type=float, default=24, help="the rate of each link, in Mbit/s")
    add("--buffer", type=int, default=Shape.buffer_bytes, help="the buffer of each link, in bytes")
    add("--logs", type=Path, help="append the output of the nodes to this file")
    add("--page", type=Path, help="write the tables into this page, and the chart next to it")
    options = parser.parse_args()
    if "etcd" not in available:
        progress("to compare with etcd, install it and the packages in requirements/peers.txt")
    trials = asyncio.run(measure_all(options))
    sys.exit(not report(trials, options.page))


if __name__ == "__main__":
    main()

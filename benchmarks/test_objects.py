"""The cost of shared objects on a three-node cluster: writes, held locks and watchers."""

import asyncio
import sys
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Generator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from statistics import median
from typing import Any

import pytest

sys.path.append(str(Path(__file__).parent))

import commits
from object_watchers import name_of
from report import Row, against

from paxos.objects import ObjectCluster, connect
from paxos.runtime import log_status, read_cluster_file
from paxos.state_machine._classes.key_values import KeyValues

TASKS = 64
"""The number of concurrent writer tasks in one client."""

PROGRAMS, WATCHED = 10, 100
"""The number of watcher processes, and the number of objects that each one watches."""

NEIGHBOR_WRITES = 32
"""How many unwatched writes precede each watched one."""

pytestmark = [pytest.mark.long, pytest.mark.benchmark(group="objects")]


@pytest.fixture(scope="module")
def file(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the path of the cluster file."""
    return tmp_path_factory.mktemp("objects") / "log" / "cluster.toml"


@pytest.fixture(scope="module", autouse=True)
def log(file: Path) -> Generator[commits.Target]:
    """Run three nodes with shared objects."""
    with commits.nodes(file.parent, "join") as target:
        yield target


def measure(benchmark: Any, run: Callable[[], Coroutine[Any, Any, list[Row]]]) -> None:
    benchmark.extra_info["rows"] = benchmark.pedantic(lambda: asyncio.run(run()))


def test_writes(benchmark: Any, file: Path) -> None:
    """Alternate between dict writes and commands of a custom state machine, and compare them."""
    rounds, count = (1, 1) if benchmark.disabled else (15, 20)

    async def run() -> list[Row]:
        async with connect(file, timeout=60) as cluster:
            stock = cluster.dict[str, str]("stock")
            plain = KeyValues.put.call("bolt", "x" * 80)
            ratios = list[float]()
            for _ in range(rounds):
                own = await seconds(count, lambda: cluster.call(plain))
                ratios.append(await seconds(count, lambda: stock.set("bolt", "x" * 80)) / own)
        text = "time of a dict write, relative to a plain command"
        return [{"Measurement": text, "Result": against(median(ratios), 1.5, "≤")}]

    measure(benchmark, run)


async def seconds(count: int, write: Callable[[], Awaitable[object]]) -> float:
    """Run concurrent tasks that each write `count` times, and return the elapsed seconds."""

    async def repeat() -> None:
        for _ in range(count):
            await write()

    began = time.perf_counter()
    await asyncio.gather(*[repeat() for _ in range(TASKS)])
    return time.perf_counter() - began


def test_idle_holders(benchmark: Any, file: Path) -> None:
    """Count the log entries that idle lock holders cause."""
    lasts = 1 if benchmark.disabled else 20

    async def run() -> list[Row]:
        return [
            {
                "Measurement": "log entries per second with 1 idle lock holder",
                "Result": await entries(1),
            },
            {
                "Measurement": "log entries per second with 100 idle lock holders",
                "Result": await entries(100),
            },
        ]

    async def entries(programs: int) -> str:
        cluster = read_cluster_file(file)
        async with AsyncExitStack() as stack:
            for number in range(programs):
                program = await stack.enter_async_context(connect(cluster, timeout=60))
                await stack.enter_async_context(program.lock(f"lock {number}"))
            before = await log_status(cluster, "A")
            await asyncio.sleep(lasts)
            after = await log_status(cluster, "A")
        rate = (after.chosen_below - before.chosen_below) / lasts
        return against(rate, 2.5 if programs == 1 else 40, "≤")

    measure(benchmark, run)


def test_watchers(benchmark: Any, log: commits.Target, file: Path) -> None:
    """Measure the latency of watchers, and the CPU time that they cost the nodes.

    Between two watched changes, a neighbor writes to a dict that nobody watches.
    """
    changes = 5 if benchmark.disabled else 200

    async def run() -> list[Row]:
        async with connect(file, timeout=60) as cluster:
            for number in range(WATCHED):
                await cluster.counter(name_of(number)).add()
            _, _, without = await changed(cluster, log, changes, [])
            async with watching(file, 1, 1) as one:
                answered, heard, _ = await changed(cluster, log, changes, one, objects=1)
            async with watching(file, PROGRAMS, WATCHED) as many:
                before = sum(log.cpu())
                await asyncio.sleep(5)
                idle = (sum(log.cpu()) - before) / 5
                _, heard_by_all, busy = await changed(cluster, log, changes, many)
        watchers = f"{PROGRAMS * WATCHED:,} watchers"
        figures = {
            "watch latency with 1 watcher, relative to write latency": heard / answered,
            f"watch latency with {watchers}, relative to write latency": heard_by_all / answered,
            f"CPU time of these writes with {watchers}, relative to none": busy / without,
            f"CPU cores used by all nodes while {watchers} are idle": idle,
        }
        return [{"Measurement": text, "Result": figure} for text, figure in figures.items()]

    measure(benchmark, run)


@asynccontextmanager
async def watching(
    file: Path, programs: int, objects: int
) -> AsyncGenerator[list[asyncio.StreamReader]]:
    """Start watcher processes, and yield their outputs once they have all initial values."""
    script = str(Path(__file__).parent / "object_watchers.py")
    started = [
        await asyncio.create_subprocess_exec(
            sys.executable, script, str(file), str(objects), stdout=asyncio.subprocess.PIPE
        )
        for _ in range(programs)
    ]
    told = [each.stdout for each in started if each.stdout is not None]
    for each in told:
        for _ in range(objects):
            await each.readline()
    yield told
    for process in started:
        process.kill()
        await process.wait()


async def changed(
    cluster: ObjectCluster,
    log: commits.Target,
    count: int,
    told: list[asyncio.StreamReader],
    objects: int = WATCHED,
) -> tuple[float, float, float]:
    """Change the objects one at a time.

    Return the median write latency, the median time until the last watcher received a change, and
    the total CPU time of the nodes per change, including the neighbor's writes.
    """
    answered: list[float] = []
    heard = [0.0]
    before = sum(log.cpu())
    neighbor = cluster.dict[int, int]("neighbor")
    for number in range(count):
        await asyncio.gather(*[neighbor.set(key, number) for key in range(NEIGHBOR_WRITES)])
        began = time.monotonic()
        await cluster.counter(name_of(number % objects)).add()
        answered.append(time.monotonic() - began)
        lines = [await each.readline() for each in told]
        if lines:
            heard.append(max(float(line.split()[2]) for line in lines) - began)
    return median(answered), median(heard), (sum(log.cpu()) - before) / count

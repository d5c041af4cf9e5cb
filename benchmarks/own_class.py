"""Compare writes to a class of your own with PySyncObj and dqlite, each on three processes.

    python benchmarks/own_class.py pysyncobj --callers 16 64 --rounds 5
    python benchmarks/own_class.py pysyncobj-inside
    python benchmarks/own_class.py dqlite

Each caller has one write in flight, which stores 100 bytes under a new key. Our callers share one
`LogClient` in a fourth process. With `pysyncobj-inside`, they run inside the leader, as those of
PySyncObj always do. The systems take turns, each time with a new cluster, and a ratio is the median
of the rounds' ratios. Ratios are rounded down. The exit status is 1 if a goal is missed.

This needs Linux. `make bench` installs PySyncObj, and Debian's go-dqlite has `dqlite-benchmark`.
"""

import argparse
import asyncio
import itertools
import random
import re
import select
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Generator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path
from statistics import mean, median

import uvloop
from commits import HERE, cpu_seconds
from report import Row, against, median_ratio, publish
from sqlite_nodes import Table
from testbed import MAX_WAIT, PAXOS_NODE, PaxosTestbed
from typed_node import Rows

from paxos import Quorums
from paxos.runtime import Cluster, LogClient, write_cluster_file
from paxos.runtime._sockets.listen import free_addresses

VALUE = "v" * 100
SECONDS = 3
ROUNDS = 3

PROGRAMS = {
    Rows: [str(HERE / "typed_node.py")],
    Table: [*PAXOS_NODE, "--with", f"{HERE / 'sqlite_nodes.py'}:Table"],
}

# Goals for the ratios, by number of callers.
WANTED_OF_PYSYNCOBJ = {16: 1.5, 64: 1.8, 256: 2.0}
WANTED_INSIDE = {16: 1.1, 64: 1.1, 256: 1.1}
WANTED_OF_DQLITE = {1: 1.3}
WANTED_OF_BEST_DQLITE = {64: 10.0}


@dataclass(frozen=True)
class Turn:
    """Our writes per second, and the CPU seconds that each process used per write."""

    rate: float
    leader_cpu: float
    follower_cpu: float
    client_cpu: float


async def own_turn(machine: type[Rows | Table], callers: int, seconds: int) -> Turn:
    """Measure one of our classes."""
    writes = 0

    async def write() -> None:
        nonlocal writes
        while time.monotonic() < started + seconds:
            key = random.randbytes(16).hex()  # as long as the keys of `dqlite-benchmark`
            await client.call(machine.put.call(key, VALUE))
            writes += 1

    testbed = PaxosTestbed(program=PROGRAMS[machine])
    async with testbed.running(watches_leaders=False), LogClient(testbed.cluster) as client:
        await client.call(machine.put.call("first", VALUE), timeout=MAX_WAIT)
        for name in testbed.names:
            await testbed.until_caught_up(name)
        leader = await testbed.leader()
        before = cpu_times(testbed)
        started = time.monotonic()
        await asyncio.gather(*(write() for _ in range(callers)))
        elapsed = time.monotonic() - started
        after = cpu_times(testbed)
    cpu = {name: (after[name] - before[name]) / writes for name in before}
    follower_cpu = mean(cpu[name] for name in testbed.names if name != leader)
    return Turn(writes / elapsed, cpu[leader], follower_cpu, cpu["client"])


def cpu_times(testbed: PaxosTestbed) -> dict[str, float]:
    """Return the CPU seconds that each node and the client have used."""
    nodes = {name: cpu_seconds(process.pid) for name, process in testbed.processes.items()}
    return nodes | {"client": time.process_time()}


@contextmanager
def running(command: Sequence[str], directory: str) -> Generator[subprocess.Popen[bytes]]:
    """Run a node for the duration of the block."""
    with subprocess.Popen(command, cwd=directory, stdout=subprocess.PIPE) as process:
        try:
            yield process
        finally:
            process.kill()


def first_line(commands: Sequence[Sequence[str]], directory: str, seconds: int) -> bytes:
    """Run these nodes until one prints the result of a load that lasts this many seconds."""
    with ExitStack() as stack:
        outputs = [stack.enter_context(running(command, directory)).stdout for command in commands]
        ready, _, _ = select.select(outputs, [], [], seconds + MAX_WAIT)
        line: bytes = ready[0].readline() if ready else b""
    assert line, "no node has reported a rate"
    return line


def inside_turn(callers: int, seconds: int) -> tuple[float, float]:
    """Return the writes per second of callers inside our leader, and its CPU seconds per write."""
    addresses = dict(zip("ABC", free_addresses(3), strict=True))
    cluster = Cluster("bench", addresses, Quorums.majority(addresses), is_log=True)
    program = [sys.executable, str(HERE / "inside_node.py"), "cluster.toml"]
    commands = [[*program, name, str(callers), str(seconds), VALUE] for name in addresses]
    with tempfile.TemporaryDirectory() as directory:
        write_cluster_file(Path(directory, "cluster.toml"), cluster)
        rate, cpu = first_line(commands, directory, seconds).split()
    return float(rate), float(cpu)


def pysyncobj_rates(callers: int, seconds: int) -> dict[str, float]:
    """Measure both modes of PySyncObj. Without batches, it is faster for a few callers."""
    return {mode: pysyncobj_rate(mode, callers, seconds) for mode in ("batched", "unbatched")}


def pysyncobj_rate(mode: str, callers: int, seconds: int) -> float:
    """Measure PySyncObj, whose callers run inside its leader."""
    addresses = {str(address) for address in free_addresses(3)}
    load = [str(callers), str(seconds), VALUE]
    program = [sys.executable, str(HERE / "pysyncobj_node.py"), mode, *load]
    commands = [[*program, address, *(addresses - {address})] for address in addresses]
    with tempfile.TemporaryDirectory() as directory:
        return float(first_line(commands, directory, seconds))


def dqlite_rate(callers: int, seconds: int) -> float:
    """Measure dqlite with its own benchmark, whose callers run inside the third node."""
    first, second, third = (str(address) for address in free_addresses(3))
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:

        def start(options: str) -> subprocess.Popen[bytes]:
            command = ["dqlite-benchmark", "--dir", directory, *options.split()]
            process = stack.enter_context(running(command, directory))
            time.sleep(1)  # it does not say when it is ready
            return process

        start(f"--db {first}")
        start(f"--db {second} --join {first}")
        cluster = f"--cluster {first},{second},{third}"
        load = f"--duration {seconds} --workers {callers} --value-size {len(VALUE)}"
        driver = start(f"--db {third} --join {first} --driver {cluster} {load}")
        driver.communicate(timeout=seconds + MAX_WAIT)
        reports = [path.read_text() for path in Path(directory).glob("*/results/*exec*")]
    counts = re.findall(r"^n (\d+)", "\n".join(reports), re.MULTILINE)
    assert counts, "dqlite has reported no writes"
    return sum(map(int, counts)) / seconds


def take_turns[R](
    machine: type[Rows | Table],
    peer_rate: Callable[[int, int], R],
    loads: Sequence[int],
    seconds: int,
    rounds: int,
) -> tuple[dict[int, list[Turn]], dict[int, list[R]]]:
    """Return our turns and the other system's rates in each round, by number of callers."""
    ours: dict[int, list[Turn]] = {callers: [] for callers in loads}
    theirs: dict[int, list[R]] = {callers: [] for callers in loads}
    for _, callers in itertools.product(range(rounds), loads):
        ours[callers].append(uvloop.run(own_turn(machine, callers, seconds)))
        theirs[callers].append(peer_rate(callers, seconds))
    return ours, theirs


def beside_pysyncobj(
    loads: Sequence[int] = (1, 16, 64, 256), seconds: int = SECONDS, rounds: int = ROUNDS
) -> list[Row]:
    """Compare a `TypedStateMachine` with PySyncObj. Each load is a number of callers."""
    ours, theirs = take_turns(Rows, pysyncobj_rates, loads, seconds, rounds)
    rows: list[Row] = []
    for callers, turns in ours.items():
        rates = [turn.rate for turn in turns]
        batched = [by_mode["batched"] for by_mode in theirs[callers]]
        unbatched = [by_mode["unbatched"] for by_mode in theirs[callers]]
        ratio = median_ratio(rates, batched)
        row: Row = {
            "Callers": callers,
            "Plain Paxos (writes/s)": median(rates),
            "PySyncObj (writes/s)": median(batched),
            "Ratio": against(ratio, WANTED_OF_PYSYNCOBJ.get(callers)),
            "PySyncObj, unbatched (writes/s)": median(unbatched),
            "Ratio to unbatched": median_ratio(rates, unbatched),
            "Leader CPU (µs)": median(1e6 * turn.leader_cpu for turn in turns),
            "Follower CPU (µs)": median(1e6 * turn.follower_cpu for turn in turns),
            "Client CPU (µs)": median(1e6 * turn.client_cpu for turn in turns),
        }
        rows.append(row)
    return rows


def inside_beside_pysyncobj(
    loads: Sequence[int] = (16, 64, 256), seconds: int = SECONDS, rounds: int = ROUNDS
) -> list[Row]:
    """Like `beside_pysyncobj`, with the callers of both systems inside their leaders."""
    ours: dict[int, list[tuple[float, float]]] = {callers: [] for callers in loads}
    theirs: dict[int, list[float]] = {callers: [] for callers in loads}
    for _, callers in itertools.product(range(rounds), loads):
        ours[callers].append(inside_turn(callers, seconds))
        theirs[callers].append(pysyncobj_rate("batched", callers, seconds))
    rows: list[Row] = []
    for callers, turns in ours.items():
        rates = [rate for rate, _ in turns]
        ratio = median_ratio(rates, theirs[callers])
        row: Row = {
            "Callers": callers,
            "Plain Paxos (writes/s)": median(rates),
            "PySyncObj (writes/s)": median(theirs[callers]),
            "Ratio": against(ratio, WANTED_INSIDE.get(callers)),
            "Leader and callers' CPU (µs)": median(1e6 * cpu for _, cpu in turns),
        }
        rows.append(row)
    return rows


def beside_dqlite(
    loads: Sequence[int] = (1, 16, 64), seconds: int = SECONDS, rounds: int = ROUNDS
) -> list[Row]:
    """Compare a `SQLiteStateMachine` with dqlite. Each load is a number of callers."""
    ours, theirs = take_turns(Table, dqlite_rate, loads, seconds, rounds)
    best_rates = [max(in_round) for in_round in zip(*theirs.values(), strict=True)]
    rows: list[Row] = []
    for callers, turns in ours.items():
        rates = [turn.rate for turn in turns]
        ratio = median_ratio(rates, theirs[callers])
        to_best = median_ratio(rates, best_rates)
        row: Row = {
            "Callers": callers,
            "Plain Paxos (writes/s)": median(rates),
            "dqlite (writes/s)": median(theirs[callers]),
            "Ratio": against(ratio, WANTED_OF_DQLITE.get(callers)),
            "Ratio to dqlite's best rate": against(to_best, WANTED_OF_BEST_DQLITE.get(callers)),
        }
        rows.append(row)
    return rows


COMPARISONS = {
    "pysyncobj": beside_pysyncobj,
    "pysyncobj-inside": inside_beside_pysyncobj,
    "dqlite": beside_dqlite,
}


def is_installed(peer: str) -> bool:
    """Return whether the other system of a comparison can run."""
    if peer == "dqlite":
        return shutil.which("dqlite-benchmark") is not None
    return find_spec("pysyncobj") is not None


def main() -> None:
    """Run one comparison, and print its table."""
    parser = argparse.ArgumentParser(
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        argument_default=argparse.SUPPRESS,
    )
    parser.add_argument("peer", choices=COMPARISONS)
    parser.add_argument("--callers", dest="loads", metavar="N", type=int, nargs="+")
    parser.add_argument("--seconds", type=int)
    parser.add_argument("--rounds", type=int)
    options = vars(parser.parse_args())
    peer = options.pop("peer")
    if not is_installed(peer):
        parser.error(f"{peer} is not installed: see --help")
    rows = COMPARISONS[peer](**options)
    sys.exit(not publish(f"beside {peer}", rows, None))


if __name__ == "__main__":
    main()

"""Compare the throughput and latency of clusters that run side by side on one disk.

    python benchmarks/commits.py --clients 1,16,64,256 --job write --rounds 5 --only node,etcd

This prints a table of writes, or of linearizable reads with `--job read`, for these systems:

- node: `Dict.set` and `Dict.get` on `paxos node`
- join: the same, on nodes that run under `join`
- raw: a state machine that stores raw bytes, which shows what the log itself costs
- bare: the baseline in `bare.py`, which runs no consensus algorithm
- etcd: if it is installed

The speed of a shared machine can double within a second, so the systems take turns, and each ratio
is the median over all rounds.
"""

import argparse
import asyncio
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from http.client import HTTPConnection
from itertools import chain
from pathlib import Path
from statistics import median
from typing import IO, NamedTuple

import msgspec
from commit_load import CLUSTER
from report import Row, against, median_ratio, table

from paxos import Quorums
from paxos.errors import FaultError
from paxos.runtime import (
    Address,
    Cluster,
    create_store,
    log_status,
    write_cluster_file,
)
from paxos.runtime._sockets.listen import free_addresses

HERE = Path(__file__).parent
NAMES = ("A", "B", "C")

COUNTS = {1: 250, 16: 2_000, 64: 4_000, 256: 6_000}
"""Requests per turn, by number of clients. A turn takes about half a second."""

WANTED = {
    ("write", "node"): {1: 0.9, 16: 1.5, 64: 1.6, 256: 1.8},
    ("read", "node"): {1: 1, 16: 1.5, 64: 1.5, 256: 1.5},
    ("write", "raw"): {1: 1.1, 16: 1.7, 64: 1.8, 256: 2.0},
    ("read", "raw"): {1: 1, 16: 1.5, 64: 1.5, 256: 1.5},
}
"""Goals for the throughput of a system relative to that of etcd, by number of clients."""

MAX_ATTEMPTS = 5
"""How many times a measurement starts, if leader changes interrupt it."""

SCRIPTS = {"node": "cli_node.py", "join": "object_node.py", "raw": "commit_node.py"}
"""The program of each kind of Plain Paxos node."""

Processes = list[subprocess.Popen[bytes]]


@dataclass
class Target:
    """A running cluster to benchmark."""

    kind: str
    address: Callable[[], Address]
    """Returns the address of the current leader."""

    processes: Processes
    python: str = sys.executable
    """The interpreter of the load generator, which must have the same release as the nodes."""

    def memory(self) -> list[float]:
        """Return the resident memory of each process, in MiB."""
        return [_memory(process.pid) for process in self.processes]

    def cpu(self) -> list[float]:
        """Return the CPU time that each process has used, in seconds."""
        return [cpu_seconds(process.pid) for process in self.processes]


def _memory(pid: int) -> float:
    for line in Path(f"/proc/{pid}/status").read_text().splitlines():
        if line.startswith("VmRSS"):
            return int(line.split()[1]) / 1024
    return 0.0


def cpu_seconds(pid: int) -> float:
    """Return the CPU time that a process has used."""
    return time.clock_gettime(~pid << 3 | 2)  # what clock_getcpuclockid returns on Linux


@contextmanager
def bare(directory: Path) -> Generator[Target]:
    """Run the three baseline processes of `bare.py`."""
    directory.mkdir(exist_ok=True)
    addresses = free_addresses(3)
    ports = [str(each.port) for each in addresses]
    with _processes() as processes:
        for number in (1, 2, 0):
            command = [sys.executable, str(HERE / "bare.py"), str(number), str(directory), *ports]
            processes.append(subprocess.Popen(command))
            _wait_for(addresses[number])
        yield Target("bare", lambda: addresses[0], processes)


def etcd_command(
    directory: Path, name: str, peers: Mapping[str, Address], listen: Address, client: Address
) -> list[str]:
    """Return the command for an etcd node that listens for its peers on `listen`."""
    options = {
        "name": name,
        "data-dir": directory / f"etcd-{name}",
        "listen-peer-urls": f"http://{listen}",
        "initial-advertise-peer-urls": f"http://{peers[name]}",
        "listen-client-urls": f"http://{client}",
        "advertise-client-urls": f"http://{client}",
        "initial-cluster": ",".join(f"{peer}=http://{address}" for peer, address in peers.items()),
        "logger": "zap",
        "log-level": "error",
    }
    return ["etcd", *(f"--{option}={value}" for option, value in options.items())]


@contextmanager
def etcd(directory: Path) -> Generator[Target]:
    """Run three etcd nodes with default settings."""
    addresses = free_addresses(6)
    peers = dict(zip(NAMES, addresses[:3], strict=True))
    with _processes() as processes:
        for name, client in zip(NAMES, addresses[3:], strict=True):
            command = etcd_command(directory, name, peers, peers[name], client)
            processes.append(subprocess.Popen(command))
        for address in addresses[3:]:
            _wait_for(address)

        def leader() -> Address:
            while True:
                for address in addresses[3:]:
                    with closing(HTTPConnection(address.host, address.port)) as connection:
                        connection.request("GET", "/metrics")
                        if b"\netcd_server_is_leader 1\n" in connection.getresponse().read():
                            return address
                time.sleep(0.05)

        yield Target("etcd", leader, processes)


@contextmanager
def nodes(directory: Path, kind: str, python: str = sys.executable) -> Generator[Target]:
    """Run three Plain Paxos nodes of this kind, each as a process of this interpreter."""
    directory.mkdir(exist_ok=True)
    addresses = dict(zip(NAMES, free_addresses(3), strict=True))
    cluster = Cluster(CLUSTER, addresses, Quorums.majority(NAMES), is_log=True)
    write_cluster_file(directory / "cluster.toml", cluster)
    with _processes() as processes:
        for name in NAMES:
            create_store(cluster, name, directory / name)
            processes.append(start_node(directory, name, kind, python))
        for address in addresses.values():
            _wait_for(address)
        yield Target(kind, lambda: addresses[asyncio.run(find_leader(cluster))], processes, python)


def start_node(
    directory: Path, name: str, kind: str, python: str = sys.executable
) -> subprocess.Popen[bytes]:
    """Start the process of one node."""
    return subprocess.Popen(
        [python, str(HERE / SCRIPTS[kind]), str(directory / name), str(directory / "cluster.toml")]
    )


async def find_leader(cluster: Cluster) -> str:
    """Wait until there is a leader, and return its node ID."""
    while True:
        for name in cluster.addresses:
            with suppress(FaultError):  # the node is still starting
                if (await log_status(cluster, name)).leads:
                    return name
        await asyncio.sleep(0.05)


KINDS: dict[str, Callable[[Path], AbstractContextManager[Target]]] = {
    "node": partial(nodes, kind="node"),
    "join": partial(nodes, kind="join"),
    "raw": partial(nodes, kind="raw"),
    "bare": bare,
}
if shutil.which("etcd"):
    KINDS["etcd"] = etcd


class Turn(NamedTuple):
    """The load generator's report on one job."""

    seconds: float
    busy: float
    """The CPU time of the load generator, in seconds."""

    times: list[int]
    """The latency of each request, in microseconds."""


Run = Callable[[str, int], Turn]


@contextmanager
def load(target: Target, clients: int) -> Generator[Run]:
    """Start a load generator, and yield a function that runs a `write` or `read` job on it."""
    while True:
        address = target.address()
        where = (address.host, str(address.port), str(clients))
        process = subprocess.Popen(
            [target.python, str(HERE / "commit_load.py"), target.kind, *where],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        assert process.stdin is not None
        assert process.stdout is not None
        with process:  # closing its input ends it
            if process.stdout.readline():  # otherwise, the leader has changed: retry
                yield partial(_run, process.stdin, process.stdout)
                return


def _run(to: IO[str], told: IO[str], job: str, count: int) -> Turn:
    to.write(f"{job} {count}\n")
    to.flush()
    line = told.readline()
    if not line:
        raise LeaderLostError
    return Turn(**msgspec.json.decode(line))


class LeaderLostError(Exception):
    """A request failed because a CPU or disk stall caused a leader change."""


@dataclass
class Reached:
    """The measurements of one target over all rounds."""

    rates: list[float] = field(default_factory=list)
    times: list[int] = field(default_factory=list)
    cpu: list[list[float]] = field(default_factory=list)
    busy: float = 0.0

    def take_turn(self, target: Target, run: Run, job: str, count: int) -> None:
        """Run a job of `count` requests, and record its measurements."""
        before = target.cpu()
        turn = run(job, count)
        self.rates.append(count / turn.seconds)
        self.times += turn.times
        self.busy += turn.busy
        self.cpu.append([now - then for now, then in zip(target.cpu(), before, strict=True)])


def take_turns(
    targets: Sequence[Target], clients: int, job: str, count: int, rounds: int
) -> list[Reached]:
    """Run the job on each target in turn, for the given number of rounds."""
    all_reached = [Reached() for _ in targets]
    with ExitStack() as stack:
        runs = [stack.enter_context(load(target, clients)) for target in targets]
        for run in runs:
            run("write", 4 * count)  # warm-up: create the files and fill the caches
        for _ in range(rounds):
            for target, run, reached in zip(targets, runs, all_reached, strict=True):
                reached.take_turn(target, run, job, count)
    return all_reached


def measure(
    targets: Sequence[Target], clients: int, job: str, *, count: int = 0, rounds: int = 15
) -> list[Row]:
    """Return a table row for each target. Each is compared with the last one."""
    count = count or COUNTS.get(clients, 20 * clients)
    for _ in range(MAX_ATTEMPTS):
        try:
            all_reached = take_turns(targets, clients, job, count, rounds)
            break
        except LeaderLostError:
            sys.stderr.write("a leader was lost: measuring again\n")
    else:
        raise LeaderLostError("no leader lasted through a measurement: use an idle host")
    rows: list[Row] = []
    baseline = targets[-1].kind
    for target, reached in zip(targets, all_reached, strict=True):
        times = sorted(reached.times)
        p50, p99 = (times[len(times) * part // 100] / 1000 for part in (50, 99))
        has_latency_goal = target.kind == "node" and clients in {16, 64}
        cpu = sorted(sum(each) / len(times) * 1e6 for each in zip(*reached.cpu, strict=True))
        ratio = median_ratio(reached.rates, all_reached[-1].rates)
        wanted = WANTED.get((job, target.kind), {}).get(clients) if baseline == "etcd" else None
        rows.append(
            {
                "Clients": clients,
                "System": target.kind,
                "Ops/s": median(reached.rates),
                "p50 (ms)": p50,
                "p99 (ms)": against(p99, 4 * p50 if has_latency_goal else None, "≤"),
                "Leader CPU (µs)": cpu[-1],
                "Follower CPU (µs)": sum(cpu[:-1]) / 2,
                "Client CPU (µs)": reached.busy / len(times) * 1e6,
                f"Rate / {baseline}": against(ratio, wanted),
            }
        )
    return rows


@contextmanager
def _processes() -> Generator[Processes]:
    started: Processes = []
    try:
        yield started
    finally:
        for process in started:
            process.send_signal(signal.SIGTERM)
        for process in started:
            try:
                process.wait(300)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()


def _wait_for(address: Address) -> None:
    while True:
        try:
            socket.create_connection((address.host, address.port), 0.2).close()
        except OSError:
            time.sleep(0.01)
        else:
            return


def main() -> None:
    """Run the benchmark, and print a table."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--clients", default="1,16,64,256")
    parser.add_argument("--job", choices=("write", "read"), default="write")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--folder", type=Path, default=None)
    parser.add_argument("--only", default=",".join(KINDS), help="a subset of the systems")
    options = parser.parse_args()
    kinds = [kind for kind in options.only.split(",") if (options.job, kind) != ("read", "bare")]
    with ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=options.folder)))
        targets = [stack.enter_context(KINDS[kind](root / kind)) for kind in kinds]
        each = [
            measure(targets, int(clients), options.job, rounds=options.rounds)
            for clients in options.clients.split(",")
        ]
    sys.stdout.write(table([*chain(*each)]) + "\n")


if __name__ == "__main__":
    main()

"""Measure operations whose cost must not grow with unrelated data, at two sizes.

    python benchmarks/growth.py [--scale 0.1] [--nodes ABC] [--ttl] [--only objects]

Prints a Markdown table: each operation's time, the peak memory of a node and of the `paxos`
command, and the longest pause of a node's event loop, in CPU time and on the clock. This needs
Linux. The exit status is 1 if there was an election.
"""

# ruff: noqa: T201 - a script

import argparse
import asyncio
import json
import logging
import os
import re
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from math import ceil
from pathlib import Path
from subprocess import DEVNULL, PIPE

from paxos.objects import Dict, connect, join
from paxos.runtime import Address, log_status, read_cluster_file
from paxos.runtime._process.event_loop import new_event_loop
from paxos.runtime._sockets.listen import free_addresses

PROBE_SECONDS = 0.005
ROUND_TRIP = 0.02
HTTP_OFFSET = 1000
REPEATS = 200
HEADER = """\
| Operation | Size | Time, ms | Node, MiB | Command, MiB | Pause, CPU ms | Pause, ms | Election |
|---|--:|--:|--:|--:|--:|--:|---|"""


async def run_node(name: str) -> None:
    """Run a node. For each line of input, print and reset its longest pauses and peak memory."""
    logging.disable(logging.WARNING)
    longest = [0.0, 0.0]

    async def probe() -> None:
        while True:
            cpu, clock = time.thread_time(), time.monotonic()
            await asyncio.sleep(PROBE_SECONDS)
            longest[0] = max(longest[0], time.thread_time() - cpu)
            longest[1] = max(longest[1], time.monotonic() - clock - PROBE_SECONDS)

    async with join("cluster.toml", name):
        probing = asyncio.create_task(probe())
        while await asyncio.to_thread(sys.stdin.readline):
            await asyncio.sleep(2 * PROBE_SECONDS)
            print(json.dumps([*longest, take_peak_memory()]), flush=True)
            longest[:] = 0.0, 0.0
        probing.cancel()


def take_peak_memory() -> int:
    """Return this process's peak memory in KiB, and reset it."""
    peak = int(re.findall(r"VmHWM:\s*(\d+)", Path("/proc/self/status").read_text())[0])
    with suppress(OSError):
        Path("/proc/self/clear_refs").write_text("5")
    return peak


@dataclass
class Bench:
    """A running cluster, and the size of its data."""

    file: Path
    size: int
    nodes: list[subprocess.Popen[bytes]]
    had_election: bool = False
    command_memory: int = 0

    async def paxos(self, *words: str) -> None:
        """Run the `paxos` command, and record its peak memory."""
        command = [sys.executable, "-m", "paxos", *words]
        errors = DEVNULL if "delete" in words else None  # it reports what it has deleted
        process = subprocess.Popen(command, cwd=self.file.parent, stdout=DEVNULL, stderr=errors)  # noqa: ASYNC220 - only `wait4` reports its memory
        _, status, usage = await asyncio.to_thread(os.wait4, process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
        if process.returncode:
            raise subprocess.CalledProcessError(process.returncode, command)
        self.command_memory = usage.ru_maxrss

    async def measure(
        self, name: str, operation: Callable[[], Awaitable[object]], n: int = 1
    ) -> None:
        """Run an operation `n` times, and print its row with the mean time."""
        ballots = await self._ballots()
        await asyncio.to_thread(self._reports)
        self.command_memory = 0
        started = time.monotonic()
        for _ in range(n):
            await operation()
        seconds = (time.monotonic() - started) / n
        cpu, clock, memory = map(max, zip(*await asyncio.to_thread(self._reports), strict=True))
        is_elected = await self._ballots() != ballots
        self.had_election |= is_elected
        cells = [
            name,
            f"{self.size:,}",
            f"{seconds * 1000:,.{2 if n > 1 else 0}f}",
            f"{ceil(memory / 1024):,}",
            f"{ceil(self.command_memory / 1024):,}" if self.command_memory else "",
            ceil(cpu * 1000),
            ceil(clock * 1000),
            "yes" if is_elected else "no",
        ]
        print("|", " | ".join(map(str, cells)), "|", flush=True)

    def _reports(self) -> list[list[float]]:
        reports: list[list[float]] = []
        for node in self.nodes:
            assert node.stdin and node.stdout  # noqa: PT018 - for type checkers
            node.stdin.write(b"\n")
            reports.append(json.loads(node.stdout.readline()))
        return reports

    async def _ballots(self) -> list[str]:
        settings = read_cluster_file(self.file)
        return [(await log_status(settings, node)).promised for node in settings.addresses]


async def delay_link(
    target: Address, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Forward a connection, and delay each of the client's packets by a round trip."""

    async def copy(source: asyncio.StreamReader, sink: asyncio.StreamWriter, delay: float) -> None:
        with suppress(OSError):
            while data := await source.read(1 << 20):
                await asyncio.sleep(delay)
                sink.write(data)
        sink.close()

    with suppress(OSError):
        far_reader, far_writer = await asyncio.open_connection(target.host, target.port)
        await asyncio.gather(copy(reader, far_writer, ROUND_TRIP), copy(far_reader, writer, 0))
    writer.close()


@asynccontextmanager
async def running(names: str, size: int, *, is_far: bool = False) -> AsyncGenerator[Bench]:
    """Start a cluster with the default timing. With `is_far`, its nodes are behind slow links."""
    async with AsyncExitStack() as stack:
        file = Path(stack.enter_context(tempfile.TemporaryDirectory())) / "cluster.toml"
        addresses = iter(free_addresses(2 * len(names)))
        lines = ['cluster = "bench"', 'mode = "log"']
        if not is_far:
            lines += ["[http]", f"port_offset = {HTTP_OFFSET}"]
        for name in names:
            public, own = next(addresses), next(addresses)
            lines += [f"[nodes.{name}]", f'address = "{public}"']
            if is_far:
                lines.append(f'bind = "{own}"')
                link = await asyncio.start_server(
                    partial(delay_link, own), public.host, public.port
                )
                stack.callback(link.close)
        file.write_text("\n".join(lines))
        nodes: list[subprocess.Popen[bytes]] = []
        for name in names:
            command = [sys.executable, __file__, "--node", name]
            node = subprocess.Popen(command, cwd=file.parent, stdin=PIPE, stdout=PIPE, bufsize=0)  # noqa: ASYNC220 - nothing else runs yet
            nodes.append(stack.enter_context(node))
            stack.callback(node.kill)
        async with connect(file, timeout=60) as cluster:
            await cluster.counter("started").add()
        yield Bench(file, size, nodes)


def write_counters(bench: Bench, *, has_ttl: bool) -> None:
    """Write the dump `in.jsonl`."""
    ttl = ',"ttl":86400' if has_ttl else ""
    with bench.file.with_name("in.jsonl").open("w") as dump:
        for user in range(bench.size):
            dump.write(f'{{"name":"hits/{user}","type":"counter","value":1{ttl}}}\n')


async def many_objects(bench: Bench, options: argparse.Namespace) -> None:
    """Measure what operators and monitoring do with many counters."""

    def scrape() -> None:
        for address in read_cluster_file(bench.file).addresses.values():
            host, port = address.host, address.port
            with urllib.request.urlopen(f"http://{host}:{port + HTTP_OFFSET}/metrics") as reply:
                reply.read()

    write_counters(bench, has_ttl=options.ttl)
    await bench.measure("load counters", partial(bench.paxos, "objects", "load", "in.jsonl"))
    await bench.measure("`paxos status`", partial(bench.paxos, "status"))
    await bench.measure("scrape metrics", partial(asyncio.to_thread, scrape))
    await bench.measure("list counters", partial(bench.paxos, "objects", "list"))
    await bench.measure("dump counters", partial(bench.paxos, "objects", "dump", "out.jsonl"))
    await bench.measure("delete one", partial(bench.paxos, "objects", "delete", "hits/1", "--all"))
    await bench.measure("snapshot and back up", partial(bench.paxos, "backup", "bench.backup"))


async def far_objects(bench: Bench, options: argparse.Namespace) -> None:
    """Load and dump counters over a slow link."""
    write_counters(bench, has_ttl=options.ttl)
    await bench.measure("load at 20 ms", partial(bench.paxos, "objects", "load", "in.jsonl"))
    await bench.measure("dump at 20 ms", partial(bench.paxos, "objects", "dump", "out.jsonl"))


async def prefixes(bench: Bench, _: argparse.Namespace) -> None:
    """Read ten keys of a large dict by their prefix, and dump all."""
    async with connect(bench.file, timeout=60) as cluster:
        visits = cluster.dict[str, int]("visits")
        await visits.update((f"{key // 10}/{key % 10}", key) for key in range(bench.size))
        copy = partial(visits.copy, prefix="7/")
        await bench.measure("first `copy(prefix=)` of 10 keys", copy)
        await bench.measure("later `copy(prefix=)` of 10 keys", copy, REPEATS)
    await bench.measure("dump keys", partial(bench.paxos, "objects", "dump", "out.jsonl"))


async def watchers(bench: Bench, _: argparse.Namespace) -> None:
    """Write a key that wakes one of many watchers, and wait for that one."""
    seen = asyncio.Queue[object]()

    async def watch(inboxes: Dict[str, int], user: int) -> None:
        async for change in inboxes.watch(prefix=f"{user}/"):
            seen.put_nowait(change)

    async def write() -> None:
        await inboxes.increment("1/unread")
        await seen.get()

    async with connect(bench.file, timeout=60) as cluster:
        inboxes = cluster.dict[str, int]("inboxes")
        await inboxes.update((f"{user}/unread", 0) for user in range(bench.size))
        tasks = [asyncio.create_task(watch(inboxes, user)) for user in range(bench.size)]
        for _ in tasks:
            await seen.get()
        await asyncio.sleep(1)  # until all polls are waiting
        await bench.measure("a write beside prefix watchers", write, REPEATS)
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)


GROUPS = {
    "objects": (many_objects, 100_000),
    "far": (far_objects, 1000),
    "prefixes": (prefixes, 100_000),
    "watchers": (watchers, 1000),
}
"""Each group of operations, with its usual size."""


async def measure_all(options: argparse.Namespace) -> bool:
    """Print the table, and return whether there was an election."""
    print(HEADER, flush=True)
    had_election = False
    for group in options.only or GROUPS:
        operations, usual = GROUPS[group]
        is_far = operations is far_objects
        for size in (ceil(usual * options.scale), ceil(usual * options.scale * 10)):
            async with running("A" if is_far else options.nodes, size, is_far=is_far) as bench:
                await operations(bench, options)
                had_election |= bench.had_election
    return had_election


def main() -> None:
    """Run the benchmark, or one of its nodes."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--scale", type=float, default=1.0, help="multiply all sizes")
    parser.add_argument("--nodes", default="A", help="one letter for each node")
    parser.add_argument("--ttl", action="store_true", help="give each counter a TTL")
    parser.add_argument("--only", action="append", choices=GROUPS)
    parser.add_argument("--node", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.node:
        asyncio.run(run_node(options.node), loop_factory=new_event_loop)
    else:
        sys.exit(asyncio.run(measure_all(options)))


if __name__ == "__main__":
    main()

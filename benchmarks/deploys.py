# ruff: noqa: T201 - a script prints its report
"""Deploy harmless edits of a large classic machine, by the safe procedure and under load.

    python benchmarks/deploys.py --megabytes 100

The exit status is 1 if a call fails, a node exits or logs an error, a comparison fails, or the
leader changes other than by a handover.
"""

import argparse
import asyncio
import json
import os
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from importlib import import_module
from itertools import cycle
from pathlib import Path
from typing import Any

from testbed import PAXOS_NODE, PaxosTestbed

from paxos.runtime import LogClient

ROW_BYTES = 1000
FILLERS = 64
WRITERS = 8
WRITES_PER_SECOND = 400
PATIENCE = 600.0

SOURCE = """
from paxos.state_machine import TypedStateMachine, command

class Table(TypedStateMachine):
    runs_on_every_node = True
    rows: dict[int, bytes]

    @command
    def put(self, number: int, value: bytes) -> None:
        release = {release}
        self.rows[number] = value
"""


class Site(PaxosTestbed):
    """Three nodes. Each start runs the newest release."""

    def __init__(self, template: str) -> None:
        super().__init__()
        self.release = 0
        self._template = template

    def _command(self, name: str) -> list[str]:
        source = self.directory / f"release_{self.release}.py"
        if not source.exists():
            source.write_text(self._template.format(release=self.release))
        return [*super()._command(name), "--with", f"{source}:Table"]

    async def status(self, *options: str) -> dict[str, Any]:
        """Return the JSON of `paxos status`."""
        arguments = [*PAXOS_NODE[:2], "status", "--json", "--cluster", await self.target()]
        process = await asyncio.create_subprocess_exec(
            sys.executable,
            *arguments,
            *options,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.DEVNULL,
        )
        output, _ = await process.communicate()
        result: dict[str, Any] = json.loads(output)
        return result

    def errors(self) -> list[str]:
        """Return the errors that the nodes have logged."""
        logs = [(self.directory / f"{name}.log").read_text() for name in self.names]
        return [line for log in logs for line in log.splitlines() if "ERROR" in line]


@dataclass
class Figures:
    """What a run has measured. Times are in seconds."""

    calls: int = 0
    longest_pause: float = 0.0
    longest_comparison: float = 0.0
    handovers: int = 0
    alarms: list[str] = field(default_factory=list[str])


async def fill(client: LogClient, table: Any, numbers: Iterator[int]) -> None:
    for number in numbers:
        await client.call(table.put.call(number, os.urandom(ROW_BYTES)), timeout=PATIENCE)


async def write(client: LogClient, table: Any, numbers: Iterator[int], figures: Figures) -> None:
    """Keep overwriting rows, at this writer's share of the load."""
    for number in numbers:
        started = time.monotonic()
        await client.call(table.put.call(number, os.urandom(ROW_BYTES)), timeout=PATIENCE)
        seconds = time.monotonic() - started
        figures.calls += 1
        figures.longest_pause = max(figures.longest_pause, seconds)
        await asyncio.sleep(WRITERS / WRITES_PER_SECOND - seconds)


async def restart(site: Site, name: str, figures: Figures) -> None:
    """Restart a node, and repeat the comparison until it succeeds."""
    figures.handovers += await site.leader() == name
    await site.stop(name)
    site.start(name)
    while site.processes[name].poll() is None:
        started = time.monotonic()
        result = await site.status("--compare")
        figures.longest_comparison = max(figures.longest_comparison, time.monotonic() - started)
        if result["ok"]:
            return
        is_starting = f"no answer from {name}" in result["error"] or "leader" in result["error"]
        if not is_starting:
            figures.alarms.append(result["error"])
        if "diverged" in result["error"]:
            return
        await asyncio.sleep(1)
    sys.exit(f"{name} has exited: {site.errors()}")


async def run(site: Site, rows: int, deploys: int, logs: Path | None) -> bool:
    """Run all deploys, print the figures, and return whether all was well."""
    figures = Figures()
    async with site.running(logs), LogClient(site.cluster) as client:
        sys.path.insert(0, str(site.directory))
        table = import_module("release_0").Table
        numbers = iter(range(rows))
        await asyncio.gather(*(fill(client, table, numbers) for _ in range(FILLERS)))
        terms_before = await site.terms()
        started = time.monotonic()
        async with asyncio.TaskGroup() as tasks:
            again = cycle(range(rows))
            load = [tasks.create_task(write(client, table, again, figures)) for _ in range(WRITERS)]
            for release in range(1, deploys + 1):
                site.release = release
                for name in site.names:
                    await restart(site, name, figures)
                print(f"deploy {release}: {figures}", flush=True)
            for writer in load:
                writer.cancel()
        rate = figures.calls / (time.monotonic() - started)
        elections = await site.terms() - terms_before - figures.handovers
        nodes = (await site.status())["nodes"]
        copy_bytes = sum(node["copy_bytes"] for node in nodes.values())
        alarms = figures.alarms + site.errors()
    print(f"{rate:.0f} writes per second")
    print(f"longest pause: {figures.longest_pause:.2f} s")
    print(f"longest wait for a comparison: {figures.longest_comparison:.1f} s")
    print(f"{figures.handovers} handovers, and {elections} other elections")
    print(f"copies that are left: {copy_bytes / 10**6:.0f} MB")
    print(f"{len(alarms)} alarms", *alarms, sep="\n")
    return not alarms and elections <= 0


def main() -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, default=100, help="the size of the state")
    parser.add_argument("--deploys", type=int, default=10, help="how many releases to deploy")
    parser.add_argument("--logs", type=Path, help="a file to which the nodes' logs are appended")
    options = parser.parse_args()
    site = Site(SOURCE)
    rows = options.megabytes * 10**6 // ROW_BYTES
    sys.exit(not asyncio.run(run(site, rows, options.deploys, options.logs)))


if __name__ == "__main__":
    main()

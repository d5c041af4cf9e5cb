"""The demo of a log: its leader is killed and a member replaced while a client writes.

Three processes serve a log, and a client writes as fast as it can. The leader is killed by SIGKILL
and started again. Then a new node takes the place of a member. At the end, every node must have
every acknowledged write exactly once.
"""

from __future__ import annotations

import asyncio
import signal
from dataclasses import dataclass
from itertools import count, pairwise
from pathlib import Path
from typing import Any

from paxos.cli.client import change_members
from paxos.cli.demo.processes import TIMEOUT, Demo, DemoCheck, free_addresses, until
from paxos.cli.key_values import PAGE_KEYS, KeyValues
from paxos.cli.output import Output
from paxos.errors import FaultError, MisuseError
from paxos.quorum import Quorums
from paxos.runtime import Cluster, LogClient, UnknownOutcomeError, create_store
from paxos.runtime._net.log_protocol import LogStatus

FOUNDERS = ("A", "B", "C")
NEWCOMER = "D"

CALM = 1.0
"""Seconds of writing before and after each event, so that something could be lost."""

SNAPSHOT_ENTRIES = 400
"""Entries between two snapshots: few, so that the new node begins with one."""

WRITES_AT_ONCE = 64

WRITE_TIMEOUT = 5.0
"""Seconds for one write. The death of a leader takes a fraction of one."""


class Writer:
    """A client that writes new keys until it is stopped, and counts the answers."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._numbers = count(1)
        self.stops = asyncio.Event()
        """Set to begin no more writes."""

        self.acknowledged: list[str] = []
        self.unknown: list[str] = []
        """Sent without an answer: these keys may exist or not."""

        self.refused = 0
        """How many writes were certainly not carried out."""

        self.times: list[float] = []
        """The time of each acknowledgement, in seconds."""

    async def run(self) -> None:
        """Write until `stops` is set and all answers have come."""
        async with LogClient(self._cluster) as client, asyncio.TaskGroup() as tasks:
            for _ in range(WRITES_AT_ONCE):
                tasks.create_task(self._write(client))

    async def _write(self, client: LogClient) -> None:
        while not self.stops.is_set():
            key = f"key-{next(self._numbers)}"
            call = KeyValues.put.call(key, f"written as {key}")
            try:
                await client.call(call, timeout=WRITE_TIMEOUT)
            except UnknownOutcomeError:
                self.unknown.append(key)
            except (MisuseError, FaultError):
                self.refused += 1
                await asyncio.sleep(0.1)
            else:
                self.acknowledged.append(key)
                self.times.append(asyncio.get_running_loop().time())


@dataclass
class NodeContent:
    """The content of a node at the end, according to the node."""

    keys: set[str]
    writes: int
    status: LogStatus


class LogDemo(Demo[LogStatus]):
    """A client writes to a log."""

    def __init__(self, out: Output, folder: Path, seed: int) -> None:
        names = (*FOUNDERS, NEWCOMER)
        cluster = Cluster(
            "demo",
            dict(zip(names, free_addresses(len(names)), strict=True)),
            Quorums.majority(FOUNDERS),
            is_log=True,
            joining=frozenset({NEWCOMER}),
            snapshot_entries=SNAPSHOT_ENTRIES,
        )
        super().__init__(out, folder, cluster, seed)
        self.writer = Writer(cluster)
        self.killed = self.replaced = ""
        self.contents: dict[str, NodeContent] = {}
        self._ballots: set[str] = set()
        """Ballots whose leaders are on the timeline."""

    @property
    def members(self) -> tuple[str, ...]:
        """The members at the end."""
        return tuple(sorted({*FOUNDERS, NEWCOMER} - {self.replaced}))

    async def script(self, tasks: asyncio.TaskGroup) -> None:
        """Let a client write. Meanwhile, kill the leader and replace a member."""
        self.tell(f"starts {', '.join(FOUNDERS)}, each a process with its own log")
        await self.start(*FOUNDERS)
        self.tell(f"{await self.leader()} leads; a client begins to write")
        writing = tasks.create_task(self.writer.run())
        for event in (self._kill_leader, self._replace_member):
            await self._rest()
            await event()
        await self._rest()
        self.writer.stops.set()
        await writing
        self.statuses.clear()
        await until(self._have_all_applied)
        self.tell("all nodes have applied the same slots")
        for name in self.members:
            self.contents[name] = await self._read(name)

    async def _rest(self) -> None:
        await asyncio.sleep(CALM * self.draw.uniform(0.7, 1.3))

    async def _kill_leader(self) -> None:
        """Kill the leader while the client writes, and start it again a second later."""
        leader = self.killed = await self.leader()
        before = len(self.writer.acknowledged)
        await self.nodes[leader].end(signal.SIGKILL)
        killed_at = self.seconds
        self.statuses.pop(leader, None)
        self.tell(f"has killed the leader {leader} (SIGKILL); {before} writes are acknowledged")
        await until(lambda: len(self.writer.acknowledged) > before + 200)
        took = self.seconds - killed_at
        self.tell(f"{await self.leader()} leads, and writes continue after {took:.2f} s")
        await asyncio.sleep(self.draw.uniform(0.3, 0.8))
        self.tell(f"starts {leader} again, from its disk")
        await self.nodes[leader].start()
        await until(lambda: self._has_caught_up(leader))
        self.tell(f"{leader} has caught up: {self.statuses[leader].applied_below} entries applied")

    async def _replace_member(self) -> None:
        """Replace a follower by a new node with a new ID."""
        leader = await self.leader()
        old = self.draw.choice([name for name in FOUNDERS if name != leader])
        create_store(self.cluster, NEWCOMER, self.folder / NEWCOMER)
        self.tell(f"{NEWCOMER} starts with an empty disk, to replace {old}")
        await self.nodes[NEWCOMER].start()
        await change_members(self.cluster, TIMEOUT, add=[NEWCOMER], remove=[old])
        self.replaced = old
        await until(lambda: self._has_caught_up(NEWCOMER))
        snapshot = self.statuses[NEWCOMER].snapshot_below
        began = f"a snapshot of {snapshot} entries" if snapshot else "the log"
        self.tell(f"the members are now {', '.join(self.members)}; {NEWCOMER} began with {began}")
        await until(lambda: not self.nodes[old].is_running)
        self.exit_codes[old] = await self.nodes[old].end(signal.SIGTERM)
        self.statuses.pop(old, None)
        self.tell(f"{old} has ended by itself: it is no longer needed")

    async def _read(self, name: str) -> NodeContent:
        """Read the content of a node by stale queries, which the node answers alone."""
        async with LogClient(self.cluster, node_id=name, pinned=True) as client:
            size, writes = await client.ask(KeyValues.count.call(), stale=True)
            keys: set[str] = set()
            for start in range(0, size, PAGE_KEYS):
                page = await client.ask(KeyValues.keys.call(start), stale=True)
                keys.update(page)
            return NodeContent(keys, writes, await client.status())

    def note_status(self, name: str, status: LogStatus) -> None:
        """Tell of new leaders and snapshots."""
        before = self.statuses.pop(name, None)
        super().note_status(name, status)
        if status.leads and status.promised not in self._ballots:
            self._ballots.add(status.promised)
            self.tell(f"leads; its ballot is {status.promised}", name)
        if before is not None and status.snapshot_below > before.snapshot_below:
            self.tell(f"has a snapshot of all slots below {status.snapshot_below}", name)

    def _has_caught_up(self, name: str) -> bool:
        """Whether a node is less than a window behind the most advanced one."""
        most = max((status.chosen_below for status in self.statuses.values()), default=0)
        window = self.cluster.log_limits.window
        return name in self.statuses and most - self.statuses[name].applied_below < window

    def _have_all_applied(self) -> bool:
        there = [self.statuses[name] for name in self.members if name in self.statuses]
        ends = {(each.applied_below, each.chosen_below) for each in there}
        return len(there) == len(self.members) and len(ends) == 1

    # The results.

    def figures(self, out: Output) -> dict[str, Any]:
        """Print the writes, the speed, and the syncs since each node's last start."""
        writer, times = self.writer, self.writer.times
        gap = max((later - earlier for earlier, later in pairwise(times)), default=0.0)
        rate = len(times) / (times[-1] - times[0]) if len(times) > 1 else 0.0
        syncs = {name: content.status.syncs for name, content in self.contents.items()}
        out.print(
            f"\nwrites      {len(writer.acknowledged)} acknowledged, "
            f"{len(writer.unknown)} unknown, {writer.refused} refused"
        )
        out.print(f"speed       {rate:,.0f} writes per second; the longest pause took {gap:.2f} s")
        each = ", ".join(f"{name} {count}" for name, count in syncs.items())
        out.print(f"disk syncs  {each} (since each node's last start)")
        return {
            "acknowledged": len(writer.acknowledged),
            "unknown": len(writer.unknown),
            "refused": writer.refused,
            "commits_per_second": round(rate, 1),
            "longest_gap": round(gap, 3),
            "syncs": syncs,
            "entries": max((e.status.applied_below for e in self.contents.values()), default=0),
        }

    def checks(self) -> list[DemoCheck]:
        """Check the writes, the agreement of the nodes, the failover and the replacement."""
        writer, contents, members = self.writer, self.contents, self.members
        acknowledged = set(writer.acknowledged)
        lost = {name: len(acknowledged - each.keys) for name, each in contents.items()}
        missing = ", ".join(f"{name} lacks {number}" for name, number in lost.items() if number)
        there = f"{len(acknowledged)} acknowledged writes on {', '.join(contents)}"
        is_once = all(
            each.writes == len(each.keys) and each.keys <= {*acknowledged, *writer.unknown}
            for each in contents.values()
        )
        ends = {(each.status.digest, each.status.applied_below) for each in contents.values()}
        said = {tuple(member[0] for member in each.status.members) for each in contents.values()}
        return [
            DemoCheck("all there", bool(acknowledged) and not missing, missing or there),
            DemoCheck(
                "once",
                is_once,
                f"each was applied once; {len(writer.unknown)} have an unknown outcome",
            ),
            DemoCheck("agreement", len(ends) == 1, f"{len(contents)} nodes have the same state"),
            DemoCheck(
                "failover",
                self.nodes[self.killed].starts == 2,
                f"the leader {self.killed} was killed, and came back",
            ),
            DemoCheck(
                "replaced", said == {members}, f"{NEWCOMER} took the place of {self.replaced}"
            ),
            self.clean_stop(),
        ]

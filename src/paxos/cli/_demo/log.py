"""The log demo: the leader is killed and a member is replaced while a client writes.

Three processes serve a log, and a client writes as fast as it can. The leader is killed with
SIGKILL and restarted. Then a new node replaces a member. At the end, every node must have applied
every acknowledged write exactly once.
"""

import asyncio
import signal
from dataclasses import dataclass
from itertools import count, pairwise
from pathlib import Path
from typing import Any

from paxos._wire.rpc import LogStatus
from paxos.cli._client.commands import change_members
from paxos.cli._demo.processes import TIMEOUT, Demo, DemoCheck, until
from paxos.cli._shell.output import Output
from paxos.errors import FaultError, MisuseError
from paxos.quorum import Quorums
from paxos.runtime import Cluster, LogClient, UnknownOutcomeError, create_store
from paxos.runtime._sockets.listen import free_addresses
from paxos.state_machine._classes.key_values import PAGE_KEYS, KeyValues

INITIAL_MEMBERS = ("A", "B", "C")
NEW_MEMBER = "D"

SETTLE_TIME = 1.0
"""Seconds of writing before and after each event, so that there is data to lose."""

SNAPSHOT_ENTRIES = 400
"""Entries between two snapshots. It is low, so that the new node starts from a snapshot."""

CONCURRENT_WRITES = 64

WRITE_TIMEOUT = 5.0
"""The timeout of one write, in seconds. A failover takes a fraction of a second."""


class Writer:
    """A client that writes new keys until it is stopped, and records the outcomes."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._numbers = count(1)
        self.stopping = asyncio.Event()
        """Set this to stop starting new writes."""

        self.acknowledged: list[str] = []
        self.unknown: list[str] = []
        """Keys whose writes got no reply, and may or may not exist."""

        self.refused = 0
        """The number of writes that definitely did not take effect."""

        self.times: list[float] = []
        """The time of each acknowledgment, in seconds."""

    async def run(self) -> None:
        """Write until `stopping` is set and all writes in flight have finished."""
        async with LogClient(self._cluster) as client, asyncio.TaskGroup() as tasks:
            for _ in range(CONCURRENT_WRITES):
                tasks.create_task(self._write(client))

    async def _write(self, client: LogClient) -> None:
        while not self.stopping.is_set():
            key = f"key-{next(self._numbers)}"
            call = KeyValues.put.call(key, f"written as {key}")
            try:
                await client.call(call, timeout=WRITE_TIMEOUT)
            except UnknownOutcomeError:
                self.unknown.append(key)
            except MisuseError, FaultError:
                self.refused += 1
                await asyncio.sleep(0.1)
            else:
                self.acknowledged.append(key)
                self.times.append(asyncio.get_running_loop().time())


@dataclass
class NodeContent:
    """A node's final state, as reported by the node."""

    keys: set[str]
    writes: int
    status: LogStatus


class LogDemo(Demo[LogStatus]):
    """A client writes to a log."""

    def __init__(self, out: Output, directory: Path, seed: int) -> None:
        names = (*INITIAL_MEMBERS, NEW_MEMBER)
        cluster = Cluster(
            "demo",
            dict(zip(names, free_addresses(len(names)), strict=True)),
            Quorums.majority(INITIAL_MEMBERS),
            is_log=True,
            joining=frozenset({NEW_MEMBER}),
            snapshot_entries=SNAPSHOT_ENTRIES,
        )
        super().__init__(out, directory, cluster, seed)
        self.writer = Writer(cluster)
        self.killed = ""
        """The ID of the leader that was killed, or empty until then."""

        self.replaced = ""
        """The ID of the member that was replaced, or empty until then."""

        self.contents: dict[str, NodeContent] = {}
        self._ballots: set[str] = set()
        """The ballots whose leaders are already on the timeline."""

    @property
    def members(self) -> tuple[str, ...]:
        """The members at the end."""
        return tuple(sorted({*INITIAL_MEMBERS, NEW_MEMBER} - {self.replaced}))

    async def script(self, tasks: asyncio.TaskGroup) -> None:
        """Keep a client writing while the leader is killed and a member is replaced."""
        self.announce(f"starts {', '.join(INITIAL_MEMBERS)}, each a process with its own log")
        await self.start(*INITIAL_MEMBERS)
        self.announce(f"{await self.leader()} leads; a client starts writing")
        writing = tasks.create_task(self.writer.run())
        for event in (self._kill_leader, self._replace_member):
            await self._settle()
            await event()
        await self._settle()
        self.writer.stopping.set()
        await writing
        self.statuses.clear()  # they may predate the last write
        await until(self._have_all_applied)
        self.announce("all nodes have applied the same slots")
        for name in self.members:
            self.contents[name] = await self._read(name)

    async def _settle(self) -> None:
        await asyncio.sleep(SETTLE_TIME * self.rng.uniform(0.7, 1.3))

    async def _kill_leader(self) -> None:
        """Kill the leader while the client writes, and restart it about a second later."""
        leader = await self.leader()
        self.killed = leader
        writes_before = len(self.writer.acknowledged)
        await self.nodes[leader].end(signal.SIGKILL)
        killed_at = self.seconds
        self.statuses.pop(leader, None)
        self.announce(
            f"has killed the leader {leader} (SIGKILL); {writes_before} writes are acknowledged"
        )
        threshold = writes_before + 200  # enough new writes to show that the cluster has recovered
        await until(lambda: len(self.writer.acknowledged) > threshold)
        failover_seconds = self.seconds - killed_at
        successor = await self.leader()
        self.announce(f"{successor} leads, and writes continue after {failover_seconds:.2f} s")
        downtime = self.rng.uniform(0.3, 0.8)
        await asyncio.sleep(downtime)
        self.announce(f"restarts {leader} from its disk")
        await self.nodes[leader].start()
        await until(lambda: self._has_caught_up(leader))
        applied = self.statuses[leader].applied_below
        self.announce(f"{leader} has caught up: {applied} entries applied")

    async def _replace_member(self) -> None:
        """Replace a follower with a new node that has a new ID."""
        leader = await self.leader()
        old = self.rng.choice([name for name in INITIAL_MEMBERS if name != leader])
        create_store(self.cluster, NEW_MEMBER, self.directory / NEW_MEMBER)
        self.announce(f"{NEW_MEMBER} starts with an empty disk, to replace {old}")
        await self.nodes[NEW_MEMBER].start()
        await change_members(self.cluster, TIMEOUT, add=[NEW_MEMBER], remove=[old])
        self.replaced = old
        await until(lambda: self._has_caught_up(NEW_MEMBER))
        snapshot_entries = self.statuses[NEW_MEMBER].snapshot_below
        origin = f"a snapshot of {snapshot_entries} entries" if snapshot_entries else "the log"
        members = ", ".join(self.members)
        self.announce(f"the members are now {members}; {NEW_MEMBER} started from {origin}")
        await until(lambda: not self.nodes[old].is_running)
        # It has exited already, so this only collects its exit code.
        self.exit_codes[old] = await self.nodes[old].end(signal.SIGTERM)
        self.statuses.pop(old, None)
        self.announce(f"{old} has exited on its own: it is no longer needed")

    async def _read(self, name: str) -> NodeContent:
        """Read a node's state with stale queries, which the node serves locally."""
        async with LogClient(self.cluster, node_id=name, pinned=True) as client:
            size, writes = await client.ask(KeyValues.count.call(), stale=True)
            keys: set[str] = set()
            for start in range(0, size, PAGE_KEYS):
                page = await client.ask(KeyValues.keys.call(start), stale=True)
                keys.update(page)
            return NodeContent(keys, writes, await client.status())

    def note_status(self, name: str, status: LogStatus) -> None:
        """Also add new leaders and snapshots to the timeline."""
        before = self.statuses.pop(name, None)
        super().note_status(name, status)
        if status.leads and status.promised not in self._ballots:
            self._ballots.add(status.promised)
            self.announce(f"leads; its ballot is {status.promised}", name)
        if before is not None and status.snapshot_below > before.snapshot_below:
            self.announce(f"has a snapshot of all slots below {status.snapshot_below}", name)

    def _has_caught_up(self, name: str) -> bool:
        """Whether a node is less than one pipeline window behind the most advanced node."""
        highest = max((status.chosen_below for status in self.statuses.values()), default=0)
        window = self.cluster.log_limits.window
        return name in self.statuses and highest - self.statuses[name].applied_below < window

    def _have_all_applied(self) -> bool:
        present = [self.statuses[name] for name in self.members if name in self.statuses]
        ends = {(status.applied_below, status.chosen_below) for status in present}
        return len(present) == len(self.members) and len(ends) == 1

    # The results.

    def measurements(self, out: Output) -> dict[str, Any]:
        """Print the writes, the speed, and the syncs since each node's last start."""
        writer = self.writer
        outcomes = {
            "acknowledged": len(writer.acknowledged),
            "unknown": len(writer.unknown),
            "refused": writer.refused,
        }
        writes = ", ".join(f"{number} {outcome}" for outcome, number in outcomes.items())
        out.print(f"\nwrites      {writes}")

        times = writer.times
        longest_gap = max((later - earlier for earlier, later in pairwise(times)), default=0.0)
        rate = len(times) / (times[-1] - times[0]) if len(times) > 1 else 0.0
        out.print(
            f"speed       {rate:,.0f} writes per second; the longest pause took {longest_gap:.2f} s"
        )

        syncs = {name: content.status.syncs for name, content in self.contents.items()}
        counts = ", ".join(f"{name} {number}" for name, number in syncs.items())
        out.print(f"disk syncs  {counts} (since each node's last start)")

        applied = [content.status.applied_below for content in self.contents.values()]
        return {
            **outcomes,
            "commits_per_second": round(rate, 1),
            "longest_gap": round(longest_gap, 3),
            "syncs": syncs,
            "entries": max(applied, default=0),
        }

    def checks(self) -> list[DemoCheck]:
        """Check the writes, the agreement of the nodes, the failover and the replacement."""
        states: set[tuple[bytes, int]] = set()
        memberships: set[tuple[str, ...]] = set()
        for content in self.contents.values():
            status = content.status
            states.add((status.digest, status.applied_below))
            memberships.add(tuple(node_id for node_id, _, _ in status.members))
        was_restarted = self.nodes[self.killed].starts == 2
        agreement = f"{len(self.contents)} nodes have the same state"
        failover = f"the leader {self.killed} was killed, and came back"
        replacement = f"{NEW_MEMBER} replaced {self.replaced}"
        return [
            self._nothing_lost(),
            self._applied_once(),
            DemoCheck("agreement", len(states) == 1, agreement),
            DemoCheck("failover", was_restarted, failover),
            DemoCheck("replaced", memberships == {self.members}, replacement),
            self.clean_stop(),
        ]

    def _nothing_lost(self) -> DemoCheck:
        """Check that every node has every acknowledged write."""
        acknowledged = set(self.writer.acknowledged)
        losses: list[str] = []
        for name, content in self.contents.items():
            lost = acknowledged - content.keys
            if lost:
                losses.append(f"{name} lacks {len(lost)}")
        if losses:
            return DemoCheck("all there", holds=False, detail=", ".join(losses))
        detail = f"{len(acknowledged)} acknowledged writes on {', '.join(self.contents)}"
        return DemoCheck("all there", bool(acknowledged), detail)

    def _applied_once(self) -> DemoCheck:
        """Check that no node has applied a write twice, or one that was refused."""
        possible_keys = {*self.writer.acknowledged, *self.writer.unknown}
        holds = all(
            content.writes == len(content.keys) and content.keys <= possible_keys
            for content in self.contents.values()
        )
        detail = f"each was applied once; {len(self.writer.unknown)} have an unknown outcome"
        return DemoCheck("once", holds, detail)

"""The single-decision demo: two proposers race while the leader and another node are killed.

The nodes are processes with real disks, which are killed with SIGKILL and restarted. The seed
selects the proposers, the first victim and all delays. The leader still varies between runs, since
it also depends on the operating system's scheduling. Finally, every node and disk is checked.
"""

import asyncio
import signal
from collections.abc import Coroutine, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from paxos._engine.decision_service import ChosenOutcome, Happened, Status
from paxos.cli._demo.processes import POLL_INTERVAL, Demo, DemoCheck, until
from paxos.cli._shell.output import Output, json_value
from paxos.errors import FaultError, MisuseError
from paxos.messages import NO_PROPOSAL, NOTHING_ACCEPTED, ProposalID
from paxos.node import DurableState
from paxos.quorum import Quorums
from paxos.runtime import Cluster
from paxos.runtime._data_dir.create import inspect_store
from paxos.runtime._decision import client
from paxos.runtime._sockets.listen import free_addresses
from paxos.runtime._sockets.protocol import text

MIN_NODES = 3
MAX_NODES = 9
"""The limits on the number of nodes. Two tolerate no failure, and ten are too many for one host."""

MAX_KILL_DELAYS = (0.004, 0.02)
"""Seconds before the leader and the other victim are killed, at most."""


@dataclass(frozen=True, slots=True)
class RestartedNode:
    """A node that was killed, and the contents of its disk before it was restarted."""

    node_id: str
    disk: DurableState[bytes]
    incarnation: str


class DecisionDemo(Demo[Status]):
    """Two clients propose two values to a cluster."""

    def __init__(
        self, out: Output, directory: Path, count: int, values: Sequence[bytes], seed: int
    ) -> None:
        """Prepare this many nodes. Raises `MisuseError` for too few or too many."""
        if not MIN_NODES <= count <= MAX_NODES:
            raise MisuseError(f"the demo needs {MIN_NODES} to {MAX_NODES} nodes")
        names = "ABCDEFGHI"[:count]
        addresses = dict(zip(names, free_addresses(count), strict=True))
        super().__init__(out, directory, Cluster("demo", addresses, Quorums.majority(names)), seed)
        self.values = values
        self.recoveries: list[RestartedNode] = []

    async def script(self, tasks: asyncio.TaskGroup) -> None:
        """Have two clients propose to two nodes concurrently, and kill two nodes meanwhile."""
        self.announce(f"starts {len(self.nodes)} node processes")
        await self.start(*self.nodes)
        self.announce("all nodes answer")
        leader = await self.leader()  # it leads at least until a value is chosen
        proposers = self.rng.sample(sorted(self.nodes), 2)
        minority = asyncio.Semaphore((len(self.nodes) - 1) // 2)
        victims = self.choose_victims(leader)
        async with asyncio.TaskGroup() as race:
            for node_id, value in zip(proposers, self.values, strict=True):
                race.create_task(self._propose(node_id, value))
            for node_id, max_delay in zip(victims, MAX_KILL_DELAYS, strict=True):
                # Draw all random numbers here, since the order of the tasks varies.
                delay = self.rng.uniform(0, max_delay)
                downtime = self.rng.uniform(0.2, 0.8)
                race.create_task(self._kill_and_restart(node_id, delay, downtime, minority))
        self.statuses.clear()  # a status from before a restart proves nothing
        await until(lambda: len(self._answers()) == len(self.nodes))
        self.announce("all nodes know the decision")

    def choose_victims(self, leader: str) -> tuple[str, str]:
        """Return the nodes to kill: the leader, and one other at random."""
        followers = [name for name in sorted(self.nodes) if name != leader]
        return leader, self.rng.choice(followers)

    async def _propose(self, node_id: str, value: bytes) -> None:
        """Propose a value. When the node dies, propose the same value to the next one."""
        names = sorted(self.nodes)
        while True:
            self.announce(f"proposes {text(value)} to {node_id}")
            try:
                outcome = await client.decide(self.cluster, node_id, value)
            except FaultError:
                self.announce(f"gets no answer from {node_id}: the outcome is unknown")
                node_id = names[(names.index(node_id) + 1) % len(names)]
                await asyncio.sleep(POLL_INTERVAL)
            else:
                self.announce(f"learns from {node_id} that {text(outcome.value)} is chosen")
                return

    async def _kill_and_restart(
        self, node_id: str, delay: float, downtime: float, minority: asyncio.Semaphore
    ) -> None:
        """Kill a node, show its disk, and restart it. `minority` limits how many are down."""
        await asyncio.sleep(delay)
        async with minority:
            await self.nodes[node_id].end(signal.SIGKILL)
            status = self.statuses.pop(node_id, None)
            role = "the leader " if status is not None and status.leads else ""
            self.announce(f"has killed {role}{node_id} (SIGKILL)")
            await asyncio.sleep(downtime)
            disk = inspect_store(self.directory / node_id)
            if disk.state is None or disk.report.owner is None:
                raise FaultError(f"the disk of {node_id} is not sound: {disk.problem}")
            vote = disk.state.accepted
            accepted = "nothing" if vote is NOTHING_ACCEPTED else text(vote.value)
            disk_summary = f"promised {disk.state.promised}, accepted {accepted}"
            self.announce(f"restarts {node_id}; its disk: {disk_summary}")
            incarnation = disk.report.owner.incarnation
            self.recoveries.append(RestartedNode(node_id, disk.state, incarnation))
            await self.nodes[node_id].start()

    def watchers(self) -> list[Coroutine[Any, Any, None]]:
        """Also stream the events of each node."""
        return [*super().watchers(), *map(self._watch, self.nodes)]

    async def _watch(self, node_id: str) -> None:
        """Add a node's events to the timeline, reconnecting after restarts."""
        while True:
            with suppress(FaultError):
                async for report in client.watch(self.cluster, node_id):
                    if isinstance(report, Happened):
                        self.announce(report.text, node_id)
            await asyncio.sleep(POLL_INTERVAL)

    # The results.

    def measurements(self, out: Output) -> dict[str, Any]:
        """Return the chosen value."""
        answers = self._answers()
        return {"value": json_value(answers[0].value) if answers else None}

    def _answers(self) -> list[ChosenOutcome]:
        """The decision, from each node that knows it."""
        return [status.chosen for status in self.statuses.values() if status.chosen is not None]

    def checks(self) -> list[DemoCheck]:
        """Check agreement, validity, recovery, the disks and the exit codes, in this order."""
        answers = self._answers()
        values = {answer.value for answer in answers}
        has_agreement = len(values) == 1 and len(answers) == len(self.nodes)
        answered_values = ", ".join(text(value) for value in values)
        agreement_detail = f"{len(answers)} of {len(self.nodes)} nodes answer {answered_values}"

        is_valid = bool(values) and values <= set(self.values)
        validity_detail = f"the proposed values are {' and '.join(map(text, self.values))}"

        disks = {name: inspect_store(node.data_dir).state for name, node in self.nodes.items()}
        recovered = [self._has_recovered(node, disks[node.node_id]) for node in self.recoveries]
        restarted_ids = ", ".join(recovery.node_id for recovery in self.recoveries)
        recovery_detail = f"restarted from disk with every promise and vote: {restarted_ids}"
        return [
            DemoCheck("agreement", has_agreement, agreement_detail),
            DemoCheck("validity", is_valid, validity_detail),
            DemoCheck("recovery", bool(recovered) and all(recovered), recovery_detail),
            self._chosen_on_disk(answers, disks),
            self.clean_stop(),
        ]

    def _has_recovered(self, before: RestartedNode, disk: DurableState[bytes] | None) -> bool:
        """Whether a restarted node has the same incarnation, and all of its promises and votes."""
        status = self.statuses.get(before.node_id)
        return (
            status is not None
            and status.incarnation == before.incarnation
            and disk is not None
            and disk.ballot >= before.disk.ballot
            and disk.promised >= before.disk.promised
            and _accepted_id(disk) >= _accepted_id(before.disk)
        )

    def _chosen_on_disk(
        self,
        answers: Sequence[ChosenOutcome],
        disks: Mapping[str, DurableState[bytes] | None],
    ) -> DemoCheck:
        """Check that a quorum of disks accepted the value, under the chosen ID or a later one."""
        holders: list[str] = []
        if answers:
            # Nodes may have learned the value under different proposal IDs. Take the lowest.
            chosen_id, chosen_value = min(
                (ProposalID(answer.number, answer.node_id), answer.value) for answer in answers
            )
            for node_id, disk in sorted(disks.items()):
                if disk is None or disk.accepted is NOTHING_ACCEPTED:
                    continue
                if disk.accepted.id >= chosen_id and disk.accepted.value == chosen_value:
                    holders.append(node_id)
        is_quorum = self.cluster.quorums.has_phase2(holders)
        names = ", ".join(holders) or "no node"
        verdict = "a quorum" if is_quorum else "no quorum"
        return DemoCheck("on disk", is_quorum, f"accepted on the disks of {names}: {verdict}")


def _accepted_id(state: DurableState[bytes]) -> ProposalID:
    """The ID of the accepted proposal, or `NO_PROPOSAL`."""
    return NO_PROPOSAL if state.accepted is NOTHING_ACCEPTED else state.accepted.id

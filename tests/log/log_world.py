"""A small world with a clock for nodes of a log: `core.virtual_time`, with a log on each disk.

A disk takes records one after the other; a crash during a persist leaves any prefix of them. What
the nodes say about a slot is shown to a witness of that slot, which knows Paxos for one decision
and nothing of logs: each slot, projected, is a legal history of single-decree Paxos. The world
also looks at every read, at every command, and at every bound.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from typing import Any, TypeAlias

from core.virtual_time import Kept, World
from log.log_disk import LogDisk
from log.log_witness import Witnesses
from paxos import NOTHING_ACCEPTED, Envelope, Identity
from paxos.log.entries import Commands, Configuration, Configurations, Entry, Limits, Member
from paxos.log.events import (
    Append,
    ChangeMembers,
    CommandsRefused,
    EntriesWanted,
    EntryChosen,
    Installed,
    Read,
    ReadReady,
    Removed,
    Transfer,
)
from paxos.log.log import Log
from paxos.log.log_node import LogMachine, LogNode
from paxos.log.messages import AcceptIn, Decisions
from paxos.log.reads import Lease
from paxos.log.slots import LogState, records_since, vote_of
from paxos.proof.scenario.trace import Left, TraceEvent

SMALL = Limits[str](window=4, batch=3, batch_weight=1 << 20, queue=64, page=3)

Made: TypeAlias = Callable[[LogNode[str]], LogNode[str]]
"""What becomes of a node when it starts: itself, or a mutant of it."""


def as_it_is(node: LogNode[str]) -> LogNode[str]:
    return node


@dataclass(eq=False)
class KeptLog(Kept):
    """A log on a disk that takes records one after the other."""

    disk: LogDisk = field(kw_only=True)
    share: float = 1.0
    """How much of a save it takes until a crash."""

    def write(self, state: LogState[str]) -> None:
        records = records_since(self.state, state)
        self.disk.write(records[: round(self.share * len(records))])
        self.state = state

    @property
    def content(self) -> LogDisk:
        return self.disk


class LogWorld(World):
    """Nodes of one log that start together, clients, and what can happen to them."""

    disks: dict[str, KeptLog]  # type: ignore[assignment] # each has a log

    def __init__(
        self,
        nodes: Iterable[str] = "ABC",
        *,
        limits: Limits[str] = SMALL,
        newcomers: str = "",
        made: Made = as_it_is,
        lease: Lease | None = None,
        **kwargs: Any,
    ) -> None:
        self.limits, self.made, self.lease = limits, made, lease
        self.initial = Configurations.fixed(configuration(*nodes))
        self.applied: dict[str, list[Entry[str]]] = {n: [] for n in (*nodes, *newcomers)}
        self.refused: set[str] = set()
        self.slot_of: dict[str, int] = {}
        """In which slot each command was chosen."""
        self.read_needs: dict[int, int] = {}
        """For each read: below which slot all was known to somebody when it was asked."""
        self.reads_done: dict[int, int] = {}
        self.unseen: list[Left] = []
        """What left, and waits for the event that says who decides there."""
        super().__init__((*nodes, *newcomers), **kwargs)

    # What a test may do.

    def start(self, node_id: str) -> None:
        kept = self.disks[node_id]
        kept.share, kept.state = 1.0, kept.disk.state()
        self.applied[node_id] = kept.disk.prefix()
        super().start(node_id)

    def crash(self, node_id: str) -> None:
        self.disks[node_id].share = self.random.random()
        super().crash(node_id)

    def append(self, node_id: str, *commands: str) -> None:
        self.feed(node_id, Append(commands))

    def read(self, node_id: str) -> int:
        """Ask to read, and remember what the answer must not miss. Gives the read's number."""
        number = len(self.read_needs) + 1
        self.read_needs[number] = max(map(len, self.applied.values()))
        self.feed(node_id, Read(number))
        return number

    def change(self, node_id: str, *members: str) -> None:
        self.feed(node_id, ChangeMembers(configuration(*members)))

    def transfer(self, node_id: str, to: str) -> None:
        self.feed(node_id, Transfer(to))

    def trim(self, node_id: str) -> None:
        """Put all that its disk knows to be chosen into a snapshot, and drop it from the log."""
        disk = self.disk(node_id)
        disk.trimmed_below = disk.chosen_below

    def set_rates(self, **rates: float) -> None:
        """Let clocks run at these speeds."""
        for node_id, rate in rates.items():
            self.servers[node_id].clock.set(self.now, rate=rate)
            self.time.schedules[node_id].tick_for = None
            self._wake(node_id)

    def feed(self, node_id: str, *inputs: Any, from_disk: bool = False) -> None:
        super().feed(node_id, *inputs, from_disk=from_disk)
        assert not self.unseen, f"nobody knows yet who decides there: {self.unseen[0]}"
        if node_id in self.up:
            self._look_at(node_id)

    # What a test may ask.

    def log(self, node_id: str) -> Log[str]:
        node: Any = self.node(node_id)
        log: Log[str] = node.log
        return log

    def disk(self, node_id: str) -> LogDisk:
        return self.disks[node_id].disk

    @property
    def leader(self) -> str:
        """The node that leads under the highest ballot, or "" if none does."""
        leaders = self.leaders
        return max(leaders, key=lambda node_id: leaders[node_id], default="")

    @property
    def members(self) -> tuple[str, ...]:
        """Who decides, as far as anybody has been told."""
        newest = self.witness.configurations.newest
        return tuple(member.node_id for member in newest.members)

    def commands(self, node_id: str) -> list[str]:
        """What this node has applied, in order."""
        entries = self.applied[node_id]
        return [c for entry in entries if isinstance(entry, Commands) for c in entry.commands]

    def has_applied(self, command: str, nodes: Iterable[str]) -> bool:
        return all(command in self.commands(node_id) for node_id in nodes)

    def elect(self, windows: float = 10) -> str:
        """Let time pass until somebody leads, and duels are over: who."""
        assert self.run(windows, until=lambda: self.leader != ""), f"{self} has no leader"
        self.run(1)
        assert self.leader, f"{self} has no leader"
        return self.leader

    # What the simulator asks of the nodes on its stage.

    def new_witness(self) -> Witnesses:
        return Witnesses(self.initial, self.limits.window)

    def new_disk(self, node_id: str) -> KeptLog:
        disk = LogDisk(self.initial, self.limits.window)

        def start(now: float, _: object) -> LogMachine[str]:
            return LogMachine(self.made(self.recovered(node_id, now)), now)

        return KeptLog(disk.state(), start, disk=disk)

    def recovered(self, node_id: str, now: float) -> LogNode[str]:
        return LogNode[str].recover(
            Identity("test", node_id, "first"),
            self.disks[node_id].state,
            limits=self.limits,
            timing=self.timing,
            now=now,
            lease=self.lease,
        )

    def _see(self, happening: TraceEvent) -> None:
        """A leader proposes in one slot more before it tells what was chosen, which allows it."""
        if isinstance(happening, Left):
            self.unseen.append(happening)
        else:
            super()._see(happening)
        while self.unseen and self._is_known_who_decides(self.unseen[0].envelope.message):
            super()._see(self.unseen.pop(0))

    def _is_known_who_decides(self, message: Any) -> bool:
        known = len(self.witness.chosen) + self.limits.window
        return not isinstance(message, AcceptIn) or message.slot < known

    def hears_event(self, node_id: str, event: Any) -> None:
        match event:
            case EntryChosen(slot, proposal):
                assert slot == len(self.applied[node_id]), f"{node_id} skips to slot {slot}"
                self.applied[node_id].append(proposal.value)
                self.witness.learned(node_id, event)
                self._check_commands(slot, proposal.value)
            case CommandsRefused(commands):
                self.refused |= set(commands)
                assert not self.refused & set(self.slot_of), "refused, and chosen all the same"
            case EntriesWanted(recipient, slot):
                self._teach(node_id, recipient, slot)
            case ReadReady(number, slot):
                needed = self.read_needs[number]
                assert slot >= needed, f"{node_id}: read {number} misses {slot} to {needed}"
                self.reads_done[number] = slot
            case Removed():
                self._check_that_it_is_free(node_id)
            case _:
                pass

    def _check_commands(self, slot: int, entry: Entry[str]) -> None:
        for command in entry.commands if isinstance(entry, Commands) else ():
            assert self.slot_of.setdefault(command, slot) == slot, f"{command} is chosen twice"
            assert command not in self.refused, f"{command} was refused, and is chosen"

    def _check_that_it_is_free(self, node_id: str) -> None:
        """Whoever of the members leads next learns of one of them that all before is chosen."""
        log = self.log(node_id)
        start, quorums = log.configurations.start, log.slots.blank.quorums
        saved = [n for n in quorums.members if self.disk(n).chosen_below >= start]
        assert quorums.blocks_phase1(saved), f"{node_id} goes, and only {saved} know of {start}"

    def _teach(self, node_id: str, recipient: str, slot: int) -> None:
        """Answer from the disk: by a page of entries, or by the snapshot."""
        disk = self.disk(node_id)
        if slot < disk.trimmed_below:
            snapshot = disk.chosen_below
            self.after(0.02, partial(self._install, disk, recipient, snapshot))
            return
        end = min(disk.chosen_below, slot + self.limits.page)
        if slot < end:
            proposals = tuple(disk.entries[each] for each in range(slot, end))
            answer = Decisions(slot, proposals, disk.chosen_below)
            server = self.servers[node_id]
            server.send([Envelope(server.identity, recipient, answer)])

    def _install(self, source: LogDisk, recipient: str, below: int) -> None:
        server = self.servers[recipient]
        if server.machine is None or below <= len(self.applied[recipient]):
            return
        disk = self.disk(recipient)
        for slot in range(below):
            disk.install(slot, source.entries[slot])
        disk.chosen_below = disk.trimmed_below = max(below, disk.chosen_below)
        self.applied[recipient] = disk.prefix()[:below]
        self.feed(recipient, Installed(below, disk.configurations(below)))

    def _look_at(self, node_id: str) -> None:
        """Nothing grows beyond its bound, and a leader stays within its window."""
        log, limits = self.log(node_id), self.limits
        votes = (vote_of(node) for node in log.slots.nodes)
        assert all(vote is NOTHING_ACCEPTED or vote.id <= log.promised for vote in votes), log
        assert log.slots.first <= log.chosen_below <= log.slots.end, log
        assert log.slots.end <= log.chosen_below + 2 * limits.reach, log
        assert len(log.slots.nodes) <= 4 * limits.reach + limits.page, "the window grows"
        assert len(log.proposer.queue) <= limits.queue
        assert len(log.proposer.learners) <= limits.window
        assert {member for member, _, _ in log.slots.promises.ranges} <= set(self.servers)
        if log.leads:
            are_open = log.proposer.next_slot - log.chosen_below
            assert 0 <= are_open <= limits.window, log
            assert len(log.proposer.open_weights) == are_open, log


def configuration(*node_ids: str) -> Configuration:
    """These nodes, each with its first disk."""
    return Configuration.of(Member(node_id, "first") for node_id in node_ids)

"""The bounds for exploring a log."""

import re
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import ClassVar

from paxos.errors import MisuseError
from paxos.log.entries import Configuration, Configurations, Limits, Member
from paxos.log.slots import LogState, Record, records_since
from paxos.messages import Identity
from paxos.proof.rules.breakage import UNBROKEN, Breakage
from paxos.proof.verify.model import check_counts, option

CLUSTER_NAME = "explored"
FIRST_INCARNATION = "first"

NOBODY = "none"
"""How options and scenarios write an empty list of nodes."""


@dataclass(frozen=True)
class LogRules:
    """The code that the nodes run: the library's, or a mutant's."""

    breakage: Breakage = UNBROKEN
    records: Callable[[LogState[str], LogState[str]], tuple[Record[str], ...]] = records_since
    """A function that returns the records that a persist writes, in order."""


@dataclass(frozen=True)
class LogBounds:
    """The nodes of a log, and limits on their events. Events without a limit here are unlimited.

    Raises:
        MisuseError: The limits are out of range or inconsistent.
    """

    members: tuple[str, ...]
    """The initial members."""

    proposers: tuple[str, ...]
    """The nodes that may start ballots, and receive commands while they lead. Proposers that are
    not members have no vote.
    """

    slots: int = option(2, "number of slots to fill (default: 2)")
    ballots: int = option(2, "total number of ballots (default: 2)")

    number: int | None = None
    """The highest ballot number that a node may use. 1 gives each proposer one ballot."""

    once: bool = option(False, "let each proposer start at most one ballot")
    """Setting `once` reduces the states, but misses runs in which one node starts two ballots."""

    crashes: int = option(0, "maximum number of crashes (default: 0)")

    crashing: tuple[str, ...] | None = option(
        None, "nodes that may crash, such as A+C (default: all)"
    )
    restarts: bool = option(True, "restart crashed nodes")
    window: int = option(2, "pipeline window, in slots (default: 2)")
    page: int = option(8, "maximum number of entries per message (default: 8)")

    asked: tuple[str, ...] | None = option(
        None, "proposers that get commands, such as P+Q (default: all)"
    )
    """Proposers that are not in `asked` only complete the proposals that promises report."""

    changes: tuple[tuple[str, ...], ...] = option(
        (), "a membership that may be requested, such as A+B+D (repeatable)", "change"
    )
    refusals: bool = option(False, "deliver nacks, which adds many states", "hints")

    taught: tuple[str, ...] | None = option(
        None, "nodes that receive decisions, such as A+Q, or none (default: all)"
    )
    """Nodes that are not in `taught` learn a decision only by counting its votes. If no node
    receives decisions, the search proves nothing about nodes that do.
    """

    again: bool = option(False, "let proposers retransmit unanswered messages")
    """Any message may arrive twice even without `again`. But a resent Prepare may start at a
    different slot than the original.
    """

    every_step: bool = option(False, "do not merge states that no node can tell apart")
    rules: LogRules = field(default_factory=LogRules)

    reads: int = option(0, "number of linearizable reads at each reader (default: 0)")
    """A reader that restarts gets as many again."""

    readers: tuple[str, ...] | None = option(
        None, "nodes that get reads, such as A+C (default: all)"
    )
    elected: bool = option(False, "start after all members have elected the first proposer")
    """That election counts as one ballot, and none of its messages arrives again."""

    # There are no timers here, and a disk's speed does not matter.
    timeouts: ClassVar[int] = 0
    slow_disks: ClassVar[bool] = False

    def __post_init__(self) -> None:
        check_counts(self.ballots, self.crashes, self.reads, self.number or 0)
        if self.slots < 1 or not self.proposers:
            raise MisuseError("a log needs at least one slot and one proposer")
        if self.once and self.ballots < len(self.proposers):
            raise MisuseError("with once, allow at least as many ballots as there are proposers")
        if not set(self.asked or ()) <= set(self.proposers):
            raise MisuseError("only a proposer can be asked for commands")
        if self.readers and not self.reads:
            raise MisuseError("readers need reads: allow at least one")
        if self.reads and not self.who_reads:
            raise MisuseError("reads need readers: name at least one")
        for reader in self.readers or ():
            if reader not in self.node_ids:
                raise MisuseError(f"{reader} cannot read: the nodes are {'+'.join(self.node_ids)}")
        if self.has_whole_nodes and not set(self.proposers) <= {*self.members, *self.newcomers}:
            raise MisuseError("with reads or an elected leader, only members can be proposers")
        if self.elected and (self.proposers[0] not in self.members or not self.ballots):
            raise MisuseError("an elected leader must be an initial member, and needs a ballot")

    @property
    def has_whole_nodes(self) -> bool:
        """Whether the nodes run `LogNode`, rather than only its `Log`."""
        return self.elected or self.reads > 0

    @property
    def who_reads(self) -> tuple[str, ...]:
        """The nodes that get reads."""
        nodes = self.node_ids if self.readers is None else self.readers
        return nodes if self.reads else ()

    @property
    def newcomers(self) -> tuple[str, ...]:
        """The nodes that are not members initially, but may become members."""
        named = dict.fromkeys(member for members in self.changes for member in members)
        return tuple(member for member in named if member not in self.members)

    @property
    def removable(self) -> tuple[str, ...]:
        """The nodes that a membership change may remove, perhaps after another has added them."""
        return tuple(
            node_id
            for node_id in (*self.members, *self.newcomers)
            if any(node_id not in members for members in self.changes)
        )

    @property
    def node_ids(self) -> tuple[str, ...]:
        """All nodes, in the order in which they are explored."""
        return tuple(dict.fromkeys((*self.members, *self.newcomers, *self.proposers)))

    @property
    def steps_wait(self) -> bool:
        """Whether every step that sends nothing is deferred (see `LogModel.is_unnoticed`).

        For mutants, this may lengthen the path to a violation. So it is done only in searches that
        would otherwise be too large: with `once`, or with whole nodes.
        """
        is_large = self.once or self.has_whole_nodes
        return not self.every_step and (is_large or self.rules == LogRules())

    @property
    def who_may_crash(self) -> tuple[str, ...]:
        """The nodes that may crash."""
        nodes = self.node_ids if self.crashing is None else self.crashing
        return nodes if self.crashes else ()

    @property
    def who_is_taught(self) -> tuple[str, ...]:
        """The nodes that may receive decisions from others."""
        return self.node_ids if self.taught is None else self.taught

    @property
    def limits(self) -> Limits[str]:
        """The limits of each node. Each entry holds a single command, which identifies it."""
        return Limits(window=self.window, batch=1, page=self.page)

    @property
    def initial(self) -> Configurations:
        """The initial configuration."""
        return Configurations.fixed(configuration(self.members))

    @property
    def left_out(self) -> str | None:
        """A description of the cases that even a complete search would miss, or None.

        A proposer that gets a nack may start its next ballot, whose number depends on the messages
        that it received. So without nacks, the search is complete only if there is no next ballot
        (see `Bounds.left_out`).
        """
        if not self.refusals and self.number != 1 and self.ballots > 2:
            return "without refusals, a refused proposer does not start another ballot"
        return None

    def commands(self, node_id: str) -> tuple[str, ...]:
        """Return the commands that this node may be asked to propose, one for each slot."""
        if node_id not in (self.proposers if self.asked is None else self.asked):
            return ()
        return tuple(f"{node_id.lower()}{slot}" for slot in range(self.slots))


def parse_nodes(text: str) -> tuple[str, ...]:
    """Split node IDs, written as A+B+C."""
    node_ids = tuple(text.split("+"))
    if not all(re.fullmatch(r"[^\s,#]+", node_id) for node_id in node_ids):
        raise MisuseError(f"{text!r} is not a list of nodes: write A+B+C")
    return node_ids


def identity_of(node_id: str) -> Identity:
    """Return the identity of a node with its first disk."""
    return Identity(CLUSTER_NAME, node_id, FIRST_INCARNATION)


def configuration(members: tuple[str, ...]) -> Configuration:
    """Return the configuration of these members, each with its first disk."""
    return Configuration.of(Member(node_id, FIRST_INCARNATION) for node_id in members)

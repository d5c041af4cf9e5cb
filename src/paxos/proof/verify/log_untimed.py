"""A whole `LogNode` without time, and the clients that read from it.

The explorer decides which node starts a ballot, so the election state follows from the log: a node
leads for as long as its ballot lasts, and otherwise follows the ballot that it has promised.

A read is stale if it misses a slot that any node had applied before the read arrived. That order of
events is modeled as a message: a node that applies a slot sends `ReadAfter` to each reader, and its
delivery starts a read. Messages may arrive at any later time, so each stale read has such a run.
The check then needs only the reader's state, and so the reductions of `table` remain sound.
"""

from typing import Any, Self, cast

from msgspec.structs import replace

from paxos.heartbeat import Heartbeats, Leader, Stance
from paxos.immutable import Encodable
from paxos.log.events import Append, ChangeMembers, LogStep, Read
from paxos.log.log import Log
from paxos.log.log_node import LogNode
from paxos.log.messages import EVERY_LATER_SLOT, AskToRead
from paxos.log.reads import Reads
from paxos.machine import Tick
from paxos.messages import NO_PROPOSAL, Envelope, Identity
from paxos.node import Phase
from paxos.proof.scenario.abstract_time import NOW
from paxos.proof.verify.log_bare import BareInput, BareLog, BeginBallot
from paxos.timing import NEVER, Timing

CLIENT = "client"
"""The sender of every `ReadAfter`, because it does not matter which node has applied a slot."""

READS_PER_SLOT = 100
"""Read 201 is the last read of its node, and must see two slots. Read 202 comes before it."""

TIMING = Timing()


class ReadAfter(Encodable, tag="read after"):
    """A read from a client that has seen the result of this slot."""

    slot: int

    def __str__(self) -> str:
        return f"read, after slot {self.slot} was acknowledged"


def slots_to_see(read_number: int) -> int:
    """Return how many slots had been applied somewhere when this read arrived."""
    return read_number // READS_PER_SLOT


class UntimedNode(BareLog):
    """The parts of a `LogNode` that do not depend on time.

    Every step except a tick runs the real `LogNode`.
    """

    node_class: type[LogNode[str]]
    reads: Reads
    reads_left: int
    caught_up: tuple[Identity, ...]
    """The nodes that may be added at any time. Waiting for them only matters for progress."""

    asking: tuple[tuple[int, float], ...] = ()
    forwarded: frozenset[Envelope[Any]] = frozenset()
    """The followers' reads that have arrived. Each duplicate would start yet another round."""

    def step(self, input: BareInput, now: float) -> LogStep[Any, str]:
        """Handle one input."""
        if isinstance(input, (Append, ChangeMembers)):
            # A request that would have to wait for a slot arrives later instead.
            step = self._node().step(input, now)
            return LogStep(self) if step.node.log.proposer.has_queue else self._after(step)
        request: Any = input
        match request:
            case Tick():
                return super().step(input, now)
            case BeginBallot():
                node = self._node()
                challenge = node.heartbeats.challenge(now)
                return self._after(node._apply_reaction(challenge))  # pyright: ignore[reportPrivateUsage] - skips the pre-vote
            case Read():
                return self._read(must_see=0)
            case Envelope(message=ReadAfter(slot)):
                return self._read(must_see=slot + 1)
            case Envelope(message=AskToRead()) if self.log.leads:
                return self._receive_forwarded(cast("Any", request))
            case _:
                return self._after(self._node().step(request, now))

    def _read(self, must_see: int) -> LogStep[Self, str]:
        if not self.reads_left:
            return LogStep(self)
        number = must_see * READS_PER_SLOT + self.reads_left
        node = self._node()
        step = node.step(Read(number), NOW)
        if step.node is node:  # the read has left no trace, so it need not count
            return self._after(step)
        return replace(self, reads_left=self.reads_left - 1)._after(step)

    def _receive_forwarded(self, envelope: Envelope[Any]) -> LogStep[Self, str]:
        if envelope in self.forwarded:
            return LogStep(self)
        step = self._node().step(envelope, NOW)
        return replace(self, forwarded=self.forwarded | {envelope})._after(step)

    def _node(self) -> LogNode[str]:
        non_voters = tuple((identity, EVERY_LATER_SLOT) for identity in self.caught_up)
        targets = tuple((identity.node_id, (NEVER, 0)) for identity in self.caught_up)
        log = _with_non_voters(self.log, non_voters)
        return self.node_class(log, _election_of(log), self.reads, self.asking, targets=targets)

    def _after(self, step: LogStep[LogNode[str], str]) -> LogStep[Self, str]:
        node = step.node
        log = _with_non_voters(node.log, ())
        state = replace(self, log=log, reads=node.reads, asking=node.asking)
        return LogStep(state, step.messages, step.events)


def _with_non_voters(log: Log[str], non_voters: tuple[tuple[Identity, int], ...]) -> Log[str]:
    return replace(log, proposer=replace(log.proposer, learners=non_voters))


def _election_of(log: Log[str]) -> Heartbeats:
    """Return the election state of a node with this log, in which no timeout is due."""
    idle = Heartbeats(log.node_id, log.quorums, TIMING, waits_until=NEVER)
    if log.phase is Phase.LEADING:
        itself = Leader(log.ballot, since=NOW, until=NEVER)
        return replace(idle, stance=Stance.LEADING, ballot=log.ballot, followed=itself)
    if log.phase is Phase.PREPARING:
        return replace(idle, stance=Stance.CHALLENGING, ballot=log.ballot)
    if log.promised == NO_PROPOSAL or log.promised.node_id == log.node_id:
        return idle
    return replace(idle, followed=Leader(log.promised, since=NOW, until=NEVER))

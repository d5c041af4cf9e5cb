"""Linearizable reads without a log entry: by a round of messages, or by a read lease.

**A round.** A leader may serve a read from its applied state, once it knows that no other leader
got anything chosen meanwhile. So after the read has arrived, it asks a phase-2 quorum to confirm
that they have promised nothing higher. A new leader needs promises from a phase-1 quorum, and the
two quorums intersect (*Paxos Made Simple*, 2.2). While a membership change is pending, both the old
and the new members are asked, because a node that is further ahead may lead with the new ones
alone.

One round serves all reads that were waiting when it started. A process never reuses a round number
within a ballot, so a delayed reply cannot confirm a later round.

**A read lease.** With a `Lease`, an acceptor that confirms a round also refuses to promise to any
other node for `duration` seconds of its own clock. No other node can get a phase-1 quorum during
that time, so the leader reads without a round (Gray and Cheriton, *Leases*, 1989; Chandra,
Griesemer and Redstone, *Paxos Made Live*, 2007, section 5.2). Without a `Lease`, no promise depends
on a clock.

The leader counts from when it *sent* the round, because it cannot know when the round arrived, and
subtracts the maximum clock drift. So its read lease expires before those of its grantors. The lease
is valid as long as every phase-1 quorum of each active configuration includes a grantor.

A read lease may end early:

- An acceptor restarts. It has forgotten its grants, so it promises nothing for one duration.
- The leader transfers its leadership. It first gives up its read lease for the rest of its ballot,
  because the successor's Prepare overrides the lease, and may be delayed.
- The leader's ballot ends, and its read lease with it.

A process pause of any length is harmless. A read takes effect at the moment of the read lease
check, which lies between request and reply. If the leader pauses after the check, the read need not
reflect what is chosen during the pause. But a world must read its clock after an input has arrived,
not before.

The risk: if clocks differ by more than `drift`, reads may be silently stale. For example, a clock
stops while a laptop sleeps or a virtual machine is suspended. Nothing else depends on clocks: what
is chosen stays chosen.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import NamedTuple, Self

from msgspec.structs import replace

from paxos.errors import MisuseError
from paxos.immutable import Immutable
from paxos.log.entries import Configuration
from paxos.log.messages import MAX_READS, PrepareFrom
from paxos.messages import NO_PROPOSAL, ProposalID
from paxos.quorum import Quorums
from paxos.timing import NEVER, Timing

TIMEOUTS_TO_READ = 4
"""How many election timeouts a follower allows for a read: for the leader to confirm it, and then
to apply the slots before it. A leader replies within one, unless it has to catch up first.
"""


class Reader(NamedTuple):
    """The ID of a node that wants to read, and the number that it gave the read."""

    node_id: str
    number: int


class Reads(Immutable):
    """The reads that a leader has to confirm, one round at a time."""

    last_round: int = 0
    """The number of this process's latest round."""

    is_open: bool = False
    """Whether the latest round is still in progress."""

    quorums: tuple[Quorums, ...] = ()
    """The configurations that were active when the round started. A phase-2 quorum of each must
    confirm it.
    """

    asked: tuple[Reader, ...] = ()
    """The reads that this round confirms."""

    slot: int = 0
    """The first slot that the round's reads need not reflect. Lower ones may be acknowledged."""

    confirmed_by: tuple[str, ...] = ()
    """Members that have confirmed the round, each once, sorted."""

    waiting: tuple[Reader, ...] = ()
    """The reads that arrived after the round started, and must wait for the next one."""

    @property
    def is_full(self) -> bool:
        """Whether the queue of reads is full."""
        return len(self.waiting) + len(self.asked) >= MAX_READS

    def wait(self, *readers: Reader) -> Self:
        """Add reads, without duplicates. If the queue is full they are dropped: followers retry."""
        present = self.waiting + self.asked
        # Building a set pays off only for several lookups.
        known = present if len(readers) == 1 else frozenset(present)
        added = tuple([reader for reader in readers if reader not in known])
        room = MAX_READS - len(present)
        return replace(self, waiting=self.waiting + added[:room])

    def begin(self, quorums: tuple[Quorums, ...], slot: int) -> Self:
        """Start a round for all waiting reads."""
        return type(self)(
            last_round=self.last_round + 1,
            is_open=True,
            quorums=quorums,
            asked=self.waiting,
            slot=slot,
        )

    def begin_again(self) -> Self:
        """Abandon the current round after a membership change, and requeue its reads."""
        return type(self)(self.last_round, waiting=self.asked + self.waiting)

    def confirm(self, member: str, number: int) -> tuple[Self, tuple[Reader, ...]]:
        """Count a reply. Return the confirmed reads once all required quorums have replied."""
        if not self.is_open or number != self.last_round:
            return self, ()
        confirmed_by = tuple(sorted({*self.confirmed_by, member}))
        if not all(quorums.has_phase2(confirmed_by) for quorums in self.quorums):
            return replace(self, confirmed_by=confirmed_by), ()
        closed = replace(self, is_open=False, quorums=(), asked=(), confirmed_by=())
        return closed, self.asked

    def release(self) -> tuple[Self, tuple[Reader, ...]]:
        """Return the waiting reads, which a read lease covers. A round in progress continues."""
        return replace(self, waiting=()), self.waiting

    def fail(self) -> tuple[Self, tuple[Reader, ...]]:
        """Remove all reads and return them, because this node no longer leads.

        Round numbers are never reused.
        """
        return type(self)(self.last_round), self.asked + self.waiting


@dataclass(frozen=True, slots=True)
class Lease:
    """The duration of read leases, and how far clocks may drift.

    All nodes of a cluster need the same read lease. To shorten or remove it, stop all nodes for the
    old duration, because a new process cannot know what the previous one granted.
    """

    duration: float
    """For how many seconds an acceptor refuses to promise to other nodes. It is at most one
    election timeout, so that a read lease never delays a failover.
    """

    drift: float
    """How much a clock may run too fast or too slow: 0.01 for one second in a hundred."""

    def __post_init__(self) -> None:
        if not 0.0 < self.duration < NEVER:
            raise MisuseError(
                f"the lease duration must be positive and finite, got {self.duration}"
            )
        if not 0.0 <= self.drift < 1.0:
            raise MisuseError(
                f"the lease drift must be at least 0 and less than 1, got {self.drift}"
            )

    def check_within(self, timing: Timing) -> None:
        """Raise `MisuseError` if `duration` exceeds the election timeout, or drift consumes it."""
        if self.duration > timing.window:
            raise MisuseError(
                f"a lease of {self.duration} s outlasts the election timeout of {timing.window} s"
            )
        if self.held_of(self.duration) <= 0.0:
            raise MisuseError(f"a drift of {self.drift} leaves no usable lease time")

    def held_of(self, granted: float) -> float:
        """Return how long a leader may rely on a read lease of `granted` seconds, by its own clock.

        If the grantor's clock runs fast, the read lease expires after only granted / (1 + drift)
        real seconds. If the leader's clock runs slow, it counts only 1 - drift for each real
        second.
        """
        return min(granted, self.duration) * (1.0 - self.drift) / (1.0 + self.drift)


class ReadLeases(Immutable):
    """The read leases that a node has granted, and those that it holds. Times use its own clock."""

    terms: Lease | None = None
    """The read lease settings, or None if they are disabled and the other fields never change."""

    silent_until: float = -NEVER
    """The node promises nothing until this time, since it may have granted a read lease before
    restarting.
    """

    holder: ProposalID = NO_PROPOSAL
    """The ballot of the leader that got the newest read lease from this node."""

    granted_until: float = -NEVER
    """Until this time, the node promises nothing to any node but the holder."""

    ballot: ProposalID = NO_PROPOSAL
    """The ballot in which this node, as the leader, requested its current read leases."""

    asked_at: float = -NEVER
    """When the latest round started."""

    grantors: tuple[tuple[str, float], ...] = ()
    """The sorted members that granted this leader a read lease, each with its expiry."""

    given_up: ProposalID = NO_PROPOSAL
    """The ballot in which this node transferred its leadership, and gave up read leases."""

    @classmethod
    def begin(cls, terms: Lease | None, now: float) -> Self:
        """Start a node at `now`."""
        if terms is None:
            return cls()
        return cls(terms, silent_until=now + terms.duration)

    # The acceptor's part.

    def forbid(self, prepare: PrepareFrom, now: float) -> bool:
        """Whether a read lease forbids a reply to this Prepare. Its sender will retry.

        A read lease does not apply if its holder requested this ballot.
        """
        if now < self.silent_until:
            return True
        if now >= self.granted_until or prepare.id.node_id == self.holder.node_id:
            return False
        return prepare.handed_over_by != self.holder

    def grant(self, ballot: ProposalID, now: float) -> tuple[Self, float]:
        """Grant a read lease to the leader of this ballot. Return its duration, or 0.0 if refused.

        It is refused while another node holds one, or if that leader has since started a higher
        ballot.
        """
        is_taken = now < self.granted_until and ballot.node_id != self.holder.node_id
        if self.terms is None or is_taken or ballot < self.holder:
            return self, 0.0
        duration = self.terms.duration
        return replace(self, holder=ballot, granted_until=now + duration), duration

    # The leader's part.

    def ask(self, ballot: ProposalID, now: float) -> Self:
        """Start a round. Its read leases count from now, even if the round is retransmitted."""
        if self.terms is None or ballot == self.given_up:
            return self
        grantors = self.grantors if ballot == self.ballot else ()
        return replace(self, ballot=ballot, asked_at=now, grantors=grantors)

    def granted(self, member: str, ballot: ProposalID, seconds: float) -> Self:
        """Count a read lease that came with a reply to the latest round."""
        if self.terms is None or seconds <= 0.0 or ballot != self.ballot:
            return self
        grantors = dict(self.grantors)
        grantors[member] = self.asked_at + self.terms.held_of(seconds)
        return replace(self, grantors=tuple(sorted(grantors.items())))

    def holds(
        self, ballot: ProposalID, configurations: Iterable[Configuration], now: float
    ) -> bool:
        """Whether this leader holds a read lease: every phase-1 quorum includes a grantor."""
        if ballot != self.ballot:
            return False
        grantors = [member for member, until in self.grantors if now < until]
        return all(
            configuration.quorums.blocks_phase1(grantors) for configuration in configurations
        )

    def of_members(self, members: tuple[str, ...]) -> Self:
        """Drop the read leases of removed members, which may return with another incarnation."""
        kept = tuple([(member, until) for member, until in self.grantors if member in members])
        return self if kept == self.grantors else replace(self, grantors=kept)

    def give_up(self, ballot: ProposalID) -> Self:
        """Give up the read lease for a leadership transfer. This ballot never gets another."""
        if self.terms is None:
            return self
        return replace(self, ballot=NO_PROPOSAL, grantors=(), given_up=ballot)


NO_READ_LEASES = ReadLeases()

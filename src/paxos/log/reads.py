"""Linearizable reads without an entry in the log: by a round of messages, or by a lease.

**A round.** A leader may answer a read from what it has applied, once it knows that no other leader
got anything chosen meanwhile. So after the read has arrived, it asks whether a phase-2 quorum has
promised nothing higher. A new leader needs promises of a phase-1 quorum, and the two quorums share
a member (*Paxos Made Simple*, 2.2). While a change of the members waits to take effect, both the
old and the new members are asked, because a node that knows more than this leader may lead with the
new ones alone.

One round serves all reads that waited when it began. No run of the process uses its number twice in
a ballot, so an old answer proves nothing.

**A lease.** With a `Lease`, an acceptor that confirms a round also promises nothing to any other
node for `duration` seconds of its own clock. So nobody else can have a phase-1 quorum for a while,
and the leader reads without asking (Gray and Cheriton, *Leases*, 1989; Chandra, Griesemer and
Redstone, *Paxos Made Live*, 2007, section 5.2). Without a `Lease`, no promise depends on a clock.

The leader counts from the instant at which it *sent* the round, because it cannot know when the
round arrived, and subtracts the possible difference of the clocks. So its lease ends before those
of its grantors. It holds as long as every phase-1 quorum, of each configuration in force, includes
a grantor.

A lease may end early:

- An acceptor restarts. It has forgotten what it promised, so it promises nothing to anybody for one
  duration.
- The leader hands its leadership over. It gives up its lease first, and for good in this ballot:
  the Prepare that it has asked for says so, and may come late.
- The leader's ballot ends, and its lease with it.

A pause does no harm, however long. A read takes effect at the instant of the check, which lies
between question and answer. If the leader pauses after the check, this read need not show what is
chosen during the pause. But a world must read its clock after an input has arrived, not before.

The risk: if clocks differ by more than `drift`, reads may be stale, and nobody notices. A clock
stands still, for example, while a laptop sleeps or a virtual machine is suspended. Nothing else
depends on clocks: what is chosen stays chosen.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import NamedTuple, Self

from msgspec.structs import replace

from paxos.errors import MisuseError
from paxos.heartbeat import NEVER, Timing
from paxos.immutable import Immutable
from paxos.log.entries import Configuration
from paxos.log.messages import MAX_READS, PrepareFrom
from paxos.messages import NO_PROPOSAL, ProposalID
from paxos.quorum import Quorums

WINDOWS_TO_READ = 4
"""After how many liveness windows a follower gives up a read without an answer from its leader. A
leader answers within one, unless it first has to learn what the read must show."""


class Reader(NamedTuple):
    """The node that wants to read, and its number for the read."""

    node_id: str
    number: int


class Reads(Immutable):
    """The reads that a leader has to confirm, one round after the other."""

    last_round: int = 0
    """The number of the newest round of this run of the process."""

    is_open: bool = False
    """Whether that round is still under way."""

    quorums: tuple[Quorums, ...] = ()
    """A phase-2 quorum of each of these must confirm the round. They are the quorums of the current
    slot and later ones when it began."""

    asked: tuple[Reader, ...] = ()
    """The reads that this round confirms."""

    slot: int = 0
    """All slots below this one may have been acknowledged when the round began, so they are applied
    first."""

    confirmed_by: tuple[str, ...] = ()
    """Members that have confirmed the round, each once, sorted."""

    waiting: tuple[Reader, ...] = ()
    """The reads that arrived later. They wait for the next round."""

    @property
    def is_full(self) -> bool:
        """Whether there is no room for another read."""
        return len(self.waiting) + len(self.asked) >= MAX_READS

    def wait(self, *readers: Reader) -> Self:
        """Add reads, once each. Without room they are dropped, because followers ask again."""
        present = self.waiting + self.asked
        known = present if len(readers) == 1 else frozenset(present)
        added = tuple([reader for reader in readers if reader not in known])
        return replace(self, waiting=self.waiting + added[: MAX_READS - len(present)])

    def begin(self, quorums: tuple[Quorums, ...], slot: int) -> Self:
        """Begin a round for all waiting reads."""
        return type(self)(self.last_round + 1, True, quorums, self.waiting, slot)

    def begin_again(self) -> Self:
        """Give up the current round, because the members have changed. Its reads wait again."""
        return type(self)(self.last_round, waiting=self.asked + self.waiting)

    def confirm(self, member: str, number: int) -> tuple[Self, tuple[Reader, ...]]:
        """Count an answer. Returns the reads that it confirms: none until quorums have answered."""
        if not self.is_open or number != self.last_round:
            return self, ()
        confirmed_by = tuple(sorted({*self.confirmed_by, member}))
        if not all(quorums.has_phase2(confirmed_by) for quorums in self.quorums):
            return replace(self, confirmed_by=confirmed_by), ()
        closed = replace(self, is_open=False, quorums=(), asked=(), confirmed_by=())
        return closed, self.asked

    def release(self) -> tuple[Self, tuple[Reader, ...]]:
        """Return the waiting reads, because a lease answers them. A round under way goes on."""
        return replace(self, waiting=()), self.waiting

    def fail(self) -> tuple[Self, tuple[Reader, ...]]:
        """Give up all reads and return them, because this node no longer leads.

        The numbers of old rounds are never used again.
        """
        return type(self)(self.last_round), self.asked + self.waiting


@dataclass(frozen=True, slots=True)
class Lease:
    """How long leases last, and how far clocks may drift.

    All nodes of a cluster need the same lease. To shorten or remove it, stop all nodes for the
    former duration, because a new process cannot know what the last one promised.
    """

    duration: float
    """How long an acceptor promises nothing to other nodes (seconds). At most one liveness window,
    so that a lease never delays the replacement of a silent leader."""

    drift: float
    """How much a clock may run too fast or too slow: 0.01 for one second in a hundred."""

    def __post_init__(self) -> None:
        if not 0.0 < self.duration < NEVER:
            raise MisuseError(f"a lease lasts a number of seconds above 0, not {self.duration}")
        if not 0.0 <= self.drift < 1.0:
            raise MisuseError(f"the drift of a lease is 0 or more and below 1, not {self.drift}")

    def check_within(self, timing: Timing) -> None:
        """Raise `MisuseError` if the lease outlasts the liveness window, or drift uses it up."""
        if self.duration > timing.window:
            raise MisuseError(
                f"a lease of {self.duration} s outlasts the liveness window: {timing.window} s"
            )
        if self.held_of(self.duration) <= 0.0:
            raise MisuseError(f"a drift of {self.drift} leaves nothing of the lease")

    def held_of(self, granted: float) -> float:
        """Return how long a leader may count on a lease of `granted` seconds, by its own clock.

        If the grantor's clock runs fast, the lease ends early: after granted / (1 + drift) seconds.
        If the leader's clock runs slow, it has counted only 1 - drift of each of them by then.
        """
        return min(granted, self.duration) * (1.0 - self.drift) / (1.0 + self.drift)


class Leases(Immutable):
    """The leases that a node has granted and holds. Instants are on its own clock."""

    terms: Lease | None = None
    """None without leases. Then nothing below ever changes."""

    silent_until: float = -NEVER
    """Until this instant, the node promises nothing: it may have granted a lease before a restart.
    """

    holder: ProposalID = NO_PROPOSAL
    """The ballot of the leader that got the newest lease from this node."""

    granted_until: float = -NEVER
    """Until this instant, the node promises nothing to any other node than the holder."""

    ballot: ProposalID = NO_PROPOSAL
    """As leader: the ballot in which it asked for the leases below."""

    asked_at: float = -NEVER
    """When the newest round began."""

    grantors: tuple[tuple[str, float], ...] = ()
    """The members that granted this leader a lease (sorted), and when each lease ends for it."""

    given_up: ProposalID = NO_PROPOSAL
    """The ballot in which it handed its leadership over, so that it can hold no lease there."""

    @classmethod
    def begin(cls, terms: Lease | None, now: float) -> Self:
        """Start a node at `now`."""
        return cls() if terms is None else cls(terms, silent_until=now + terms.duration)

    # The acceptor's part.

    def forbid(self, prepare: PrepareFrom, now: float) -> bool:
        """Whether a lease forbids an answer to this Prepare. Its sender will ask again.

        A lease does not count if its holder has asked for this ballot itself.
        """
        if now < self.silent_until:
            return True
        if now >= self.granted_until or prepare.id.node_id == self.holder.node_id:
            return False
        return prepare.handed_over_by != self.holder

    def grant(self, ballot: ProposalID, now: float) -> tuple[Self, float]:
        """Grant a lease to the leader of this ballot. Returns its length, or 0.0 if it gets none.

        It gets none while another node holds one, or if it has begun a higher ballot since.
        """
        is_taken = now < self.granted_until and ballot.node_id != self.holder.node_id
        if self.terms is None or is_taken or ballot < self.holder:
            return self, 0.0
        duration = self.terms.duration
        return replace(self, holder=ballot, granted_until=now + duration), duration

    # The leader's part.

    def ask(self, ballot: ProposalID, now: float) -> Self:
        """Begin a round. Leases count from now on, even if the round is repeated."""
        if self.terms is None or ballot == self.given_up:
            return self
        grantors = self.grantors if ballot == self.ballot else ()
        return replace(self, ballot=ballot, asked_at=now, grantors=grantors)

    def granted(self, member: str, ballot: ProposalID, seconds: float) -> Self:
        """Count a lease that came with an answer to the newest round."""
        if self.terms is None or seconds <= 0.0 or ballot != self.ballot:
            return self
        until = self.asked_at + self.terms.held_of(seconds)
        grantors = {**dict(self.grantors), member: until}
        return replace(self, grantors=tuple(sorted(grantors.items())))

    def holds(
        self, ballot: ProposalID, configurations: Iterable[Configuration], now: float
    ) -> bool:
        """Whether it holds a lease: every phase-1 quorum of each configuration has a grantor."""
        if ballot != self.ballot:
            return False
        bound = [member for member, until in self.grantors if now < until]
        return all(each.quorums.blocks_phase1(bound) for each in configurations)

    def of_members(self, members: tuple[str, ...]) -> Self:
        """Drop the leases of removed members: one that returns may have another disk."""
        kept = tuple([each for each in self.grantors if each[0] in members])
        return self if kept == self.grantors else replace(self, grantors=kept)

    def give_up(self, ballot: ProposalID) -> Self:
        """Hand the leadership over. This ballot can never hold a lease again."""
        if self.terms is None:
            return self
        return replace(self, ballot=NO_PROPOSAL, grantors=(), given_up=ballot)


NO_LEASES = Leases()

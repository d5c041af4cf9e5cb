"""Leader election: finds one leader, and replaces it when it fails.

Paxos is safe with any number of proposers, but makes progress only if one of them runs undisturbed
(*Paxos Made Simple*, 2.4). Read `node.py` first. This file adds three messages:

    Heartbeat(leading, round)        "Do you follow my ballot?" With `NO_PROPOSAL`: "May I lead?"
    HeartbeatAnswer(follows, round)  "I follow this ballot." With `NO_PROPOSAL`: "I have no leader."
    Request(value)                   "Propose this value for me."

`NO_PROPOSAL` always stands for "no leader". A member agrees by repeating what the heartbeat says:

    the heartbeat has                  "yes" is answered with    "no" is answered with
    ---------------------------------  ------------------------  ---------------------------------
    a ballot: "Do you follow me?"      that ballot               a higher ballot, or `NO_PROPOSAL`
    `NO_PROPOSAL`: "May I lead?"       `NO_PROPOSAL`             the ballot of the member's leader

A *round* is one heartbeat to all members. The field `round` is the time at which it was sent, and
each answer repeats it. At any time, a node has one stance:

    stance       repeats              until                                        then
    -----------  -------------------  -------------------------------------------  -----------
    FOLLOWING    nothing              no live leader, and a timeout or a value     ASKING
                                      the leader transfers its leadership (*)      CHALLENGING
    ASKING       "may I lead?"        quorums of both phases have no leader        CHALLENGING
                                      it learns of a leader or another ballot      FOLLOWING
    CHALLENGING  its Prepare          a quorum promises                            LEADING
                                      a quorum refuses, or none promises in time,  FOLLOWING
                                      or it sees a leader with a higher ID
    LEADING      "do you follow me?"  no quorum has followed it for one timeout,   FOLLOWING
                 and its Accept       a quorum refuses it, its disk hangs, or it
                                      sees a leader with a higher ID
                                      a member has promised a higher ID (*)        CHALLENGING

(*) Only in the replicated log, which shares this code.

- A doomed ballot still preempts a viable one. So a node asks before it challenges (pre-vote),
  and does not disturb a leader that a quorum follows, even if its own link to that leader is down.
- A leader that no phase-2 quorum follows cannot get anything chosen, so it steps down.
- A heartbeat means "I can get values chosen", not "I am alive". So a node whose disk hangs neither
  sends nor answers heartbeats.
- A slow disk or network is not a failed one, so it extends the timeouts by a *lag*.

`Heartbeats` knows ballots and time, but not the values. `HeartbeatNode` is a `Node` with
`Heartbeats`.

Times are seconds on the local monotonic clock, and `NEVER` is infinity. `Timing` has three
durations. A round starts every `interval`. A leader counts as failed after one `window` of silence,
the election timeout. Before it asks, a node waits for a `delay` that differs by node and grows with
each failed ballot. Safety depends on none of them.
"""

import enum
from collections.abc import Hashable, Mapping
from typing import Any, NamedTuple, Protocol, Self, TypeAlias

from msgspec.structs import replace

from paxos.immutable import Immutable
from paxos.machine import (
    Input,
    PersistBegan,
    PersistEnded,
    PersistFailed,
    Propose,
    SetLinkLag,
    Step,
    Tick,
    refuse_input,
)
from paxos.messages import (
    NO_PROPOSAL,
    NO_VALUE,
    NOTHING_CHOSEN,
    Envelope,
    Heartbeat,
    HeartbeatAnswer,
    Identity,
    LeaderChanged,
    LeadershipAcquired,
    LeadershipLost,
    Message,
    NothingChosen,
    Prepare,
    Proposal,
    ProposalID,
    Request,
)
from paxos.node import DurableState, Node, Phase
from paxos.quorum import Quorums
from paxos.timing import (
    NEVER,
    SMALL_PERSIST_BYTES,
    Timing,
    allowance_for_size,
    challenge_timeout,
    next_disk_lag,
)


class Stance(enum.Enum):
    """A node's role in leader election. The module docstring lists the transitions."""

    FOLLOWING = "following"
    ASKING = "asking"
    CHALLENGING = "challenging"
    LEADING = "leading"


class Leader(NamedTuple):
    """The leader that a node follows (possibly itself), and the period for which it does so."""

    ballot: ProposalID
    since: float
    until: float


NOBODY = Leader(NO_PROPOSAL, since=NEVER, until=NEVER)


class Reaction(NamedTuple):
    """The result of an election step: the next state, messages, and an action for the ballot."""

    heartbeats: Heartbeats

    to_members: Heartbeat | None = None
    """A heartbeat to send to all members."""

    answer: HeartbeatAnswer | None = None
    """A reply to the sender of the heartbeat that caused this step."""

    challenge: bool = False
    """Whether the node must start a ballot."""

    send_again: bool = False
    """Whether the node must retransmit its Prepare or Accept."""

    ended: str | None = None
    """Why the node must abandon its ballot, or None if it need not."""


class Heartbeats(Immutable):
    """This node's leader election state. It is immutable: each method returns the next state.

    Only `followed` records who leads. `leader` is its ballot, and `follows(now)` is the same unless
    it has expired. `heard` serves only to recognize a late or duplicate heartbeat.
    """

    node_id: str
    quorums: Quorums
    timing: Timing

    waits_until: float
    """When a follower starts a pre-vote, or a challenger or leader abandons its ballot."""

    stance: Stance = Stance.FOLLOWING
    followed: Leader = NOBODY
    """The leader that this node follows. Each new heartbeat extends that by one timeout."""

    ballot: ProposalID = NO_PROPOSAL
    """The ballot that this node is running as a challenger or leader."""

    heard: Heartbeat = Heartbeat(NO_PROPOSAL, -NEVER)
    """The latest heartbeat from the most recent leader. Older ones are ignored as duplicates."""

    round_at: float = NEVER
    """When to retransmit the heartbeat or Prepare of the current stance."""

    answers: tuple[tuple[str, float], ...] = ()
    """The members that agreed (sorted), and when each reply expires. That is one timeout after the
    *start* of the round, so a delayed or duplicated reply cannot extend it.
    """

    attempt: int = 0
    """How many ballots have failed since this node last led or followed a leader."""

    # The next four fields adapt the timeouts to slow disks and links. Skip them on a first reading.

    persist_due: float = NEVER
    """When the persist in flight is overdue. From then on, the disk counts as hung."""

    disk_lag: float = 0.0
    """The extra time to wait for persists and ballots. It is 0 unless a persist took more than one
    election timeout."""

    link_lag: float = 0.0
    """The extra time to wait for other nodes. It is 0 unless the round trip to them is long."""

    size_allowance: float = 0.0
    """The part of `persist_due` that the persist in flight gets for its size."""

    asked_at: float = -NEVER
    """When the latest pre-vote started."""

    @classmethod
    def begin(cls, node_id: str, quorums: Quorums, timing: Timing, now: float) -> Self:
        """Start a node. It first waits one election timeout for a leader."""
        waits_until = now + timing.window + timing.delay(node_id, 0)
        return cls(node_id, quorums, timing, waits_until)

    @property
    def timeout(self) -> float:
        """The election timeout in effect: `Timing.window`, or more on a slow network."""
        return self.timing.window + self.link_lag

    @property
    def deadline(self) -> float:
        """When `tick` must be called next."""
        if self.stance is Stance.LEADING:
            return min(self.waits_until, self.round_at, self.followed.until, self.persist_due)
        return min(self.waits_until, self.round_at, self.followed.until)

    @property
    def leader(self) -> ProposalID:
        """The ballot of the leader that this node follows, perhaps its own, or `NO_PROPOSAL`."""
        return self.followed.ballot

    @property
    def leads(self) -> bool:
        """Whether this node believes that it is the leader."""
        return self.stance is Stance.LEADING

    def follows(self, now: float) -> ProposalID:
        """Return the ballot of the live leader that this node follows, or `NO_PROPOSAL`."""
        return self.followed.ballot if now < self.followed.until else NO_PROPOSAL

    def tick(self, now: float) -> Reaction:
        """Handle timeouts: abandon a ballot that cannot win, and send whatever is due."""
        if now >= self.followed.until:  # the leader has fallen silent
            return replace(self, followed=NOBODY).tick(now)
        if self.leads and now >= self.persist_due:
            return self.end_ballot("its disk takes too long", now)
        if now >= self.waits_until:
            if self.stance is Stance.FOLLOWING:
                return self.ask(now)
            reason = "no quorum follows it" if self.leads else "no quorum promises"
            return self.end_ballot(reason, now)
        if now < self.round_at:
            return Reaction(self)
        has_ballot = self.ballot != NO_PROPOSAL
        return self._start_round(now, send_again=has_ballot)

    # Ask, challenge, lead.

    def ask(self, now: float) -> Reaction:
        """Start a pre-vote, unless there is a live leader or the disk is hung."""
        if self.stance is not Stance.FOLLOWING or self.follows(now) != NO_PROPOSAL:
            return Reaction(self)
        if now >= self.persist_due:
            return Reaction(self.hold_back(now + self.timing.window))
        asking = self._change_stance(Stance.ASKING, waits_until=NEVER, followed=NOBODY)
        return replace(asking, asked_at=now)._start_round(now)

    def receive_answer(self, sender: str, answer: HeartbeatAnswer, now: float) -> Reaction:
        """Count a heartbeat reply.

        A leader counts its followers. A node in a pre-vote counts the members that have no leader,
        and starts a ballot once they form quorums of both phases.
        """
        is_asking = self.stance is Stance.ASKING
        if not (is_asking or self.leads) or not self.quorums.is_member(sender):
            return Reaction(self)
        expires_at = answer.round + self.timeout
        if not answer.round <= now < expires_at:  # too old, or from before this node restarted
            return Reaction(self)
        if is_asking and answer.round < self.asked_at:
            # A late "no" to "do you follow me?" looks like a "yes" to "may I lead?".
            return Reaction(self)

        answers = dict(self.answers)
        # In a pre-vote, `ballot` is `NO_PROPOSAL`, so a member agrees if it follows nobody.
        if answer.follows == self.ballot:
            previous_expiry = answers.get(sender, expires_at)
            answers[sender] = max(expires_at, previous_expiry)
        elif is_asking:  # the member has a leader, so its earlier yes no longer counts
            answers.pop(sender, None)
        state = self.count(answers)

        if is_asking:
            willing = [member for member, expiry in state.answers if now < expiry]
            if self.quorums.has_phase1(willing) and self.quorums.has_phase2(willing):
                return state.challenge(now)
        return Reaction(state)

    def count(self, answers: Mapping[str, float]) -> Self:
        """Store these replies. A leader steps down once they no longer contain a phase-2 quorum."""
        waits_until = self.waits_until
        if self.leads:
            # Find the latest time at which a quorum of the replies is still valid.
            waits_until = -NEVER
            for instant in answers.values():
                followers = [member for member, expiry in answers.items() if expiry >= instant]
                if self.quorums.has_phase2(followers):
                    waits_until = max(waits_until, instant)
        sorted_answers = tuple(sorted(answers.items()))
        return replace(self, answers=sorted_answers, waits_until=waits_until)

    def challenge(self, now: float) -> Reaction:
        """Start a ballot, after a successful pre-vote or a leadership transfer.

        Do nothing while the disk is hung, because the Prepare would be sent too late to be useful.
        """
        if now >= self.persist_due:
            return Reaction(self)
        timeout = challenge_timeout(self.timeout, self.attempt, self.disk_lag)
        challenger = self._change_stance(Stance.CHALLENGING, now + timeout, followed=NOBODY)
        reaction = challenger._start_round(now)
        return reaction._replace(challenge=True)

    def take_over(self, now: float) -> Reaction:
        """Start a ballot without a pre-vote, because the leader is transferring leadership here."""
        if self.stance is not Stance.FOLLOWING:
            return Reaction(self)
        return self.challenge(now)

    def lead(self, now: float) -> Reaction:
        """Become the leader and announce it."""
        leader = Leader(self.ballot, since=now, until=NEVER)
        leading = self._change_stance(Stance.LEADING, waits_until=NEVER, followed=leader, attempt=0)
        # All members count as followers for one election timeout, until their replies arrive.
        followers = dict.fromkeys(self.quorums.members, now + self.timeout)
        return leading.count(followers)._start_round(now)

    def end_ballot(self, reason: str, now: float) -> Reaction:
        """Abandon the current ballot or pre-vote, and back off for longer than last time."""
        attempt = self.attempt + 1
        until = now + self.disk_lag + self.timing.delay(self.node_id, attempt)
        follower = self.hold_back(until, followed=NOBODY, attempt=attempt)
        return Reaction(follower, ended=reason)

    # Follow.

    def receive_heartbeat(self, heartbeat: Heartbeat, promised: ProposalID, now: float) -> Reaction:
        """Follow the sender if it leads, and reply with the leader that this node follows.

        A node follows only a leader whose proposals it would accept: `promised` is its acceptor's
        promise. It never follows one of its own ballots that it has ended.
        """
        if now >= self.persist_due:
            return Reaction(self)

        offered = heartbeat.leading
        current = self.follows(now)
        is_pre_vote = offered == NO_PROPOSAL
        is_own_ended_ballot = offered.node_id == self.node_id and offered != self.ballot
        is_outdated = offered < max(promised, current, self.ballot)
        if is_pre_vote or is_own_ended_ballot or is_outdated:
            # Do not follow. In a pre-vote, `NO_PROPOSAL` means yes, and a leader's ballot means no.
            higher_leader = current if current > offered else NO_PROPOSAL
            return Reaction(self, answer=HeartbeatAnswer(higher_leader, heartbeat.round))

        follower = self._follow(heartbeat, now)
        answer = HeartbeatAnswer(offered, heartbeat.round)
        if follower.ballot != self.ballot:  # following has ended this node's own ballot
            return Reaction(follower, answer=answer, ended="another node leads under a higher ID")
        return Reaction(follower, answer=answer)

    def _follow(self, heartbeat: Heartbeat, now: float) -> Self:
        """Follow the sender for one more timeout, unless the heartbeat is old or its own."""
        ballot = heartbeat.leading
        is_late = ballot == self.heard.leading and heartbeat.round <= self.heard.round
        if is_late or ballot == self.ballot:
            return self
        since = self.followed.since if ballot == self.followed.ballot else now
        leader = Leader(ballot, since, until=now + self.timeout)
        waits_until = leader.until + self.timing.delay(self.node_id, 0)
        return self.hold_back(waits_until, followed=leader, heard=heartbeat, attempt=0)

    def receive_prepare(self, prepare: ProposalID, now: float) -> Self:
        """Back off while another node tries a higher ballot.

        Challengers and leaders do not back off, so one of them wins.
        """
        if prepare.node_id == self.node_id:
            return self
        if self.stance in (Stance.CHALLENGING, Stance.LEADING):
            return self
        delay = self.timing.delay(self.node_id, self.attempt)
        return self.hold_back(now + self.timeout + self.disk_lag + delay)

    def ignores(self, prepare: ProposalID, now: float) -> bool:
        """Whether to ignore a Prepare, because its ballot has ended or a leader is established.

        A slow network or a hung disk may delay a Prepare, which would then depose a working leader.
        But while the leader is new, the Prepare is from a live rival, and the higher ballot wins.
        """
        if prepare.node_id == self.node_id:
            return prepare != self.ballot
        follows_another = self.follows(now) not in (NO_PROPOSAL, prepare)
        is_established = now >= self.followed.since + self.timeout
        return follows_another and is_established

    def hold_back(self, until: float, **changes: Any) -> Self:
        """Become a follower, and wait for a leader until this time."""
        return self._change_stance(Stance.FOLLOWING, until, ballot=NO_PROPOSAL, **changes)

    # Slow networks and disks.

    def with_link_lag(self, seconds: float) -> Self:
        """Change the election timeout. A follower applies it to the latest heartbeat too."""
        changed = replace(self, link_lag=seconds)
        if self.stance is not Stance.FOLLOWING or self.followed == NOBODY:
            return changed
        shift = seconds - self.link_lag
        followed = self.followed._replace(until=self.followed.until + shift)
        return replace(changed, followed=followed, waits_until=self.waits_until + shift)

    def persist_began(self, now: float) -> Self:
        """Set the deadline for a disk write: one election timeout, or more on a slow disk."""
        return replace(self, persist_due=now + self.timing.window + self.disk_lag)

    def allow_for_size(self, size: int) -> Self:
        """Extend the deadline of the current disk write, if `size` bytes make it a large one."""
        if size <= SMALL_PERSIST_BYTES:
            return self
        seconds = allowance_for_size(size, self.timing.window)
        return replace(self, persist_due=self.persist_due + seconds, size_allowance=seconds)

    def persist_ended(self, now: float = -NEVER) -> Self:
        """Record that the persist has finished. If it was slow, later ones get more time."""
        window = self.timing.window
        # Recover the duration from the deadline, by adding back the time that was allowed.
        overdue_by = now - self.persist_due
        duration = overdue_by + window + self.disk_lag + self.size_allowance
        disk_lag = next_disk_lag(self.disk_lag, duration, window)
        return replace(self, persist_due=NEVER, disk_lag=disk_lag, size_allowance=0.0)

    # Steps that all stances share.

    def _change_stance(self, stance: Stance, waits_until: float, **changes: Any) -> Self:
        """Change the stance, discard earlier replies, and cancel the next heartbeat round."""
        return replace(
            self, stance=stance, waits_until=waits_until, answers=(), round_at=NEVER, **changes
        )

    def _start_round(self, now: float, *, send_again: bool = False) -> Reaction:
        """Send a heartbeat to all members, and schedule the next round."""
        state = replace(self, round_at=now + self.timing.interval)
        if self.stance is Stance.CHALLENGING:  # it repeats its Prepare instead
            return Reaction(state, send_again=send_again)
        heartbeat = Heartbeat(self.ballot, now)
        return Reaction(state, to_members=heartbeat, send_again=send_again)


# The link between the election and the ballots. `consequence` tells the election what the node has
# done, `carry_out` makes the node do what the election has decided, and `changes` reports both.

Envelopes: TypeAlias = tuple[Envelope[Any], ...]


class _Contender(Protocol):
    """The interface that leader election needs from a `Node` or a log. See `Node` for details."""

    @property
    def promised(self) -> ProposalID: ...
    @property
    def ballot(self) -> ProposalID: ...
    @property
    def phase(self) -> Phase: ...
    def prepare(self) -> Any: ...
    def abandon(self) -> Self: ...
    def send_again(self) -> Any: ...
    def to_members(self, message: Any, /) -> Envelopes: ...


LeadershipEvent: TypeAlias = LeadershipLost | LeadershipAcquired | LeaderChanged


def consequence(
    before: _Contender, after: _Contender, heartbeats: Heartbeats, now: float
) -> Reaction:
    """Update the election state after the node made a promise, or won or lost a ballot."""
    if after.promised > before.promised:
        heartbeats = heartbeats.receive_prepare(after.promised, now)
    if after.phase is before.phase:
        return Reaction(heartbeats)
    if after.phase is Phase.LEADING:
        return heartbeats.lead(now)
    return heartbeats.end_ballot("a quorum refuses it", now)


def carry_out[Contending: _Contender](
    reaction: Reaction, contender: Contending
) -> tuple[Contending, Heartbeats, Envelopes]:
    """Apply a `Reaction` to a node. Return the next node and election states, and the messages."""
    heartbeats = reaction.heartbeats
    messages: Envelopes = ()
    if reaction.to_members is not None:
        messages += contender.to_members(reaction.to_members)
    if reaction.ended is not None:
        contender = contender.abandon()
    if reaction.send_again:
        step = contender.send_again()
        contender = step.node
        messages += step.messages
    if reaction.challenge:
        step = contender.prepare()
        contender = step.node
        messages += step.messages
        heartbeats = replace(heartbeats, ballot=contender.ballot)
    return contender, heartbeats, messages


def changes(
    before: Heartbeats, after: Heartbeats, ended: str | None
) -> tuple[LeadershipEvent, ...]:
    """Return the events for a change of leadership: lost or acquired first, then the new leader."""
    events: tuple[LeadershipEvent, ...] = ()
    if before.leads and not after.leads:
        reason = ended or "it begins a higher ballot"
        events += (LeadershipLost(before.ballot, reason),)
    if after.leads and not before.leads:
        events += (LeadershipAcquired(after.ballot),)
    if after.followed.ballot != before.followed.ballot:
        events += (LeaderChanged(after.followed.ballot),)
    return events


class HeartbeatNode[V: Hashable](Immutable):
    """A `Node` with leader election, so that it makes progress by itself.

    Once it knows the decision, it has no timers, and only replies to other nodes.
    """

    node: Node[V]
    heartbeats: Heartbeats

    @classmethod
    def recover(
        cls,
        identity: Identity,
        quorums: Quorums,
        durable: DurableState[V] | None = None,
        *,
        timing: Timing,
        now: float,
    ) -> Self:
        """Start a node at `now`. See `Node.recover` for the durable state."""
        heartbeats = Heartbeats.begin(identity.node_id, quorums, timing, now)
        node = Node[V].recover(identity, quorums, durable)
        return cls(node, heartbeats)

    @property
    def node_id(self) -> str:
        """This node's own ID."""
        return self.node.node_id

    @property
    def chosen(self) -> Proposal[V] | NothingChosen:
        """The chosen proposal, if this node knows it."""
        return self.node.chosen

    @property
    def durable(self) -> DurableState[V]:
        """The durable state of `Node`. Leader election needs no durable state."""
        return self.node.durable

    def is_saved_by(self, saved: DurableState[V]) -> bool:
        """See `Node.is_saved_by`."""
        return self.node.is_saved_by(saved)

    @property
    def deadline(self) -> float | None:
        """When the node needs the next tick, or None once it knows the decision."""
        return self.heartbeats.deadline if self.chosen is NOTHING_CHOSEN else None

    def step(self, input: Input[V], now: float) -> Step[Self, V]:
        """Handle one input. A tick handles timeouts."""
        match input:
            case Envelope():
                return self._receive(input, now)
            case PersistBegan():
                return Step(replace(self, heartbeats=self.heartbeats.persist_began(now)))
            case PersistEnded():
                return Step(replace(self, heartbeats=self.heartbeats.persist_ended(now)))
            case PersistFailed():
                reaction = self.heartbeats.end_ballot("its disk failed", now)
                return self._apply_reaction(reaction, Step(self.node))
            case SetLinkLag(seconds):
                return Step(replace(self, heartbeats=self.heartbeats.with_link_lag(seconds)))
            case Propose() | Tick() if self.chosen is not NOTHING_CHOSEN:
                return Step(self)
            case Propose(value):
                return self._propose(value, now)
            case Tick():
                return self._apply_reaction(self.heartbeats.tick(now), Step(self.node))
            case _:
                refuse_input(input)

    def _propose(self, value: V, now: float) -> Step[Self, V]:
        """Propose a value as the leader, forward it to the leader, or start an election."""
        step = self.node.request(value)
        state = replace(self, node=step.node)
        leader = self.heartbeats.follows(now)
        follows_another = leader not in (NO_PROPOSAL, self.heartbeats.ballot)
        if follows_another:
            requests = state._forward_value(leader.node_id, *self.node.quorums.members)
            return Step(state, requests)
        return state._apply_reaction(self.heartbeats.ask(now), step)

    def _receive(self, envelope: Envelope[Message[V]], now: float) -> Step[Self, V]:
        """Pass a message to the election, or to the roles."""
        admitted = self.node.admit(envelope)
        if admitted.events:  # the envelope was refused
            return Step(self, events=admitted.events)
        node = admitted.node
        state = self if node is self.node else replace(self, node=node)
        sender = envelope.sender.node_id
        message = envelope.message

        if node.chosen is not NOTHING_CHOSEN:
            if isinstance(message, Heartbeat | Request):  # its sender does not know the decision
                return state._apply_step(node.tell(sender), now)
            return state._apply_step(node.handle(sender, message), now)

        match message:
            case Heartbeat():
                return state._receive_heartbeat(sender, message, now)
            case HeartbeatAnswer():
                return state._receive_answer(sender, message, now)
            case Request(value):
                return state._apply_step(node.request(value), now)
            case Prepare(id) if self.heartbeats.ignores(id, now):
                return Step(state)
            case _:
                return state._apply_step(node.handle(sender, message), now)

    def _receive_heartbeat(self, sender: str, message: Heartbeat, now: float) -> Step[Self, V]:
        """Reply to a heartbeat, and forward this node's value to its leader in each new round."""
        node = self.node.observe(message.leading)
        reaction = self.heartbeats.receive_heartbeat(message, node.promised, now)
        messages: Envelopes = ()
        if reaction.answer is not None:
            messages += node.to(sender, reaction.answer)
        is_new_round = reaction.heartbeats.heard != self.heartbeats.heard
        if is_new_round:
            messages += self._forward_value(message.leading.node_id, *node.quorums.members)
        return self._apply_reaction(reaction, Step(node, messages))

    def _receive_answer(self, sender: str, message: HeartbeatAnswer, now: float) -> Step[Self, V]:
        """Count a reply. If its sender has a leader and we have none, send our value via it."""
        reaction = self.heartbeats.receive_answer(sender, message, now)
        messages: Envelopes = ()
        if message.follows != NO_PROPOSAL and reaction.heartbeats.stance is Stance.ASKING:
            messages = self._forward_value(sender)
        node = self.node.observe(message.follows)
        return self._apply_reaction(reaction, Step(node, messages))

    def _forward_value(self, *recipients: str) -> tuple[Envelope[Message[V]], ...]:
        """Send this node's value, if it has one, to these other nodes.

        Callers pass all members, because this node may not reach the leader directly. They also
        pass the leader, which need not be a member.
        """
        value = self.node.proposer.value
        if value is NO_VALUE:
            return ()
        messages: Envelopes = ()
        for recipient in sorted(set(recipients)):
            if recipient != self.node_id:
                messages += self.node.to(recipient, Request(value))
        return messages

    def _apply_step(self, step: Step[Node[V], V], now: float) -> Step[Self, V]:
        """Apply a node's step, and update the election state unless a value is chosen."""
        if step.node.chosen is not NOTHING_CHOSEN:
            return Step(replace(self, node=step.node), step.messages, step.events)
        reaction = consequence(self.node, step.node, self.heartbeats, now)
        return self._apply_reaction(reaction, step)

    def _apply_reaction(self, reaction: Reaction, step: Step[Node[V], V]) -> Step[Self, V]:
        """Apply the node's step and the heartbeats' reaction, and report changes of leadership."""
        node, heartbeats, election_messages = carry_out(reaction, step.node)
        state = replace(self, node=node, heartbeats=heartbeats)
        messages = step.messages + election_messages
        events = step.events + changes(self.heartbeats, heartbeats, reaction.ended)
        return Step(state, messages, events)


__all__ = [
    "NEVER",
    "NOBODY",
    "HeartbeatNode",
    "Heartbeats",
    "Leader",
    "LeadershipEvent",
    "Reaction",
    "Stance",
    "Timing",
    "carry_out",
    "changes",
    "consequence",
]

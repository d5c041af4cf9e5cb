"""Single-decree Paxos: the three roles, and `Node`, which combines them.

The algorithm is that of Leslie Lamport, *Paxos Made Simple* (2001); sections are cited as PMS.
Roles are immutable values: a message goes in, and the next state and the reply come out. Nothing
here waits, sends, stores or reads a clock.

One attempt of a proposer is a *ballot*. Its ID is a pair of a number and the proposer's node ID, so
IDs are unique and ordered. A *proposal* is an ID with a value, whose type is `V`. In phase 1 of a
ballot, the proposer collects promises. In phase 2, it asks for votes. Each phase needs a *quorum*,
usually a majority. All that matters is that every phase-1 quorum intersects every phase-2 quorum.

    message                 from      to        meaning
    ----------------------  --------  --------  --------------------------------------------------
    Prepare(id)             proposer  acceptor  "Promise to accept nothing below this ID."
    Promise(id, accepted)   acceptor  proposer  "I promise. This is the last proposal I accepted."
    Accept(proposal)        proposer  acceptor  "Accept this proposal."
    Accepted(proposal)      acceptor  learner   "I have accepted it." This is a *vote*.
    Nack(id, promised)      acceptor  proposer  "I refuse, because I have promised a higher ID."
    Chosen(proposal)        learner   learner   "A quorum has voted for this proposal."

The algorithm in four rules:

1. An acceptor that promised an ID accepts nothing below it (PMS 2.2, P1a).
2. A proposer needs promises from a phase-1 quorum. It proposes the value of the highest proposal
   that any of them accepted, or its own value if none did (PMS 2.2, P2c).
3. A value is chosen once a phase-2 quorum accepted it under *one* ID (PMS 2.2).
4. An acceptor's promise and vote are on disk before they are sent (PMS 2.5). `machine.py` ensures
   that.

So a chosen value stays chosen: the promises for any higher ballot include one from a member that
voted for it, and by rule 2 that ballot proposes it again.

In the code, `replace(x, field=value)` returns a changed copy of `x`. `NO_PROPOSAL` is the lowest
ID. `NO_VALUE`, `NOTHING_ACCEPTED` and `NOTHING_CHOSEN` stand in for None, which is a valid value.
"""

import enum
from collections.abc import Hashable
from typing import Self

from msgspec.structs import replace

from paxos.errors import ConflictError, MisuseError
from paxos.immutable import Immutable
from paxos.machine import Input, PersistInput, Propose, SetLinkLag, Step, Tick, refuse_input
from paxos.messages import (
    FORMAT_VERSION,
    MESSAGES,
    NO_PROPOSAL,
    NO_VALUE,
    NOTHING_ACCEPTED,
    NOTHING_CHOSEN,
    Accept,
    Accepted,
    BallotLost,
    CheckedEnvelope,
    Chosen,
    Envelope,
    EnvelopeRefused,
    Identity,
    Message,
    Nack,
    NothingAccepted,
    NothingChosen,
    NoValue,
    Prepare,
    Promise,
    Proposal,
    ProposalID,
    ValueChosen,
    flaw_in,
)
from paxos.quorum import Quorums


class Acceptor[V: Hashable](Immutable):
    """The acceptor role: a node's promise, and its latest vote.

    The two are separate: an acceptor may have promised 7 and still hold what it accepted under 3.
    """

    promised: ProposalID = NO_PROPOSAL
    """The highest promise. It never decreases, and is at least the ID of the accepted proposal."""

    accepted: Proposal[V] | NothingAccepted = NOTHING_ACCEPTED
    """The latest accepted proposal. Its ID never decreases."""

    def receive_prepare(self, prepare: Prepare) -> tuple[Self, Promise[V] | Nack | None]:
        """Promise, unless a higher ID was promised (PMS 2.2, phase 1b).

        A repeated Prepare gets the identical Promise again. Once this node has accepted that ID, it
        can no longer promise the same, and does not answer.
        """
        if prepare.id < self.promised:
            return self, Nack(prepare.id, self.promised)
        if self.accepted is not NOTHING_ACCEPTED and self.accepted.id == prepare.id:
            return self, None
        acceptor = type(self)(promised=prepare.id, accepted=self.accepted)
        return acceptor, Promise(prepare.id, self.accepted)

    def receive_accept(self, accept: Accept[V]) -> tuple[Self, Accepted[V] | Nack]:
        """Accept, unless a higher ID was promised (PMS 2.2, phase 2b; P1a).

        Accepting also promises, so that a delayed, lower Accept cannot overwrite this vote. Raises
        `ConflictError` for a second value under the ID already accepted.
        """
        proposal = accept.proposal
        if self.accepted is not NOTHING_ACCEPTED and self.accepted.id == proposal.id:
            _check_same_value(self.accepted, proposal)
        if proposal.id < self.promised:
            return self, Nack(proposal.id, self.promised)
        acceptor = type(self)(promised=proposal.id, accepted=proposal)
        return acceptor, Accepted(proposal)


class Phase(enum.Enum):
    """The phase of a proposer's ballot."""

    IDLE = "idle"
    """No ballot is in progress: none was started, or the last one was lost."""

    PREPARING = "preparing"
    """Phase 1: waiting for promises."""

    LEADING = "leading"
    """Phase 2: a quorum has promised. The ballot's proposal is sent as soon as it has a value."""


class Proposer[V: Hashable](Immutable):
    """The proposer role: it runs one ballot at a time, each with its own ID."""

    node_id: str
    quorums: Quorums

    value: V | NoValue = NO_VALUE
    """The value to propose if no acceptor reports an accepted one."""

    ballot: ProposalID = NO_PROPOSAL
    """The latest ballot. Invariant: it never decreases, even across restarts, and is not reused."""

    phase: Phase = Phase.IDLE

    promised_by: tuple[str, ...] = ()
    """Members that promised this ballot, each once, sorted. Empty outside phase 1."""

    adopted: Proposal[V] | NothingAccepted = NOTHING_ACCEPTED
    """The highest proposal that those members had accepted. Only set during phase 1."""

    proposal: Proposal[V] | NoValue = NO_VALUE
    """The proposal of this ballot. Invariant: once set, it stays until the ballot ends."""

    refused_by: tuple[str, ...] = ()
    """Members that refused this ballot, each once, sorted."""

    highest_seen: ProposalID = NO_PROPOSAL
    """The highest ID seen. It only helps avoid doomed ballots, so it need not be durable."""

    def propose(self, value: V) -> tuple[Self, Accept[V] | None]:
        """Set the value, unless there is one. A leader without a proposal proposes it now."""
        if self.value is not NO_VALUE:
            return self, None
        if self.phase is Phase.LEADING and self.proposal is NO_VALUE:
            proposal = Proposal(self.ballot, value)
            return replace(self, value=value, proposal=proposal), Accept(proposal)
        return replace(self, value=value), None

    def prepare(self) -> tuple[Self, Prepare]:
        """End the last ballot, and start one above every ID seen (PMS 2.2, phase 1a)."""
        highest = max(self.ballot, self.highest_seen)
        ballot = highest.next_for(self.node_id)  # the next number, with this node's ID
        preparing = type(self)(
            node_id=self.node_id,
            quorums=self.quorums,
            value=self.value,
            ballot=ballot,
            phase=Phase.PREPARING,
            highest_seen=ballot,
        )
        return preparing, Prepare(ballot)

    def receive_promise(self, sender: str, promise: Promise[V]) -> tuple[Self, Accept[V] | None]:
        """Count a promise; with a quorum of them, propose (PMS 2.2, phase 2a).

        Only members' promises for this ballot count, each once. Adoption looks at the ID of what
        was accepted and never at the value. Raises `ConflictError` if two promises report two
        values under one ID.
        """
        if promise.id != self.ballot or self.phase is not Phase.PREPARING:
            return self, None
        if not self.quorums.is_member(sender):
            return self, None

        promised_by = _with_member(self.promised_by, sender)
        adopted = _higher(self.adopted, promise.accepted)
        if not self.quorums.has_phase1(promised_by):
            return replace(self, promised_by=promised_by, adopted=adopted), None

        # Rule 2: an accepted value may already be chosen, so it takes the place of our own.
        value = self.value if adopted is NOTHING_ACCEPTED else adopted.value
        leading = replace(self, phase=Phase.LEADING, promised_by=(), adopted=NOTHING_ACCEPTED)
        if value is NO_VALUE:
            return leading, None
        proposal = Proposal(self.ballot, value)
        return replace(leading, proposal=proposal), Accept(proposal)

    def receive_nack(self, sender: str, nack: Nack) -> Self:
        """Count a refusal. The ballot is lost once the other members cannot form a quorum.

        Safety does not depend on this method, so skip it on a first reading. It only saves waiting
        for a ballot that cannot win. One refusal is not enough: the others may still be a quorum.
        """
        proposer = self.observe(nack.promised)
        if nack.id != self.ballot or self.phase is Phase.IDLE:
            return proposer
        if not self.quorums.is_member(sender):
            return proposer

        refused_by = _with_member(self.refused_by, sender)
        # A member that refuses has promised a higher ballot, so it casts no more votes in this one.
        if self.quorums.blocks_phase2(refused_by):
            return proposer.abandon()
        # A member may promise, and later refuse a duplicate of the Prepare. Its promise counts.
        unpromised = [member for member in refused_by if member not in self.promised_by]
        if self.phase is Phase.PREPARING and self.quorums.blocks_phase1(unpromised):
            return proposer.abandon()
        return replace(proposer, refused_by=refused_by)

    def observe(self, proposal_id: ProposalID) -> Self:
        """Remember that this ID exists, so that the next ballot starts above it."""
        if proposal_id <= self.highest_seen:
            return self
        return replace(self, highest_seen=proposal_id)

    def abandon(self) -> Self:
        """End the ballot. Its proposal may still be chosen, and its ID is never reused."""
        if self.phase is Phase.IDLE:
            return self
        return replace(
            self,
            phase=Phase.IDLE,
            promised_by=(),
            adopted=NOTHING_ACCEPTED,
            proposal=NO_VALUE,
            refused_by=(),
        )

    @property
    def unanswered(self) -> Prepare | Accept[V] | None:
        """The message to retransmit during the ballot, since messages may be lost (PMS 2.1)."""
        if self.phase is Phase.PREPARING:
            return Prepare(self.ballot)
        if self.proposal is NO_VALUE:
            return None
        return Accept(self.proposal)


class Learner[V: Hashable](Immutable):
    """The learner role: it finds out which value is chosen. Its state need not be durable."""

    quorums: Quorums

    votes: tuple[tuple[str, Proposal[V]], ...] = ()
    """The latest vote of each member, sorted by member. Empty once a value is chosen.

    Keeping one vote per member bounds the state. An older vote can be dropped: if it helped to
    choose a value, all newer proposals carry the same value (PMS 2.2, P2b).
    """

    chosen: Proposal[V] | NothingChosen = NOTHING_CHOSEN
    """The chosen proposal. Once set, it never changes."""

    def receive_accepted(self, sender: str, accepted: Accepted[V]) -> tuple[Self, Chosen[V] | None]:
        """Count a vote. A quorum of votes in one ballot chooses its value (PMS 2.2, 2.3).

        Votes of different ballots are never added together, even for the same value. Raises
        `ConflictError` if two votes contradict each other, which proves data corruption.
        """
        vote = accepted.proposal
        if not self.quorums.is_member(sender):
            return self, None
        if self.chosen is not NOTHING_CHOSEN:
            _check_no_conflict(self.chosen, vote)
            return self, None

        votes = dict(self.votes)
        for other in votes.values():
            if other.id == vote.id:
                _check_same_value(other, vote)
        # Only each member's latest vote is kept, so ignore a duplicate or an older one.
        if sender in votes and votes[sender].id >= vote.id:
            return self, None
        votes[sender] = vote

        # Rule 3: only votes under the same ID count together.
        voters = [member for member, latest in votes.items() if latest.id == vote.id]
        if self.quorums.has_phase2(voters):
            return self._having_chosen(vote), Chosen(vote)
        sorted_votes = tuple(sorted(votes.items(), key=_member_of))
        return type(self)(self.quorums, sorted_votes), None

    def receive_chosen(self, chosen: Chosen[V]) -> Self:
        """Record a reported decision. Raises `ConflictError` if this learner knows another one."""
        if self.chosen is not NOTHING_CHOSEN:
            _check_same_value(self.chosen, chosen.proposal)
            return self
        return self._having_chosen(chosen.proposal)

    def _having_chosen(self, chosen: Proposal[V]) -> Self:
        """Replace the votes with the decision, after checking that none contradicts it."""
        for _, vote in self.votes:
            _check_no_conflict(chosen, vote)
        return type(self)(self.quorums, chosen=chosen)


class DurableState[V: Hashable](Immutable):
    """The state that must survive a crash (PMS 2.5).

    A crash during a persist may leave any mixture, field by field, of the last acknowledged state
    and the one being written. All mixtures are safe, because no message has revealed the newer
    state. Restoring a state older than the last acknowledged one breaks promises.
    """

    ballot: int = 0
    """The highest ballot number this node has prepared. Its next ballot is higher (PMS 2.5)."""

    promised: ProposalID = NO_PROPOSAL
    accepted: Proposal[V] | NothingAccepted = NOTHING_ACCEPTED


class Node[V: Hashable](Immutable):
    """Proposer, acceptor and learner in one, with one identity and one durable state.

    A node that is not a member of `quorums` has no vote: it only proposes and learns. A node that
    is never asked to propose only accepts and learns.

    Votes go to the proposer of their ballot, which announces the decision to all members. It is the
    distinguished learner of PMS 2.3.

    Most methods return a `Step`: the next node, the envelopes to send, and events for the
    application. An `Envelope` is a message with its sender and recipient.

    Start reading at `step`. Its two main branches each have two halves, which are separate methods
    because leader election needs them separately::

        step            any input
          propose       a value from the application
            request     remember the value
            prepare     start a ballot
          receive       an envelope
            admit       check its sender and recipient
            handle      pass its message to one of the three roles
    """

    identity: Identity
    """The cluster's name, this node's ID, and its *incarnation*: a random ID stored on its disk."""

    quorums: Quorums
    proposer: Proposer[V]
    acceptor: Acceptor[V]
    learner: Learner[V]

    incarnations: tuple[tuple[str, str], ...] = ()
    """The incarnation with which each member was first seen, sorted by member. A member that
    returns with another one has lost its disk and its promises, so it is ignored.
    """

    @classmethod
    def recover(
        cls,
        identity: Identity,
        quorums: Quorums,
        durable: DurableState[V] | None = None,
    ) -> Self:
        """Start a node from its durable state. Its earlier ballots are not resumed.

        Without `durable`, the node starts as if it had never run. A node that has run must get the
        state that it last persisted; otherwise it breaks its promises.
        """
        if durable is None:
            durable = DurableState()
        promised = durable.promised
        accepted = durable.accepted
        if accepted is not NOTHING_ACCEPTED:
            flaw = flaw_in(Accepted(accepted), (Accepted,))  # it may come from JSON
            if flaw is not None:
                raise MisuseError(f"this is not a durable state that a node has saved: {flaw}")
            # A crash may have saved the vote without its promise, but accepting also promises.
            promised = max(promised, accepted.id)

        ballot = NO_PROPOSAL
        if durable.ballot:
            ballot = ProposalID(durable.ballot, identity.node_id)
        proposer: Proposer[V] = Proposer(
            identity.node_id, quorums, ballot=ballot, highest_seen=max(ballot, promised)
        )
        return cls(identity, quorums, proposer, Acceptor(promised, accepted), Learner(quorums))

    @property
    def node_id(self) -> str:
        """This node's own ID."""
        return self.identity.node_id

    @property
    def chosen(self) -> Proposal[V] | NothingChosen:
        """The chosen proposal, if this node knows it."""
        return self.learner.chosen

    @property
    def promised(self) -> ProposalID:
        """The highest ID that this node has promised."""
        return self.acceptor.promised

    @property
    def ballot(self) -> ProposalID:
        """This node's newest ballot."""
        return self.proposer.ballot

    @property
    def phase(self) -> Phase:
        """The phase of this node's newest ballot."""
        return self.proposer.phase

    @property
    def durable(self) -> DurableState[V]:
        """The state that must be on disk before the next Prepare, promise or vote is sent."""
        return DurableState(
            self.proposer.ballot.number, self.acceptor.promised, self.acceptor.accepted
        )

    def is_saved_by(self, saved: DurableState[V]) -> bool:
        """Whether `saved` contains everything that must survive a crash."""
        return self.durable == saved

    @property
    def deadline(self) -> None:
        """Always None, because a bare node has no timers. `HeartbeatNode` adds them."""
        return None

    # Inputs.

    def step(self, input: Input[V], now: float) -> Step[Self, V]:
        """Handle one input. A proposal also starts a ballot, and a tick retransmits."""
        match input:
            case Envelope():
                return self.receive(input)
            case Propose(value):
                return self.propose(value)
            case Tick():
                return self.send_again()
            case PersistInput() | SetLinkLag():
                return Step(self)
            case _:
                refuse_input(input)

    def propose(self, value: V) -> Step[Self, V]:
        """Set the value, and start a ballot unless one is in progress or a value is chosen.

        A second call also starts a new ballot if a member has refused the current one, which could
        otherwise wait forever while another member is down.
        """
        proposed = self.request(value)
        node = proposed.node
        proposer = node.proposer
        is_in_progress = proposer.phase is not Phase.IDLE and not proposer.refused_by
        if node.chosen is not NOTHING_CHOSEN or is_in_progress:
            return proposed
        return node.prepare()

    def request(self, value: V) -> Step[Self, V]:
        """Set the value to propose. A leader without a proposal proposes it now."""
        if self.chosen is not NOTHING_CHOSEN:
            return Step(self)
        proposer, accept = self.proposer.propose(value)
        node = replace(self, proposer=proposer)
        if accept is None:
            return Step(node)
        return Step(node, node.to_members(accept))

    def prepare(self) -> Step[Self, V]:
        """Start a ballot."""
        proposer = self.proposer.observe(self.acceptor.promised)
        proposer, prepare = proposer.prepare()
        node = replace(self, proposer=proposer)
        return Step(node, node.to_members(prepare))

    def abandon(self) -> Self:
        """End this node's ballot, if there is one."""
        return replace(self, proposer=self.proposer.abandon())

    def send_again(self) -> Step[Self, V]:
        """Resend the current ballot's unanswered message to all members."""
        unanswered = self.proposer.unanswered
        if unanswered is None:
            return Step(self)
        return Step(self, self.to_members(unanswered))

    # Incoming messages.

    def receive(self, envelope: Envelope[Message[V]]) -> Step[Self, V]:
        """Handle a message from another node or from this one."""
        admitted = self.admit(envelope)
        if admitted.events:  # the envelope was refused
            return admitted
        return admitted.node.handle(envelope.sender.node_id, envelope.message)

    def handle(self, sender: str, message: Message[V]) -> Step[Self, V]:
        """Pass a message to its role. The messages of leader election are ignored."""
        match message:
            case Prepare() | Accept():
                return self._reply_as_acceptor(sender, message)
            case Promise():
                proposer, accept = self.proposer.receive_promise(sender, message)
                node = replace(self, proposer=proposer)
                if accept is None:
                    return Step(node)
                return Step(node, node.to_members(accept))
            case Nack():
                return self._receive_nack(sender, message)
            case Accepted():
                learner, chosen = self.learner.receive_accepted(sender, message)
                step = self.learn(learner)
                return self._announce(step, chosen)
            case Chosen():
                learner = self.learner.receive_chosen(message)
                return self.learn(learner)
            case _:
                return Step(self)

    def _reply_as_acceptor(self, sender: str, message: Prepare | Accept[V]) -> Step[Self, V]:
        """Reply as an acceptor. If a value is already chosen, send the decision to the proposer."""
        if self.chosen is not NOTHING_CHOSEN:
            return self.tell(sender)
        reply: Message[V] | None
        if isinstance(message, Prepare):
            acceptor, reply = self.acceptor.receive_prepare(message)
        else:
            acceptor, reply = self.acceptor.receive_accept(message)
        node = replace(self, acceptor=acceptor)
        if reply is None:
            return Step(node)
        return Step(node, node.to(sender, reply))

    def _receive_nack(self, sender: str, nack: Nack) -> Step[Self, V]:
        """Count a refusal, and report it if it ends the ballot."""
        proposer = self.proposer.receive_nack(sender, nack)
        node = replace(self, proposer=proposer)
        had_ballot = self.proposer.phase is not Phase.IDLE
        if had_ballot and proposer.phase is Phase.IDLE:
            return Step(node, events=(BallotLost(nack.id, proposer.highest_seen),))
        return Step(node)

    def learn(self, learner: Learner[V]) -> Step[Self, V]:
        """Adopt the learner's new state. Once a value is chosen, this node's ballots end."""
        chosen = learner.chosen
        if chosen is NOTHING_CHOSEN or self.chosen is not NOTHING_CHOSEN:
            return Step(replace(self, learner=learner))
        if self.acceptor.accepted is not NOTHING_ACCEPTED:
            _check_no_conflict(chosen, self.acceptor.accepted)
        node = replace(self, learner=learner, proposer=self.proposer.abandon())
        return Step(node, events=(ValueChosen(chosen),))

    def _announce(self, step: Step[Self, V], chosen: Chosen[V] | None) -> Step[Self, V]:
        """Send the decision to all other members, if this node has just counted a quorum."""
        if chosen is None:
            return step
        others = [member for member in self.quorums.members if member != self.node_id]
        messages = tuple(Envelope(self.identity, member, chosen) for member in others)
        return step._replace(messages=messages)

    def tell(self, late_comer: str) -> Step[Self, V]:
        """Send the decision to another node, if this node knows it."""
        if self.chosen is NOTHING_CHOSEN or late_comer == self.node_id:
            return Step(self)
        return Step(self, self.to(late_comer, Chosen(self.chosen)))

    def observe(self, proposal_id: ProposalID) -> Self:
        """Remember that this ID exists, so that the next ballot starts above it."""
        proposer = self.proposer.observe(proposal_id)
        if proposer is self.proposer:
            return self
        return replace(self, proposer=proposer)

    # Outgoing messages.

    def to_members(self, message: Message[V]) -> tuple[Envelope[Message[V]], ...]:
        """Address a message to every member, this node included."""
        return tuple(Envelope(self.identity, member, message) for member in self.quorums.members)

    def to(self, recipient: str, message: Message[V]) -> tuple[Envelope[Message[V]], ...]:
        """Address a message to one node."""
        return (Envelope(self.identity, recipient, message),)

    # The algorithm ends here. It assumes well-formed messages from nodes that keep their disks, so
    # the remaining methods refuse all others.

    def admit(self, envelope: Envelope[object]) -> Step[Self, V]:
        """Refuse a misaddressed or forged envelope. Otherwise, remember its sender."""
        refused = self.refusal(envelope)
        if refused is not None:
            return Step(self, events=(refused,))
        return Step(self.remember(envelope.sender))

    def refusal(
        self, envelope: Envelope[object], kinds: tuple[type, ...] = MESSAGES
    ) -> EnvelopeRefused | None:
        """Return the event that refuses this envelope, or None if it is acceptable.

        `kinds` are the messages that this kind of node handles.
        """
        reason = self._reason_to_refuse(envelope)
        # The message needs no validation if this node has built it, or a decoder has checked it.
        is_checked = envelope.sender is self.identity or envelope.__class__ is CheckedEnvelope
        if reason is None and not is_checked:
            reason = flaw_in(envelope.message, kinds)
        if reason is None:
            return None
        return EnvelopeRefused(envelope.sender, reason)

    def _reason_to_refuse(self, envelope: Envelope[object]) -> str | None:
        """Check the envelope's version, recipient and sender, but not its message."""
        sender = envelope.sender
        own = self.identity
        if sender == own and envelope.recipient == own.node_id:
            return None
        if envelope.version != FORMAT_VERSION:
            return f"format version {envelope.version} instead of {FORMAT_VERSION}"
        if envelope.recipient != own.node_id:
            return f"meant for {envelope.recipient}"
        if sender.cluster != own.cluster:
            return f"of cluster {sender.cluster} instead of {own.cluster}"
        if sender.epoch != own.epoch:  # an epoch numbers a set of members
            return f"of epoch {sender.epoch} instead of {own.epoch}"
        if sender.node_id == own.node_id:
            return "another node uses this node's ID"
        for node_id, incarnation in self.incarnations:
            if node_id == sender.node_id and incarnation != sender.incarnation:
                return "this member lost its disk, and with it its promises: replace it"
        return None

    def remember(self, sender: Identity) -> Self:
        """Remember the incarnation with which a member was first seen."""
        known = (sender.node_id, sender.incarnation)
        if known in self.incarnations or not self.quorums.is_member(sender.node_id):
            return self
        incarnations = sorted([*self.incarnations, known])
        return replace(self, incarnations=tuple(incarnations))


def _check_same_value[V: Hashable](one: Proposal[V], other: Proposal[V]) -> None:
    """Raise `ConflictError` if the values differ. Only corrupted or lost data can cause that."""
    if one.value != other.value:
        raise ConflictError(f"two values where there can be one: {one} and {other}")


def _check_no_conflict[V: Hashable](chosen: Proposal[V], accepted: Proposal[V]) -> None:
    """P2a: every proposal accepted at or above a chosen ID must have the chosen value."""
    if accepted.id >= chosen.id:
        _check_same_value(chosen, accepted)


def _higher[V: Hashable](
    one: Proposal[V] | NothingAccepted, other: Proposal[V] | NothingAccepted
) -> Proposal[V] | NothingAccepted:
    """Return the proposal with the higher ID. Two proposals with one ID must have one value."""
    if one is NOTHING_ACCEPTED:
        return other
    if other is NOTHING_ACCEPTED:
        return one
    if one.id == other.id:
        _check_same_value(one, other)
    return max(one, other, key=_id_of)


def _with_member(members: tuple[str, ...], member: str) -> tuple[str, ...]:
    """Add a member to a set stored as a sorted tuple, so its order does not depend on hashing."""
    if member in members:
        return members
    return tuple(sorted((*members, member)))


def _member_of[V: Hashable](vote: tuple[str, Proposal[V]]) -> str:
    return vote[0]


def _id_of[V: Hashable](proposal: Proposal[V]) -> ProposalID:
    return proposal.id

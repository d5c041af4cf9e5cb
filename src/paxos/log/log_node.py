"""A log node that makes progress by itself: `Log` with leader election and reads.

`heartbeat` explains how a leader is elected and replaced. A log adds three things:

- The leader confirms reads (see `reads`).
- The leader can transfer its leadership to another member. That member first catches up. Then it
  starts a ballot that names the old leader's, so that the followers accept the change.
- A non-voting node never asks to lead. It requests missed entries from the members.
"""

from collections.abc import Hashable, Iterable
from typing import TYPE_CHECKING, Any, Self

from msgspec.structs import replace

from paxos.errors import MisuseError
from paxos.heartbeat import (
    NEVER,
    NOBODY,
    Heartbeats,
    Reaction,
    Stance,
    Timing,
    carry_out,
    changes,
    consequence,
)
from paxos.immutable import Immutable
from paxos.log.entries import Limits
from paxos.log.events import (
    Append,
    ChangeMembers,
    Installed,
    LogEvent,
    LogInput,
    LogStep,
    Read,
    ReadFailed,
    ReadReady,
    Transfer,
)
from paxos.log.log import Log
from paxos.log.messages import (
    EVERY_LATER_SLOT,
    MAX_READS,
    AcceptedIn,
    AcceptIn,
    AskToRead,
    Confirm,
    Confirmed,
    Learn,
    LogMessage,
    PrepareFrom,
    ReadFrom,
    TakeOver,
)
from paxos.log.reads import NO_READ_LEASES, TIMEOUTS_TO_READ, Lease, Reader, ReadLeases, Reads
from paxos.log.slots import LogState, then
from paxos.machine import (
    Machine,
    PersistBegan,
    PersistEnded,
    PersistFailed,
    SetLinkLag,
    Tick,
    refuse_input,
)
from paxos.messages import (
    NO_PROPOSAL,
    Envelope,
    Heartbeat,
    HeartbeatAnswer,
    Identity,
    Nack,
    ProposalID,
)
from paxos.node import Phase
from paxos.quorum import Quorums

TIMEOUTS_TO_CATCH_UP = 2
"""How many election timeouts a non-voting node gets to reach the slot that is current now."""


class LogNode[C: Hashable](Immutable):
    """One node of a replicated log: an immutable value with a pure step, like `HeartbeatNode`."""

    log: Log[C]
    heartbeats: Heartbeats

    reads: Reads = Reads()
    """The reads that this node has to confirm as the leader."""

    asking: tuple[tuple[int, float], ...] = ()
    """This follower's reads that are waiting for the leader's confirmation, with their deadlines.
    """

    leases: ReadLeases = NO_READ_LEASES
    """The read leases that this node has granted and holds. Empty unless a `Lease` was given."""

    handover: TakeOver | None = None
    """The leader's request to take over, kept until this node has caught up."""

    targets: tuple[tuple[str, tuple[float, int]], ...] = ()
    """When to forget each non-voting node, unless it reaches this slot before then."""

    contacts: tuple[str, ...] = ()
    """More nodes to learn from while this node has no vote: the members it knows may be gone."""

    @classmethod
    def recover(
        cls,
        identity: Identity,
        state: LogState[C],
        *,
        limits: Limits[C],
        timing: Timing,
        now: float,
        lease: Lease | None = None,
    ) -> Self:
        """Start a node at `now` (seconds), from its last durable state.

        A new node starts from a `LogState` that names the members. All nodes need the same `lease`,
        or none.

        Raises:
            MisuseError: The read lease does not fit `timing`.
        """
        if lease is not None:
            lease.check_within(timing)
        log = Log[C].recover(identity, state, limits)
        heartbeats = Heartbeats.begin(identity.node_id, log.quorums, timing, now)
        return cls(log, heartbeats, leases=ReadLeases.begin(lease, now))

    @property
    def node_id(self) -> str:
        """This node's own ID."""
        return self.log.node_id

    @property
    def durable(self) -> LogState[C]:
        """The log's durable state. Heartbeats and reads add nothing to it."""
        return self.log.durable

    def is_saved_by(self, saved: LogState[C]) -> bool:
        """Whether `saved` contains everything that must survive a crash."""
        return self.log.is_saved_by(saved)

    @property
    def deadline(self) -> float:
        """When the node needs the next tick (seconds)."""
        return self.heartbeats.deadline

    def step(self, input: LogInput[C], now: float) -> LogStep[Self, C]:
        """Handle one input. A tick handles timeouts."""
        match input:
            case Envelope():
                return self._receive(input, now)
            case PersistBegan():
                return self._persist_began(now)
            case PersistEnded():
                return self._persist_ended(now)
            case Append(commands):
                return self._apply_log_step(self.log.append(commands), now)
            case Read(number):
                return self._read(number, now)
            case Tick():
                return self._tick(now)
            case _:
                return self._rare_step(input, now)

    def _rare_step(
        self, input: ChangeMembers | Transfer | Installed | SetLinkLag | PersistFailed, now: float
    ) -> LogStep[Self, C]:
        match input:
            case ChangeMembers(configuration):
                return self._apply_log_step(self.log.change_members(configuration), now)
            case Transfer(node_id):
                return self._transfer(node_id)
            case Installed(chosen_below, configurations):
                return self._apply_log_step(self.log.install(chosen_below, configurations), now)
            case SetLinkLag(seconds):
                return LogStep(replace(self, heartbeats=self.heartbeats.with_link_lag(seconds)))
            case PersistFailed():
                return self._apply_reaction(self.heartbeats.end_ballot("its disk failed", now))
            case _:
                refuse_input(input)

    def _persist_began(self, now: float) -> LogStep[Self, C]:
        heartbeats = self.heartbeats.persist_began(now)
        log = self.log.persist_began()
        return LogStep(replace(self, log=log, heartbeats=heartbeats))

    def _persist_ended(self, now: float) -> LogStep[Self, C]:
        heartbeats = self.heartbeats.persist_ended(now)
        state = replace(self, heartbeats=heartbeats)
        return state._apply_log_step(self.log.persist_ended(), now)

    def _receive(self, envelope: Envelope[LogMessage[C]], now: float) -> LogStep[Self, C]:
        """Pass a message to the log, the election or the reads."""
        admitted = self.log.admit(envelope)
        if admitted.events:  # the envelope was refused
            return LogStep(self, events=admitted.events)
        state = self if admitted.node is self.log else replace(self, log=admitted.node)
        sender = envelope.sender.node_id
        message = envelope.message
        match message:
            case AcceptedIn() | AcceptIn():  # the most frequent messages come first
                return state._receive_for_log(envelope.sender, message, now)
            case Heartbeat():
                return state._receive_heartbeat(sender, message, now)
            case HeartbeatAnswer():
                return state._receive_answer(sender, message, now)
            case Confirm():
                return state._receive_confirm(sender, message, now)
            case Confirmed():
                return state._receive_confirmed(sender, message, now)
            case AskToRead(numbers):
                readers = [Reader(sender, number) for number in numbers]
                return state._wait_to_read(readers, now)
            case ReadFrom(numbers, slot):
                return state._receive_read_from(numbers, slot)
            case TakeOver():
                return state._take_over(message, now)
            case _:
                return state._receive_for_log(envelope.sender, message, now)

    def _receive_for_log(
        self, sender: Identity, message: LogMessage[C], now: float
    ) -> LogStep[Self, C]:
        """Pass a message to the log, unless it would disturb a leader or its sender has no vote."""
        match message:
            case AcceptIn(slot=slot) if slot >= self.log.chosen_below and self._has_no_vote(sender):
                return self._apply_log_step(self.log.ask_to_learn(sender.node_id), now)
            case AcceptedIn() | AcceptIn():  # the most frequent messages skip the other cases
                return self._apply_log_step(self.log.handle(sender, message), now)
            case PrepareFrom() if self._ignores(message, now):
                return LogStep(self)
            case Nack() if self._has_lost(sender.node_id, message, now):
                return self._lead_above(message.promised, now)
            case PrepareFrom(slot=slot) if self._has_no_vote(sender):
                # Promise nothing. Instead, the node that is behind learns from the other one. It
                # asks every time, because a reply may be lost, and only a leader would retry.
                return self._receive_for_log(sender, Learn(slot), now)
            case Learn(slot) if self._has_no_vote(sender):
                return self._teach(sender, slot, now)
            case _:
                return self._apply_log_step(self.log.handle(sender, message), now)

    # Non-voting nodes.

    @property
    def silent_from(self) -> tuple[tuple[str, float], ...]:
        """Each non-voting node, and when it is forgotten unless it makes progress before then."""
        return tuple((node_id, deadline) for node_id, (deadline, _) in self.targets)

    def _has_no_vote(self, sender: Identity) -> bool:
        """Whether the sender is not a member in this node's log. If so, it gets no promise or vote.

        It may have joined in slots that this node has not learned yet. Or it was configured with
        different initial members, and then its vote and ours could form a second, disjoint quorum.
        """
        return sender.node_id not in self.log.voters

    def _teach(self, non_voter: Identity, slot: int, now: float) -> LogStep[Self, C]:
        """Answer a non-voting node, and record whether it keeps up.

        It starts to catch up once per election timeout, so in a busy log it is usually many slots
        behind. Its target is the slot that is current then. It counts as caught up while it comes
        within the pipeline window of each target in `TIMEOUTS_TO_CATCH_UP` election timeouts.
        """
        step = self._apply_log_step(self.log.handle(non_voter, Learn(slot)), now)
        log = step.node.log
        targets = dict(self.targets)
        earlier_progress = dict(self.log.proposer.learners)

        deadline, target_slot = targets.get(non_voter.node_id, (now, 0))
        has_reached_target = slot >= target_slot - log.slots.limits.window
        is_in_time = non_voter in earlier_progress and now < deadline
        if is_in_time:
            # `EVERY_LATER_SLOT` marks the node as caught up, however far the log advances.
            progress = EVERY_LATER_SLOT if has_reached_target else earlier_progress[non_voter]
            proposer = log.proposer.having_heard(log.slots, non_voter, progress)
            log = replace(log, proposer=proposer)
        if has_reached_target or not is_in_time:
            next_deadline = now + TIMEOUTS_TO_CATCH_UP * self.heartbeats.timeout
            targets[non_voter.node_id] = (next_deadline, log.chosen_below)

        # Keep targets only for the nodes that the proposer still tracks.
        node_ids = [identity.node_id for identity, _ in log.proposer.learners]
        kept_targets = tuple((node_id, targets[node_id]) for node_id in node_ids)
        return replace(step, node=replace(step.node, log=log, targets=kept_targets))

    def _without_silent_non_voters(self, now: float) -> Self:
        """Forget nodes that are silent or too slow, so that they cannot become members now."""
        silent = [node_id for node_id, deadline in self.silent_from if deadline <= now]
        if not silent:
            return self
        return replace(self, log=self.log.without_non_voters(silent))

    # Leadership.

    def _receive_heartbeat(self, sender: str, message: Heartbeat, now: float) -> LogStep[Self, C]:
        """Reply to the leader's heartbeat, and retry this node's unanswered requests."""
        log = self.log.observe(message.leading)
        heartbeats = self.heartbeats
        is_persisting = heartbeats.persist_due < NEVER
        if is_persisting and not heartbeats.size_allowance:
            # A large persist is allowed more time. Computing its size is costly, so that is done
            # only if the persist is still in flight when a heartbeat arrives.
            heartbeats = heartbeats.allow_for_size(log.slots.weight)

        reaction = heartbeats.receive_heartbeat(message, log.promised, now)
        step = replace(self, log=log)._apply_reaction(reaction)
        if reaction.answer is not None:
            step = _and_send(step, log.to(sender, reaction.answer))

        is_new_round = reaction.heartbeats.heard != self.heartbeats.heard
        if not is_new_round:
            return step
        log = replace(step.node.log, learning=None)  # so that it may ask for decisions again
        state = replace(step.node, log=log)
        step = replace(step, node=state)
        if state.asking:  # reads are waiting for the leader's confirmation
            step = then(step, state._ask_to_read_again(sender, now))
        return step

    def _receive_answer(
        self, sender: str, message: HeartbeatAnswer, now: float
    ) -> LogStep[Self, C]:
        """Count a heartbeat reply.

        If it names a leader that this node cannot reach, learn from the sender. Otherwise this node
        would miss later decisions, including its own removal, after which no leader contacts it. If
        this node has promised a higher ballot than the leader's, it notifies the leader: see
        `_has_lost`.
        """
        log = self.log
        leader = message.follows
        state = replace(self, log=log.observe(leader))
        step = state._apply_reaction(state.heartbeats.receive_answer(sender, message, now))
        if leader == NO_PROPOSAL or step.node.heartbeats.stance is not Stance.ASKING:
            return step
        if sender == leader.node_id and leader < log.promised:
            step = _and_send(step, log.to(sender, Nack(leader, log.promised)))
        return _and_send(step, log.to(sender, Learn(log.chosen_below)))

    def _has_lost(self, member: str, nack: Nack, now: float) -> bool:
        """Whether a member refuses this leader, and has not followed it for two election timeouts.

        Such a member has promised a higher ballot that failed, perhaps its own. It cannot vote
        until there is an even higher one, and meanwhile the cluster tolerates one failure fewer.
        """
        heartbeats = self.heartbeats
        followed_until = dict(heartbeats.answers).get(member, NEVER)  # when its last reply expires
        is_refused = heartbeats.leads and nack.id == heartbeats.ballot
        has_stopped_following = now >= followed_until + heartbeats.timeout
        is_disk_responsive = now < heartbeats.persist_due
        return is_refused and has_stopped_following and is_disk_responsive

    def _lead_above(self, promised: ProposalID, now: float) -> LogStep[Self, C]:
        """As the leader, start a ballot above this promise, like a leadership transfer to itself.

        The node keeps reporting itself as the leader until the next round, so that no other node
        starts a ballot.
        """
        heartbeats = self.heartbeats
        reaction = heartbeats.challenge(now)
        followed = heartbeats.followed._replace(until=now + heartbeats.timing.interval)
        challenger = replace(reaction.heartbeats, followed=followed)
        reaction = reaction._replace(heartbeats=challenger)
        log = self.log.observe(promised).take_over_from(heartbeats.ballot)
        return replace(self, log=log)._apply_reaction(reaction)

    def _ignores(self, prepare: PrepareFrom, now: float) -> bool:
        """Whether a read lease forbids this Prepare, or it is late and a leader is alive."""
        if self.leases.forbid(prepare, now):
            return True
        old_leader = prepare.handed_over_by
        if old_leader != NO_PROPOSAL and old_leader == self.heartbeats.follows(now):
            return False  # our leader has asked for this ballot
        return self.heartbeats.ignores(prepare.id, now)

    def _tick(self, now: float) -> LogStep[Self, C]:
        """Handle timeouts, and retransmit what is unanswered."""
        heartbeats = self.heartbeats
        if self.log.may_lead or heartbeats.leads:
            state = self._without_silent_non_voters(now)
            step = state._apply_reaction(heartbeats.tick(now))
            upkeep = step.node.log.name_disks()
            upkeep = then(upkeep, upkeep.node.fill_gaps())
            step = then(step, step.node._apply_log_step(upkeep, now))
            return _and_send(step, step.node._confirm_requests())

        # A non-voting node does not ask to lead. It requests missed entries from all members.
        if now < heartbeats.deadline:
            return LogStep(self)
        held_back = heartbeats.hold_back(now + heartbeats.timeout, followed=NOBODY)
        state = replace(self, log=replace(self.log, learning=None))
        step = state._apply_reaction(Reaction(held_back))
        log = step.node.log
        teachers = {*log.voters, *self.contacts} - {self.node_id}
        learn_step = log.ask_to_learn(*sorted(teachers))
        state = replace(step.node, log=learn_step.node)
        return then(step, LogStep(state, learn_step.messages))

    def _transfer(self, node_id: str) -> LogStep[Self, C]:
        if not self.heartbeats.leads or node_id not in self.log.voters:
            raise MisuseError(
                f"cannot transfer leadership to {node_id}: only a leader can hand over, and only "
                "to a member"
            )
        if node_id == self.node_id:
            return LogStep(self)
        state = replace(self, leases=self.leases.give_up(self.log.ballot))
        request = TakeOver(self.log.ballot, self.log.chosen_below)
        return LogStep(state, self.log.to(node_id, request))

    def _take_over(self, request: TakeOver, now: float) -> LogStep[Self, C]:
        """Catch up, then start a ballot, because the leader transfers its leadership here.

        The old leader continues meanwhile. A lagging node cannot lead before it has caught up, and
        until then its ballot would prevent all others from leading.
        """
        if not self.log.may_lead or request.id != self.heartbeats.follows(now):
            return LogStep(self)
        if self.log.chosen_below < request.slot:
            learn_step = self.log.ask_to_learn(request.id.node_id)
            state = replace(self, log=learn_step.node, handover=request)
            return LogStep(state, learn_step.messages)
        state = replace(self, handover=None)
        reaction = self.heartbeats.take_over(now)
        if not reaction.challenge:  # the election does not call for a new ballot
            return LogStep(state)
        log = self.log.take_over_from(request.id)
        return replace(state, log=log)._apply_reaction(reaction)

    def _apply_log_step(self, step: LogStep[Log[C], C], now: float) -> LogStep[Self, C]:
        """Replace the log with its next state, and update the election state and reads."""
        log = step.node
        if log is self.log:
            return LogStep(self, step.messages, step.events)

        if _has_same_ballots_and_members(self.log, log):
            result = LogStep(replace(self, log=log), step.messages, step.events)
        else:
            result = LogStep(self, step.messages, step.events)
            result = then(result, self._update_election(log, now))

        # Waiting reads and a leadership transfer may have needed this step of the log.
        reads = result.node.reads
        if reads.is_open or reads.waiting:
            result = then(result, result.node._serve_reads(now))
        handover = result.node.handover
        if handover is not None:
            result = then(result, result.node._take_over(handover, now))
        return result

    def _update_election(self, after: Log[C], now: float) -> LogStep[Self, C]:
        """Update the election state after the log's ballot, promise or members have changed."""
        heartbeats = self.heartbeats
        if after.quorums is not heartbeats.quorums:
            heartbeats = _with_quorums(heartbeats, after.quorums, now)
        reaction = consequence(self.log, after, heartbeats, now)
        leases = self.leases
        if after.configurations is not self.log.configurations:
            leases = leases.of_members(after.voters)
            # End a pre-vote too: if this node won, members would follow it but give it no votes.
            if not after.is_member and reaction.heartbeats.stance is not Stance.FOLLOWING:
                reaction = reaction.heartbeats.end_ballot("it is no longer a member", now)
        return replace(self, log=after, leases=leases)._apply_reaction(reaction)

    def _apply_reaction(self, reaction: Reaction) -> LogStep[Self, C]:
        """Apply an election `Reaction`, and report any change of leader."""
        if reaction.heartbeats is self.heartbeats and reaction == Reaction(self.heartbeats):
            return LogStep(self)
        log, heartbeats, messages = carry_out(reaction, self.log)
        state = replace(self, log=log, heartbeats=heartbeats)
        events = changes(self.heartbeats, heartbeats, reaction.ended)
        step = LogStep(state, messages, events)
        if log.phase is not Phase.LEADING:
            step = then(step, state._refuse_waiting_requests())
        if heartbeats.followed.ballot != self.heartbeats.followed.ballot:
            step = then(step, step.node._forget_the_last_leader())
        return step

    def _refuse_waiting_requests(self) -> LogStep[Self, C]:
        """Refuse the waiting commands, changes and reads, because this node no longer leads."""
        if not (self.log.proposer.has_queue or self.reads.is_open or self.reads.waiting):
            return LogStep(self)
        dropped = self.log.drop_queue()
        reads, failed = self.reads.fail()
        own_failures = tuple(
            ReadFailed(reader.number, "this node no longer leads")
            for reader in failed
            if reader.node_id == self.node_id
        )
        state = replace(self, log=dropped.node, reads=reads)
        return LogStep(state, events=dropped.events + own_failures)

    def _forget_the_last_leader(self) -> LogStep[Self, C]:
        """Fail the reads sent to the previous leader, and drop its request to take over."""
        if not (self.asking or self.handover):
            return LogStep(self)
        failed = tuple(ReadFailed(number, "the leader has changed") for number, _ in self.asking)
        return LogStep(replace(self, asking=(), handover=None), events=failed)

    # Reads.

    def _read(self, number: int, now: float) -> LogStep[Self, C]:
        """Start a read: queue it as the leader, or send it to the leader as a follower."""
        if self.heartbeats.leads:
            if self.reads.is_full:
                return LogStep(self, events=(ReadFailed(number, "too many reads are waiting"),))
            return self._wait_to_read([Reader(self.node_id, number)], now)

        leader = self.heartbeats.follows(now)
        if leader == NO_PROPOSAL:
            return LogStep(self, events=(ReadFailed(number, "no leader is known"),))
        if len(self.asking) >= MAX_READS:
            return LogStep(self, events=(ReadFailed(number, "too many reads are waiting"),))
        deadline = now + TIMEOUTS_TO_READ * self.heartbeats.timeout
        state = replace(self, asking=(*self.asking, (number, deadline)))
        return LogStep(state, self.log.to(leader.node_id, AskToRead((number,))))

    def _ask_to_read_again(self, leader: str, now: float) -> LogStep[Self, C]:
        """Retry all unanswered reads in one message, and fail those that have expired."""
        reason = f"no answer within {TIMEOUTS_TO_READ} election timeouts"
        asking: list[tuple[int, float]] = []
        failed: list[ReadFailed] = []
        for number, deadline in self.asking:
            if now < deadline:
                asking.append((number, deadline))
            else:
                failed.append(ReadFailed(number, reason))

        numbers = tuple([number for number, _ in asking])
        messages = self.log.to(leader, AskToRead(numbers)) if numbers else ()
        return LogStep(replace(self, asking=tuple(asking)), messages, tuple(failed))

    def _wait_to_read(self, readers: list[Reader], now: float) -> LogStep[Self, C]:
        """Queue as many reads as fit. Followers retry the others."""
        if not self.heartbeats.leads:
            return LogStep(self)
        state = replace(self, reads=self.reads.wait(*readers))
        return state._serve_reads(now)

    def _serve_reads(self, now: float) -> LogStep[Self, C]:
        """Serve the waiting reads under a read lease, or start a round to confirm them.

        The leader must know everything that was accepted. Otherwise it could miss slots with
        acknowledged entries.
        """
        log = self.log
        reads = self.reads
        if not reads.waiting and not reads.is_open:
            return LogStep(self)
        configuration_steps = log.configurations.steps
        quorums = tuple([configuration.quorums for _, configuration in configuration_steps])
        if reads.is_open and reads.quorums != quorums:  # the members have changed
            reads = reads.begin_again()
        # Without read leases, waiting reads need a new round, and only one may be open at a time.
        if reads.is_open and self.leases.terms is None:
            return LogStep(self)
        if not reads.waiting or not log.knows_what_was_accepted:
            return LogStep(self)

        read_slot = max(log.slots.end, log.chosen_below)
        configurations = (configuration for _, configuration in configuration_steps)
        if self.leases.holds(log.ballot, configurations, now):
            reads, readers = reads.release()
            return replace(self, reads=reads)._answer_readers(readers, read_slot)
        if reads.is_open:
            return LogStep(self)

        # Start a round. The leader confirms its own round without a message.
        reads = reads.begin(quorums, read_slot)
        leases = self.leases.ask(log.ballot, now)
        state = replace(self, reads=reads, leases=leases)
        state, own_answer = state._confirmation(Confirm(log.ballot, reads.last_round), now)
        step = LogStep(state, state._confirm_requests())
        if own_answer is None:
            return step
        return then(step, state._receive_confirmed(self.node_id, own_answer, now))

    def _confirm_requests(self) -> tuple[Envelope[LogMessage[C]], ...]:
        """Ask the other members to confirm the current round."""
        if not self.reads.is_open:
            return ()
        return self.log.to_others(Confirm(self.log.ballot, self.reads.last_round))

    def _receive_confirm(self, leader: str, confirm: Confirm, now: float) -> LogStep[Self, C]:
        """Reply to a leader that asks whether it still leads."""
        state, answer = self._confirmation(confirm, now)
        if answer is None:
            return LogStep(state)
        return LogStep(state, self.log.to(leader, answer))

    def _confirmation(self, confirm: Confirm, now: float) -> tuple[Self, Confirmed | None]:
        """Confirm a leader's round, unless a higher ballot is promised. May grant a read lease."""
        if self.log.promised > confirm.id:
            return self, None
        leases, seconds = self.leases.grant(confirm.id, now)
        state = self if leases is self.leases else replace(self, leases=leases)
        return state, Confirmed(confirm.id, confirm.round, seconds)

    def _receive_confirmed(self, sender: str, answer: Confirmed, now: float) -> LogStep[Self, C]:
        """Count a confirmation of the current round, and answer its reads once it has a quorum."""
        if answer.id != self.log.ballot or answer.round != self.reads.last_round:
            return LogStep(self)
        slot = self.reads.slot
        reads, confirmed = self.reads.confirm(sender, answer.round)
        leases = self.leases
        if sender in self.log.voters:
            leases = leases.granted(sender, answer.id, answer.lease)
        state = replace(self, reads=reads, leases=leases)
        return then(state._answer_readers(confirmed, slot), state._serve_reads(now))

    def _answer_readers(self, readers: Iterable[Reader], slot: int) -> LogStep[Self, C]:
        """Send each reader the slot that it must reach before it reads."""
        events: list[LogEvent[C]] = []
        others: dict[str, list[int]] = {}
        for reader in readers:
            if reader.node_id == self.node_id:
                events.append(ReadReady(reader.number, slot))
            else:
                others.setdefault(reader.node_id, []).append(reader.number)
        messages: tuple[Envelope[LogMessage[C]], ...] = ()
        for node_id, numbers in others.items():
            messages += self.log.to(node_id, ReadFrom(tuple(numbers), slot))
        return LogStep(self, messages, tuple(events))

    def _receive_read_from(self, numbers: tuple[int, ...], slot: int) -> LogStep[Self, C]:
        """Report this follower's reads that the leader has confirmed."""
        answered = frozenset(numbers)
        ready = [ReadReady(number, slot) for number, _ in self.asking if number in answered]
        if not ready:
            return LogStep(self)
        asking = [(number, deadline) for number, deadline in self.asking if number not in answered]
        return LogStep(replace(self, asking=tuple(asking)), events=tuple(ready))


class LogMachine[C: Hashable](Machine[Any, LogState[C], Any]):
    """`paxos.machine.Machine` with the types of a log."""

    if TYPE_CHECKING:

        def receive(self, input: LogInput[C], now: float) -> None:  # type: ignore[override]  # a log's inputs
            """Handle one input at the instant `now` (seconds, monotonic)."""


def _has_same_ballots_and_members[C: Hashable](before: Log[C], after: Log[C]) -> bool:
    """Whether a step has left the ballot, the promise and the members unchanged."""
    return (
        after.slots.blank is before.slots.blank
        and after.proposer.leads is before.proposer.leads
        and after.slots.configurations is before.slots.configurations
    )


def _with_quorums(heartbeats: Heartbeats, quorums: Quorums, now: float) -> Heartbeats:
    """Replace the members. Each new one gets one election timeout to follow this leader."""
    answers: dict[str, float] = {}
    if heartbeats.leads:
        known = dict(heartbeats.answers)
        for member in quorums.members:
            answers[member] = known.get(member, now + heartbeats.timeout)
    return replace(heartbeats, quorums=quorums).count(answers)


def _and_send[S, C: Hashable](
    step: LogStep[S, C], messages: tuple[Envelope[LogMessage[C]], ...]
) -> LogStep[S, C]:
    return replace(step, messages=step.messages + messages) if messages else step

# ruff: noqa: D102 - `NodeModel` says what its methods return
"""The explorer's model of a log's nodes. `model` has the base class.

Disks store records, so a crash may keep any prefix of the records being written.
"""

from typing import Any

from msgspec.structs import replace

from paxos.errors import MisuseError
from paxos.log.entries import NO_OP, Entry
from paxos.log.events import (
    Append,
    ChangeMembers,
    EntriesWanted,
    EntryChosen,
    LogEvent,
    MembersChanged,
    Removed,
)
from paxos.log.log import Log
from paxos.log.messages import (
    EVERY_LATER_SLOT,
    AcceptedIn,
    AcceptIn,
    ChosenBelow,
    Decisions,
    Learn,
    LogMessage,
    PromiseFrom,
    SavedBelow,
)
from paxos.log.slots import LogState, Promises, Record
from paxos.machine import Machine, Tick
from paxos.messages import (
    NO_PROPOSAL,
    NOTHING_ACCEPTED,
    NOTHING_CHOSEN,
    Envelope,
    EnvelopeRefused,
    Nack,
    Proposal,
    ProposalID,
    Stopped,
)
from paxos.node import Node, Phase
from paxos.proof.rules.mutants import log_without
from paxos.proof.scenario.abstract_time import NOW
from paxos.proof.scenario.commands import Crash
from paxos.proof.scenario.invariants import IN_ORDER
from paxos.proof.verify.log_bare import AskNode, BareLog, BeginBallot, CrashTorn, LogDisk
from paxos.proof.verify.log_bounds import LogBounds, configuration, identity_of
from paxos.proof.verify.log_invariants import BELIEVED, OF_A_LOG, LearnedIn, LogRulebook
from paxos.proof.verify.model import (
    Action,
    AnyEnvelope,
    Down,
    Effect,
    Local,
    ModelStep,
    NodeModel,
    Running,
    Sending,
    State,
    in_order,
    stopped,
)
from paxos.proof.verify.verdicts import DECIDES, Judgement, Violation

SOMETIMES = {
    "hole": "A new leader fills a hole with a no-op.",
    "two-in-flight": "A leader proposes in a slot while the one before it is open.",
    "page-split": "A promise takes more than one page.",
    "taught": "A node learns chosen entries from another node's log.",
    "from-disk": "A node learns slots that the other node has only on its disk.",
    "persist-lost": "A crash loses the write in progress.",
    "persist-torn": "A crash keeps a part of the write in progress.",
    "group-commit": "An input is handled while a persist is in progress.",
    "vote-kept": "A node restarts with a vote on its disk.",
    "changed": "A membership change is chosen.",
    "newcomer": "A node that was not a member at first votes.",
    "released": "A removed member learns that it is no longer needed.",
}
"""The coverage conditions that a search should reach, in addition to those of the invariants."""

SHOWN_BY: dict[type, str] = {
    MembersChanged: "changed",
    EntriesWanted: "from-disk",
    Removed: "released",
}
"""Maps event types to the coverage conditions that they satisfy."""


ALWAYS_WHEN_QUIET = (
    "Once the cluster is quiet, the proposer of the highest ballot leads, and all its proposals "
    "are chosen, with no hole left, unless it crashed or a node is down."
)


class LogModel(NodeModel):
    """The model of a log's nodes."""

    bounds: LogBounds
    machine = Machine
    checks_replies = True  # `ChosenBelow` also makes a claim about the proposals of a ballot

    def __init__(self, bounds: LogBounds) -> None:
        self.bounds = bounds
        self.rules = LogRulebook(bounds)
        self.steps_wait = bounds.steps_wait
        self._is_last_number_known = bounds.number == 1 or bounds.ballots <= 2

        # Members that only vote are interchangeable, provided that the membership never changes.
        apart = (*bounds.proposers, *(bounds.crashing or ()), *(bounds.taught or ()))
        voters = tuple(member for member in bounds.members if member not in apart)
        self.alike = voters if len(voters) > 1 and not bounds.changes else ()

        self.sometimes = self._situations()
        self.always = {it.id: it.always for it in (*OF_A_LOG, IN_ORDER, BELIEVED)}
        if not bounds.changes or bounds.again:  # a ballot reaches new members only by resending
            self.always[DECIDES] = ALWAYS_WHEN_QUIET

    def _situations(self) -> dict[str, str]:
        """Return the descriptions of the coverage conditions that these bounds allow, by ID.

        A coverage condition is a situation that a search should reach at least once. `SOMETIMES`
        and the invariants in `OF_A_LOG` describe the IDs below.
        """
        bounds = self.bounds
        has_learners = bool(self.bounds.who_is_taught)  # nodes that receive decisions from others
        initial_members = set(bounds.members)
        memberships = [set(members) for members in bounds.changes]  # may be requested
        has_one_ballot = bounds.ballots < 2
        is_one_slot_at_a_time = min(bounds.slots, bounds.window) < 2
        impossible = {
            "agreement": has_one_ballot,
            "promise-kept": has_one_ballot,
            "promise-tells-all": has_one_ballot,
            "promises-allow-it": has_one_ballot or is_one_slot_at_a_time,
            "validity": has_one_ballot or is_one_slot_at_a_time,
            "hole": has_one_ballot or is_one_slot_at_a_time,
            "chosen-below-is-chosen": not has_learners,
            "taught": not has_learners,
            "from-disk": not has_learners,
            "persist-lost": not bounds.crashes,
            "persist-torn": not bounds.crashes,
            "group-commit": not bounds.crashes,
            "within-the-window": bounds.slots <= bounds.window,
            "two-in-flight": is_one_slot_at_a_time,
            "page-split": bounds.page >= bounds.slots or has_one_ballot,
            "vote-kept": not (bounds.crashes and bounds.restarts),
            "changed": not memberships,
            "newcomer": all(members <= initial_members for members in memberships),
            "released": set(bounds.removable).isdisjoint(bounds.who_is_taught),
        }
        descriptions = {invariant.id: invariant.sometimes for invariant in OF_A_LOG} | SOMETIMES
        return {id: sentence for id, sentence in descriptions.items() if not impossible.get(id)}

    def choices(self, node_id: str, local: Running) -> list[Action]:
        """Return what a node may be asked to do: resend, begin a ballot, append or reconfigure."""
        bounds = self.bounds
        log = log_of(local)
        is_waiting_to_join = node_id in bounds.newcomers and not log.is_member
        allows_resending = bounds.again
        may_resend = allows_resending and log.phase is not Phase.IDLE
        actions: list[Action] = []
        if is_waiting_to_join or may_resend:
            # On a tick, a nonmember asks for the entries that it missed, and a proposer resends.
            actions.append(AskNode(node_id, Tick()))
        allows_one_ballot_each = bounds.once
        has_had_its_ballot = allows_one_ballot_each and log.ballot != NO_PROPOSAL
        if node_id in bounds.proposers and not has_had_its_ballot:
            actions.append(AskNode(node_id, BeginBallot()))
        if not log.leads:
            return actions
        proposer = log.proposer
        queued = len(proposer.queue) + len(proposer.changes)
        next_free_slot = max(proposer.next_slot, log.slots.end) + queued
        commands = bounds.commands(node_id)  # one for each slot, or none
        if commands and next_free_slot < bounds.slots:
            actions.append(AskNode(node_id, Append((commands[next_free_slot],))))
        # A membership change takes effect one window later, which must be within the bounds.
        if next_free_slot + bounds.window <= bounds.slots:
            for members in bounds.changes:
                wanted = configuration(members)
                if wanted != log.configurations.newest and wanted not in proposer.changes:
                    actions.append(AskNode(node_id, ChangeMembers(wanted)))
        return actions

    def duties(self, node_id: str, local: Running) -> list[Action]:
        """Return the completion of a pending persist, but only if `every_step` is set.

        Otherwise a persist either completes immediately or is interrupted by a crash. That loses no
        behavior: the messages that it releases may still arrive late, and with batches of one
        command, a log does not depend on the disk's speed.
        """
        return super().duties(node_id, local) if self.bounds.every_step else []

    def crashes(self, node_id: str, local: Running) -> list[Action]:
        """Return the possible crashes: the disk keeps any proper prefix of the pending records.

        Keeping all of them is the same as completing the persist first.
        """
        parts = range(len(local.writing or (None,)))
        is_free = node_id in self.bounds.who_may_crash
        return [CrashTorn(node_id, kept) for kept in parts] if is_free else []

    def crashed(self, local: Running, action: Crash | CrashTorn) -> Effect:
        if local.writing is None or not isinstance(action, CrashTorn):
            return Effect(Down(local.disk))
        disk = local.disk.with_records(local.writing[: action.records])
        return Effect(Down(disk), reached=("persist-torn" if action.records else "persist-lost",))

    def started(self, node_id: str, durable: LogDisk | None = None) -> Effect:
        """Start the node. Every entry that its disk marks as chosen counts as learned.

        `durable` is the disk that the node restarts from, or None for its first start.
        """
        bounds = self.bounds
        disk = durable or LogDisk()
        facts = list[Any]()
        for slot, vote in enumerate(disk.chosen):
            if vote is NOTHING_ACCEPTED:
                sentence = f"{node_id} starts with slot {slot} marked as chosen, but empty"
                violation = Violation(IN_ORDER.id, sentence)
                return Effect(Down(disk), wrong=(violation,))
            facts.append(LearnedIn(node_id, slot, vote))
        state = disk.state(bounds.initial, bounds.window)
        log_class = bounds.rules.breakage.part(Log[str])
        log = log_class.recover(identity_of(node_id), state, bounds.limits)
        # If the search tests a mutant, `log_without` returns a log that breaks the mutant's rule.
        node = self.node_with(log_without(bounds.rules.breakage, log))
        machine = self.machine(node, NOW)
        effect = self.start(node_id, machine, disk)
        reached = ("vote-kept",) if disk.votes else ()  # a coverage condition
        return effect._replace(reached=reached, facts=(*facts, *effect.facts))

    def node_with(self, log: Log[str]) -> BareLog:
        """Return the node that runs this log, which has just been recovered."""
        return BareLog(log)

    def speeds(self, node_id: str, *, can_crash: bool) -> tuple[bool, ...]:
        """Return the cases to explore: a persist completes (True), or a crash interrupts it."""
        if self.bounds.every_step:
            return super().speeds(node_id, can_crash=can_crash)
        return (True, False) if can_crash and node_id in self.bounds.who_may_crash else (True,)

    def is_unnoticed(self, before: Local, effect: Effect, judgement: Judgement | None) -> bool:
        """Whether an action that sends nothing and counts toward no bound may be deferred.

        With `steps_wait`, any such action may, unless it is a violation: it affects only its own
        node, and commutes with the actions of other nodes. If it reports something to the
        application, that is checked in every state in which the action is possible.
        """
        if isinstance(effect.local, Running) and _withholds_a_command(log_of(effect.local)):
            return False  # the check of progress must see this state
        if not self.bounds.steps_wait:
            return super().is_unnoticed(before, effect, judgement)
        return (judgement is None or judgement.wrong is None) and not effect.wrong

    def written(self, saved: LogState[str], durable: LogState[str]) -> tuple[Record[str], ...]:
        return self.bounds.rules.records(saved, durable)

    def on_disk(self, disk: LogDisk, writing: tuple[Record[str], ...]) -> LogDisk:
        return disk.with_records(writing)

    def ballot_of(self, local: Running) -> ProposalID:
        return log_of(local).ballot

    def is_delivered(self, envelope: AnyEnvelope) -> bool:
        """Whether the bounds allow delivering this message. New members may always catch up."""
        bounds = self.bounds
        sender = envelope.sender.node_id
        match envelope.message:
            case Nack():
                return bounds.refusals
            case Learn():
                return sender in bounds.who_is_taught or sender in bounds.newcomers
            case ChosenBelow() | Decisions() | SavedBelow():
                return envelope.recipient in bounds.who_is_taught
            case _:
                return True

    def normalised(self, snapshot: State) -> State:
        """Return the state without details that do not affect the exploration.

        A message may arrive any number of times, and a heartbeat lets a node ask again at any time,
        so pending requests are dropped. The IDs that a node has seen are dropped if its next ballot
        is higher anyway, or if there is none. Once a leader has enough promises, it does not matter
        which members made them.
        """
        log = snapshot.node.log
        proposer = log.proposer
        slots = log.slots
        if proposer.resent_below:  # forget which proposals are due to be resent
            proposer = replace(proposer, resent_below=0)
        # With at most two ballots in total, or one per proposer, the IDs that the node has seen
        # cannot affect its next ballot. `slots.nodes` has a single-decree node for each slot in
        # memory, and `slots.blank` is the one for all slots that are still unused.
        if self._is_last_number_known:
            seen = max(log.ballot, log.promised)
            nodes = tuple(_with_highest_seen(node, seen) for node in slots.nodes)
            blank = _with_highest_seen(slots.blank, seen)
            slots = replace(slots, blank=blank, nodes=nodes)
        if self._is_promised_enough(log):
            # Pretend that every voter has promised all slots, from 0 on.
            all_promises = Promises(tuple((name, 0, EVERY_LATER_SLOT) for name in slots.voters))
            slots = replace(slots, promises=all_promises)
        # `learning` is the pending request for missed entries.
        log = replace(log, proposer=proposer, slots=slots, learning=None)
        node = replace(snapshot.node, log=log)
        return snapshot._replace(node=node, waiting=in_order(snapshot.waiting))

    def _is_promised_enough(self, log: Log[str]) -> bool:
        """Whether a leader needs no more promises (compare `Log._is_promised_enough`)."""
        bounds = self.bounds
        if not bounds.steps_wait or bounds.changes or bounds.again:
            return False
        is_ready = log.leads and log.slots.blank.phase is Phase.LEADING
        return is_ready and log.slots.promises.holds_for_all_from(log.chosen_below)

    def observed(self, step: ModelStep) -> Effect:
        """Return the effect of a step, with its coverage conditions and the facts to check."""
        log_before = log_of(step.before)
        log = step.node.log
        disk = step.after.disk
        events: list[LogEvent[str]] = step.events
        sent = list(step.sent)
        facts = _learned(log_before, log, events)
        # Collect the coverage conditions that this step satisfies.
        reached = [SHOWN_BY[type(event)] for event in events if type(event) in SHOWN_BY]
        if any(fact.proposal.id.node_id != log.node_id for fact in facts):
            reached.append("taught")  # it learned an entry that another node proposed
        violations = list[Violation]()
        # The node must report each newly chosen slot to its application, in order.
        reported_below = log_before.chosen_below
        for event in events:
            match event:
                case EntryChosen():
                    violations += _out_of_order(log, reported_below, event)
                    reported_below = event.slot + 1
                case EntriesWanted() if reply := disk.decisions(event.slot, self.bounds.page):
                    # Reply from the disk, as a server does if the slots are no longer in memory.
                    sent.append(Sending(Envelope(log.identity, event.recipient, reply), disk))
                case Stopped():
                    violations.append(stopped(log.node_id, event))
                case EnvelopeRefused(sender, reason):
                    raise MisuseError(f"{log.node_id} refuses {sender}: {reason}")
                case _:
                    pass
        if reported_below < log.chosen_below and not violations:
            sentence = f"{log.node_id} is at slot {log.chosen_below}, but reported {reported_below}"
            violations.append(Violation(IN_ORDER.id, sentence))
        for envelope, disk_when_sent in sent:
            violations += _unlearned_claims(log, disk_when_sent, envelope)
            reached += self._shown_by(log, envelope.message)
        return Effect(step.after, tuple(sent), facts, tuple(reached), tuple(violations))

    def _shown_by(self, log: Log[str], message: LogMessage[str]) -> list[str]:
        match message:
            case Nack():
                return ["promise-kept"]
            case AcceptIn(slot, proposal):
                shown = ["hole"] if proposal.value == NO_OP else []
                return shown + (["two-in-flight"] if slot > log.chosen_below else [])
            case PromiseFrom() if message.end < EVERY_LATER_SLOT:
                return ["page-split"]
            case AcceptedIn() if log.node_id in self.bounds.newcomers:
                return ["newcomer"]
            case _:
                return []

    # Progress.

    def undecided(self, nodes: list[Local]) -> str | None:
        """Describe the violation if the highest ballot is stuck in this quiescent state.

        The proposer of that ballot must lead, and must know a decision for each slot up to its last
        one. Return None if it does, or if the bounds or a fault explain why it cannot.
        `nodes` has the state of each node.
        """
        bounds = self.bounds
        up = [local for local in nodes if isinstance(local, Running)]
        working = [
            local for local in up if local.writing is None and local.snapshot.stopped is None
        ]
        logs = [log_of(local) for local in working]
        checked_invariants = self.always
        if DECIDES not in checked_invariants:
            return None  # these bounds do not guarantee progress
        if len(logs) < len(nodes):
            return None  # a node is down, has stopped, or waits for its disk forever
        ballot_owner = max(logs, key=lambda log: log.ballot)
        if ballot_owner.ballot == NO_PROPOSAL or ballot_owner.phase is Phase.IDLE:
            return None  # no ballot is in progress
        # The search delivers decisions only to these nodes. The others must count votes.
        decision_recipients = bounds.who_is_taught
        last_decided_slot = max(_last_known_slot(log) for log in logs if log.is_member)
        is_owner_behind = last_decided_slot >= ballot_owner.chosen_below
        if is_owner_behind and ballot_owner.node_id not in decision_recipients:
            return None  # a member would reply with the decision, which is not delivered
        for log in logs:
            # A node votes only in the `reach` slots from the start of its window.
            voting_end = log.slots.window_start + log.slots.limits.reach
            can_catch_up = log.node_id in decision_recipients
            if log.is_member and not can_catch_up and ballot_owner.slots.end > voting_end:
                return None  # that member is too far behind to vote
        prefix = f"no ballot exceeds {ballot_owner.ballot}, but "
        if not ballot_owner.leads:
            return f"{prefix}{ballot_owner.node_id} does not lead"
        due_below = _due_below(ballot_owner)
        self.was_decision_due |= due_below > 0
        for slot in range(ballot_owner.chosen_below, due_below):
            if ballot_owner.slots.at(slot).learner.chosen is NOTHING_CHOSEN:
                return f"{prefix}{ballot_owner.node_id} knows no decision in slot {slot}"
        return None


def log_of(local: Running) -> Log[str]:
    """Return the log of a running node."""
    log: Log[str] = local.snapshot.node.log
    return log


def _due_below(leader: Log[str]) -> int:
    """Return the slot below which a leader must get everything chosen."""
    next_slot = leader.proposer.next_slot
    if leader.slots.at(next_slot).proposer.phase is not Phase.LEADING:
        return next_slot  # no quorum of that slot's members has promised
    if leader.proposer.queue:
        next_slot += 1
    return max(next_slot, leader.slots.end)


def _withholds_a_command(log: Log[str]) -> bool:
    """Whether a leader has not proposed a command, although it has nothing to wait for."""
    if not log.leads or not log.proposer.queue:
        return False
    return log.slots.window_start == log.proposer.next_slot < _due_below(log)


def _learned(
    before: Log[str], after: Log[str], events: list[LogEvent[str]]
) -> tuple[LearnedIn, ...]:
    """Return the decisions that a step has learned or reported, by slot."""
    known = _known(before)
    new = {slot: chosen for slot, chosen in _known(after).items() if known.get(slot) != chosen}
    for event in events:
        if isinstance(event, EntryChosen):
            new[event.slot] = event.proposal
    return tuple(LearnedIn(after.node_id, slot, new[slot]) for slot in sorted(new))


def _last_known_slot(log: Log[str]) -> int:
    return max([log.chosen_below - 1, *_known(log)])


def _known(log: Log[str]) -> dict[int, Proposal[Entry[str]]]:
    """Return the chosen entries that a log remembers, by slot."""
    nodes = enumerate(log.slots.nodes, log.slots.first)
    return {at: known for at, node in nodes if (known := node.learner.chosen) is not NOTHING_CHOSEN}


def _out_of_order(log: Log[str], next_slot: int, event: EntryChosen[str]) -> list[Violation]:
    slot = event.slot
    proposal = event.proposal
    if slot != next_slot:
        sentence = f"{log.node_id} reports slot {slot}, but slot {next_slot} is next"
        return [Violation(IN_ORDER.id, sentence)]
    if _known(log).get(slot, proposal) != proposal:
        sentence = f"{log.node_id} reports the wrong entry for slot {slot} to its application"
        return [Violation(BELIEVED.id, sentence)]
    return []


def _unlearned_claims(log: Log[str], disk: LogDisk, envelope: AnyEnvelope) -> list[Violation]:
    """Return a violation if a message claims a decision that its sender has not learned."""
    message: Any = envelope.message
    match message:
        case ChosenBelow(_, slot) | SavedBelow(slot) if slot > log.chosen_below:
            return [Violation(BELIEVED.id, f"{log.node_id} reports unlearned slots below {slot}")]
        case Decisions(slot, proposals):
            known = dict(enumerate(disk.chosen)) | _known(log)
            if any(known.get(at) != proposal for at, proposal in enumerate(proposals, slot)):
                return [Violation(BELIEVED.id, f"{log.node_id} sends unlearned entries: {message}")]
        case _:
            pass
    return []


def _with_highest_seen(node: Node[Entry[str]], seen: ProposalID) -> Node[Entry[str]]:
    if node.proposer.highest_seen == seen:
        return node
    return replace(node, proposer=replace(node.proposer, highest_seen=seen))

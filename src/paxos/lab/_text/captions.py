"""One sentence for each step, made from its facts: messages, saved states and decisions.

A sentence claims only what these facts show. A test compares each one with the run, in all shipped
scenarios.
"""

import re
from ast import literal_eval
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, NamedTuple, Protocol

from paxos.errors import ConflictError
from paxos.lab._model.letter import Letter
from paxos.lab._model.tally import Choice, VoteCount, enough, missing
from paxos.messages import (
    NOTHING_ACCEPTED,
    Accept,
    Accepted,
    Chosen,
    Envelope,
    EnvelopeRefused,
    Heartbeat,
    HeartbeatAnswer,
    LeadershipAcquired,
    LeadershipLost,
    Message,
    Nack,
    Prepare,
    Promise,
    Proposal,
    ProposalID,
    Request,
    Stopped,
    ValueChosen,
)
from paxos.node import DurableState, Phase
from paxos.proof.scenario import commands
from paxos.proof.scenario.commands import Link
from paxos.proof.scenario.diagram.chart import ballot_of
from paxos.proof.scenario.invariants import DURABLE_FIRST, INVARIANTS, NO_CONFLICT
from paxos.proof.scenario.trace import (
    Arrived,
    Broke,
    Commanded,
    Left,
    Question,
    Restarted,
    SaveBegan,
    StayedDown,
    Told,
    TraceEvent,
)
from paxos.proof.sim.claims import OF_A_LOG

DETAIL = 1
NOTABLE = 2
DECISIVE = 3
"""The ranks of a caption, by importance. A detail may share its beat with other steps."""


class Caption(NamedTuple):
    """A sentence about a step."""

    text: str
    rank: int = 0
    """0: invisible. 1: `DETAIL`. 2: `NOTABLE`, which is worth its own beat. 3: `DECISIVE`."""

    mark: str = ""
    """The label for the step's dot in the picture."""


class RunSoFar(Protocol):
    """What captions read from a `Recording`."""

    cluster: Any
    is_explored: bool
    tally: VoteCount
    letters: list[Letter]
    has_leader: dict[str, bool]
    unanswered: dict[Question[Any], bool]

    @property
    def has_time(self) -> bool:
        """Whether its nodes have timers."""
        ...

    @property
    def own_code(self) -> str:
        """The name of the user's classes that the nodes run, or an empty string."""
        ...


@dataclass(frozen=True)
class StepFacts:
    """One step, with the nodes before and after it."""

    run: RunSoFar
    """The run before this step. Only its votes are counted already."""

    happenings: Sequence[TraceEvent]
    before: Mapping[str, Any]
    after: Mapping[str, Any]
    chosen: Choice | None = None
    """The value that became chosen in this step, if any."""

    broke: Broke | None = None
    """An invariant that this step is the first to violate."""

    is_repeat: bool = False
    """Whether the step retransmits a message."""

    @cached_property
    def command(self) -> Any:
        """The command of the step."""
        first = self.happenings[0]
        return first.command if isinstance(first, Commanded) else None

    @cached_property
    def node_id(self) -> str:
        """The node that takes the step, if any."""
        if isinstance(self.command, commands.Deliver):
            return self.command.envelope.recipient
        return getattr(self.command, "node_id", "")

    @cached_property
    def left(self) -> list[Envelope[Any]]:
        """The envelopes that the node sent."""
        return [event.envelope for event in self.happenings if isinstance(event, Left)]

    @cached_property
    def is_over(self) -> bool:
        """Whether a message changes nothing, because all running nodes know the decision."""
        known = {view.knows and view.knows.value for view in self.before.values() if view.is_up}
        is_idle = isinstance(self.command, commands.Deliver) and self.before == self.after
        return is_idle and len(known) == 1 and None not in known

    def first(self, kind: type[Any]) -> Any:
        """Return the first message or event of this kind, or None."""
        events = [e.event for e in self.happenings if isinstance(e, Told)]
        everything = (*(envelope.message for envelope in self.left), *events, *self.happenings)
        return next((e for e in everything if isinstance(e, kind)), None)


def caption(facts: StepFacts) -> Caption:
    """Return the caption of a step. A decision takes precedence over its cause."""
    if facts.chosen is not None:
        return _chosen(facts, facts.chosen)
    if facts.broke is not None:  # the step violates an invariant
        text = _false_belief(facts, facts.broke) or text_of_broken(facts.broke)
        mark = VIOLATION_MARKS.get(facts.broke.invariant, "breaks a rule")
        return Caption(text, DECISIVE, mark=mark)
    for event in facts.happenings[1:]:  # the first one is the step's own command
        if isinstance(event, Commanded):
            return Caption(
                f"In the middle of this step: {event.command}.", DECISIVE, mark="interrupted"
            )
    event_or_request = _caption_of_event(facts) or _asks(facts)
    if event_or_request is not None:
        return event_or_request
    arrives_after_decision = facts.is_over
    if arrives_after_decision and facts.first(EnvelopeRefused) is None:
        are_all_up = all(view.is_up for view in facts.after.values())
        who = "All nodes" if are_all_up else "All running nodes"
        value = facts.after[facts.node_id].knows.value
        return Caption(
            f"{who} know that {value} is chosen. What still arrives changes nothing.", DETAIL
        )
    if isinstance(facts.command, commands.Deliver):
        return _caption_of_delivery(facts, facts.command.envelope)
    return caption_of_fault(facts)


def _false_belief(facts: StepFacts, broke: Broke) -> str:
    """Describe nodes that disagree although this step has completed no quorum of votes."""
    believers = {view.knows.value: name for name, view in facts.after.items() if view.knows}
    if broke.invariant != "agreement" or len(believers) < 2:
        return ""
    (one, first), (other, second), *_ = believers.items()
    return f"{first} believes that {one} is chosen, but {second} believes that {other} is!"


def text_of_broken(broke: Broke, *, is_log: bool = False) -> str:
    """Describe a violation. If its details quote raw bytes, state the invariant instead."""
    if is_log:
        # The checker also says "chosen" of what a node only believes.
        if found := re.fullmatch(rf"in (slot \d+), {_TWO_CHOICES}", broke.sentence):
            slot, one, other = found.groups()
            return f"Violated: in {slot}, the nodes have decided on both {one} and {other}."
        is_readable = not re.search(r"\bb['\"]", broke.sentence)
        general = None if is_readable else ALWAYS.get(broke.invariant)
        return f"Violated: {general or f'{broke.sentence}.'}"
    if broke.invariant == NO_CONFLICT.id:
        return f"{broke.sentence.split()[0]} halts: {TWO_VALUES}."
    if broke.invariant == DURABLE_FIRST.id:
        node_id, verb, *_ = broke.sentence.split()
        return f"{node_id} sent its {SAID[verb]} before saving it."
    # The checker quotes values as Python does, with escapes.
    sentence = _LITERAL.sub(lambda found: f"'{literal_eval(found[0])}'", broke.sentence)
    if found := re.fullmatch(_TWO_CHOICES, sentence):
        return f"The nodes have decided on both {found[1]} and {found[2]}."
    if found := re.fullmatch(r"'(.*)' and '(.*)' are proposed under one ID, (.+)", sentence):
        return f"Ballot {found[3]} now proposes both {found[1]} and {found[2]}."
    return f"{sentence[:1].upper()}{sentence[1:]}."


_TWO_CHOICES = r"'(.*)' is chosen under \S+, and '(.*)' under \S+"
_ESCAPE = r"""\\(?:[\\'nrt]|x[0-9a-f]{2}|u[0-9a-f]{4})"""
_LITERAL = re.compile(rf"""(?<!\w)(?:'(?:[^'\\\n]|{_ESCAPE})*'|"(?:[^"\\\n]|{_ESCAPE})*")""")
"""A string as `repr` writes it."""


VIOLATION_MARKS = {DURABLE_FIRST.id: "unsaved", NO_CONFLICT.id: "halts"}
"""Labels for violations that only precede or follow the harmful step."""

TWO_VALUES = "it saw two different values where only one is possible"
SAID = {"prepares": "ballot", "promises": "promise", "votes": "vote"}
"""What must be saved before it is sent, by the verb in the checker's message."""

ALWAYS = {invariant.id: invariant.always for invariant in (NO_CONFLICT, *INVARIANTS, *OF_A_LOG)}


def _caption_of_event(facts: StepFacts) -> Caption | None:
    """Describe an event that a node reports to its application."""
    for happening in facts.happenings:
        match happening:
            case Told(node, Stopped(error)):
                return Caption(f"{node} halts: {_clause(error)}.", DECISIVE, mark="stops")
            case Told(node, ValueChosen(chosen)):
                is_known_elsewhere = any(
                    view.knows for name, view in facts.before.items() if name != node
                )
                suffix = ", too" if is_known_elsewhere else ""
                if facts.first(Chosen):  # the node sends a Chosen message in this step
                    suffix = ", and tells the others"
                return Caption(
                    f"Now {node} knows that {chosen.value} is chosen{suffix}.",
                    DECISIVE,
                    mark="knows",
                )
            # If the new leader also sends an Accept, the caption describes that instead.
            case Told(node, LeadershipAcquired(id)) if facts.first(Accept) is None:
                return Caption(f"{node} leads with ballot {id}.", NOTABLE, mark="leads")
            case Told(node, LeadershipLost(_, reason)):
                return Caption(f"{node} no longer leads: {reason}.", DECISIVE, mark="resigns")
            case _:
                pass
    return None


def _asks(facts: StepFacts) -> Caption | None:
    """Describe the Prepare or Accept that a proposer sends in this step, or return None."""
    node = facts.node_id
    accept = facts.first(Accept)
    prepare = facts.first(Prepare)
    if not accept and not prepare:
        return None
    if facts.is_repeat:
        if accept:
            text = f"{node} asks again for votes for {accept.proposal.value}."
        else:
            text = f"{node} asks again: may I begin ballot {prepare.id}?"
        if facts.run.has_time:  # with timers, a retransmission is routine
            return Caption(text, DETAIL)
        return Caption(text, NOTABLE, mark="asks again")
    if accept:
        return _asks_for_votes(facts, accept.proposal.value)
    subject = node
    if isinstance(facts.command, commands.ProposeValue):
        subject = f"{node} wants {facts.after[node].wants}. So it"
    elif facts.run.has_time and not facts.run.has_leader.get(node):
        subject = f"{node} sees no leader. So it"
    return Caption(f"{subject} asks: may I begin ballot {prepare.id}?", NOTABLE, mark="asks")


def _chosen(facts: StepFacts, choice: Choice) -> Caption:
    value = choice.candidate.value
    earlier = choice.earlier
    believes = {name: view.knows.value for name, view in facts.after.items() if view.knows}
    if others := [previous for previous in earlier if previous != value]:
        so = f"it is chosen, although {others[0]} is chosen, too!"
    elif wrong := [name for name, known in believes.items() if known != value]:
        so = f"it is chosen, although {wrong[0]} believes that {believes[wrong[0]]} is!"
    elif earlier:
        so = "it was chosen before, and stays chosen."
    else:
        so = f"it is chosen{'' if facts.run.tally.is_known else ', and no node knows it yet'}."
    return Caption(
        f"{have(choice.voters)} voted for {value}: {so}", DECISIVE, mark=f"votes {value}"
    )


def _asks_for_votes(facts: StepFacts, value: str) -> Caption:
    """Describe a proposer's first Accept in a ballot, and why it carries this value."""
    node = facts.node_id
    removed_rule = facts.run.cluster.breaks
    before = facts.before[node]
    wants = facts.after[node].wants
    mark = f"proposes {value}"
    # This clause is added if the proposer wanted another value.
    contrast = "" if wants in (None, value) else f", not {wants}"
    if contrast and removed_rule:
        return Caption(f"{node} proposes {value}{contrast}.", DECISIVE, mark=mark)
    if before.phase is Phase.LEADING:  # it completed phase 1 in an earlier step
        return Caption(f"{node} leads, and asks for votes for {value}.", DECISIVE, mark=mark)
    supporters = set(before.supporters)
    last_promise = facts.first(Arrived)  # its arrival in this step completes the quorum
    if last_promise:
        supporters.add(last_promise.envelope.sender.node_id)
    promisers = sorted(supporters)
    if not removed_rule:
        reason = _must_propose(facts, promisers, value, contrast)
        if reason:
            return Caption(reason, DECISIVE, mark=f"must propose {value}")
    return Caption(
        f"{names(promisers)} said yes. So {node} asks for votes for {value}.", DECISIVE, mark=mark
    )


def _must_propose(facts: StepFacts, promisers: list[str], value: str, contrast: str) -> str:
    """Name the vote that constrains a proposer: the reported one with the highest ballot.

    Empty if no vote constrains it. `contrast` is a clause such as ", not tea" if the proposer
    wanted another value, or else empty.
    """
    node_id = facts.node_id
    ballot = facts.first(Accept).proposal.id
    votes: dict[str, Proposal[str]] = {}
    for name in promisers:
        vote = facts.before[name].vote
        if vote and vote.id < ballot:
            votes[name] = vote
    highest = max((vote.id for vote in votes.values()), default=None)
    voters = [name for name, vote in votes.items() if vote.id == highest and vote.value == value]
    conclusion = f"So {node_id} must propose {value}{contrast}."
    if not voters:  # nobody has voted, or the voters have since voted again or lost their disks
        if contrast:
            return f"{node_id} has learned of a vote for {value}. {conclusion}"
        return ""

    voter = node_id if node_id in voters else voters[0]
    voted_values = {vote.value for vote in votes.values()}
    if len(voted_values) > 1:
        whose = "its own" if voter == node_id else f"{voter}'s"
        comparison = f"{whose} for {value} in {highest} is from the highest ballot"
        return f"Of the votes that {node_id} knows, {comparison}. {conclusion}"
    verb = "voted" if voter == node_id else f"told {node_id} of its vote"
    why = f"{voter} {verb} for {value} in {highest}, so {value} may be chosen already."
    return f"{why} {node_id} must propose it{contrast}."


def _caption_of_delivery(facts: StepFacts, envelope: Envelope[Message[str]]) -> Caption:
    """Describe how a node replies to a message, or what it learns from it."""
    sender = envelope.sender.node_id
    node = envelope.recipient
    refused = facts.first(EnvelopeRefused)
    if refused is not None:
        if sender == node:
            why = f": {refused.reason}"
        else:  # a scenario delivers only genuine envelopes, so only the incarnation can be wrong
            why = ", which lost its disk and forgot its promises"
        return Caption(f"{node} ignores {sender}{why}.", NOTABLE, mark="ignores")
    # Describe the node's reply, or else how its state changes.
    reaction = _answer(facts, sender) or _changes(facts, sender, envelope.message)
    if reaction is not None:
        return reaction
    if isinstance(envelope.message, Heartbeat | HeartbeatAnswer):
        return Caption("")  # heartbeats are not shown
    knows = facts.after[node].knows
    if knows:
        return Caption(f"Nothing new for {node}: it knows that {knows.value} is chosen.", DETAIL)
    return Caption(f"{node} receives {sender}'s message, and nothing changes.", DETAIL)


def _changes(facts: StepFacts, sender: str, message: Message[str]) -> Caption | None:
    """Describe the effect of a message that gets no reply, or return None if it has none."""
    node = facts.node_id
    before = facts.before[node]
    after = facts.after[node]
    match message:
        case Prepare() | Accept() if facts.first(SaveBegan):
            return Caption(f"{node} saves its answer before it sends it.", NOTABLE, mark="saves")
        case Promise() | Accepted():
            text = _counts(facts, sender, message)
            return Caption(text, DETAIL) if text else None
        case Nack(id, promised) if id == before.ballot and before.phase is not Phase.IDLE:
            if after.phase is Phase.IDLE:
                who = "it" if sender == node else sender
                text = f"{node} gives up ballot {id}: {who} has promised {promised}."
                return Caption(text, NOTABLE, mark="gives up")
            who = f"{node} itself" if sender == node else sender
            is_phase1 = after.phase is Phase.PREPARING
            # Such as "2 of 3", or empty if it matters which members reply.
            size = enough(facts.run.cluster.real_quorums, is_phase1=is_phase1)
            reason = f"But {size} are enough" if size else "But the others can form a quorum"
            return Caption(
                f"{who} has promised {promised}. {reason}, so {node} does not give up.", NOTABLE
            )
        case Request(value) if after.wants == value and before.wants != value:
            return Caption(f"{node} will propose {value} for {sender}.", NOTABLE)
        case _:
            return None


def _counts(facts: StepFacts, sender: str, reply: Promise[str] | Accepted[str]) -> str:
    """Say how a proposer counts a promise or a vote. Empty if it does not matter."""
    node = facts.node_id
    is_promise = isinstance(reply, Promise)
    before = facts.before[node]
    after = facts.after[node]
    supporters = after.supporters
    is_phase1 = after.phase is Phase.PREPARING
    missing_count = missing(facts.run.cluster.real_quorums, supporters, is_phase1=is_phase1)
    noun = "yes" if is_promise else "vote"  # captions call a promise a "yes"
    has_new_supporter = supporters != before.supporters
    if has_new_supporter and missing_count and is_promise and is_phase1:
        return _progress(node, supporters, missing_count, "promises")
    if has_new_supporter and not missing_count and not after.knows:
        return f"{sender}'s {noun} is the last one that {node} needs."
    if sender == node and node in supporters:
        return f"{node} counts its own {noun}."
    if is_promise and ballot_of(reply) == before.ballot and before.phase is Phase.LEADING:
        return f"{sender}'s yes comes late: {node} had enough, and has asked for votes."
    if has_new_supporter and missing_count and after.proposes and not is_promise:
        return _progress(node, supporters, missing_count, "votes")
    return ""


def _progress(node: str, supporters: frozenset[str], lacks: int, replies: str) -> str:
    """Say whose replies a proposer has, and how many it needs."""
    owners = [f"{name}'s" for name in sorted(supporters - {node})]
    if node in supporters:
        owners.insert(0, "its own")
    count = len(supporters)
    return f"{node} has {count} of the {count + lacks} {replies} that it needs: {names(owners)}."


def _answer(facts: StepFacts, sender: str = "") -> Caption | None:  # noqa: C901 - one per reply
    """Describe a node's reply, if it sent one. `sender` is empty if no message caused this step."""
    node = facts.node_id
    is_own = facts.node_id == sender  # the node replies to its own message
    repeat_rank = DETAIL if is_own else NOTABLE
    repeat_mark = "" if is_own else "repeats"
    for envelope in facts.left:  # the messages that the node sent
        match envelope.message:
            case Promise(id) if facts.is_repeat:
                return Caption(f"{node} says yes to ballot {id} again.", repeat_rank, repeat_mark)
            case Accepted(proposal) if facts.is_repeat:
                text = f"{node} sends its vote for {proposal.value} again."
                return Caption(text, repeat_rank, repeat_mark)
            case Promise(id) if is_own:
                return Caption(f"{node} says yes to its own ballot {id}.", DETAIL)
            case Promise(id, vote):
                # The tally also has the votes that a node has forgotten.
                has_voted = any(voter == node for _, voter in facts.run.tally.votes)
                report = ". It remembers no vote" if has_voted else ". It has not voted yet"
                if vote is not NOTHING_ACCEPTED:
                    report = f", and reports: in {vote.id}, it voted for {vote.value}"
                return Caption(f"{node} says yes to ballot {id}{report}.", NOTABLE, mark="promises")
            case Accepted(proposal):
                return Caption(
                    f"{node} votes for {proposal.value}.", NOTABLE, mark=f"votes {proposal.value}"
                )
            case Nack(id, promised):
                which_ballot = f"its own ballot {id}" if is_own else f"ballot {id}"
                return Caption(
                    f"{node} says no to {which_ballot}: it has promised {promised}.",
                    NOTABLE,
                    mark="says no",
                )
            case Chosen(proposal) if not is_own:
                return Caption(
                    f"{node} answers {sender}: {proposal.value} is chosen.", NOTABLE, mark="tells"
                )
            case Request(value):
                recipients = names(sorted({sent.recipient for sent in facts.left}))
                return Caption(
                    f"{node} asks {recipients} to propose {value}.", NOTABLE, mark="asks"
                )
            case _:
                pass
    return None


DISKS: dict[type[Any], tuple[str, str]] = {
    commands.Wipe: ("{} gets a new, empty disk.", "loses its disk"),
    commands.Rot: ("Data on the disk of {} is damaged.", "disk damaged"),
    commands.Hang: ("The disk of {} is slow from now on.", "slow disk"),
    commands.Free: ("The disk of {} is fast again.", "fast disk"),
    commands.Fail: ("The disk of {} fails from now on.", "disk fails"),
}


def caption_of_fault(facts: StepFacts) -> Caption:
    """Describe a command that acts on a node or its disk, such as a crash."""
    node = facts.node_id
    after = facts.after.get(facts.node_id)
    answer = _answer(facts)  # for example, a completed disk write releases a reply
    if answer is not None:
        return answer
    match facts.command:
        case command if type(command) in DISKS:
            template, mark = DISKS[type(command)]
            return Caption(template.format(node), NOTABLE, mark=mark)
        case commands.Crash() if after:
            if facts.run.cluster.breaks:  # a removed rule may make it lose saved state
                kept = ""
            elif facts.before[node].is_saving:
                kept = " It was saving, and perhaps that is on its disk."
            else:
                kept = f" Its disk keeps {_memory(after.disk)}."
            return Caption(f"{node} has crashed.{kept}", NOTABLE, mark="crashes")
        case commands.Restart():
            return _restart(facts)
        case commands.ProposeValue(_, value):
            outcome = "and waits"
            if after and after.knows:
                outcome = f"but it knows that {after.knows.value} is chosen"
            return Caption(f"{node} is asked for {value}, {outcome}.", NOTABLE, mark="is asked")
        case commands.Persist():
            return Caption(f"{node} has saved its state.", DETAIL)
        case _:
            return Caption("")


def _restart(facts: StepFacts) -> Caption:
    """Say what a restarted node has kept, or why it does not start."""
    node = facts.node_id
    failed = facts.first(StayedDown)
    if failed:
        return Caption(
            f"{node} does not start: {_clause(failed.error)}.", NOTABLE, mark="stays down"
        )
    disk = facts.first(Restarted).state
    forgotten = _forgotten(facts, disk)
    mark = f"forgets its {forgotten}" if forgotten else "restarts"
    return Caption(f"{node} is back. Its disk has kept {_memory(disk)}.", NOTABLE, mark=mark)


def _forgotten(facts: StepFacts, disk: DurableState[str]) -> str | None:
    """Name what a restarted node had sent, but no longer finds on its disk."""
    sent = [letter for letter in facts.run.letters if letter.ends[0] == facts.node_id]

    def ballots_in(kind: type[object]) -> list[ProposalID]:
        return [ballot_of(letter.message) for letter in sent if isinstance(letter.message, kind)]

    votes = ballots_in(Accepted)
    if votes and (disk.accepted is NOTHING_ACCEPTED or disk.accepted.id < max(votes)):
        return "vote"
    promises = ballots_in(Promise)
    if promises and max(promises) > max([disk.promised, *votes]):
        return "promise"
    return None


def _memory(disk: DurableState[str]) -> str:
    """Describe the contents of a disk."""
    if disk.accepted is not NOTHING_ACCEPTED:
        return f"its vote for {disk.accepted.value} in {disk.accepted.id}"
    return f"its promise of {disk.promised}" if disk.promised.number else "no promise and no vote"


def caption_of_links(before: frozenset[Link], after: frozenset[Link]) -> Caption:
    """Return the sentence for links that were cut or restored."""
    changed = before ^ after
    cables = [
        f"{a}-{b}" if (b, a) in changed else f"from {a} to {b}"
        for a, b in sorted(changed)
        if a < b or (b, a) not in changed
    ]
    verb = "cut" if after - before else "restored"
    if len(cables) == 1:
        return Caption(f"The link {cables[0]} is {verb}.", NOTABLE)
    return Caption(f"These links are {verb}: {', '.join(cables)}.", NOTABLE)


def names(names: Sequence[str]) -> str:
    """Join names as in "A, B and C"."""
    *others, last = names or ("nobody",)
    return f"{', '.join(others)} and {last}" if others else last


def have(nodes: Sequence[str]) -> str:
    """Return "A has" or "A and B have"."""
    return f"{names(nodes)} {'has' if len(nodes) == 1 else 'have'}"


def _clause(error: Exception) -> str:
    """Return the first sentence of an error, without its period."""
    if isinstance(error, ConflictError):
        return TWO_VALUES
    return str(error).partition(". ")[0].rstrip(".")

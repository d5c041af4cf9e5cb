"""One sentence for each step, made from its facts: messages, saved states and decisions.

A sentence claims only what these facts show. A test compares each one with the run, in all shipped
scenarios.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, NamedTuple

from paxos.engine.rpc import LogCall
from paxos.errors import ConflictError
from paxos.lab._model.tally import Choice, enough, missing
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
    Request,
    Stopped,
    ValueChosen,
)
from paxos.node import DurableState, Phase
from paxos.proof.scenario import commands
from paxos.proof.scenario.cluster import ClusterModel, Kind
from paxos.proof.scenario.commands import Link
from paxos.proof.scenario.happenings import (
    Arrived,
    Broke,
    Commanded,
    Left,
    Restarted,
    SaveBegan,
    StayedDown,
    Told,
    TraceEvent,
)
from paxos.proof.scenario.invariants import DURABLE_FIRST, INVARIANTS, NO_CONFLICT
from paxos.proof.sim.claims import OF_A_LOG
from paxos.proof.sim.log.cluster import LogCluster


class Caption(NamedTuple):
    """A sentence about a step."""

    text: str
    rank: int = 0
    """0: invisible. 1: a detail. 2: worth its own beat. 3: decisive."""

    node_id: str = ""
    mark: str = ""
    """The label for this node's dot in the picture."""


@dataclass(frozen=True)
class StepFacts:
    """One step, with the nodes before and after it."""

    happenings: Sequence[TraceEvent]
    before: Mapping[str, Any]
    after: Mapping[str, Any]
    cluster: ClusterModel | LogCluster
    chosen: Choice | None = None
    """The value that became chosen in this step, if any."""

    broke: Broke | None = None
    """An invariant that this step is the first to violate."""

    unanswered: tuple[LogCall, ...] = ()
    """The client requests that are pending at this node. Only logs have any."""

    has_said: frozenset[Envelope[Message[str]]] = frozenset()
    """The messages of this step that are retransmissions."""

    has_voted: bool = False
    """Whether the node of this step has ever voted."""

    has_leader: bool = False
    """Whether this step's node followed a leader before the step."""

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
    def sent(self) -> list[Message[Any]]:
        """The distinct messages that the node sent."""
        left = [e.envelope.message for e in self.happenings if isinstance(e, Left)]
        return list(dict.fromkeys(left))

    @cached_property
    def is_over(self) -> bool:
        """Whether a message changes nothing, because all running nodes know the decision."""
        known = {view.knows for view in self.before.values() if view.is_up}
        return (
            isinstance(self.command, commands.Deliver)
            and self.before == self.after
            and len({proposal and proposal.value for proposal in known} - {None}) == 1
            and None not in known
        )

    def first(self, kind: type[Any]) -> Any:
        """Return the first message or event of this kind, or None."""
        told = [e.event for e in self.happenings if isinstance(e, Told)]
        found = (e for e in (*self.sent, *told, *self.happenings) if isinstance(e, kind))
        return next(found, None)


def caption(facts: StepFacts) -> Caption:
    """Return the caption of a step. A decision takes precedence over its cause."""
    if facts.chosen is not None:
        return _chosen(facts.chosen, facts.after)
    if facts.broke is not None:
        text = _false_belief(facts, facts.broke) or text_of_broken(facts.broke)
        return Caption(text, 3, facts.node_id, "breaks a rule")
    amid = [e.command for e in facts.happenings[1:] if isinstance(e, Commanded)]
    if amid:  # a scheduled command
        return Caption(f"In the middle of this step: {amid[0]}.", 3, facts.node_id, "interrupted")
    told = _event(facts) or _asks(facts)
    if told is not None:
        return told
    if facts.is_over and facts.first(EnvelopeRefused) is None:
        return _over(facts)
    if isinstance(facts.command, commands.Deliver):
        return _heard(facts, facts.command.envelope)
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
        is_readable = not re.search(r"\bb['\"]", broke.sentence)
        return f"Violated: {f'{broke.sentence}.' if is_readable else ALWAYS[broke.invariant]}"
    if broke.invariant == NO_CONFLICT.id:
        return f"{broke.sentence.split()[0]} halts: {TWO_VALUES}."
    if broke.invariant == DURABLE_FIRST.id:
        node_id, verb, *_ = broke.sentence.split()
        return f"{node_id} sent its {SAID[verb]} before saving it."
    if found := re.fullmatch(r"'(.*)' is chosen under \S+, and '(.*)' under \S+", broke.sentence):
        return f"The nodes have decided on both {found[1]} and {found[2]}."
    if found := re.fullmatch(r"'(.*)' and '(.*)' are proposed under one ID, (.+)", broke.sentence):
        return f"Ballot {found[3]} now proposes both {found[1]} and {found[2]}."
    return f"{broke.sentence[:1].upper()}{broke.sentence[1:]}."


TWO_VALUES = "it saw two different values where only one is possible"
SAID = {"prepares": "ballot", "promises": "promise", "votes": "vote"}
"""What must be saved before it is sent, by the verb in the checker's message."""

ALWAYS = {invariant.id: invariant.always for invariant in (NO_CONFLICT, *INVARIANTS, *OF_A_LOG)}


def _event(facts: StepFacts) -> Caption | None:
    """Describe an event that a node reports to its application."""
    node_id = facts.node_id
    for happening in facts.happenings:
        match happening:
            case Told(_, Stopped(error)):
                return Caption(f"{node_id} halts: {_clause(error)}.", 3, node_id, "stops")
            case Told(_, ValueChosen(proposal)):
                return _learned(facts, proposal.value)
            case Told(_, LeadershipAcquired(id)) if facts.first(Accept) is None:
                return Caption(f"{node_id} leads with ballot {id}.", 2, node_id, "leads")
            case Told(_, LeadershipLost(_, reason)):
                text = f"{node_id} no longer leads: {reason}."
                return Caption(text, 3, node_id, "resigns")
            case _:
                pass
    return None


def _over(facts: StepFacts) -> Caption:
    """Describe a step after all running nodes have learned the decision."""
    who = "All nodes" if all(view.is_up for view in facts.after.values()) else "All running nodes"
    value = facts.after[facts.node_id].knows.value
    return Caption(f"{who} know that {value} is chosen. What still arrives changes nothing.", 1)


def _asks(facts: StepFacts) -> Caption | None:
    """Describe a proposer's Prepare or Accept."""
    node_id, accept, prepare = facts.node_id, facts.first(Accept), facts.first(Prepare)
    if not accept and not prepare:
        return None
    if facts.has_said:
        what = f" for votes for {accept.proposal.value}." if accept else _may_i_begin(prepare)
        is_told_to = isinstance(facts.cluster, ClusterModel) and facts.cluster.kind is Kind.NODE
        mark = "asks again" * is_told_to
        return Caption(f"{node_id} asks again{what}", 1 + is_told_to, node_id, mark)
    if accept:
        return _asks_for_votes(facts, accept.proposal.value)
    if prepare:
        so = node_id
        if isinstance(facts.command, commands.ProposeValue):
            so = f"{node_id} wants {facts.after[node_id].wants}. So it"
        elif isinstance(facts.cluster, ClusterModel) and facts.cluster.kind is Kind.HEARTBEAT:
            so = node_id if facts.has_leader else f"{node_id} sees no leader. So it"
        return Caption(f"{so} asks{_may_i_begin(prepare)}", 2, node_id, "asks")
    return None


def _may_i_begin(prepare: Prepare) -> str:
    return f": may I begin ballot {prepare.id}?"


def _chosen(choice: Choice, nodes: Mapping[str, Any]) -> Caption:
    value, earlier = choice.candidate.value, choice.earlier
    believes = {name: view.knows.value for name, view in nodes.items() if view.knows}
    wrong = next((name for name, known in believes.items() if known != value), None)
    told = f"{have(choice.voters)} voted for {value}"
    others = [previous for previous in earlier if previous != value]
    if others:
        so = f"it is chosen, although {others[0]} is chosen, too!"
    elif wrong:
        so = f"it is chosen, although {wrong} believes that {believes[wrong]} is!"
    elif earlier:
        so = "it was chosen before, and stays chosen."
    elif choice.is_known:
        so = "it is chosen."
    else:
        so = "it is chosen, and no node knows it yet."
    return Caption(f"{told}: {so}", 3, choice.voter, f"votes {value}")


def _learned(facts: StepFacts, value: str) -> Caption:
    node_id = facts.node_id
    others = any(view.knows for name, view in facts.before.items() if name != node_id)
    tells = ", and tells the others" if facts.first(Chosen) else ", too" if others else ""
    return Caption(f"Now {node_id} knows that {value} is chosen{tells}.", 3, node_id, "knows")


def _asks_for_votes(facts: StepFacts, value: str) -> Caption:
    node_id, before = facts.node_id, facts.before[facts.node_id]
    wants = facts.after[node_id].wants
    mark = f"proposes {value}"
    is_other = wants not in (None, value)
    if is_other and facts.cluster.breaks is not None:
        return Caption(f"{node_id} proposes {value}, not {wants}.", 3, node_id, mark)
    if before.phase is Phase.LEADING:
        return Caption(f"{node_id} leads, and asks for votes for {value}.", 3, node_id, mark)
    why = _must_propose(facts, value, f", not {wants}" if is_other else "")
    if why and facts.cluster.breaks is None:
        return Caption(why, 3, node_id, f"must propose {value}")
    text = f"{names(_promisers(facts))} said yes. So {node_id} asks for votes for {value}."
    return Caption(text, 3, node_id, mark)


def _promisers(facts: StepFacts) -> list[str]:
    """Return the nodes that promised the ballot that enters phase 2 in this step."""
    heard, before = facts.first(Arrived), facts.before[facts.node_id]
    return sorted({*before.supporters, *([heard.envelope.sender.node_id] if heard else [])})


def _must_propose(facts: StepFacts, value: str, not_its_own: str) -> str:
    """Name the vote that constrains a proposer: the reported one with the highest ballot.

    Empty if no vote constrains it.
    """
    node_id, ballot = facts.node_id, facts.first(Accept).proposal.id
    votes = {name: facts.before[name].vote for name in _promisers(facts)}
    known = {name: vote for name, vote in votes.items() if vote and vote.id < ballot}
    highest = max((vote.id for vote in known.values()), default=None)
    voters = [name for name, vote in known.items() if (vote.id, vote.value) == (highest, value)]
    so = f"{node_id} must propose {value}{not_its_own}."
    if not voters:  # they have voted again since, or lost their disks
        return f"{node_id} has learned of a vote for {value}. So {so}" if not_its_own else ""
    voter = node_id if node_id in voters else voters[0]
    if len({vote.value for vote in known.values()}) > 1:
        whose = "its own" if voter == node_id else f"{voter}'s"
        which = f"{whose} for {value} in {highest} is from the highest ballot"
        return f"Of the votes that {node_id} knows, {which}. So {so}"
    told = "voted" if voter == node_id else f"told {node_id} of its vote"
    why = f"{voter} {told} for {value} in {highest}, so {value} may be chosen already."
    return f"{why} {node_id} must propose it{not_its_own}."


def _heard(facts: StepFacts, envelope: Envelope[Message[str]]) -> Caption:
    """Describe how a node replies to a message, or what it learns from it."""
    sender, node_id = envelope.sender.node_id, envelope.recipient
    after = facts.after[node_id]
    if (refused := facts.first(EnvelopeRefused)) is not None:
        why = f": {refused.reason}"
        if "lost its disk" in why:
            why = ", which lost its disk and forgot its promises"
        return Caption(f"{node_id} ignores {sender}{why}.", 2, node_id, "ignores")
    if (answer := _answer(facts, node_id, sender)) is not None:
        return answer
    if isinstance(envelope.message, Heartbeat | HeartbeatAnswer):
        return Caption("")
    return _changes(facts, sender, envelope.message) or Caption(
        f"Nothing new for {node_id}: it knows that {after.knows.value} is chosen."
        if after.knows
        else f"{node_id} receives {sender}'s message, and nothing changes.",
        1,
        node_id,
    )


def _changes(facts: StepFacts, sender: str, message: Message[str]) -> Caption | None:
    """Describe the effect of a message that gets no reply, or return None if it has none."""
    node_id, quorums = facts.node_id, facts.cluster.real_quorums
    before, after = facts.before[node_id], facts.after[node_id]
    counts, has = after.supporters != before.supporters, len(after.supporters)
    is_phase1 = after.phase is Phase.PREPARING
    needed = has + missing(quorums, after.supporters, is_phase1=is_phase1)
    match message:
        case Prepare() | Accept() if facts.first(SaveBegan):
            return Caption(f"{node_id} saves its answer before it sends it.", 2, node_id, "saves")
        case Promise() if counts and is_phase1 and needed > has:
            whose = _whose(after.supporters, node_id)
            text = f"{node_id} has {has} of the {needed} promises that it needs: {whose}."
            return Caption(text, 1, node_id)
        case Promise() | Accepted() if counts and not after.knows and has >= needed:
            what = "yes" if isinstance(message, Promise) else "vote"
            return Caption(f"{sender}'s {what} is the last one that {node_id} needs.", 1, node_id)
        case Promise() | Accepted() if sender == node_id and node_id in after.supporters:
            what = "yes" if isinstance(message, Promise) else "vote"
            return Caption(f"{node_id} counts its own {what}.", 1, node_id)
        case Promise(id) if id == before.ballot and before.phase is Phase.LEADING:
            text = f"{sender}'s yes comes late: {node_id} had enough, and has asked for votes."
            return Caption(text, 1, node_id)
        case Accepted() if counts and after.proposes and needed > has:
            whose = _whose(after.supporters, node_id)
            text = f"{node_id} has {has} of the {needed} votes that it needs: {whose}."
            return Caption(text, 1, node_id)
        case Nack(id, promised) if id == before.ballot and before.phase is not Phase.IDLE:
            if after.phase is Phase.IDLE:
                who = "it" if sender == node_id else sender
                text = f"{node_id} gives up ballot {id}: {who} has promised {promised}."
                return Caption(text, 2, node_id, "gives up")
            who = f"{node_id} itself" if sender == node_id else sender
            size = enough(quorums, is_phase1=is_phase1)
            hope = f"But {size} are enough" if size else "But the others can form a quorum"
            text = f"{who} has promised {promised}. {hope}, so {node_id} does not give up."
            return Caption(text, 2, node_id)
        case Request(value) if after.wants == value != before.wants:
            return Caption(f"{node_id} will propose {value} for {sender}.", 2, node_id)
        case _:
            return None


def _answer(facts: StepFacts, node_id: str, sender: str) -> Caption | None:
    """Describe a node's reply, if it sent one."""
    for message in facts.sent:
        match message:
            case Promise() | Accepted() if facts.has_said:
                return _repeats(node_id, message, is_own=node_id == sender)
            case Promise(id) if node_id == sender:
                return Caption(f"{node_id} says yes to its own ballot {id}.", 1, node_id)
            case Promise(id, accepted) if accepted is not NOTHING_ACCEPTED:
                voted = f"in {accepted.id}, it voted for {accepted.value}"
                text = f"{node_id} says yes to ballot {id}, and reports: {voted}."
                return Caption(text, 2, node_id, "promises")
            case Promise(id):
                vote = "remembers no vote" if facts.has_voted else "has not voted yet"
                text = f"{node_id} says yes to ballot {id}. It {vote}."
                return Caption(text, 2, node_id, "promises")
            case Accepted(proposal):
                text = f"{node_id} votes for {proposal.value}."
                return Caption(text, 2, node_id, f"votes {proposal.value}")
            case Nack(id, promised):
                whose = "its own ballot" if node_id == sender else "ballot"
                text = f"{node_id} says no to {whose} {id}: it has promised {promised}."
                return Caption(text, 2, node_id, "says no")
            case Chosen(proposal) if node_id != sender:
                text = f"{node_id} answers {sender}: {proposal.value} is chosen."
                return Caption(text, 2, node_id, "tells")
            case Request(value):
                asked = {e.envelope.recipient for e in facts.happenings if isinstance(e, Left)}
                text = f"{node_id} asks {names(sorted(asked))} to propose {value}."
                return Caption(text, 2, node_id, "asks")
            case _:
                pass
    return None


def _repeats(node_id: str, answer: Promise[Any] | Accepted[Any], *, is_own: bool) -> Caption:
    """Describe a repeated reply."""
    if isinstance(answer, Promise):
        text = f"{node_id} says yes to ballot {answer.id} again."
    else:
        text = f"{node_id} sends its vote for {answer.proposal.value} again."
    return Caption(text, 1) if is_own else Caption(text, 2, node_id, "repeats")


DISKS: dict[type[Any], tuple[str, str]] = {
    commands.Wipe: ("{} gets a new, empty disk.", "loses its disk"),
    commands.Rot: ("Data on the disk of {} is damaged.", "disk damaged"),
    commands.Hang: ("The disk of {} is slow from now on.", "slow disk"),
    commands.Free: ("The disk of {} is fast again.", "fast disk"),
    commands.Fail: ("The disk of {} fails from now on.", "disk fails"),
}


def caption_of_fault(facts: StepFacts) -> Caption:
    """Describe a command that acts on a node or its disk, such as a crash."""
    node_id, command = facts.node_id, facts.command
    after = facts.after.get(node_id)
    if (answer := _answer(facts, node_id, "")) is not None:
        return answer
    if type(command) in DISKS:
        text, mark = DISKS[type(command)]
        return Caption(text.format(node_id), 2, node_id, mark)
    match command:
        case commands.Crash() if after:
            kept = f" Its disk keeps {_memory(after.disk)}."
            if facts.before[node_id].is_saving:
                kept = " It was saving, and perhaps that is on its disk."
            if facts.cluster.breaks:  # a removed rule may make it lose saved state
                kept = ""
            return Caption(f"{node_id} has crashed.{kept}", 2, node_id, "crashes")
        case commands.Restart():
            if (failed := facts.first(StayedDown)) is not None:
                text = f"{node_id} does not start: {_clause(failed.error)}."
                return Caption(text, 2, node_id, "stays down")
            text = f"{node_id} is back. Its disk has kept {_memory(facts.first(Restarted).state)}."
            return Caption(text, 2, node_id, "restarts")
        case commands.ProposeValue(_, value):
            so = f"but it knows that {after.knows.value} is chosen" if after and after.knows else ""
            text = f"{node_id} is asked for {value}, {so or 'and waits'}."
            return Caption(text, 2, node_id, "is asked")
        case commands.Persist():
            return Caption(f"{node_id} has saved its state.", 1, node_id)
        case _:
            return Caption("")


def _memory(disk: DurableState[str]) -> str:
    """Describe the contents of a disk."""
    if disk.accepted is not NOTHING_ACCEPTED:
        return f"its vote for {disk.accepted.value} in {disk.accepted.id}"
    return f"its promise of {disk.promised}" if disk.promised.number else "no promise and no vote"


def caption_of_losses(many: int, envelope: Envelope[Message[str]]) -> Caption:
    """Return the caption for lost messages. `envelope` is the last of them."""
    if many > 1:
        return Caption(f"{many} messages are lost.", 2)
    return Caption(f"A message from {envelope.sender.node_id} to {envelope.recipient} is lost.", 2)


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
        return Caption(f"The link {cables[0]} is {verb}.", 2)
    return Caption(f"These links are {verb}: {', '.join(cables)}.", 2)


def names(names: Sequence[str]) -> str:
    """Join names as in "A, B and C"."""
    *others, last = names or ("nobody",)
    return f"{', '.join(others)} and {last}" if others else last


def _whose(supporters: Sequence[str], node_id: str) -> str:
    """Say whose promises or votes a node has, its own first."""
    others = [f"{name}'s" for name in sorted(supporters) if name != node_id]
    return names(["its own", *others] if node_id in supporters else others)


def have(nodes: Sequence[str]) -> str:
    """Return "A has" or "A and B have"."""
    return f"{names(nodes)} {'has' if len(nodes) == 1 else 'have'}"


def _clause(error: Exception) -> str:
    """Return the first sentence of an error, without its period."""
    if isinstance(error, ConflictError):
        return TWO_VALUES
    return str(error).partition(". ")[0].rstrip(".")

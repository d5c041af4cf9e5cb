"""Captions for the steps of a log, and plain-English versions of its messages."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from paxos.engine import rpc as calls
from paxos.lab._model.tally import Choice
from paxos.lab._text.captions import (
    Caption,
    StepFacts,
    caption_of_fault,
    have,
    names,
    text_of_broken,
)
from paxos.lab._text.log_words import say_call, say_entry, say_request
from paxos.log import messages as log
from paxos.log.events import EntryChosen, MembersChanged
from paxos.messages import LeadershipAcquired, LeadershipLost, Nack
from paxos.proof.scenario.happenings import Crashed, Left, Replied, Restarted, StayedDown
from paxos.proof.scenario.words import says
from paxos.proof.sim.log.cluster import LogCluster
from paxos.proof.sim.log.commands import Applied, CallNode, TookOn
from paxos.proof.sim.log.key_value import decode_answer
from paxos.state_machine.sessions import Verdict


def log_caption(facts: StepFacts) -> Caption:
    """Return the sentence of a step."""
    if facts.chosen is not None:
        return _chosen(facts.chosen)
    if facts.broke is not None:
        return Caption(text_of_broken(facts.broke, is_log=True), 3, facts.node_id, "breaks a rule")
    if facts.unanswered and facts.first(Crashed):
        writes = [request for request in facts.unanswered if not isinstance(request, calls.Ask)]
        client = f"The client of \u201c{say_call([*writes, *facts.unanswered][0])}\u201d"
        so = "cannot know whether it is written" if writes else "gets no answer"
        text = f"{facts.node_id} has crashed. {client} {so}."
        return Caption(text, 3, facts.node_id, "crashes")
    for kind, describe in CAPTIONS.items():
        found = facts.first(kind)
        if kind is log.PrepareFrom and found and facts.before[facts.node_id].leads:
            continue  # a leader is only collecting the remaining promises
        if found is not None and (told := describe(facts.node_id, found)) is not None:
            return told._replace(text=_with_reason(facts, kind, told.text))
    if isinstance(facts.command, CallNode):
        return _asked(facts, facts.command.call)
    return caption_of_fault(facts)


def _with_reason(facts: StepFacts, kind: type[Any], text: str) -> str:
    """Extend a caption with the step's cause, or with the consequences of a decision."""
    if kind is log.PrepareFrom and not facts.has_leader:
        return f"{facts.node_id} sees no leader. So it{text.removeprefix(facts.node_id)}"
    if kind is log.AcceptIn and isinstance(facts.command, CallNode):
        asked = f"A client asks {facts.node_id}: {say_request(facts.command.call)}"
        slot = facts.first(log.AcceptIn).slot
        return f"{asked} So {facts.node_id} asks for votes for slot {slot}."
    if kind is log.ReadFrom:
        return f"{text} {_allows(facts, facts.first(log.ReadFrom).slot)}"
    if kind is not EntryChosen:
        return text
    replied, applied = facts.first(Replied), facts.first(Applied)
    answers = replied is not None and isinstance(replied.reply, calls.Answered)
    if applied is not None and applied.outcomes and all(o.repeated for o in applied.outcomes):
        so = "and only answers" if answers else "so nothing changes"
        return f"{text} {facts.node_id} has done this before, {so}."
    return f"{text.removesuffix('.')}, and answers its client." if answers else text


def _allows(facts: StepFacts, slot: int) -> str:
    """Say when a node may serve a read that must see all slots below this one."""
    left = [e.envelope for e in facts.happenings if isinstance(e, Left)]
    reader = next(e.recipient for e in left if isinstance(e.message, log.ReadFrom))
    if not slot:
        return f"{reader} may answer at once."
    does = "It does." if facts.after[reader].below >= slot else "It does not yet."
    return f"{reader} may answer if it knows slot {slot - 1}. {does}"


def _asked(facts: StepFacts, asked: calls.LogCall) -> Caption:
    """Describe a client's request, and why it does not get a slot now."""
    node_id, view = facts.node_id, facts.after[facts.node_id]
    taken, why = sum(not cell.is_known for cell in view.cells), ""
    if isinstance(reply := getattr(facts.first(Replied), "reply", None), calls.Declined):
        why = f" {node_id} declines: {reply.reason}."
    elif asked in facts.unanswered:
        why = " Another client has just asked for the same, so one slot is enough."
    elif facts.first(log.AskToRead):
        leader = next(e.envelope.recipient for e in facts.happenings if isinstance(e, Left))
        why = f" {node_id} first asks {leader}, the leader, which slots it must know."
    elif facts.first(log.Confirm):
        why = f" {node_id} first makes sure that it still leads."
    elif view.leads and isinstance(facts.cluster, LogCluster) and taken >= facts.cluster.window:
        why = f" It waits: {taken} slots are open, and the pipeline is full."
    return Caption(f"A client asks {node_id}: {say_request(asked)}{why}", 2, node_id, "is asked")


def _chosen(choice: Choice) -> Caption:
    _, value, slot = choice.candidate
    so = "was chosen before, and keeps its entry" if choice.earlier else "is chosen"
    text = f"{have(choice.voters)} voted. Slot {slot} {so}: {value}."
    return Caption(text, 3, choice.voter, f"votes for slot {slot}")


def _promises(node_id: str, promise: log.PromiseFrom[bytes]) -> Caption:
    votes = [f"{say_entry(vote.value)} in slot {slot}" for slot, vote in promise.accepted]
    told = f", and reports its votes: {names(votes)}" if votes else ""
    text = (
        f"{node_id} says yes to ballot {promise.id}, for every slot from {promise.slot} on{told}."
    )
    return Caption(text, 2, node_id, "promises")


def _asks_for_votes(node_id: str, accept: log.AcceptIn[bytes]) -> Caption:
    value = say_entry(accept.proposal.value)
    text = f"{node_id} asks for votes for slot {accept.slot}: {value}."
    return Caption(text, 2, node_id, f"proposes slot {accept.slot}")


def _knows(node_id: str, event: Any) -> Caption:
    value = say_entry(event.proposal.value)
    return Caption(f"Now {node_id} knows slot {event.slot}: {value}.", 2, node_id, "knows")


def _replies(node_id: str, replied: Replied[calls.LogCall, calls.LogReply]) -> Caption | None:
    match replied.reply:
        case calls.Answered(_, outcome) if outcome.verdict is Verdict.ANSWERED:
            answer = decode_answer(outcome.answer)
            what = "" if answer is None else f": {answer}"
            return Caption(f"{node_id} answers its client{what}.", 2, node_id, "answers")
        case calls.Answered():
            return Caption(f"{node_id} answers its client.", 2, node_id, "answers")
        case calls.NotLeader(_, leader):
            who = f"ask {leader}" if leader else "nobody leads"
            return Caption(f"{node_id} tells its client: {who}.", 2, node_id, "answers")
        case _:
            return None


CAPTIONS: dict[type[Any], Callable[[str, Any], Caption | None]] = {
    StayedDown: lambda n, e: Caption(f"{n} cannot start: {e.error}", 3, n, "stops"),
    Restarted: lambda n, _: Caption(f"{n} is back, with what its disk has kept.", 3, n, "restarts"),
    Crashed: lambda n, e: (
        Caption(f"{n} has stopped.", 3, n, "stops")
        if e.how == "stop"
        else Caption(f"{n} has crashed.", 3, n, "crashes")
    ),
    TookOn: lambda n, e: Caption(
        f"{n} loads a snapshot of all slots below {e.applied_below}.", 3, n, "loads snapshot"
    ),
    LeadershipLost: lambda n, e: Caption(f"{n} no longer leads: {e.reason}.", 3, n, "resigns"),
    LeadershipAcquired: lambda n, e: Caption(f"{n} leads with ballot {e.id}.", 3, n, "leads"),
    MembersChanged: lambda n, e: Caption(
        f"{n} knows the members from slot {e.slot} on:"
        f" {names([member.node_id for member in e.configuration.members])}.",
        2,
        n,
        "new members",
    ),
    EntryChosen: _knows,
    Replied: _replies,
    log.PrepareFrom: lambda n, e: Caption(
        f"{n} asks, for every slot from {e.slot} on: may I begin ballot {e.id}?", 2, n, "asks"
    ),
    log.PromiseFrom: _promises,
    log.AcceptIn: _asks_for_votes,
    log.AcceptedIn: lambda n, e: Caption(
        f"{n} votes for slot {e.slot}.", 2, n, f"votes for slot {e.slot}"
    ),
    Nack: lambda n, e: Caption(
        f"{n} says no to ballot {e.id}: it has promised {e.promised}.", 2, n, "says no"
    ),
    log.ReadFrom: lambda n, _: Caption(f"{n} still leads.", 2, n, "allows a read"),
    log.Learn: lambda n, e: Caption(
        f"{n} does not know slot {e.slot}, and asks for it.", 2, n, f"lacks slot {e.slot}"
    ),
    log.Decisions: lambda n, _: Caption(
        f"{n} sends what another node has missed.", 2, n, "sends entries"
    ),
}
"""The caption for each type of message or event, in order of precedence."""


def log_says(message: Any) -> str:  # noqa: C901, PLR0912 - one line for each message
    """Return a message in plain English."""
    match message:
        case log.PrepareFrom(id, slot):
            return f"May I begin {id}, from slot {slot} on?"
        case log.PromiseFrom(_, _, _, _, votes) if votes:
            slot, vote = votes[0]
            more = f" and {len(votes) - 1} more" if len(votes) > 1 else ""
            return f"Yes. Slot {slot}: {say_entry(vote.value)}{more}."
        case log.PromiseFrom():
            return "Yes. I have no votes there."
        case log.AcceptIn(slot, proposal):
            return f"Slot {slot}: {say_entry(proposal.value)}?"
        case log.AcceptedIn(slot):
            return f"Slot {slot}: I vote for it."
        case log.ChosenBelow(_, slot):
            return _chosen_below(slot)
        case log.Decisions(slot):
            return f"Here is slot {slot}, and more."
        case log.Learn(slot):
            return f"What is in slot {slot}?"
        case log.SavedBelow(slot):
            return f"I have saved all below slot {slot}."
        case log.TakeOver():
            return "Please lead from now on."
        case log.AskToRead():
            return "What must I know to answer?"
        case log.ReadFrom(_, slot):
            return f"Answer if you know slot {slot - 1}." if slot else "You may answer at once."
        case log.Confirm(id):
            return f"Is {id} still the highest ballot that you know?"
        case log.Confirmed(id):
            return f"Yes, {id} is still the highest."
        case calls.Offer(slot):
            return f"I have the state below slot {slot}."
        case calls.Want(slot):
            return f"Send me the state below slot {slot}."
        case calls.Piece(0):
            return "I have saved more."
        case calls.Piece(slot):
            return f"Here is a part of the state below slot {slot}."
        case _:
            return says(message)


def _chosen_below(slot: int) -> str:
    """Name the slots below this one, all of which are chosen."""
    if slot < 2:
        return "Slot 0 is chosen." if slot else "Nothing is chosen yet."
    return f"Slots 0 to {slot - 1} are chosen."

"""Captions for the steps of a log."""

from collections.abc import Sequence
from typing import Any

from paxos._wire import rpc as calls
from paxos._wire.peers import Offer, Piece, Want
from paxos.lab._model.explored import READ
from paxos.lab._model.tally import Candidate, Choice, proposal_in
from paxos.lab._text.captions import (
    DETAIL,
    Caption,
    StepFacts,
    caption_of_fault,
    have,
    names,
    text_of_broken,
)
from paxos.lab._text.log_words import say_call, say_entry, say_reply, say_request, says
from paxos.log import messages as log
from paxos.log.entries import NO_OP
from paxos.log.events import EntryChosen, MembersChanged
from paxos.messages import LeadershipAcquired, LeadershipLost, Nack
from paxos.proof.scenario.trace import (
    Arrived,
    Broke,
    Crashed,
    Heard,
    Replied,
    Restarted,
    StayedDown,
)
from paxos.proof.sim.log.commands import Applied, TookOn
from paxos.state_machine._calls.sessions import Outcome, Verdict

PRECEDENCE: tuple[type[Any], ...] = (
    *(StayedDown, Restarted, Crashed, TookOn),
    *(LeadershipLost, LeadershipAcquired, MembersChanged, EntryChosen, Replied),
    *(log.PrepareFrom, log.PromiseFrom, log.AcceptIn, log.AcceptedIn, Nack),
    *(log.ReadFrom, log.Confirmed, log.Learn, log.Decisions),
    *(Offer, Want, Piece),
)
"""The events and messages that a caption can be about, most important first."""

PLAIN_VIOLATIONS = {
    "one-value-a-slot": "The nodes disagree on the entry of a slot.",
    "one-value-an-id": "{node} proposes an entry in a slot where another one may be chosen.",
    "chosen-is-chosen": "{node} is wrong about a slot: about its entry, or about who votes there.",
    "same-state": "{node} now has the wrong data for the slots that it has applied.",
    "reads-are-fresh": "{node} allows a read that can miss a newer write.",
    "removed-is-free": "{node} believes that it may shut down, but the new members still need it.",
    "no-surprise": "{node} stops with an error, although its disk works.",
}
"""Headlines for violations, by invariant. The list of invariants has the checker's own words."""

MAX_NAMED_SLOTS = 2

NOTABLE = 2
"""The `Caption.rank` of a step that is worth its own beat."""

DECISIVE = 3
"""The highest `Caption.rank`."""


def log_caption(facts: StepFacts) -> Caption:
    """Describe the most important thing that happens in a step of a log."""
    choice = facts.chosen
    if choice is not None and (facts.broke is None or _other_entries(choice)):
        return _chosen(choice)
    if facts.broke is not None:  # the step violates an invariant
        return _violation(facts, facts.broke)
    for kind in PRECEDENCE:
        happening = facts.first(kind)  # the step's first event or message of this type
        if happening is None:
            continue
        caption = _event_caption(facts, happening) or _message_caption(facts, happening)
        if caption is not None:
            return caption
    if heard := facts.first(Heard):  # a client's request
        return _request_caption(facts, heard.question.call)
    return _silent_arrival(facts) or caption_of_fault(facts)


def _other_entries(choice: Choice) -> list[str]:
    return [value for value in choice.earlier if value != choice.candidate.value]


def _chosen(choice: Choice) -> Caption:
    _, value, slot = choice.candidate
    outcome = f"is chosen: {value}."
    if others := _other_entries(choice):
        outcome = f"is chosen twice: first {others[0]}, and now {value}!"
    elif choice.earlier:
        outcome = f"was chosen before, and keeps its entry: {value}."
    text = f"{have(choice.voters)} voted. Slot {slot} {outcome}"
    return Caption(text, DECISIVE, mark=f"votes for slot {slot}")


def _proposals(facts: StepFacts) -> list[Candidate]:
    """Return what the node proposes in this step, by slot."""
    proposed = {proposal_in(envelope.message) for envelope in facts.left}
    return sorted(filter(None, proposed), key=lambda candidate: candidate.slot)


def _violation(facts: StepFacts, broke: Broke) -> Caption:
    """Describe a violation by its harm, where the step shows one."""
    node = facts.node_id
    for candidate in _proposals(facts):
        for rival in facts.run.tally.rivals_of(candidate):
            action = f"{node} proposes {candidate.value} in slot {candidate.slot}"
            text = f"{action}, although {rival.value} is chosen there!"
            return Caption(text, DECISIVE, mark=f"reuses slot {candidate.slot}")
    text = text_of_broken(broke, is_log=True)
    needs_details = facts.run.own_code or facts.run.is_explored or not facts.run.cluster.breaks
    if broke.invariant in PLAIN_VIOLATIONS and not needs_details:
        text = PLAIN_VIOLATIONS[broke.invariant].format(node=node)
    replied = facts.first(Replied)
    if broke.invariant == "exactly-once" and facts.first(Applied):
        text = f"{node} applies one request twice. Its data is now: {facts.after[node].holds}."
    elif broke.invariant == "reads-are-fresh" and replied:
        text = f"{node} answers: {say_reply(replied.question.call, replied.reply)}. {text}"
    return Caption(text, DECISIVE, mark="breaks a rule")


def _recovery(facts: StepFacts) -> str:
    """Say what a new leader does about the slots that it has found open."""
    deeds = [
        f"fills slot {slot} with a no-op"
        if value == say_entry(NO_OP)
        else f"proposes {value} again in slot {slot}"
        for _, value, slot in _proposals(facts)
    ]
    if len(deeds) > MAX_NAMED_SLOTS:
        return f" It proposes again in {len(deeds)} open slots."
    return f" It {', and '.join(deeds)}." if deeds else ""


def _silent_arrival(facts: StepFacts) -> Caption | None:
    """Describe a message that gets no reply, if that matters."""
    node = facts.node_id
    arrived = facts.first(Arrived)
    if arrived is None or arrived.envelope.sender.node_id == node:
        return None
    message = arrived.envelope.message
    promised = facts.after[node].promised
    if isinstance(message, log.Confirm) and promised > message.id:
        text = f"{node} does not confirm ballot {message.id}: it has promised {promised}."
        return Caption(text, NOTABLE, mark="refuses")
    if facts.run.has_time:
        return None
    sender = arrived.envelope.sender.node_id
    return Caption(f"{node} receives from {sender}: “{says(message)}”", DETAIL)


def _event_caption(facts: StepFacts, event: Any) -> Caption | None:  # noqa: C901, PLR0912 - a match
    """Describe an event at a node, or return None if it needs no caption."""
    node = facts.node_id
    match event:
        case StayedDown(_, error):
            return Caption(f"{node} cannot start: {error}", DECISIVE, mark="stops")
        case Restarted():
            return Caption(
                f"{node} is back, with what its disk has kept.", DECISIVE, mark="restarts"
            )
        case Crashed() if pending := _pending(facts):
            return _crash_with_clients(node, pending)
        case Crashed(_, "stop"):  # a graceful shutdown
            return Caption(f"{node} has stopped.", DECISIVE, mark="stops")
        case Crashed():
            return Caption(f"{node} has crashed.", DECISIVE, mark="crashes")
        case TookOn(applied_below=end):  # the node installed a snapshot
            return Caption(
                f"{node} loads a snapshot of all slots below {end}.",
                DECISIVE,
                mark="loads snapshot",
            )
        case LeadershipLost(_, reason):
            return Caption(f"{node} no longer leads: {reason}.", DECISIVE, mark="resigns")
        case LeadershipAcquired(id):
            return Caption(
                f"{node} leads with ballot {id}.{_recovery(facts)}", DECISIVE, mark="leads"
            )
        case MembersChanged(slot=slot, configuration=configuration):
            members = names([member.node_id for member in configuration.members])
            return Caption(
                f"{node} knows the members from slot {slot} on: {members}.",
                NOTABLE,
                mark="new members",
            )
        case EntryChosen(slot, proposal):
            text = f"Now {node} knows slot {slot}: {say_entry(proposal.value)}"
            return Caption(text + _after_applying(facts), NOTABLE, mark=_mark_of_learning(facts))
        case Replied(reply=calls.Answered() | str() as reply):
            question = facts.first(Replied).question
            text = f"{node} answers its client: {say_reply(question.call, reply)}."
            return Caption(text, NOTABLE, mark="answers")
        case Replied(reply=calls.NotLeader(_, leader)):
            hint = f"ask {leader}" if leader else "nobody leads"
            return Caption(f"{node} tells its client: {hint}.", NOTABLE, mark="answers")
        case _:
            return None


def _crash_with_clients(node: str, pending: list[calls.LogCall]) -> Caption:
    """Describe what a crash means for one waiting client: a writer, if there is one."""
    writes = [request for request in pending if not isinstance(request, calls.Ask)]
    request = writes[0] if writes else pending[0]
    outcome = "cannot know whether it is written" if writes else "gets no answer"
    text = f"{node} has crashed. The client of “{say_call(request)}” {outcome}."
    return Caption(text, DECISIVE, mark="crashes")


def _message_caption(facts: StepFacts, message: Any) -> Caption | None:
    """Describe a message that a node sends, or return None if it needs no caption."""
    node = facts.node_id
    match message:
        # If the node leads already, its `PrepareFrom` gets no caption.
        case log.PrepareFrom(id, slot) if not facts.before[node].leads:
            is_leaderless = facts.run.has_time and not facts.run.has_leader.get(node)
            subject = f"{node} sees no leader. So it" if is_leaderless else node
            text = f"{subject} asks, for every slot from {slot} on: may I begin ballot {id}?"
            return Caption(text, NOTABLE, mark="asks")
        case log.PromiseFrom():
            return _promises(facts, facts.first(log.PromiseFrom))
        case log.AcceptIn(slot, proposal):
            asks_for_votes = f"{node} asks for votes for slot {slot}"
            mark = f"proposes slot {slot}"
            if heard := facts.first(Heard):
                request = say_request(heard.question.call)
                return Caption(
                    f"A client asks {node}: {request} So {asks_for_votes}.", NOTABLE, mark=mark
                )
            return Caption(f"{asks_for_votes}: {say_entry(proposal.value)}.", NOTABLE, mark=mark)
        case log.AcceptedIn(slot):
            return Caption(f"{node} votes for slot {slot}.", NOTABLE, mark=f"votes for slot {slot}")
        case Nack(id, promise):
            return Caption(
                f"{node} says no to ballot {id}: it has promised {promise}.",
                NOTABLE,
                mark="says no",
            )
        case log.ReadFrom():
            return _allows_read(facts, message)
        case log.Confirmed(id):
            text = f"{node} confirms that it has promised nothing above {id}."
            return Caption(text, NOTABLE, mark="confirms")
        case _:
            return _catch_up_caption(node, message)


def _catch_up_caption(node: str, message: Any) -> Caption | None:
    match message:
        case Offer(end):
            text = f"{node} offers its snapshot of all slots below {end}."
            return Caption(text, NOTABLE, mark="offers snapshot")
        case Want(end):
            text = f"{node} asks for the snapshot of all slots below {end}."
            return Caption(text, NOTABLE, mark="wants it")
        case Piece(end) if end:
            text = f"{node} sends its snapshot of all slots below {end}."
            return Caption(text, NOTABLE, mark="sends snapshot")
        case log.Learn(slot):
            text = f"{node} does not know slot {slot}, and asks for it."
            return Caption(text, NOTABLE, mark=f"lacks slot {slot}")
        case log.Decisions():
            return Caption(
                f"{node} sends what another node has missed.", NOTABLE, mark="sends entries"
            )
        case _:
            return None


def _promises(facts: StepFacts, promise: log.PromiseFrom[Any]) -> Caption:
    """Describe the slots that a promise covers, and the votes that it reports."""
    arrived = facts.first(Arrived)
    request = arrived.envelope.message if arrived else None
    scope = f"for every slot from {promise.slot} on"
    if isinstance(request, log.PrepareFrom) and request.slot < promise.slot:
        scope = f"but only from slot {promise.slot} on"
    votes = [f"{say_entry(vote.value)} in slot {slot}" for slot, vote in promise.accepted]
    report = f", and reports its votes: {names(votes)}" if votes else ""
    text = f"{facts.node_id} says yes to ballot {promise.id}, {scope}{report}."
    return Caption(text, NOTABLE, mark="promises")


def _allows_read(facts: StepFacts, message: log.ReadFrom) -> Caption:
    """Say when a follower may answer a read, now that the leader has confirmed that it leads."""
    reader = next(sent.recipient for sent in facts.left if sent.message == message)
    slot = message.slot
    when = "at once"
    if slot > 0:
        readiness = "It does" if facts.after[reader].below >= slot else "It does not yet"
        when = f"if it knows slot {slot - 1}. {readiness}"
    return Caption(
        f"{facts.node_id} still leads. {reader} may answer {when}.", NOTABLE, mark="allows a read"
    )


def _pending(facts: StepFacts) -> list[calls.LogCall]:
    """Return the client requests that were pending at the node before its step."""
    requests = facts.run.unanswered.items()
    return [q.call for q, is_lost in requests if q.node_id == facts.node_id and not is_lost]


def is_skipped(outcomes: Sequence[Outcome]) -> bool:
    """Whether the entry with these outcomes holds only requests that were applied before."""
    return bool(outcomes) and all(outcome.repeated for outcome in outcomes)


def _mark_of_learning(facts: StepFacts) -> str:
    """Label a learned slot. For a numbered request, say what its session did with it."""
    applied = facts.first(Applied)
    if applied is None or len(applied.outcomes) != 1:
        return "knows"
    (outcome,) = applied.outcomes
    if outcome.session is None or outcome.verdict is not Verdict.ANSWERED:
        return "knows"
    verb = "skips" if outcome.repeated else "applies"
    return f"{verb} no. {outcome.sequence}"


def _after_applying(facts: StepFacts) -> str:
    """Finish the sentence about a learned slot with what the node did next."""
    replied = facts.first(Replied)
    applied = facts.first(Applied)
    answers = replied is not None and isinstance(replied.reply, calls.Answered | str)
    if applied is not None and is_skipped(applied.outcomes):
        so = "and only answers" if answers else "so nothing changes"
        return f". {facts.node_id} has done this before, {so}."
    return ", and answers its client." if answers else "."


def _request_caption(facts: StepFacts, request: calls.LogCall | str) -> Caption:
    """Describe a client's request, and why it does not get a slot now."""
    node = facts.node_id
    view = facts.after[facts.node_id]
    # A cell is one slot of the node's log. It is open until the node knows what was chosen.
    open_slot_count = len([cell for cell in view.cells if not cell.is_known])
    replied = facts.first(Replied)
    explanation = ""
    if replied is not None and isinstance(replied.reply, calls.Declined):
        explanation = f" {node} declines: {replied.reply.reason}."
    elif request in _pending(facts) and not isinstance(request, str):
        explanation = " Another client has just asked for the same, so one slot is enough."
    elif facts.first(log.AskToRead):
        leader = facts.left[0].recipient  # `left` has the envelopes that the node sent
        explanation = f" {node} first asks {leader}, the leader, which slots it must know."
    elif facts.first(log.Confirm):
        explanation = f" {node} first makes sure that it still leads."
    elif view.leads and open_slot_count >= facts.run.cluster.window:
        explanation = f" It waits: {open_slot_count} slots are open, and the pipeline is full."
    elif view.leads and isinstance(request, str) and request != READ:
        explanation = " It waits for a slot."
    return Caption(
        f"A client asks {node}: {say_request(request)}{explanation}", NOTABLE, mark="asked"
    )

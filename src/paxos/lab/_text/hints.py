"""Hints that explain new terms, and suggest the next click."""

from itertools import pairwise
from typing import Any

from paxos.lab._html.markup import Child, Html, button, el
from paxos.lab._model.ballot_status import (
    Needs,
    current,
    needs,
    needs_of,
    retry_command,
    why_lost_by,
)
from paxos.lab._model.finish import all_know
from paxos.lab._model.recording import Recording
from paxos.lab._model.tally import enough, missing, proposal_in, up_to
from paxos.lab._text.captions import names
from paxos.lab._text.log_words import say_call
from paxos.lab._text.stories import failure_of
from paxos.messages import NOTHING_ACCEPTED, Accept, Nack
from paxos.proof.scenario.cluster import has_quorums
from paxos.proof.sim.log.commands import words_of_call

WORDS = {
    "asks": "A ballot is one attempt to agree.",
    "promises": (
        "A promise is not a vote. It means: I won't vote in any lower ballot."
        " A cylinder marks a disk write."
    ),
    "votes": "One vote decides nothing. Votes count together if they are in the same ballot.",
    "must": "Otherwise, two values could be chosen. This rule is the heart of Paxos.",
    "knows": "A value may be chosen long before anybody knows it.",
    "leads": "A leader proposes for everybody.",
}
"""Explanations of the picture's labels. Each is shown when its label first appears."""

ONE_VOTE_WORDS = {
    "votes": "A value is chosen once a quorum votes for it. Here, one vote can be a quorum.",
}
"""Replaces explanations that are false if a single node is a phase 2 quorum."""

LOG_WORDS = {
    "asks": "Each place in the log is a slot. A ballot is one attempt to agree, on all slots.",
    "votes": "A slot is chosen once a quorum has voted for it in the same ballot.",
    "knows": "A slot may be chosen long before anybody knows it.",
}

HARM = "log-one-tea-is-paid-twice"
"""The story in which applying a command twice does harm."""


def new_word(run: Recording, at: int) -> str:
    """Explain what the reader sees for the first time at beat `at`. Empty if nothing is new.

    That may be the order of two ballots, a word in the picture's labels, or a surprising step.
    """
    ballots = list(run.tally.ballots)  # the tally maps each ballot to the beat in which it starts
    starts_second_ballot = len(ballots) > 1 and run.tally.ballots[ballots[1]] == at
    if at > 0 and starts_second_ballot:
        lower, higher = sorted(ballots[:2])
        return f"{higher} is higher than {lower}: the number counts first, then the name."
    explanations = _explanations(run)
    for word, first_beat in run.words.items():
        if first_beat == at and word in explanations:
            return explanations[word]
    if at == 0:
        return ""
    if run.is_log:
        return _same_members_again(run, at) or _promised_before(run, at)
    surprise_explainers = (
        _second_promise,
        _old_ballot,
        _vote_without_promise,
        _ignored_vote,
        _late_own_vote,
    )
    for explain in surprise_explainers:
        text = explain(run, at)
        if text:
            return text
    return ""


def _explanations(run: Recording) -> dict[str, str]:
    """Return the explanation of each label, adapted to this run."""
    words = WORDS.copy()
    if run.is_log:
        words |= LOG_WORDS
    elif missing(run.cluster.real_quorums, (), is_phase1=False) == 1:
        words |= ONE_VOTE_WORDS
    if run.tally.ballots:
        first = next(iter(run.tally.ballots))
        words["asks"] += f" {first} is attempt {first.number}, started by {first.node_id}."
    return words


def _same_members_again(run: Recording, at: int) -> str:
    """Explain a membership change that no client has asked for, and that repeats the last one."""
    changes = [it for it in up_to(at, run.tally.proposed) if it.value.startswith("members ")]
    if len(changes) < 2 or any(it.asked == at for it in run.exchanges.values()):
        return ""
    earlier, change = changes[-2:]
    is_repeat = change.value == earlier.value and change.slot > earlier.slot
    if not is_repeat or run.tally.proposed[change] != at:
        return ""
    return (
        f"Slot {change.slot} has the same members as slot {earlier.slot}. It adds the ID of each"
        " disk, so that a member that loses its disk cannot vote again."
    )


def _promised_before(run: Recording, at: int) -> str:
    """Explain why a leader can skip phase 1 for its first entry."""
    nodes = run.beats[at].nodes
    leader = next((name for name, view in nodes.items() if view.leads), None)
    if leader is None or run.words.get("proposes") != at:
        return ""
    ballot = nodes[leader].ballot
    others = [name for name, view in nodes.items() if view.promised == ballot and name != leader]
    return f"{names(others)} promised {ballot} before, once for all slots." if others else ""


def _second_promise(run: Recording, at: int) -> str:
    """Explain why a node may promise a second ballot, the first time that one does."""
    for step, (before, beat) in enumerate(pairwise(run.beats[: at + 1]), 1):
        for name, mark in beat.marks.items():
            old = before.nodes[name].promised
            new = beat.nodes[name].promised
            if mark == "promises" and old.number > 0 and old < new:
                return f"{new} is higher, so {name} may promise it, too." if step == at else ""
    return ""


def _old_ballot(run: Recording, at: int) -> str:
    """Explain that a Nack rejects the ballot, if the node has voted for the same value."""
    for name, mark in run.beats[at].marks.items():
        vote = run.beats[at].nodes[name].vote
        asked = [proposal_in(m.message) for m in run.letters if at in m.arrived]
        if mark == "says no" and vote and vote.value in {c.value for c in asked if c}:
            return f"It says no to the old ballot, not to {vote.value}."
    return ""


def _vote_without_promise(run: Recording, at: int) -> str:
    """Say why a node may vote in a ballot that it has not promised."""
    if run.has_time or run.cluster.breaks:
        return ""
    for name, view in run.beats[at].nodes.items():
        before = run.beats[at - 1].nodes[name]
        ballot = view.vote.id if view.vote and view.vote != before.vote else before.promised
        if before.promised < ballot and ballot.node_id != name and view.is_first_disk:
            why = f"{name} had promised nothing higher than {ballot}, so it may vote."
            return f"{why} Its vote is a promise, too."
    return ""


def _ignored_vote(run: Recording, at: int) -> str:
    """Explain why a proposer may ignore a vote that a late promise reports."""
    for letter in run.letters:
        vote: Any = getattr(letter.message, "accepted", NOTHING_ACCEPTED)
        proposed = run.beats[at].nodes[letter.ends[1]].proposes
        if at in letter.arrived and proposed and vote is not NOTHING_ACCEPTED:
            return why_lost_by(run, at, vote.id) if vote.value != proposed.value else ""
    return ""


def _late_own_vote(run: Recording, at: int) -> str:
    """Explain why the first proposer has not voted for its own proposal yet."""
    if run.words.get("proposes") != at:
        return ""
    for letter in run.letters:
        if isinstance(letter.message, Accept) and letter.is_own and letter.is_in_flight(at):
            return f"{letter.ends[0]} has not voted yet: its message to itself is on the way, too."
    return ""


def next_letters(run: Recording) -> frozenset[int]:
    """Return the messages that advance the newest ballot, or a log's newest entry."""
    if run.is_log:
        return frozenset(letter.id for letter in run.deliverable() if letter.sent == run.last)
    found = needs(run)
    if found is None or _is_chosen(run):
        return frozenset()
    return frozenset(letter.id for letter in found.answers or found.questions)


def _is_chosen(run: Recording) -> bool:
    """Whether the newest ballot has chosen something."""
    return max(run.tally.ballots, default=None) in {c.id for c in run.tally.chosen}


def what_to_try(run: Recording, at: int) -> Child:
    """Suggest the next click, if beat `at` is the end of the run."""
    if at < run.last:
        return None
    has_violation = bool(run.broken)
    if run.is_log and not has_violation:
        return _suggest_log_step(run)
    if at == 0 and not run.deliverable():
        return [el("b", "Click Propose"), " at any node to start a ballot."]
    if at == 1 and run.deliverable():
        return [el("b", "Click a message"), " to deliver it, or its ✕ to drop it."]
    # `breaks` names either a dropped rule, or the user's own classes (`own_code`).
    if run.cluster.breaks and (has_violation or not run.own_code):
        return _without_a_rule(run)
    # The remaining hints follow a ballot that the reader drives: no timers, and the library's code.
    if run.has_time or run.is_log or run.own_code or not run.tally.ballots:
        return None
    if all_know(run) and not has_violation:
        lesson_button = button("Take lesson 2", "lesson 1")  # the action counts lessons from 0
        rule_button = button("Break a rule", "open rules", cls="danger")
        return ["Nothing can change it anymore. ", lesson_button, " ", rule_button]
    ballot_status = None if _is_chosen(run) else needs(run)
    if ballot_status is None:  # no ballot is waiting for replies
        return _suggest_ballot(run)
    has_just_learned = "knows" in run.beats[at].marks.values()
    can_still_succeed = not ballot_status.is_stuck and not ballot_status.why_lost
    if has_just_learned and can_still_succeed:
        return f"{ballot_status.ballot.node_id} does not know it yet, and goes on with its ballot."
    return advice(run, ballot_status)


def after_a_loss(run: Recording) -> Child:
    """Return advice if the last step's ballot is waiting for replies that cannot arrive."""
    if run.is_log:
        return None if run.is_explored else _suggest_retry(run)
    if run.has_time or not run.tally.ballots:
        return None
    found = needs_of(run, run.last, current(run))
    return advice(run, found) if found and found.is_stuck else None


def advice(run: Recording, found: Needs) -> Child:
    """Describe what a ballot needs after the last beat. If it is stuck, offer a remedy.

    If the last step belongs to another ballot that can no longer succeed, say that first.
    """
    last = needs_of(run, run.last, current(run))
    text = found.why_lost or _progress(run, found)
    if last and last.why_lost and not found.why_lost:
        nacks = [m for m in run.letters if isinstance(m.message, Nack) and m.ballot == last.ballot]
        said_no = sorted({nack.ends[0] for nack in nacks})
        refusal = f"{names(said_no)} said no to {last.ballot.node_id}."
        is_refused = run.cluster.real_quorums.blocks_phase2(said_no)
        text = f"{refusal if is_refused else last.why_lost} {text}"
    return [text, " ", _remedy(run, found)] if found.is_stuck else text


def _progress(run: Recording, found: Needs) -> str:
    """Say what a ballot has, and what it still needs."""
    name = found.ballot.node_id
    what = "yes" if found.is_phase1 else "vote"
    size = enough(run.cluster.real_quorums, is_phase1=found.is_phase1)
    whose = [f"{sender}'s" for sender in sorted({letter.ends[0] for letter in found.answers})]
    if len(whose) >= found.lacks and size:
        are = "is" if len(whose) == 1 else "are"
        return f"{name} can go on: {names(whose)} {what} {are} on the way." if whose else ""
    own = f"Besides its own {what}, " if name in found.has else ""
    number = {1: "one", 2: "two", 3: "three"}.get(found.lacks, found.lacks)
    rule = f": {size} are enough" if size else ": they must form a quorum"
    more = f"{own}{name} still needs {number} more"
    return f"{more}, but none is coming." if found.is_stuck else f"{more}{rule}."


def _remedy(run: Recording, found: Needs) -> Child:
    """Offer a retry for a stuck ballot, or a repair if too few nodes are reachable."""
    name = found.ballot.node_id
    nodes = run.beats[-1].nodes
    quorums = run.cluster.real_quorums
    near = found.has | {
        other
        for other, view in nodes.items()
        if view.is_up and view.is_first_disk and not {(name, other), (other, name)} & run.player.cut
    }
    if not missing(quorums, near, is_phase1=found.is_phase1):
        return button(f"Let {name} retry", f"act {retry_command(run, run.last, name)}")
    down = [other for other, view in nodes.items() if not view.is_up]
    return button(f"Restart {down[0]}", f"act restart {down[0]}") if down else "Reconnect a link."


def _suggest_ballot(run: Recording) -> Child:
    """Suggest a second ballot. After that, suggest letting all nodes learn the decision."""
    next_proposer, propose_button = _next_proposer(run)  # no button if no node is left to propose
    if not _is_chosen(run):
        if propose_button is None:
            return None
        newest = max(run.tally.ballots)
        return [
            f"{newest.node_id} has left ballot {newest}, but others can start one. ",
            propose_button,
        ]
    if propose_button and len(run.tally.ballots) == 1:
        # `enough` returns text such as "2 of 3", or nothing if it matters which nodes vote.
        quorum_size = enough(run.cluster.real_quorums, is_phase1=False) or "A quorum of"
        return [
            f"{quorum_size} votes in one ballot decide. Can that still change? ",
            propose_button,
        ]
    if run.deliverable():
        return ["Let them find out. ", button("Deliver everything", "play")]
    advice_if_stuck = after_a_loss(run)
    if advice_if_stuck:
        return advice_if_stuck
    if propose_button is None:
        return None
    return [
        f"{next_proposer} does not know it, and finds out if it asks for a value. ",
        propose_button,
    ]


def _next_proposer(run: Recording) -> tuple[str, Html | None]:
    """Return a node that can start its first ballot, and a button that makes it propose."""
    begun = {ballot.node_id for ballot in run.tally.ballots}
    for name in reversed(run.cluster.node_ids):
        view = run.beats[-1].nodes[name]
        drink = run.drink(name)
        if view.is_up and not view.knows and name not in begun:
            return name, button(f"Let {name} ask for {drink}", f"act propose {name} {drink}")
    return "", None


def _without_a_rule(run: Recording) -> Child:
    """Guide the reader from a removed rule to a violation, and then to the comparison."""
    what = "our code" if run.own_code else "the rule"
    again = button(f"See the same steps with {what}", "beside")
    if run.own_code or run.is_explored:
        return again
    if failure_of(run) == "agreement" and "agreement" not in run.broken:
        if run.broken:
            return "That is not allowed. Now get two values chosen."
        wish = _next_proposer(run)[1] if not run.has_time and _is_chosen(run) else None
        if not run.has_time and all(view.knows for view in run.beats[-1].nodes.values()):
            return "Too late: all nodes know the decision. Go back, and propose earlier."
        return ["Now get another value chosen, too. ", wish] if run.tally.chosen else None
    done = "" if run.beats[0].story else "You did it. "
    return [done, again] if run.broken else None


def _leader_of(run: Recording) -> str | None:
    return next((name for name, view in run.beats[-1].nodes.items() if view.leads), None)


def _suggest_retry(run: Recording) -> Child:
    """Offer to repeat a request whose node crashed before it answered."""
    lost_requests = [question for question, is_lost in run.unanswered.items() if is_lost]
    leader = _leader_of(run)
    if not lost_requests or leader is None:
        return None
    call = lost_requests[-1].call
    request_words = " ".join(words_of_call(call))
    retry_button = button(f"Let it ask {leader}", f"act ask {leader} {request_words}")
    client = f"The client of \u201c{say_call(call)}\u201d"
    return [f"{client} still has no answer, so it asks again. ", retry_button]


def _suggest_log_step(run: Recording) -> Child:
    """Guide the reader from the first entry to a leader crash and a client retry."""
    if run.is_explored:
        return "Click a message to deliver it, or choose a step below the picture."
    retry_hint = _suggest_retry(run) or _written_twice(run)
    if retry_hint:
        return retry_hint
    nodes = run.beats[-1].nodes
    leader = _leader_of(run)

    up_nodes = {name for name, view in nodes.items() if view.is_up}
    down_nodes = sorted({*run.visible_nodes} - up_nodes)
    restart_button = (
        button(f"Restart {down_nodes[0]}", f"act restart {down_nodes[0]}") if down_nodes else None
    )
    last_membership_slot = max(run.tally.configurations)
    newest_quorums = run.tally.quorums_at(last_membership_slot)
    if not has_quorums(newest_quorums, up_nodes):
        return ["Too few nodes are up, so nothing can be chosen. ", restart_button]
    if leader is None:
        return "There is no leader. Let time pass: another node will take over."
    if run.deliverable():
        return "Click a message to deliver it, or let time pass."
    if not has_quorums(newest_quorums, up_nodes - {leader}):
        return ["Write more. If another node crashes, nothing can be chosen. ", restart_button]
    if run.tally.proposed:
        return f"Write more, or crash {leader} and let time pass."
    return f"Each place in the log is a slot. You are the client: write something at {leader}."


def _written_twice(run: Recording) -> Child:
    """If the newest command repeats the one before, explain why that is harmless."""
    entries = {c.slot: c.value for c in sorted(run.tally.proposed)}
    slots = [slot for slot in sorted(entries) if entries[slot] != "a no-op"][-2:]
    if len(slots) < 2 or (command := entries[slots[0]]) != entries[slots[1]]:
        return None
    key, is_write, value = command.partition(" = ")
    if not is_write or command.endswith(("\u2026", ")")):
        return None
    waits = any(say_call(request.call) == command for request in run.unanswered)
    client = "The client waits for slot" if waits else "The client has its answer, from slot"
    same = f"Slots {slots[0]} and {slots[1]} hold the same command."
    harmless = f"That does no harm: written twice, {key} is still {value}."
    how = button("What if it did harm?", f"start {HARM}")
    return [f"{client} {slots[1]}. {same} {harmless} ", how]

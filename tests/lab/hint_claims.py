"""The claims that hints make about active ballots, and the facts that must support each."""

from __future__ import annotations

import re
from random import Random

from lab.claims import ANSWERS, B, Facts, names
from paxos.lab._model.recording import Recording
from paxos.lab.play import played
from paxos.messages import Accept, Accepted, Nack, Prepare, Promise
from paxos.proof.scenario.trace import Arrived, Left, Lost, TraceEvent

A_YES_OR_VOTE = r"(.+) (yes|vote) (?:is|are) on the way"
ON_THE_WAY = rf"(\w+) can go on: {A_YES_OR_VOTE}\."
NEEDS = (
    r"(Besides its own (?:vote|yes), )?(\w+) still"
    r" needs (one|two|three) more(?:: (\d) of \d are enough\.|, but none is coming\.)"
)
LOST = (
    rf"(?:Ballot {B} cannot win|The value (\w+) cannot be chosen in {B}) anymore:"
    rf" (.+) ha(?:s|ve) promised (?:{B}|higher ballots)\."
)
SAID_NO = r"(.+) said no to (\w+)\."
BUTTON = r"(Let \w+ retry|Restart \w+|Reconnect a link\.)?"
NUMBERS = {"one": 1, "two": 2, "three": 3}


def waiting(f: Facts, kind: type, recipient: str) -> set[str]:
    """Whose messages have left for this node, and have neither arrived nor been lost."""
    found: set[object] = set()
    for h in f.all_up_to_now:
        if isinstance(h, Left):
            found.add(h.envelope)
        elif isinstance(h, Arrived | Lost):
            found.discard(h.envelope)
    there = [e for e in found if e.recipient == recipient and isinstance(e.message, kind)]
    return {e.sender.node_id for e in there}


def supporters(f: Facts, kind: type, node: str) -> set[str]:
    """Who has answered the newest ballot of this node, itself as soon as it is asked."""
    newest = [h.envelope.message.id for h in f.all_up_to_now if began(h, node)][-1]
    heard = [h.envelope for h in f.all_up_to_now if isinstance(h, Arrived)]
    own = [e for e in f.left(node, f.all_up_to_now) if e.recipient == node]
    answers = [e for e in heard + own if e.recipient == node and isinstance(e.message, kind)]
    itself = {node} & waiting(f, Prepare if kind is Promise else Accept, node)
    return itself | {
        e.sender.node_id for e in answers if getattr(e.message, "proposal", e.message).id == newest
    }


def began(happening: object, node: str) -> bool:
    return (
        isinstance(happening, Left)
        and happening.envelope.sender.node_id == node
        and type(happening.envelope.message).__name__ == "Prepare"
    )


def place(ballot: str) -> tuple[int, str]:
    """The place of a ballot in their order."""
    number, _, node = ballot.partition(".")
    return int(number), node


def promised(f: Facts, node: str, where: list[TraceEvent] | None = None) -> tuple[int, str]:
    """The highest ballot that a node has promised, or voted in."""
    said = f.sent(node, Promise | Accepted, f.all_up_to_now if where is None else where)
    return max(place(str(getattr(each, "proposal", each).id)) for each in said)


def is_lost(f: Facts, ballot: str, who: str, higher: str | None) -> bool:
    """Whether these nodes have promised more and not voted, and the others are too few."""
    voters = {
        node
        for node in f.node_ids
        for vote in f.sent(node, Accepted, f.all_up_to_now)
        if str(vote.proposal.id) == ballot
    }
    return (
        all(promised(f, node) > place(ballot) for node in names(who))
        and (higher is None or {promised(f, node) for node in names(who)} == {place(higher)})
        and not voters & names(who)
        and len(f.node_ids) - len(names(who)) < f.quorum
    )


def has_said_no(f: Facts, who: str, node: str) -> bool:
    refused = [
        h.envelope.sender.node_id
        for h in f.all_up_to_now
        if isinstance(h, Left)
        and h.envelope.recipient == node
        and isinstance(h.envelope.message, Nack)
    ]
    return names(who) <= set(refused) and len(f.node_ids) - len(names(who)) < f.quorum


def is_so(told: str, f: Facts) -> bool:
    if re.fullmatch(BUTTON, told):
        return True
    if found := re.fullmatch(rf"{SAID_NO} ?(.*)", told):
        return has_said_no(f, found[1], found[2]) and is_so(found[3], f)
    if found := re.fullmatch(rf"{LOST} ?(.*)", told):
        ballot, _, in_it, who, higher, more = found.groups()
        return is_lost(f, ballot or in_it, who, higher) and is_so(more, f)
    if found := re.fullmatch(ON_THE_WAY, told):
        node, whose, what = found.groups()
        senders = names(whose.replace("'s", ""))
        has = supporters(f, ANSWERS[what], node)
        return senders <= waiting(f, ANSWERS[what], node) and len(has | senders) >= f.quorum
    found = re.fullmatch(rf"{NEEDS} ?{BUTTON}", told)
    assert found is not None, told
    own, node, many, enough, _ = found.groups()
    return int(enough or f.quorum) == f.quorum and any(
        len(has) + NUMBERS[many] == f.quorum and bool(own) == (node in has)
        for has in (supporters(f, kind, node) for kind in ANSWERS.values())
    )


def random_run(random: Random, names: str) -> Recording:
    """Somebody clicks messages, and now and then a wish, a crash or a lost message."""
    run = played(f"cluster node {' '.join(names)}\n")
    for _ in range(30):
        node, there = random.choice(names), run.deliverable()
        line = f"propose {node} {run.drink(node)}"
        if there and random.random() < 0.85:
            line = run.line_of(random.choice(there), run.last)
            line = line.replace("deliver", "lose") if random.random() < 0.1 else line
        elif not run.beats[-1].nodes[node].is_up:
            line = f"restart {node}"
        elif random.random() < 0.2:
            line = f"crash {node}"
        run.perform(line)
        run.settle()
    return run

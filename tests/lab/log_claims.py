"""The claims that a log's captions make, and the facts that must support each."""

from __future__ import annotations

import re
from collections import Counter
from itertools import combinations

from msgspec.structs import astuple

from lab.claims import CLAIMS, B, Check, Facts, N, V, commanded, hears_a_leader, names, saves
from paxos._wire.peers import Offer, Piece, Want
from paxos.log import messages as log
from paxos.log.events import EntryChosen, MembersChanged
from paxos.messages import LeadershipAcquired, LeadershipLost, Nack
from paxos.proof.scenario.trace import (
    Broke,
    Commanded,
    Crashed,
    Heard,
    Left,
    Replied,
    Restarted,
    StayedDown,
)
from paxos.proof.sim.log.commands import Applied, CallNode, TookOn, words_of_call
from paxos.proof.sim.log.key_value import decode_answer
from paxos.proof.sim.log.narrator import text_of_entry

TOLD = {
    r"put (\S+) (.+)": r"\1 = \2",
    r"append (\S+) (.+) in \S+ (\d+) \d+": r"add \2 to \1 (no. \3)",
    r"append (\S+) (.+)": r"add \2 to \1",
    r"members (\w):1 (\w):1 (\w):1": r"members \1 \2 \3",
    r"open \d+": "open a session",
    r"get (\S+)": r"what is \1",
}
"""How commands of a scenario are told."""


def as_written(commands: str) -> str:
    """`put tea hot` is told as tea = hot."""
    told = []
    for one in commands.split(" + "):
        form = next((form for form in TOLD if re.fullmatch(form, one)), None)
        told.append(re.sub(form, TOLD[form], one) if form else one)
    return " + ".join(told)


def is_entry(said: str, entry: object) -> bool:
    """Whether a caption means this entry. Long ones are cut."""
    return is_short_for(said, as_written(text_of_entry(entry)))


def is_short_for(said: str, text: str) -> bool:
    text = re.sub(r"\.{4,}$", "", text)  # the page hides padding
    return said == text or (said.endswith("…") and text.startswith(said[:-1].rstrip(".")))


def voted(f: Facts, who: str, slot: str, said: str) -> bool:
    """Whether these nodes, and a majority, have voted for one proposal that holds this entry."""
    proposed = {
        (h.envelope.message.slot, h.envelope.message.proposal.id): h.envelope.message.proposal.value
        for h in f.all_up_to_now
        if isinstance(h, Left) and isinstance(h.envelope.message, log.AcceptIn)
    }
    for (at, ballot), entry in proposed.items():
        voters = {
            h.envelope.sender.node_id
            for h in f.all_up_to_now
            if isinstance(h, Left) and h.envelope.message == log.AcceptedIn(at, ballot)
        }
        if at == int(slot) and voters == names(who) and is_entry(said, entry):
            return len(voters) >= f.quorum
    return False


def ballots_that_chose(f: Facts, slot: int) -> int:
    """In how many ballots a majority has voted in this slot."""
    votes = {
        (h.envelope.message.id, h.envelope.sender.node_id)
        for h in f.all_up_to_now
        if isinstance(h, Left)
        and isinstance(h.envelope.message, log.AcceptedIn)
        and h.envelope.message.slot == slot
    }
    voters = Counter(ballot for ballot, _ in votes)
    return sum(many >= f.quorum for many in voters.values())


def has(f: Facts, node: str, kind: type, **wanted: object) -> bool:
    """Whether a node sent or reported something with these fields."""
    found = [*f.sent(node, kind), *f.told(node, kind), *(h for h in f.now if isinstance(h, kind))]
    return any(all(str(getattr(each, k)) == v for k, v in wanted.items()) for each in found)


def may_read(f: Facts, leader: str, reader: str, below: int) -> bool:
    """Whether a leader lets this node answer a read that must see all slots below this one."""
    found = [e.message for e in f.left(leader) if e.recipient == reader]
    return any(isinstance(each, log.ReadFrom) and each.slot == below for each in found)


def answers(f: Facts, node: str) -> bool:
    return any(isinstance(h, Replied) and h.question.node_id == node for h in f.now)


def replies(f: Facts) -> list[Replied]:
    return [h for h in f.now if isinstance(h, Replied)]


def answer_in(reply: object) -> str | None:
    outcome = getattr(reply, "outcome", None)
    return outcome and outcome.answer and str(decode_answer(outcome.answer))


def has_done_before(f: Facts, node: str, slot: str) -> bool:
    """Whether this node applied the same numbered command in an earlier slot."""
    applied = [h for h in f.all_up_to_now if isinstance(h, Applied) and h.node_id == node]
    here = next(h.entry.commands for h in applied if h.slot == int(slot))
    earlier = [h.entry for h in applied if h.slot < int(slot)]
    return " in " in text_of_entry(applied[-1].entry) and any(
        getattr(entry, "commands", None) == here for entry in earlier
    )


def has_no_answer(f: Facts, node: str) -> bool:
    asked = [h.question for h in f.all_up_to_now if isinstance(h, Heard)]
    replied = [h.question for h in f.all_up_to_now if isinstance(h, Replied)]
    return any(each.node_id == node and each not in replied for each in asked)


def is_asked(f: Facts, node: str, what: str) -> bool:
    """Whether a client asks a node for this."""
    asked = [
        h.command for h in f.now if isinstance(h, Commanded) and isinstance(h.command, CallNode)
    ]
    return any(
        each.node_id == node
        and is_short_for(
            what.removeprefix("write ").removeprefix("switch to "),
            as_written(" ".join(words_of_call(each.call))),
        )
        for each in asked
    )


def holds(entry: object, what: str) -> bool:
    """Whether an entry has this command. A change of members has its own words."""
    commands = as_written(text_of_entry(entry)).split(" + ")
    is_told = any(is_short_for(what.removeprefix("write "), each) for each in commands)
    return is_told or not hasattr(entry, "commands")


def proposes(f: Facts, node: str, said: str, slot: str) -> bool:
    accepts = f.sent(node, log.AcceptIn)
    return any(it.slot == int(slot) and is_entry(said, it.proposal.value) for it in accepts)


def was_chosen(f: Facts, slot: str, said: str) -> bool:
    groups = (it for size in (2, 3) for it in combinations(f.node_ids, size))
    return any(voted(f, ", ".join(group), slot, said) for group in groups)


def recovers(f: Facts, node: str, ballot: str, deeds: str) -> bool:
    """Whether a new leader proposes exactly these entries."""
    said = re.findall(r"proposes (.+?) again in slot (\d+)", deeds)
    said += [("a no-op", slot) for slot in re.findall(r"fills slot (\d+) with a no-op", deeds)]
    return (
        has(f, node, LeadershipAcquired, id=ballot)
        and {int(slot) for _, slot in said} == {it.slot for it in f.sent(node, log.AcceptIn)}
        and all(proposes(f, node, *each) for each in said)
    )


def has_sent(f: Facts, node: str, kind: type, end: str) -> bool:
    return any(astuple(message)[0] == int(end) for message in f.sent(node, kind))


S = r"(\d+)"
"""A slot."""

SNAPSHOT_MESSAGES = {"offers its": Offer, "asks for the": Want, "sends its": Piece}

LOG_CLAIMS: dict[str, Check] = {
    f"{N} asks, for every slot from {S} on: may I begin ballot {B}?": lambda f, n, s, b: has(
        f, n, log.PrepareFrom, slot=s, id=b
    ),
    f"{N} sees no leader. So it asks, for every slot from {S} on: may I begin ballot {B}?": (
        lambda f, n, s, b: has(f, n, log.PrepareFrom, slot=s, id=b) and not hears_a_leader(f, n)
    ),
    f"{N} says yes to ballot {B}, for every slot from {S} on.": lambda f, n, b, s: has(
        f, n, log.PromiseFrom, slot=s, id=b, accepted="()"
    ),
    f"{N} says yes to ballot {B}, for every slot from {S} on, and reports its votes: {V}.": (
        lambda f, n, b, s, votes: any(
            len(promise.accepted) == len(names(votes))
            and all(f" in slot {slot}" in votes for slot, _ in promise.accepted)
            for promise in f.sent(n, log.PromiseFrom)
        )
    ),
    f"{N} leads with ballot {B}.": lambda f, n, b: has(f, n, LeadershipAcquired, id=b),
    f"{N} leads with ballot {B}. It {V}.": recovers,
    f"{N} says yes to ballot {B}, but only from slot {S} on.": lambda f, n, b, s: (
        has(f, n, log.PromiseFrom, slot=s, id=b) and f.heard(n)[0].message.slot < int(s)
    ),
    f"{N} confirms that it has promised nothing above {B}.": lambda f, n, b: has(
        f, n, log.Confirmed, id=b
    ),
    f"{N} does not confirm ballot {B}: it has promised {B}.": lambda f, n, b, c: (
        not f.sent(n, log.Confirmed) and str(f.sent(n, log.PromiseFrom, f.before)[-1].id) == c != b
    ),
    f"{N} (offers its|asks for the|sends its) snapshot of all slots below {S}.": (
        lambda f, n, verb, s: has_sent(f, n, SNAPSHOT_MESSAGES[verb], s)
    ),
    f"{V} have voted. Slot {S} is chosen twice: first {V}, and now {V}!": lambda f, who, s, v, w: (
        v != w and was_chosen(f, s, v) and voted(f, who, s, w)
    ),
    f"{N} proposes {V} in slot {S}, although {V} is chosen there!": lambda f, n, v, s, w: (
        v != w and proposes(f, n, v, s) and was_chosen(f, s, w)
    ),
    f"{N} applies one request twice. Its data is now: {V}.": lambda f, n, _: has(
        f, n, Broke, invariant="exactly-once"
    ),
    f"{N} answers: {V}. {N} allows a read that can miss a newer write.": lambda f, n, what, _: (
        what in [answer_in(h.reply) for h in replies(f)]
        and has(f, n, Broke, invariant="reads-are-fresh")
    ),
    f"{N} is wrong about a slot: about its entry, or about who votes there.": lambda f, n: any(
        isinstance(h, Broke) and h.invariant == "chosen-is-chosen" and h.sentence.startswith(n)
        for h in f.now
    ),
    f"{N} no longer leads: {V}.": lambda f, n, why: has(f, n, LeadershipLost, reason=why),
    f"{N} asks for votes for slot {S}: {V}.": lambda f, n, s, v: any(
        accept.slot == int(s) and is_entry(v, accept.proposal.value)
        for accept in f.sent(n, log.AcceptIn)
    ),
    f"{N} votes for slot {S}.": lambda f, n, s: has(f, n, log.AcceptedIn, slot=s),
    f"{V} ha(?:s|ve) voted. Slot {S} is chosen: {V}.": voted,
    f"{V} ha(?:s|ve) voted. Slot {S} was chosen before, and keeps its entry: {V}.": (
        lambda f, who, s, v: voted(f, who, s, v) and ballots_that_chose(f, int(s)) > 1
    ),
    f"Now {N} knows slot {S}: {V}, and answers its client.": lambda f, n, s, v: (
        answers(f, n)
        and any(e.slot == int(s) and is_entry(v, e.proposal.value) for e in f.told(n, EntryChosen))
    ),
    f"Now {N} knows slot {S}: {V}.": lambda f, n, s, v: any(
        event.slot == int(s) and is_entry(v, event.proposal.value)
        for event in f.told(n, EntryChosen)
    ),
    f"Now {N} knows slot {S}: {V}. {N} has done this before, (and only answers|so {V}).": (
        lambda f, n, s, v, m, so, _: (
            n == m and has_done_before(f, n, s) and answers(f, n) == (so == "and only answers")
        )
    ),
    f"{N} knows the members from slot {S} on: {V}.": lambda f, n, s, who: any(
        event.slot == int(s)
        and {member.node_id for member in event.configuration.members} == names(who)
        for event in f.told(n, MembersChanged)
    ),
    f"{N} loads a snapshot of all slots below {S}.": lambda f, n, s: has(
        f, n, TookOn, node_id=n, applied_below=s
    ),
    f"{N} does not know slot {S}, and asks for it.": lambda f, n, s: has(f, n, log.Learn, slot=s),
    f"{N} sends what another node has missed.": lambda f, n: has(f, n, log.Decisions),
    f"{N} says no to ballot {B}: it has promised {B}.": lambda f, n, b, c: has(
        f, n, Nack, id=b, promised=c
    ),
    f"{N} answers its client: {V}.": lambda f, n, what: (
        answers(f, n)
        and (
            {"nothing": "None", "done": "None"}.get(what, what)
            in [answer_in(h.reply) for h in replies(f)]
        )
    ),
    f"{N} tells its client: {V}.": lambda f, n, what: answers(f, n),
    f"A client asks {N}: {V}. Another client has just asked for the same, so one slot is enough.": (
        lambda f, n, what: not f.sent(n, log.AcceptIn)
    ),
    f"{N} has crashed. The client of \u201c{V}\u201d cannot know whether it is written.": (
        lambda f, n, what: saves(f.now, n, Crashed) and has_no_answer(f, n)
    ),
    f"{N} has crashed. The client of \u201c{V}\u201d gets no answer.": (
        lambda f, n, what: (
            saves(f.now, n, Crashed) and has_no_answer(f, n) and what.startswith("what is ")
        )
    ),
    f"A client asks {N}: {V}. So {N} asks for votes for slot {S}.": lambda f, n, what, m, s: (
        is_asked(f, n, what)
        and n == m
        and any(
            accept.slot == int(s) and holds(accept.proposal.value, what)
            for accept in f.sent(n, log.AcceptIn)
        )
    ),
    f"A client asks {N}: {V}[.?] {N} first asks {N}, the leader, which slots it must know.": (
        lambda f, n, what, m, leader: (
            is_asked(f, n, what)
            and n == m
            and leader in [e.recipient for e in f.left(n) if isinstance(e.message, log.AskToRead)]
            and bool(f.told(leader, LeadershipAcquired, f.before))
        )
    ),
    f"A client asks {N}: {V}[.?] {N} first makes sure that it still leads.": lambda f, n, what, m: (
        is_asked(f, n, what) and n == m and has(f, n, log.Confirm)
    ),
    f"A client asks {N}: {V}. It waits: {S} slots are open, and the pipeline is full.": (
        lambda f, n, what, _: (
            is_asked(f, n, what)
            and not any(
                is_entry(what.removeprefix("write "), accept.proposal.value)
                for accept in f.sent(n, log.AcceptIn)
            )
        )
    ),
    f"A client asks {N}: {V}[.?]": is_asked,
    f"{N} still leads. {N} may answer at once.": lambda f, n, m: may_read(f, n, m, 0),
    f"{N} still leads. {N} may answer if it knows slot {S}. It does( not yet|).": (
        lambda f, n, m, s, no: (
            may_read(f, n, m, int(s) + 1)
            and bool(no) != any(e.slot == int(s) for e in f.told(m, EntryChosen, f.all_up_to_now))
        )
    ),
    f"{N} has crashed.": lambda f, n: saves(f.now, n, Crashed),
    f"{N} has stopped.": lambda f, n: saves(f.now, n, Crashed),
    f"{N} is back, with what its disk has kept.": lambda f, n: saves(f.now, n, Restarted),
    f"{N} cannot start: {V}": lambda f, n, why: saves(f.now, n, StayedDown),
    f"{N} gets a new, empty disk.": lambda f, n: commanded(f, "wipe", n),
    f"The disk of {N} fails from now on.": lambda f, n: commanded(f, "fail", n),
    f"The disk of {N} is slow from now on.": lambda f, n: commanded(f, "hang", n),
    f"The disk of {N} is fast again.": lambda f, n: commanded(f, "free", n),
    "Messages are lost.": lambda f: bool(f.lost()),
    f"Violated: {V}.": CLAIMS[f"Violated: {V}."],
    f"(?:The link|These links) {V} (cut|restored){V}": lambda f, which, how, _: (
        bool(f.cut) or how != "cut"
    ),
    "Time passes, and nothing new happens.": lambda f: not any(isinstance(h, Broke) for h in f.now),
}


def is_true_of_a_log(caption: str, facts: Facts) -> bool:
    """Whether some claim has this form, and the facts are behind it."""
    for form, check in LOG_CLAIMS.items():
        found = re.fullmatch(re.sub(r"([.?])(?=$| )", r"\\\1", form), caption)
        if found and check(facts, *found.groups()):
            return True
    return False

"""The claims that the lab's captions make, and the facts that must support each.

The facts come from another player, which knows nothing of the lab.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from itertools import accumulate

from paxos.errors import ConflictError
from paxos.lab._model.recording import Recording
from paxos.messages import (
    NOTHING_ACCEPTED,
    Accept,
    Accepted,
    Chosen,
    EnvelopeRefused,
    Heartbeat,
    HeartbeatAnswer,
    LeaderChanged,
    LeadershipAcquired,
    LeadershipLost,
    Nack,
    Prepare,
    Promise,
    Request,
    Stopped,
    ValueChosen,
)
from paxos.proof.scenario.header import parse_opening
from paxos.proof.scenario.invariants import INVARIANTS, NO_CONFLICT
from paxos.proof.scenario.trace import (
    Arrived,
    Asked,
    Broke,
    Commanded,
    Crashed,
    Left,
    Lost,
    Restarted,
    SaveBegan,
    SaveEnded,
    StayedDown,
    Told,
    TraceEvent,
)
from paxos.proof.scenario.transcript import parse
from paxos.proof.sim.claims import OF_A_LOG
from paxos.proof.sim.player import PlayedStep, Player


@dataclass
class Facts:
    """What happened in the steps of one beat, and before it."""

    now: list[TraceEvent]
    before: list[TraceEvent]
    after: list[TraceEvent]
    node_ids: tuple[str, ...]
    quorum: int
    cut: frozenset[tuple[str, str]] = frozenset()
    is_broken: bool = False
    """Whether nodes drop a rule, and so may count what does not count."""

    all_up_to_now: list[TraceEvent] = field(init=False)

    def __post_init__(self) -> None:
        self.all_up_to_now = self.before + self.now

    def left(self, node_id: str, where: list[TraceEvent] | None = None) -> list:
        """The envelopes that a node sent in this beat."""
        left = [h.envelope for h in (self.now if where is None else where) if isinstance(h, Left)]
        return [envelope for envelope in left if envelope.sender.node_id == node_id]

    def sent(self, node_id: str, kind: type, where: list[TraceEvent] | None = None) -> list:
        """The messages of this kind among them."""
        return [e.message for e in self.left(node_id, where) if isinstance(e.message, kind)]

    def lost(self) -> list[tuple[str, str]]:
        lost = [h.envelope for h in self.now if isinstance(h, Lost)]
        return [(envelope.sender.node_id, envelope.recipient) for envelope in lost]

    def told(self, node_id: str, kind: type, where: list[TraceEvent] | None = None) -> list:
        there = self.now if where is None else where
        told = [h for h in there if isinstance(h, Told) and h.node_id == node_id]
        return [h.event for h in told if isinstance(h.event, kind)]

    def voters(self, value: str) -> list[set[str]]:
        """Who has voted for a value so far, ballot by ballot."""
        found: dict[object, set[str]] = {}
        for h in self.all_up_to_now:
            if isinstance(h, Left) and isinstance(h.envelope.message, Accepted):
                sender, proposal = h.envelope.sender, h.envelope.message.proposal
                if proposal.value == value and sender.incarnation == "1":
                    found.setdefault(proposal.id, set()).add(sender.node_id)
            elif isinstance(h, Restarted) and getattr(h.state.accepted, "value", None) == value:
                found.setdefault(h.state.accepted.id, set()).add(h.node_id)  # it never said so
        return list(found.values())

    def knows(self, node_id: str, value: str) -> bool:
        """Whether a node has learned this, and has not crashed since."""
        there = self.all_up_to_now
        crashes = [at for at, h in enumerate(there) if is_crash_of(h, node_id)]
        events = self.told(node_id, ValueChosen, there[crashes[-1] :] if crashes else there)
        return any(event.proposal.value == value for event in events)

    def new_events(self) -> list[TraceEvent]:
        """Messages that left for the first time in this beat, except heartbeats."""
        old = {h.envelope for h in self.before if isinstance(h, Left)}
        new = [h for h in self.now if isinstance(h, Left) and h.envelope not in old]
        return [h for h in new if not isinstance(h.envelope.message, Heartbeat | HeartbeatAnswer)]

    def heard(self, node_id: str) -> list:
        arrived = [h.envelope for h in self.now if isinstance(h, Arrived)]
        return [e for e in arrived if e.recipient == node_id]


def is_crash_of(happening: TraceEvent, node_id: str) -> bool:
    return isinstance(happening, Crashed) and happening.node_id == node_id


def names(words: str) -> set[str]:
    return set(re.split(r", | and ", words))


def memory(node: str, what: str, where: list[TraceEvent]) -> bool:
    """Whether the next start of a node finds this on its disk. True if it never starts again."""
    for h in where:
        if isinstance(h, Restarted) and h.node_id == node:
            accepted = h.state.accepted
            if accepted is not NOTHING_ACCEPTED:
                return what == f"its vote for {accepted.value} in {accepted.id}"
            if h.state.promised.number:
                return what == f"its promise of {h.state.promised}"
            return what == "no promise and no vote"
        if isinstance(h, StayedDown) and h.node_id == node:
            return True
        if isinstance(h, Commanded) and str(h.command).split()[:2] in (
            ["wipe", node],
            ["rot", node],
        ):
            return True
    return True


def is_chosen(f: Facts, who: str, value: str) -> bool:
    return names(who) in f.voters(value) and len(names(who)) >= f.quorum


def nobody_knows(f: Facts) -> bool:
    return not any(f.told(node_id, ValueChosen, f.all_up_to_now) for node_id in f.node_ids)


def must_propose(
    f: Facts, node: str, voter: str, vote: str, wish: str | None, among: int = 1
) -> bool:
    """Whether the promises for a node's ballot report this vote as the highest, and its sender.

    They report votes for as many values as `among` says. Without a voter, `vote` is a value.
    """
    ballots = [a.proposal.id for a in f.sent(node, Accept)]
    heard = [h.envelope for h in f.all_up_to_now if isinstance(h, Arrived)]
    reported = {
        e.sender.node_id: e.message.accepted
        for e in heard
        if e.recipient == node
        and isinstance(e.message, Promise)
        and e.message.id in ballots
        and e.message.accepted is not NOTHING_ACCEPTED
    }
    highest = max(reported.values(), key=lambda accepted: accepted.id)
    return (
        (words(reported[voter]) == words(highest) == vote if voter else highest.value == vote)
        and highest.value in values(f.sent(node, Accept))
        and len({accepted.value for accepted in reported.values()}) == among
        and (wish is None or (highest.value != wish and asked_for(f, node, wish)))
        and not f.knows(node, highest.value)
    )


def promisers(f: Facts, node: str) -> set[str]:
    ballots = [a.proposal.id for a in f.sent(node, Accept)]
    return {
        h.envelope.sender.node_id
        for h in f.all_up_to_now
        if isinstance(h, Arrived)
        and h.envelope.recipient == node
        and isinstance(h.envelope.message, Promise)
        and (h.envelope.message.id in ballots or f.is_broken)
    }


def asked_for(f: Facts, node: str, value: str) -> bool:
    """Whether an application, or another node, has asked this one to propose a value."""
    return any(
        (isinstance(h, Asked) and (h.node_id, h.value) == (node, value))
        or (
            isinstance(h, Arrived)
            and (h.envelope.recipient, h.envelope.message) == (node, Request(value))
        )
        for h in f.all_up_to_now
    )


Check = Callable[..., bool]
EVERY = {each.id: each.always for each in (NO_CONFLICT, *INVARIANTS, *OF_A_LOG)}
N, B, V = r"(\w+)", r"([1-9]\d*\.\w+)", r"(.+?)"
"""A node, a ballot and a value."""

NOT = f"(?:, not {V})?"
"""The value that a node was asked to propose, if it is another one."""

ANSWERS = {"yes": Promise, "vote": Accepted}
SAID = {"ballot": Prepare, "promise": Promise, "vote": Accepted}

CLAIMS: dict[str, Check] = {
    # Proposers.
    f"{N} wants {V}. So it asks: may I begin ballot {B}?": lambda f, n, v, b: (
        asked_for(f, n, v) and b in [str(p.id) for p in f.sent(n, Prepare)]
    ),
    f"{N} asks: may I begin ballot {B}?": lambda f, n, b: (
        b in [str(p.id) for p in f.sent(n, Prepare)]
    ),
    f"{N} sees no leader. So it asks: may I begin ballot {B}?": lambda f, n, b: (
        b in [str(p.id) for p in f.sent(n, Prepare)] and not hears_a_leader(f, n)
    ),
    f"{N} asks again: may I begin ballot {B}?": lambda f, n, b: (
        b in [str(p.id) for p in repeated(f, n, Prepare)]
    ),
    f"{N} asks again for votes for {V}.": lambda f, n, v: v in values(repeated(f, n, Accept)),
    f"{V} said yes. So {N} asks for votes for {V}.": lambda f, who, n, v: (
        names(who) <= promisers(f, n) and v in values(f.sent(n, Accept))
    ),
    f"{N} leads, and asks for votes for {V}.": lambda f, n, v: (
        v in values(f.sent(n, Accept)) and leads(f, n)
    ),
    f"{N} voted for {V} in {B}, so {V} may be chosen already. {N} must propose it{NOT}.": (
        lambda f, n, v, b, w, m, x: n == m and v == w and must_propose(f, n, n, f"{b}={v}", x)
    ),
    f"{N} told {N} of its vote for {V} in {B}, so {V} may be chosen already."
    f" {N} must propose it{NOT}.": (
        lambda f, a, n, v, b, w, m, x: n == m and v == w and must_propose(f, n, a, f"{b}={v}", x)
    ),
    f"Of the votes that {N} knows, (its own|{N}'s) for {V} in {B} is from the highest ballot."
    f" So {N} must propose {V}{NOT}.": (
        lambda f, n, _, a, v, b, m, w, x: (
            n == m and v == w and must_propose(f, n, a or n, f"{b}={v}", x, among=2)
        )
    ),
    f"{N} has learned of a vote for {V}. So {N} must propose {V}, not {V}.": (
        lambda f, n, v, m, w, x: n == m and v == w and must_propose(f, n, "", v, x)
    ),
    f"{N} proposes {V}, not {V}.": lambda f, n, v, x: (
        v in values(f.sent(n, Accept)) and asked_for(f, n, x)
    ),
    f"{N} gives up ballot {B}: {N} has promised {B}.": lambda f, n, b, m, c: (
        c in refusals(f, n) and b not in [str(a.proposal.id) for a in f.sent(n, Accept, f.after)]
    ),
    f"{N}(?: itself|) has promised {B}."
    f" But (\\d+) of (\\d+) are enough, so {N} does not give up.": (
        lambda f, m, b, enough, of, n: (
            (int(enough), int(of)) == (f.quorum, len(f.node_ids))
            and b in refusals(f, n)
            and len(refusers(f, n)) <= int(of) - int(enough)
        )
    ),
    f"{N}'s (yes|vote) is the last one that {N} needs.": lambda f, m, what, n: (
        m in senders(f, n, ANSWERS[what]) and len(senders(f, n, ANSWERS[what]) | {n}) >= f.quorum
    ),
    f"{N} counts its own (yes|vote).": lambda f, n, what: n in senders(f, n, ANSWERS[what]),
    f"{N} has (\\d+) of the (\\d+) (promises|votes) that it needs: {V}.": (
        lambda f, n, has, of, what, whose: (
            has < of
            and names(whose.replace("its own", n).replace("'s", ""))
            <= answerers(f, n, Promise if what == "promises" else Accepted)
        )
    ),
    f"{N}'s yes comes late: {N} had enough, and has asked for votes.": lambda f, m, n: (
        m in [e.sender.node_id for e in f.heard(n) if isinstance(e.message, Promise)]
        and bool(f.sent(n, Accept, f.before))
    ),
    # Acceptors.
    f"{N} says yes to its own ballot {B}.": lambda f, n, b: (
        b in [str(p.id) for p in f.sent(n, Promise)]
    ),
    f"{N} says yes to ballot {B}. It has not voted yet.": lambda f, n, b: (
        b in [str(p.id) for p in f.sent(n, Promise) if p.accepted is NOTHING_ACCEPTED]
        and not f.sent(n, Accepted, f.before)
    ),
    f"{N} says yes to ballot {B}. It remembers no vote.": lambda f, n, b: (
        b in [str(p.id) for p in f.sent(n, Promise) if p.accepted is NOTHING_ACCEPTED]
        and bool(f.sent(n, Accepted, f.before))
    ),
    f"{N} says yes to ballot {B}, and reports: in {B}, it voted for {V}.": lambda f, n, b, c, v: (
        (b, f"{c}={v}") in [(str(p.id), words(p.accepted)) for p in f.sent(n, Promise)]
    ),
    f"{N} says no to (?:its own )?ballot {B}: it has promised {B}.": lambda f, n, b, c: (
        (b, c) in [(str(p.id), str(p.promised)) for p in f.sent(n, Nack)]
    ),
    f"{N} votes for {V}.": lambda f, n, v: any(
        e not in f.left(n, f.before) and v == e.message.proposal.value
        for e in f.left(n)
        if isinstance(e.message, Accepted)
    ),
    f"{N} says yes to ballot {B} again.": lambda f, n, b: (
        b in [str(p.id) for p in repeated(f, n, Promise)]
    ),
    f"{N} sends its vote for {V} again.": lambda f, n, v: v in values(repeated(f, n, Accepted)),
    f"{N} saves its answer before it sends it.": lambda f, n: (
        saves(f.now, n, SaveBegan) and not f.sent(n, Promise | Accepted)
    ),
    f"{N} has saved its state.": lambda f, n: saves(f.now, n, SaveEnded),
    # What is chosen, and who knows it.
    f"{V} ha(?:s|ve) voted for {V}: it is chosen, and no node knows it yet.": lambda f, w, v: (
        is_chosen(f, w, v) and nobody_knows(f)
    ),
    f"{V} ha(?:s|ve) voted for {V}: it is chosen.": is_chosen,
    f"{V} ha(?:s|ve) voted for {V}: it is chosen, although {N} believes that {V} is!": (
        lambda f, w, v, n, x: is_chosen(f, w, v) and f.knows(n, x) and v != x
    ),
    f"{V} ha(?:s|ve) voted for {V}: it was chosen before, and stays chosen.": lambda f, w, v: (
        is_chosen(f, w, v) and sum(len(voters) >= f.quorum for voters in f.voters(v)) > 1
    ),
    f"{V} ha(?:s|ve) voted for {V}: it is chosen, although {V} is chosen, too!": (
        lambda f, w, v, x: is_chosen(f, w, v) and max(map(len, f.voters(x))) >= f.quorum and v != x
    ),
    f"{N} believes that {V} is chosen, but {N} believes that {V} is!": lambda f, n, v, m, w: (
        f.knows(n, v) and f.knows(m, w) and v != w
    ),
    f"Now {N} knows that {V} is chosen(?:, too)?.": lambda f, n, v: (
        v in values(f.told(n, ValueChosen))
    ),
    f"Now {N} knows that {V} is chosen, and tells the others.": lambda f, n, v: (
        v in values(f.told(n, ValueChosen)) and v in values(f.sent(n, Chosen))
    ),
    f"{N} answers {N}: {V} is chosen.": lambda f, n, m, v: (
        v in values(f.sent(n, Chosen)) and m in [e.sender.node_id for e in f.heard(n)]
    ),
    f"Nothing new for {N}: it knows that {V} is chosen.": lambda f, n, v: f.knows(n, v),
    f"All {V} know that {V} is chosen. What still arrives changes nothing.": lambda f, who, v: (
        (who == "nodes") == (up(f) == set(f.node_ids)) and all(f.knows(n, v) for n in up(f))
    ),
    f"{N} receives {N}'s message, and nothing changes.": lambda f, n, m: (
        m in [e.sender.node_id for e in f.heard(n)] and not f.told(n, ValueChosen)
    ),
    # Leaders.
    f"{N} asks {V} to propose {V}.": lambda f, n, who, v: (
        names(who) <= {e.recipient for e in f.left(n) if e.message == Request(v)}
    ),
    f"{N} will propose {V} for {N}.": lambda f, n, v, m: (
        m in [e.sender.node_id for e in f.heard(n) if e.message == Request(v)]
    ),
    f"{N} is asked for {V}, and waits.": lambda f, n, v: (
        asked_for(f, n, v) and not f.sent(n, Prepare)
    ),
    f"{N} is asked for {V}, but it knows that {V} is chosen.": lambda f, n, v, w: (
        asked_for(f, n, v) and f.knows(n, w)
    ),
    f"{N} leads with ballot {B}.": lambda f, n, b: (
        b in [str(e.id) for e in f.told(n, LeadershipAcquired)]
    ),
    f"{N} no longer leads: {V}.": lambda f, n, why: (
        why in [e.reason for e in f.told(n, LeadershipLost)]
    ),
    f"{N} halts: it saw two different values where only one is possible.": lambda f, n: isinstance(
        f.told(n, Stopped)[0].error, ConflictError
    ),
    f"{N} halts: {V}.": lambda f, n, why: why in str(f.told(n, Stopped)[0].error),
    f"{N} ignores {N}: {V}.": lambda f, n, m, why: (
        (m, why) in [(e.sender.node_id, e.reason) for e in f.told(n, EnvelopeRefused)]
    ),
    f"In the middle of this step: {V}.": lambda f, what: (
        what in [str(h.command) for h in f.now if isinstance(h, Commanded)]
    ),
    "Time passes, and nothing new happens.": lambda f: not f.new_events(),
    f"Violated: {V}.": lambda f, what: any(
        f"{what}." in (EVERY[h.invariant], f"{h.sentence}.") for h in f.now if isinstance(h, Broke)
    ),
    f"Ballot {B} now proposes both {V} and {V}.": lambda f, b, v, w: (
        v != w
        and {f"{b}={v}", f"{b}={w}"}
        <= {words(a.proposal) for n in f.node_ids for a in f.sent(n, Accept, f.all_up_to_now)}
    ),
    f"{N} ignores {N}, which lost its disk and forgot its promises.": lambda f, n, m: any(
        e.sender.node_id == m and e.sender.incarnation != "1" for e in f.told(n, EnvelopeRefused)
    ),
    f"{N} sent its (ballot|promise|vote) before saving it.": lambda f, n, what: (
        f.sent(n, SAID[what]) != []
        and next(h.invariant for h in f.now if isinstance(h, Broke)) == "durable-first"
    ),
    # Processes, disks and cables.
    f"{N} has crashed.": lambda f, n: commanded(f, "crash", n),
    f"{N} has crashed. Its disk keeps {V}.": lambda f, n, what: memory(n, what, f.after),
    f"{N} has crashed. It was saving, and perhaps that is on its disk.": lambda f, n: saves(
        f.before, n, SaveBegan
    ),
    f"{N} is back. Its disk has kept {V}.": lambda f, n, what: memory(n, what, f.now),
    f"{N} does not start: {V}.": lambda f, n, why: saves(f.now, n, StayedDown),
    f"{N} gets a new, empty disk.": lambda f, n: commanded(f, "wipe", n),
    f"Data on the disk of {N} is damaged.": lambda f, n: commanded(f, "rot", n),
    f"The disk of {N} is slow from now on.": lambda f, n: commanded(f, "hang", n),
    f"The disk of {N} is fast again.": lambda f, n: commanded(f, "free", n),
    f"The disk of {N} fails from now on.": lambda f, n: commanded(f, "fail", n),
    f"A message from {N} to {N} is lost.": lambda f, n, m: f.lost()[-1] == (n, m),
    "Messages are lost.": lambda f: bool(f.lost()),
    "(\\d+) messages are lost.": lambda f, many: int(many) == len(f.lost()),
    f"The link (?:from )?{N}(?:-| to ){N} is (cut|restored).": lambda f, n, m, how: (
        ((n, m) in f.cut) == (how == "cut")
    ),
    f"These links are (cut|restored): {V}.": lambda f, how, which: all(
        (tuple(each.split("-")) in f.cut) == (how == "cut")
        for each in which.split(", ")
        if "-" in each
    ),
}
"""The form of each caption, and what must be so."""


def repeated(f: Facts, node: str, kind: type) -> list:
    """The messages of this kind that a node had sent before this beat, too."""
    before = f.left(node, f.before)
    return [e.message for e in f.left(node) if isinstance(e.message, kind) and e in before]


def values(messages: list) -> list[str]:
    return [each.proposal.value for each in messages]


def words(accepted: object) -> str:
    return "" if accepted is NOTHING_ACCEPTED else f"{accepted.id}={accepted.value}"


def leads(f: Facts, node: str) -> bool:
    return bool(f.told(node, LeadershipAcquired, f.all_up_to_now)) or len(promisers(f, node)) > 0


def begins_a_ballot(h: TraceEvent, node: str) -> bool:
    """Whether this node asks for a promise here."""
    if not isinstance(h, Left) or h.envelope.sender.node_id != node:
        return False
    return type(h.envelope.message).__name__ in ("Prepare", "PrepareFrom")


def hears_a_leader(f: Facts, node: str) -> bool:
    """Whether a node followed somebody when it began a ballot in this beat."""
    hears = False
    for place, h in enumerate(f.all_up_to_now):
        if isinstance(h, Told) and h.node_id == node and isinstance(h.event, LeaderChanged):
            hears = h.event.leader.number > 0
        elif isinstance(h, Restarted) and h.node_id == node:
            hears = False
        elif place >= len(f.before) and begins_a_ballot(h, node):
            return hears
    return hears


def senders(f: Facts, node: str, kind: type) -> set[str]:
    """The nodes from which this one has heard a message of this kind."""
    arrived = [h.envelope for h in f.all_up_to_now if isinstance(h, Arrived)]
    heard = [e for e in arrived if e.recipient == node and isinstance(e.message, kind)]
    return {e.sender.node_id for e in heard}


def answerers(f: Facts, node: str, kind: type) -> set[str]:
    """The same, and the node itself if it has answered its own question."""
    own = any(
        e.recipient == node for e in f.left(node, f.all_up_to_now) if isinstance(e.message, kind)
    )
    return senders(f, node, kind) | ({node} if own else set())


def refusers(f: Facts, node: str) -> set[str]:
    return {e.sender.node_id for e in f.heard(node) if isinstance(e.message, Nack)}


def up(f: Facts) -> set[str]:
    """The nodes that run at the end of this beat."""
    there = set(f.node_ids)
    for h in f.all_up_to_now:
        if isinstance(h, Crashed | StayedDown):
            there.discard(h.node_id)
        elif isinstance(h, Restarted):
            there.add(h.node_id)
    return there


def refusals(f: Facts, node: str) -> list[str]:
    return [str(e.message.promised) for e in f.heard(node) if isinstance(e.message, Nack)]


def saves(where: list[TraceEvent], node: str, kind: type) -> bool:
    return any(isinstance(h, kind) and h.node_id == node for h in where)


def commanded(f: Facts, verb: str, node_id: str) -> bool:
    done = [str(h.command).split()[:2] for h in f.now if isinstance(h, Commanded)]
    return [verb, node_id] in done


def is_true(caption: str, facts: Facts) -> bool:
    """Whether some claim has this form, and the facts are behind it."""
    for form, check in CLAIMS.items():
        found = re.fullmatch(re.sub(r"([.?])(?=$| )", r"\\\1", form), caption)
        if found and check(facts, *found.groups()):
            return True
    broken = [
        f"{h.sentence[:1].upper()}{h.sentence[1:]}." for h in facts.now if isinstance(h, Broke)
    ]
    return caption in broken


def facts_of(text: str, run: Recording) -> Iterator[Facts]:
    """Play a scenario again, without the lab, and yield the facts of each beat."""
    steps: list[PlayedStep] = []
    opening, *lines = [line.text for block in parse(text) for line in block.commands]
    player = Player(parse_opening(opening), steps.append)
    steps.append(PlayedStep(opening, list(player.happenings)))
    for line in lines:
        cut = player.cut
        player.perform(line)
        if player.cut != cut:
            steps.append(PlayedStep(line, []))
    cluster, place = player.cluster, 0
    every = [happening for step in steps for happening in step.happenings]
    ends = [0, *accumulate(len(step.happenings) for step in steps)]
    for at, beat in enumerate(run.beats):
        end = place + beat.steps
        assert run.steps_of(at) == [step.line for step in steps[place:end]]
        first, last = ends[place], ends[end]
        before, now, after = every[:first], every[first:last], every[last:]
        is_broken, quorum = cluster.breaks is not None, cluster.real_quorums.phase2
        yield Facts(now, before, after, cluster.node_ids, quorum, beat.cut, is_broken)
        place = end

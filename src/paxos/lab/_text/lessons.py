"""The lessons. Each has a starting scenario, a goal that the page can check, and a moral."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from paxos.lab._model.recording import Recording
from paxos.proof.rules.table import rule_of


def _all_know(run: Recording) -> bool:
    """Whether all running nodes know the decision."""
    nodes = run.beats[-1].nodes.values()
    return not run.has_time and all(view.knows for view in nodes if view.is_up)


def _is_decided(run: Recording) -> bool:
    return bool(run.tally.chosen)


class Exercise(NamedTuple):
    """One lesson."""

    title: str
    start: str
    """The scenario that it starts with."""

    task: str
    is_done: Callable[[Recording], bool]
    moral: str
    hint: str
    solution: str
    """Commands, separated by semicolons. `play` delivers everything, or lets time pass."""

    refutes: tuple[str, ...] = ()
    """The misconceptions that it addresses, by their IDs in `paxos.proof.rules.table.BELIEFS`."""

    is_missed: Callable[[Recording], bool] = _all_know
    """Whether the goal is out of reach. Checked only if the lesson is not solved."""

    is_secret: bool = False
    """Whether the page hides which rule is missing."""


def _is_chosen(value: str) -> Callable[[Recording], bool]:
    return lambda run: any(c.value == value for c in run.tally.chosen)


def _knows(name: str) -> Callable[[Recording], bool]:
    return lambda run: run.beats[-1].nodes[name].knows is not None


def _breaks(invariant: str) -> Callable[[Recording], bool]:
    return lambda run: invariant in run.broken


def _votes_late(run: Recording) -> bool:
    """Whether a node has voted for another value after one was chosen."""
    return any(
        vote.candidate.value != choice.value and when > at
        for choice, at in run.tally.chosen.items()
        for vote, when in run.tally.votes.items()
    )


def _waited_for_b(run: Recording) -> bool:
    """Whether a ballot started while B was down, and a value was chosen later."""
    tried = any(not run.beats[at].nodes["B"].is_up for at in run.tally.ballots.values())
    return tried and _is_decided(run)


def _a_proposes_coffee(run: Recording) -> bool:
    return any((c.id.node_id, c.value) == ("A", "coffee") for c in run.tally.proposed)


def _nobody_wins(run: Recording) -> bool:
    begun = [ballot.node_id for ballot in run.tally.ballots]
    return min(begun.count("A"), begun.count("B")) >= 2 and not run.tally.chosen


def _two_slots_are_chosen(run: Recording) -> bool:
    return len({c.slot for c in run.tally.chosen}) >= 2


def _b_votes(run: Recording) -> bool:
    return any("B" in run.tally.voters_of(c, run.last) for c in run.tally.chosen)


def _is_slot_0_decided(run: Recording) -> bool:
    return any(c.slot == 0 for c in run.tally.chosen)


def _is_known_to_a(run: Recording) -> bool:
    view = run.beats[-1].nodes["A"]
    return bool(view.is_up and view.below > 0)


def _c_finishes_both(run: Recording) -> bool:
    return {c.slot for c in run.tally.chosen if c.id.node_id == "C"} >= {
        0,
        1,
    }


def _c_knows_both(run: Recording) -> bool:
    return bool(run.beats[-1].nodes["C"].below > 1)


def _c_proposes_and_learns(run: Recording) -> bool:
    return _knows("C")(run) and any(c.id.node_id == "C" for c in run.tally.proposed)


def _b_leads(run: Recording) -> bool:
    return bool(run.beats[-1].nodes["B"].leads)


def _led_by(node: str, other: str) -> str:
    """Return steps after which a node has two promises, has proposed tea, and has voted for it."""
    ballot = f"1.{node}"
    return f"""\
cluster node A B C
propose {node} tea
deliver {node}>{node} prepare {ballot}
deliver {node}>{other} prepare {ballot}
deliver {node}>{node} promise {ballot} nothing
deliver {other}>{node} promise {ballot} nothing
deliver {node}>{node} accept {ballot}=tea
deliver {node}>{node} accepted {ballot}=tea
"""


LED = _led_by("A", "B")

CHOSEN = f"{LED}deliver A>B accept 1.A=tea\nlose all\n"

NEW_DISK = f"""\
{_led_by("B", "A")}deliver B>A accept 1.B=tea
deliver B>C prepare 1.B
lose all
crash A
wipe B
restart B
propose C cocoa
deliver C>C prepare 2.C
"""
"""Tea was chosen. C knows B's original disk, so it will notice the replacement."""

IN_TWO_BALLOTS = f"""\
{LED}lose all
propose C coffee
deliver C>C prepare 1.C
deliver C>B prepare 1.C
deliver C>C promise 1.C nothing
deliver B>C promise 1.C nothing
deliver C>C accept 1.C=coffee
deliver C>C accepted 1.C=coffee
lose all
propose B cocoa
deliver B>A prepare 2.B
deliver B>B prepare 2.B
deliver A>B promise 2.B 1.A=tea
deliver B>B promise 2.B nothing
deliver B>B accept 2.B=tea
deliver B>B accepted 2.B=tea
lose all
crash C
restart C
"""

LATE = """\
cluster node A B C
propose A coffee
deliver A>A prepare 1.A
deliver A>B prepare 1.A
deliver A>A promise 1.A nothing
deliver B>A promise 1.A nothing
propose B tea
deliver B>A prepare 2.B
deliver B>B prepare 2.B
deliver A>B promise 2.B nothing
deliver B>B promise 2.B nothing
deliver B>A accept 2.B=tea
deliver B>B accept 2.B=tea
"""

LOG = "cluster log A B C seed=1 disks=1 window=4 batch=1\nrun 0.4\n"
"""A new log with A as its leader."""


TWO_VOTES = f"""\
{LED}lose all
propose B coffee
deliver B>B prepare 2.B
deliver B>C prepare 2.B
deliver B>B promise 2.B nothing
deliver C>B promise 2.B nothing
deliver B>B accept 2.B=coffee
deliver B>A prepare 2.B
lose all
crash A
restart A
"""

SUSPECTS = {
    "quorum-of-votes": "A decision needs a quorum of votes",
    "adopts-a-vote": "Propose the reported value",
    "vote-survives": "Votes survive a crash",
    "promise-refuses-lower": "Never vote below a promise",
}
"""The rules that a reader can pick from when one is missing."""


def _promised(proposer: str, value: str, voter: str, reported: str = "nothing") -> str:
    """Return the commands with which a proposer gets a promise for its first ballot."""
    ballot = f"1.{proposer}"
    return (
        f"propose {proposer} {value}; deliver {proposer}>{voter} prepare {ballot};"
        f" deliver {voter}>{proposer} promise {ballot} {reported}"
    )


def _mystery(title: str, rule_id: str, hint: str, solution: str) -> Exercise:
    """Return a lesson in which a rule is missing, and the reader must find out which."""
    start, moral = f"cluster node A B C breaks={rule_id}\n", rule_of(rule_id).rule
    task = "One rule is missing. Make the nodes decide on two values, then name the rule."
    return Exercise(title, start, task, _breaks("agreement"), moral, hint, solution, is_secret=True)


def lesson_name(number: int) -> str:
    """Return the name of a lesson. Numbers are part of links, so they never change."""
    return "Intro" if number == LOG_INTRO else f"Lesson {number + 1}"


AGREEMENT = """\
# Three computers agree on a drink.
#
# Each drink needs the votes of two of them. Nothing goes wrong here.

cluster node A B C
propose A tea
run

# Phase 1 collected a majority of promises, and phase 2 a majority of votes. Tea was chosen by the
# second vote, before any computer knew it.
show
"""
"""The first story of the lecture."""

DEMO = (
    ("propose A tea", "A wants tea, and asks the others for a promise."),
    ("lose A>C prepare 1.A", "The message to C is lost."),
    ("deliver A>B prepare 1.A", "B promises, and saves its promise to disk."),
    ("deliver B>A promise 1.A nothing", "A and B are a majority, so A asks for votes for tea."),
    ("deliver A>B accept 1.A=tea", "B votes, too. Two votes of three: tea is chosen."),
    ("crash A", "A crashes before it can tell anyone."),
    ("propose C cocoa", "C has received nothing, and wants cocoa. Will they disagree?"),
    ("deliver C>B prepare 1.C", "B promises, and reports its vote for tea."),
    ("deliver B>C promise 1.C 1.A=tea", "So C must propose tea, not cocoa: the key rule."),
    ("deliver C>B accept 1.C=tea", "B votes for tea again."),
    ("deliver B>C accepted 1.C=tea", "C learns that tea is chosen."),
    ("deliver C>B chosen 1.C=tea", "They agree on tea, despite a lost message and a crash."),
)
"""The run of the first screen: each command, with its caption."""

SUMMARY = (
    ("Quorums overlap.", "Every phase-1 quorum shares a node with every phase-2 quorum."),
    ("Phase 1 looks back.", "Each promise reports the node's last vote, and blocks lower ballots."),
    ("Phase 2 follows.", "The proposer must adopt the reported value with the highest ballot."),
    ("Disks remember.", "Promises and votes are saved before they are sent."),
    ("So a choice is final.", "Once a value is chosen, every higher ballot proposes that value."),
)

TEA_CHOSEN = f"{_promised('A', 'tea', 'B')}; deliver A>B accept 1.A=tea"

LESSONS = (
    Exercise(
        "What is a decision?",
        "cluster node A B C\npropose A tea\n",
        "Get tea chosen. Click a message to deliver it.",
        _is_chosen("tea"),
        "The second vote decided, before any message announced it. One vote alone decides nothing.",
        "Deliver A's question to B, then B's reply to A, then A's request for a vote.",
        TEA_CHOSEN.partition("; ")[2],
        ("M1", "M11"),
        _is_decided,
    ),
    Exercise(
        "Can they change their minds?",
        f"{CHOSEN}crash A\n",
        "Tea was chosen, then A crashed. Propose cocoa at C, and get C to learn the result.",
        _c_proposes_and_learns,
        "C wanted cocoa, but had to propose tea. A crash undoes nothing.",
        "Click Propose on C's card. Then deliver the messages between C and B.",
        "propose C cocoa; play",
        ("M22",),
    ),
    Exercise(
        "Accepted is not chosen",
        f"{LED}lose all\n",
        "A has voted for tea. Get coffee chosen anyway.",
        _is_chosen("coffee"),
        "No promise reported A's vote, so coffee could be proposed. One vote decides nothing.",
        "The node that proposes coffee must not learn of A's vote.",
        "propose B coffee; deliver B>C prepare 2.B; deliver C>B promise 2.B nothing;"
        " deliver B>C accept 2.B=coffee",
        ("M1", "M3"),
        _is_decided,
    ),
    Exercise(
        "A majority with one value",
        IN_TWO_BALLOTS,
        "A and B have both voted for tea, but in different ballots. Get coffee chosen.",
        _is_chosen("coffee"),
        "Two votes for tea did not decide anything, because they belong to different ballots.",
        "Propose at C. It must not learn of B's vote, which is in the highest ballot.",
        "propose C cocoa; deliver C>A prepare 2.C; deliver A>C promise 2.C 1.A=tea;"
        " deliver C>A accept 2.C=coffee",
        ("M4",),
        _is_decided,
    ),
    Exercise(
        "Which vote counts?",
        TWO_VOTES,
        "A voted for tea in 1.A, and B for coffee in 2.B. Make A propose coffee against its will.",
        _a_proposes_coffee,
        "A adopted the value of the highest reported ballot: that value may be chosen.",
        "Propose tea at A. Whose promise would tell A about coffee?",
        "propose A tea; deliver A>B prepare 3.A; deliver B>A promise 3.A 2.B=coffee",
        ("M5",),
        _is_chosen("tea"),
    ),
    Exercise(
        "The late message",
        LATE,
        "Tea is chosen, but A's old request for coffee is still on its way to C. Deliver it.",
        _votes_late,
        "C voted for coffee after tea was chosen, and nothing broke: coffee never gets a majority.",
        "Deliver A's request for a vote to C before any message from B. If C refuses, try again.",
        "deliver A>C accept 1.A=coffee",
        ("M2", "M9"),
    ),
    Exercise(
        "Keep your promise",
        "cluster node A B C breaks=promise-survives\n",
        "Here, a crash makes nodes forget their promises. Get two values chosen.",
        _breaks("agreement"),
        "Promises must be saved too, separately from votes.",
        "Let C promise 1.A and then 1.B. Crash and restart C, and let it vote in both, 1.A first.",
        f"{_promised('A', 'tea', 'C')}; {_promised('B', 'coffee', 'C')}; crash C; restart C;"
        " deliver A>C accept 1.A=tea; deliver B>C accept 1.B=coffee",
        ("M6", "M7"),
    ),
    Exercise(
        "Old numbers",
        "cluster node A B C breaks=new-id-for-each-ballot\n",
        "Here, a node reuses its ballot number after a crash. Make 1.A propose two values.",
        _breaks("one-value-an-id"),
        "Now 1.A stands for two values. That is why a ballot number is never used twice.",
        "Let A ask for votes for tea. Crash and restart A, propose coffee, and collect promises"
        " from B and C. Click an old arrow to deliver its message again.",
        f"{_promised('A', 'tea', 'B')}; crash A; restart A; {_promised('A', 'coffee', 'C')};"
        " deliver B>A promise 1.A nothing",
        ("M8", "M10"),
    ),
    Exercise(
        "A new disk",
        NEW_DISK,
        "Tea was chosen. Then B lost its disk, and A crashed. Get C to learn the result.",
        _knows("C"),
        "B forgot its promises, so C needed A. Other replicas cannot make up for a lost disk.",
        "Deliver C's question to B, and see what C does with the reply. Then restart A.",
        "deliver C>B prepare 2.C; deliver B:2>C promise 2.C nothing; restart A; play",
        ("M17", "M18"),
    ),
    Exercise(
        "Two are not safer than one",
        "cluster node A B\ncrash B\n",
        "B is down. Try to get tea chosen by A alone. If you can't, find another way.",
        _waited_for_b,
        "A majority of two is two. So a cluster of two nodes stops as soon as either one does.",
        "Propose tea at A while B is down. A can retry forever: it needs B. Restart B.",
        "propose A tea; tick A; restart B; deliver A>B prepare 1.A;"
        " deliver B>A promise 1.A nothing; deliver A>B accept 1.A=tea",
        ("M21",),
    ),
    Exercise(
        "The duel",
        "cluster node A B C\n",
        "Let A and B each start two ballots, without anything being chosen.",
        _nobody_wins,
        "No rule was broken, and nothing was decided. Safety needs no leader. Only progress does.",
        "Propose at A and at B. A node retries with a higher ballot after a no or a restart.",
        "propose A tea; propose B coffee; deliver B>C prepare 1.B; deliver A>B prepare 1.A;"
        " deliver A>C prepare 1.A; deliver B>A nack 1.A promised 1.B;"
        " deliver C>A nack 1.A promised 1.B; propose A tea; deliver A>C prepare 2.A;"
        " deliver C>B promise 1.B nothing; deliver B>C accept 1.B=coffee;"
        " deliver C>B nack 1.B promised 2.A; deliver B>A accept 1.B=coffee;"
        " deliver A>B nack 1.B promised 2.A; propose B coffee",
        ("M14", "M15"),
        _is_decided,
    ),
    Exercise(
        "Who needs to be asked?",
        "cluster node A B C\npropose A tea\nlose A>B prepare 1.A\n",
        "B never got the first message. Get tea chosen with B's vote.",
        _b_votes,
        "Votes may come from nodes that never promised. The first message names no value at all.",
        "Get the promise from C, and the vote from B.",
        "deliver A>C prepare 1.A; deliver C>A promise 1.A nothing; deliver A>B accept 1.A=tea",
        ("M20",),
    ),
    Exercise(
        "Break it yourself",
        "cluster node A B C breaks=quorum-of-promises\n",
        "Here, one promise is enough. Get two values chosen.",
        _breaks("agreement"),
        "Nobody lied, and each step looked fine. Only a quorum is sure to report a chosen value.",
        "Get tea chosen by A and B. Then propose at C, which has received nothing.",
        "propose A tea; deliver A>B accept 1.A=tea; propose C cocoa; deliver C>B accept 1.C=cocoa",
    ),
    Exercise(
        "A hole in the log",
        f"{LOG}ask A put tea hot\nlose all from A\nask A put milk cold\narrive A>B AcceptIn\n",
        "B got only the second entry. Crash A, and get slot 0 decided without it.",
        _is_chosen("a no-op"),
        "No running node knew of slot 0, so the new leader filled it with a no-op, an empty entry.",
        "Crash A, then click Let time pass until another node takes over.",
        "crash A; play",
        ("M16",),
        _is_slot_0_decided,
    ),
    Exercise(
        "An old vote",
        f"{LOG}ask A put tea hot\nlose all\ncrash A\nrun 1\nask C put milk cold\nrun 0.1\n",
        "Only A voted for tea in slot 0. Then milk was chosen there. Get A to learn slot 0.",
        _is_known_to_a,
        "A's own vote came from an older ballot, so it asked which entry won.",
        "Restart A, and let time pass. Watch the first slot of A's log.",
        "restart A; play",
        ("M12",),
    ),
    Exercise(
        "More than one question",
        f"{LOG.replace('batch=1', 'batch=1 page=1')}ask A put tea hot\nask A put milk cold\n"
        "lose all from A to C\narrive A>B AcceptIn 1\narrive A>B AcceptIn\nlose all from B\n",
        "B voted in two slots, but a reply can report only one. Crash A, and let C finish both.",
        _c_finishes_both,
        "C had to ask B again, from slot 1 on. One question is enough only if the reply fits.",
        "Crash A, let time pass, and count C's questions to B.",
        "crash A; play",
        ("M13",),
        _c_knows_both,
    ),
    Exercise(
        "The old member",
        "cluster log A spares=B seed=1 disks=1 window=4 batch=1\nrun 0.4\nask A members B\n"
        "crash A\n",
        "B replaces A from slot 4 on, so somebody switched A off. Get B to lead.",
        _b_leads,
        "Only A could tell B about the earlier slots. Old members stay until new ones catch up.",
        "B is missing slots 0 to 3. Who has them?",
        "play; restart A; play",
        ("M19",),
    ),
    _mystery(
        "The first mystery",
        "promise-refuses-lower",
        "Let B promise 1.A and then 1.C. What does it do with A's request for a vote?",
        f"{_promised('A', 'tea', 'B')}; {_promised('C', 'cocoa', 'B')};"
        " deliver A>B accept 1.A=tea; deliver C>B accept 1.C=cocoa",
    ),
    _mystery(
        "The second mystery",
        "quorum-of-votes",
        "Watch when A believes that tea is chosen. Then keep A out of the next ballot.",
        f"{_promised('A', 'tea', 'B')}; {_promised('C', 'cocoa', 'B')}",
    ),
    _mystery(
        "The third mystery",
        "adopts-a-vote",
        "Get tea chosen. Then propose at C, and watch what it does with a reported vote.",
        f"{TEA_CHOSEN}; {_promised('C', 'cocoa', 'B', '1.A=tea')}; deliver C>B accept 1.C=cocoa",
    ),
    Exercise(
        "Write two entries",
        LOG,
        "A log is a list of slots, and each slot is one Paxos decision. Get two entries chosen.",
        _two_slots_are_chosen,
        "One ballot covered every slot: phase 1 ran once, so each entry needed only phase 2.",
        "Click Write at the leader, A, and deliver its message to B. Then do it again.",
        "ask A put tea hot; arrive A>B AcceptIn; ask A put milk cold; arrive A>B AcceptIn",
    ),
)

LOG_INTRO = 20

LESSON_CHAPTERS = {
    "One decision": range(6),
    "Why each rule is there": range(6, 13),
    "A log": (LOG_INTRO, *range(13, 17)),
    "Find the missing rule": range(17, 20),
}

COURSE = [number for numbers in LESSON_CHAPTERS.values() for number in numbers]
"""The lessons in the order in which to take them."""

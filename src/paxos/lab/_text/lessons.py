"""Short exercises: each begins somewhere, has a goal that the run can show, and a moral."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from paxos.lab._model.recording import Recording
from paxos.lab._text.glossary import plain
from paxos.proof.rules.table import rule_of


def _all_know(run: Recording) -> bool:
    """Whether everybody who is up knows the decision."""
    nodes = run.beats[-1].nodes.values()
    return not run.has_time and all(view.knows for view in nodes if view.is_up)


def _is_decided(run: Recording) -> bool:
    return bool(run.tally.chosen)


class Exercise(NamedTuple):
    """One lesson."""

    title: str
    start: str
    """The scenario with which it begins."""

    task: str
    is_done: Callable[[Recording], bool]
    moral: str
    refutes: tuple[str, ...] = ()
    """The misconceptions that it meets, as `paxos.proof.rules.table.BELIEFS` numbers them."""

    help: str = ""
    """A hint for readers who have missed the goal."""

    is_missed: Callable[[Recording], bool] = _all_know
    """Whether the goal is out of reach, if it is not done."""

    is_secret: bool = False
    """Whether the page hides which rule is missing."""


def _is_chosen(value: str) -> Callable[[Recording], bool]:
    return lambda run: any(each.value == value for each in run.tally.chosen)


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


def _is_stuck(run: Recording) -> bool:
    """Whether A has asked, B is down, and nothing can arrive."""
    asked = bool(run.tally.ballots) and not run.beats[-1].nodes["B"].is_up
    return asked and not run.deliverable() and not run.tally.chosen


def _c_proposes_again(run: Recording) -> bool:
    return any(each.id.node_id == "C" and each.id.number > 1 for each in run.tally.proposed)


def _nobody_wins(run: Recording) -> bool:
    return len(run.tally.ballots) >= 4 and not run.tally.chosen


def _b_votes(run: Recording) -> bool:
    return any("B" in run.tally.voters_of(each, run.last) for each in run.tally.chosen)


def _is_slot_0_decided(run: Recording) -> bool:
    return any(each.slot == 0 for each in run.tally.chosen)


def _is_known_to_a(run: Recording) -> bool:
    view = run.beats[-1].nodes["A"]
    return bool(view.is_up and view.below > 0)


def _c_finishes_both(run: Recording) -> bool:
    return {each.slot for each in run.tally.chosen if each.id.node_id == "C"} >= {0, 1}


def _b_leads(run: Recording) -> bool:
    return bool(run.beats[-1].nodes["B"].leads)


def _led_by(node: str, other: str) -> str:
    """Return steps after which a node has two promises, asks for votes for tea, and has voted."""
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
"""Tea was chosen. C has heard B, and notices its new disk."""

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
"""A leads."""


def _without_a_rule(rule_id: str) -> Exercise:
    """Return an exercise in which a rule is missing, and nobody says which."""
    return Exercise(
        "Find the failure yourself",
        f"cluster node A B C breaks={rule_id}\n",
        "One rule is missing here. Get two drinks chosen, and guess which one it is.",
        _breaks("agreement"),
        f"The missing rule: {plain(rule_of(rule_id).rule)}",
        is_secret=True,
    )


AGREEMENT = """\
# Three computers agree on a drink.
#
# Each drink needs the votes of two of them. Nothing goes wrong here.

cluster node A B C
propose A tea
run
"""
"""The first story of the lecture."""

LECTURE = (
    "agreement",
    "03-a-dead-proposers-value-lives",
    "break-adopts-a-vote",
    "log-a-hole-is-filled",
)
"""Four stories for a quarter of an hour."""

LESSONS = (
    Exercise(
        "What is a decision?",
        "cluster node A B C\npropose A tea\n",
        "Get tea chosen. Click a message, and it arrives.",
        _is_chosen("tea"),
        "The second vote decided, before any message announced it. One vote alone decides nothing.",
        ("M1", "M11"),
    ),
    Exercise(
        "Can they change their minds?",
        f"{CHOSEN}crash A\n",
        "Tea was chosen, and A fell silent. At C, ask for cocoa. Go on until C knows the choice.",
        _knows("C"),
        "C wanted cocoa, and had to propose tea. Silence undoes nothing.",
        ("M22",),
    ),
    Exercise(
        "Accepted is not chosen",
        f"{LED}lose all\n",
        "A has voted for tea. Get coffee chosen all the same.",
        _is_chosen("coffee"),
        "No promise reported A's vote, so coffee could be proposed. One vote decides nothing.",
        ("M1", "M3"),
        help="The computer that asks for coffee must not hear of A's vote.",
        is_missed=_is_decided,
    ),
    Exercise(
        "A majority with one value",
        IN_TWO_BALLOTS,
        "A and B have both voted for tea, but in different ballots. Get coffee chosen.",
        _is_chosen("coffee"),
        "Two votes for tea were no decision, because they belong to two ballots.",
        ("M4",),
        help="C must not hear of B's vote, which is in the highest ballot.",
        is_missed=_is_decided,
    ),
    Exercise(
        "Which vote counts?",
        IN_TWO_BALLOTS,
        "Tea has votes in 1.A and 2.B, coffee has one in 1.C. Let C ask only A and itself.",
        _c_proposes_again,
        "C took the vote of the higher ballot. As far as C knows, only this one may be chosen.",
        ("M5",),
    ),
    Exercise(
        "The late message",
        LATE,
        "A and B have chosen tea. A's old request for coffee still is on its way to C. Deliver it.",
        _votes_late,
        "C voted for coffee after tea was chosen, and nothing broke: coffee never gets a majority.",
        ("M2", "M9"),
    ),
    Exercise(
        "Keep your promise",
        "cluster node A B C breaks=promise-survives\n",
        "Here, a crash makes nodes forget their promises. Get two drinks chosen.",
        _breaks("agreement"),
        "A promise must be on disk like a vote, and apart from it.",
        ("M6", "M7"),
    ),
    Exercise(
        "Old numbers",
        "cluster node A B C breaks=new-id-for-each-ballot\n",
        "Here, nodes begin a ballot again after a crash. Ask for votes for two drinks in 1.A.",
        _breaks("one-value-an-id"),
        "Now 1.A means two drinks. A ballot is a number and a node, and is never used again.",
        ("M8", "M10"),
    ),
    Exercise(
        "A new disk",
        NEW_DISK,
        "Tea was chosen. B got a new disk, and A is down. Let B answer C. Then bring A back.",
        _knows("C"),
        "C ignored B: without its disk, B has forgotten its promises. Copies do not replace it.",
        ("M17", "M18"),
    ),
    Exercise(
        "Two are not safer than one",
        "cluster node A B\ncrash B\n",
        "B is down. Try to get tea chosen by A alone.",
        _is_stuck,
        "A majority of two is two. So two nodes stop as soon as one of them does.",
        ("M21",),
    ),
    Exercise(
        "The duel",
        "cluster node A B C\n",
        "Keep A and B from deciding anything, until each of them has begun two ballots.",
        _nobody_wins,
        "No rule broke, and nothing was decided. Safety needs no leader. Only progress does.",
        ("M14", "M15"),
        is_missed=_is_decided,
    ),
    Exercise(
        "Who needs to be asked?",
        "cluster node A B C\npropose A tea\nlose A>B prepare 1.A\n",
        "B never heard the first question. Get tea chosen with the vote of B.",
        _b_votes,
        "Votes may come from nodes that never promised. The first question names no drink at all.",
        ("M20",),
    ),
    Exercise(
        "Break it yourself",
        "cluster node A B C breaks=quorum-of-promises\n",
        "Here, one promise is enough. Get two drinks chosen.",
        _breaks("agreement"),
        "Nobody lied, and each step looked fine. That is why every rule is there.",
    ),
    Exercise(
        "A log",
        f"{LOG}ask A put tea hot\nlose all from A\nask A put milk cold\narrive A>B AcceptIn\n",
        "B has heard only of the second entry. Crash A. Let time pass until slot 0 is decided.",
        _is_slot_0_decided,
        "One ballot was about all slots. Nobody who is up knew of slot 0, so a no-op fills it.",
        ("M16",),
    ),
    Exercise(
        "An old vote",
        f"{LOG}ask A put tea hot\nlose all\ncrash A\nrun 1\nask C put milk cold\nrun 0.1\n",
        "A alone voted for tea in slot 0. Then C got milk chosen there. Get A to know slot 0.",
        _is_known_to_a,
        "A heard that slot 0 is chosen. Its own vote was from another ballot, so it asked what is.",
        ("M12",),
    ),
    Exercise(
        "More than one question",
        f"{LOG.replace('batch=1', 'batch=1 page=1')}ask A put tea hot\nask A put milk cold\n"
        "lose all from A to C\narrive A>B AcceptIn 1\narrive A>B AcceptIn\nlose all from B\n",
        "B has two votes, and each answer has room for one. Crash A. Let C lead, and finish both.",
        _c_finishes_both,
        "C had to ask B again, from slot 1 on. One question is enough only if the answer fits.",
        ("M13",),
    ),
    Exercise(
        "The old member",
        "cluster log A spares=B seed=1 disks=1 window=4 batch=1\nrun 0.4\nask A members B\n"
        "crash A\n",
        "B takes A's place from slot 4 on, so somebody switched A off. Get B to lead.",
        _b_leads,
        "Only A could tell B of the slots before. Old members stay until the new ones know them.",
        ("M19",),
    ),
    *map(_without_a_rule, ("promise-refuses-lower", "quorum-of-votes", "adopts-a-vote")),
)

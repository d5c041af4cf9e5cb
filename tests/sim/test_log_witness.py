"""The violations that the witness of a log detects, message by message."""

from __future__ import annotations

from typing import Any

import pytest

from paxos.log.entries import NO_OP, Change, Commands, Configuration, Configurations, Entry, Member
from paxos.log.messages import (
    EVERY_LATER_SLOT,
    AcceptedIn,
    AcceptIn,
    ChosenBelow,
    Decisions,
    PrepareFrom,
    PromiseFrom,
    SavedBelow,
)
from paxos.log.slots import LogState
from paxos.messages import Identity, Proposal, ProposalID
from paxos.proof.scenario.log_checker import Witness, too_early
from paxos.proof.sim.claims import Verdicts
from paxos.proof.sim.log.checker import Ledger
from paxos.proof.sim.log.commands import Applied

TEA, MILK = Commands((b"tea",)), Commands((b"milk",))
FIRST, SECOND = ProposalID(1, "A"), ProposalID(2, "B")
WINDOW = 4


def members(*names: str) -> Configuration:
    return Configuration(tuple(Member(name, "1") for name in names))


class Told:
    """A witness, and the violations that it reported."""

    def __init__(self) -> None:
        self.broken: list[str] = []
        self.witness = Witness(Configurations.fixed(members("A", "B", "C")), WINDOW, self.record)

    def record(self, rule: str, _: str) -> None:
        self.broken.append(rule)

    def says(
        self, sender: str, message: Any, disk: LogState[bytes] | None = None, disk_of: str = "1"
    ) -> None:
        """Send a message. By default, its sender's disk backs everything that it says."""
        if too_early(sender, message, full_disk(message) if disk is None else disk):
            self.broken.append("durable-first")
        self.witness.check_message(Identity("simulated", sender, disk_of), message)

    def choose(self, slot: int, entry: Entry[bytes], id: ProposalID = FIRST) -> None:
        """A and B promise and vote."""
        for name in "AB":
            self.says(name, PromiseFrom(id, slot, EVERY_LATER_SLOT, 0))
        self.says(id.node_id, AcceptIn(slot, Proposal(id, entry)))
        for name in "AB":
            self.says(name, AcceptedIn(slot, id))


def full_disk(message: Any) -> LogState[bytes]:
    """Return a durable state that backs this message."""
    id = getattr(message, "id", FIRST)
    slot = getattr(message, "slot", 0)
    count = 10 if isinstance(slot, int) else 0
    votes: tuple[Any, ...] = (Proposal(id, NO_OP),) * count
    return LogState(ballot=id.number, promised=id, first=0, votes=votes)


PROMISE = PromiseFrom[bytes](FIRST, 0, EVERY_LATER_SLOT, 0)
OF_TEA, OF_MILK = Proposal[Entry[bytes]](FIRST, TEA), Proposal[Entry[bytes]](FIRST, MILK)
TEA_IN_0 = LogState[bytes](promised=FIRST, first=0, votes=(OF_TEA,))
WITH_TEA = PromiseFrom[bytes](SECOND, 0, EVERY_LATER_SLOT, 0, ((0, OF_TEA),))
WITHOUT = PromiseFrom[bytes](SECOND, 0, EVERY_LATER_SLOT, 0)
CHOSEN = "tea is chosen in slot 0"

VIOLATIONS: dict[str, tuple[list[tuple[Any, ...] | str], list[str]]] = {
    "a Prepare that is not on the disk": (
        [("A", PrepareFrom(FIRST, 0), LogState())],
        ["durable-first"],
    ),
    "a Promise that is not on the disk": ([("A", PROMISE, LogState())], ["durable-first"]),
    "a vote that is on the disk in another slot": (
        [CHOSEN, ("A", AcceptIn(1, OF_TEA)), ("C", AcceptedIn(1, FIRST), TEA_IN_0)],
        ["durable-first"],
    ),
    "a vote below a promise": (
        [CHOSEN, ("C", WITHOUT), ("C", AcceptedIn(0, FIRST))],
        ["promise-kept"],
    ),
    "a vote that a promise hides": ([CHOSEN, ("A", WITHOUT)], ["promise-tells-all"]),
    "a proposal without a quorum of promises for its slot": (
        [("A", PromiseFrom(FIRST, 0, 1, 0)), ("B", PROMISE), ("A", AcceptIn(1, OF_TEA))],
        ["promises-allow-it"],
    ),
    "a proposal that ignores what was promised": (
        [CHOSEN, ("B", WITH_TEA), ("C", WITHOUT), ("B", AcceptIn(0, Proposal(SECOND, MILK)))],
        ["promises-allow-it"],
    ),
    "two values under one ID": ([CHOSEN, ("A", AcceptIn(0, OF_MILK))], ["one-value-an-id"]),
    "a proposal beyond the window": (
        [("A", PROMISE), ("B", PROMISE), ("A", AcceptIn(WINDOW, OF_TEA))],
        ["within-the-window"],
    ),
    "chosen is what nobody chose": (
        [CHOSEN, ("A", ChosenBelow(FIRST, 2)), ("A", Decisions(0, (OF_MILK,), 1))],
        ["chosen-below-is-chosen", "learns-what-is-chosen", "agreement"],
    ),
    "saved is what is not on the disk, or not chosen": (
        [CHOSEN, ("A", SavedBelow(1), LogState()), ("A", SavedBelow(2), LogState(chosen_below=2))],
        ["durable-first", "chosen-below-is-chosen"],
    ),
    "nothing": (
        [
            *(CHOSEN, ("A", ChosenBelow(FIRST, 1)), ("A", Decisions(0, (OF_TEA,), 1))),
            *(("A", SavedBelow(1), LogState(chosen_below=1)), ("A", PrepareFrom(FIRST, 0))),
            ("B", PrepareFrom(SECOND, 0), LogState(ballot=9)),  # a disk may hold more
        ],
        [],
    ),
}


@pytest.mark.parametrize("what", VIOLATIONS)
def test_the_log_checker_detects_each_violation(what: str) -> None:
    said, broken = VIOLATIONS[what]
    told = Told()
    for each in said:
        if isinstance(each, str):
            told.choose(0, TEA)
        else:
            told.says(*each)
    assert told.broken == broken


def test_reporting_a_lost_proposal_as_chosen_is_detected() -> None:
    told = Told()
    for name in "AB":
        told.says(name, PROMISE)
    told.says("A", AcceptIn(0, OF_MILK))
    told.choose(0, TEA, SECOND)
    told.says("A", ChosenBelow(FIRST, 1))
    assert told.broken == ["chosen-below-is-chosen"]


def test_an_entry_chosen_again_under_a_lower_id_may_be_learned_under_that_id() -> None:
    told = Told()
    for sender, message in (
        *(("A", PROMISE), ("B", PROMISE), ("A", AcceptIn(0, OF_TEA)), ("A", AcceptedIn(0, FIRST))),
        *(("A", WITH_TEA), ("B", WITHOUT), ("B", AcceptIn(0, Proposal(SECOND, TEA)))),
        *(("A", AcceptedIn(0, SECOND)), ("B", AcceptedIn(0, SECOND)), ("C", AcceptedIn(0, FIRST))),
    ):
        told.says(sender, message)
    told.witness.check_chosen("C", 0, OF_TEA)
    assert told.broken == []


def test_a_change_takes_effect_after_the_window_and_old_members_stop_counting() -> None:
    told = Told()
    told.choose(0, Change(members("C", "D", "E")))
    assert told.witness.configurations.at(WINDOW - 1) == members("A", "B", "C")
    assert told.witness.configurations.at(WINDOW) == members("C", "D", "E")
    for slot in range(1, WINDOW + 1):
        told.choose(slot, TEA)
    assert told.witness.chosen_below == WINDOW
    assert told.broken == ["promises-allow-it"]  # nor do their promises


def test_a_node_on_another_disk_has_no_vote() -> None:
    told = Told()
    for name in "AB":
        told.says(name, PROMISE)
    told.says("A", AcceptIn(0, OF_TEA))
    told.says("A", AcceptedIn(0, FIRST))
    told.says("B", AcceptedIn(0, FIRST), disk_of="2")
    assert told.witness.chosen_below == 0


@pytest.mark.parametrize(
    ("refused", "applied", "wrong"),
    [
        (0, [("A", 0, b"0"), ("A", 1, b"1")], "exactly-once"),
        (1, [("A", 0, b"0")], "refused-is-refused"),
        (0, [("A", 0, b"one"), ("B", 0, b"another")], "same-state"),
    ],
)
def test_the_ledger_detects_duplicate_refused_and_divergent_commands(
    refused: int, applied: list[tuple[str, int, bytes]], wrong: str
) -> None:
    broken: list[str] = []
    ledger = Ledger(Verdicts(lambda broke: broken.append(broke.invariant)))
    ledger.asked[b"tea"] += 1
    for _ in range(refused):
        ledger.refused(b"tea")
    for node_id, slot, digest in applied:
        ledger.on_applied(Applied(node_id, slot, slot, TEA, [], digest))
    assert broken == [wrong]
    ledger.read("B", slot=0, needed=ledger.applied_below)
    assert broken == [wrong, "reads-are-fresh"]

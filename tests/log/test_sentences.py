"""Every event says in a sentence what it means, and every message of the algorithm, too."""

from __future__ import annotations

import pytest

from log.by_hand import A1, commands
from log.log_world import configuration
from paxos import Proposal
from paxos.log.entries import NO_OP, Change
from paxos.log.events import (
    ChangeRefused,
    CommandsRefused,
    EntriesWanted,
    EntryChosen,
    LogEvent,
    MembersChanged,
    ReadFailed,
    ReadReady,
    Removed,
)
from paxos.log.messages import (
    EVERY_LATER_SLOT,
    AcceptedIn,
    AcceptIn,
    ChosenBelow,
    Decisions,
    Learn,
    PrepareFrom,
    PromiseFrom,
    SavedBelow,
)

SENTENCES: list[tuple[LogEvent[str], str]] = [
    (CommandsRefused(("a", "b"), "overloaded"), "refuses 2 commands: overloaded"),
    (ChangeRefused(configuration("A"), "too early"), "refuses to change the members: too early"),
    (
        MembersChanged(configuration("A", "B"), 7),
        "knows that A, B decide from slot 7 on",
    ),
    (Removed(), "is no longer a member, and no longer needed"),
    (ReadReady(3, 7), "may answer read 3 once all below slot 7 is applied"),
    (ReadFailed(3, "overloaded"), "cannot answer read 3: overloaded"),
    (EntriesWanted("B", 7), "is asked by B for what is chosen from slot 7 on"),
]


@pytest.mark.parametrize(("event", "sentence"), SENTENCES)
def test_each_event_has_a_readable_description(event: LogEvent[str], sentence: str) -> None:
    assert str(event) == sentence


def test_a_chosen_entry_is_named_with_its_slot_and_its_id() -> None:
    sentence = str(EntryChosen(7, Proposal(A1, commands("tea"))))
    assert sentence.startswith("knows slot 7: ")
    assert sentence.endswith("under 1.A")


TEA = Proposal(A1, commands("tea", "milk"))
MEMBERS = Proposal(A1, Change(configuration("A", "B")))
MESSAGES = [
    (PrepareFrom(A1, 7), "prepare 1.A from slot 7 on"),
    (PromiseFrom(A1, 7, EVERY_LATER_SLOT, 7), "promise 1.A from slot 7 on"),
    (
        PromiseFrom(A1, 7, 9, 7, ((8, TEA),)),
        "promise 1.A from slot 7 on up to slot 8, 8: tea milk under 1.A",
    ),
    (AcceptIn(7, Proposal(A1, NO_OP)), "accept in slot 7: no-op under 1.A"),
    (AcceptedIn(7, A1), "accepted in slot 7: 1.A"),
    (ChosenBelow(A1, 7), "all below slot 7 is chosen, says the leader of 1.A"),
    (Learn(7), "what is chosen from slot 7 on?"),
    (SavedBelow(7), "all below slot 7 is chosen, and saved here"),
    (
        Decisions(7, (TEA, MEMBERS), 9),
        "chosen from slot 7 on: tea milk under 1.A, members A+B under 1.A",
    ),
]


@pytest.mark.parametrize(("message", "text"), MESSAGES)
def test_each_message_has_a_readable_description(message: object, text: str) -> None:
    assert str(message) == text

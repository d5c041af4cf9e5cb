"""Hints about active ballots agree with an independent replay."""

from __future__ import annotations

import re
from html import unescape
from random import Random

import pytest

from lab.claims import B, facts_of
from lab.hint_claims import LOST, is_lost, is_so, place, promised, random_run
from lab.reader import Reader
from paxos.lab._html.markup import join
from paxos.lab._model.ballot_status import needs
from paxos.lab._model.recording import Recording
from paxos.lab._text.hints import advice, new_word
from paxos.lab.play import played
from paxos.messages import Accept, Accepted, Nack, Promise
from paxos.proof.scenario.trace import Left
from paxos.proof.scenario.transcript import shipped
from variants import first_quick

STORIES = [
    name if name < "04" else pytest.param(name, marks=pytest.mark.long)
    for name in shipped()
    if re.match(r"0[1-9]|1[67]|33", name)
]


def advice_in(run: Recording) -> str:
    """What the page says about the ballots in progress, if it says anything."""
    found = needs(run)
    words = join([advice(run, found)]) if found else ""
    return unescape(re.sub(r"<[^>]*>", "", str(words))).strip()


@pytest.mark.parametrize("name", STORIES)
def test_a_hint_counts_received_and_in_flight_replies(name: str) -> None:
    run, told = played(shipped()[name]), 0
    for at, facts in enumerate(facts_of(shipped()[name], run)):
        if at and (said := advice_in(run.until(at))):
            told += 1
            assert is_so(said, facts), (at, said)
    assert told > 2


@pytest.mark.parametrize("seed", first_quick(range(40), 2))
def test_hints_stay_accurate_under_random_clicks(seed: int) -> None:
    run = random_run(Random(seed), "ABCDE" if seed % 3 == 0 else "ABC")
    text = run.text_until(run.last)
    for at, facts in enumerate(facts_of(text, run)):
        if at and (said := advice_in(run.until(at))):
            assert is_so(said, facts), (seed, at, said)


def test_a_hint_moves_on_from_a_ballot_that_cannot_win() -> None:
    reader = Reader().click("Coffee, please!").click("May I begin").click("Yes.")
    reader.do("act propose C cocoa").do("act deliver C>A prepare 1.C")
    reader.do("act deliver B>A accept 1.B=coffee")
    lost = "The value coffee cannot be chosen in 1.B anymore: A and C have promised 1.C."
    assert reader.hint.strip() == f"{lost} C can go on: A's yes is on the way."
    assert re.findall(r'class="letter next \w+".*?title="([^"]*)"', reader.html, re.DOTALL) == [
        "Deliver to C: Yes. I have not voted yet."
    ]
    reader.do("act deliver B>C accept 1.B=coffee")
    assert reader.hint.strip() == "A and C said no to B. C can go on: A's yes is on the way."
    reader.do("act crash C").do("act lose A>B nack 1.B promised 1.C")
    assert reader.hint.strip() == lost
    reader.do("act deliver C>B nack 1.B promised 1.C").click("Let B retry")
    assert reader.headline == "B wants coffee. So it asks: may I begin ballot 2.B?"


def test_a_second_promise_and_a_nack_after_the_decision_are_explained() -> None:
    reader = Reader().click("Tea, please!").click("May I").click("Yes.").click("Please vote")
    reader.click("Let C ask").do("act deliver C>B prepare 1.C")
    assert reader.hint.startswith("1.C is higher, so B may promise it, too. C can go on: B's yes")
    reader.click("Yes. In 1.A").do("act deliver A>C accept 1.A=tea")
    assert reader.hint.startswith("It says no to the old ballot, not to tea. A can go on: B")
    reader.click("I vote for tea.")
    assert reader.hint.endswith(" C does not know it yet, and goes on with its ballot.")


def test_a_late_vote_report_is_explained_as_harmless() -> None:
    reader = Reader().click("Tea, please!").click("May I").click("Yes.").do("act propose C cocoa")
    reader.do("act deliver C>B prepare 1.C").do("act deliver C>A prepare 1.C")
    reader.do("act deliver B>C promise 1.C nothing").do("act deliver A>C promise 1.C 1.A=tea")
    assert reader.hint.startswith(
        "The value tea cannot be chosen in 1.A anymore: B and C have promised 1.C."
    )


@pytest.mark.parametrize("name", STORIES)
def test_a_node_has_not_voted_until_its_message_to_itself_arrives(name: str) -> None:
    run = played(shipped()[name])
    for at, f in enumerate(facts_of(shipped()[name], run)):
        if found := re.match(r"(\w+) has not voted yet: its message to itself", new_word(run, at)):
            assert f.sent(found[1], Accept), at
            assert not f.sent(found[1], Accepted, f.all_up_to_now), at


def test_a_proposer_does_not_vote_at_once() -> None:
    reader = Reader().do("start 06-a-late-accept-changes-nothing").do("go 3")
    assert reader.hint.startswith("A has not voted yet: its message to itself is on the way, too.")


def test_a_reported_vote_is_cited_even_if_it_matches_the_requested_value() -> None:
    reader = Reader().do("lesson 3").do("propose C", "coffee")
    reader.do("act deliver C>A prepare 2.C").do("act deliver A>C promise 2.C 1.A=tea")
    assert reader.headline.endswith("in 1.C is from the highest ballot. So C must propose coffee.")


@pytest.mark.parametrize("name", STORIES)
def test_a_vote_without_a_promise_is_explained(name: str) -> None:
    run = played(shipped()[name])
    for at, f in enumerate(facts_of(shipped()[name], run)):
        if found := re.match(r"(\w+) had promised nothing higher than (\S+),", new_word(run, at)):
            node, ballot = found.groups()
            promised = [each.id for each in f.sent(node, Promise, f.all_up_to_now)]
            voted = [vote.proposal.id for vote in f.sent(node, Accepted)]
            assert ballot in map(str, voted), at
            assert all(id < voted[0] for id in promised), at


@pytest.mark.parametrize("seed", first_quick(range(20), 2))
def test_promises_and_nacks_are_explained_as_of_when_they_were_sent(seed: int) -> None:
    run = random_run(Random(seed), "ABC")
    for at, f in enumerate(facts_of(run.text_until(run.last), run)):
        told = new_word(run, at)
        if found := re.match(rf"{B} is higher, so (\w+) may promise it, too", told):
            ballot, node = found.groups()
            assert [str(each.id) for each in f.sent(node, Promise)] == [ballot], (seed, at)
            assert promised(f, node, f.before) < place(ballot), (seed, at)
        if found := re.match(LOST, told):
            ballot, _, in_it, who, higher = found.groups()
            assert is_lost(f, ballot or in_it, who, higher), (seed, at)
        if found := re.match(r"It says no to the old ballot, not to (\w+)", told):
            refusing = [h.envelope for h in f.now if isinstance(h, Left)]
            assert [type(each.message) for each in refusing] == [Nack], (seed, at)
            node = refusing[0].sender.node_id
            votes = f.sent(node, Accepted, f.before)
            assert votes[-1].proposal.value == found[1], (seed, at)


def test_skipping_phase_1_is_explained_by_earlier_promises() -> None:
    reader = Reader().click("Write a log").do("write A", "tea = hot")
    assert reader.hint.startswith("B and C promised 1.A before, once for all slots.")


@pytest.mark.parametrize(("phase1", "phase2"), [(3, 1), (2, 2), (1, 3)])
def test_a_single_vote_is_called_insufficient_only_if_it_is_not_a_quorum(
    phase1: int, phase2: int
) -> None:
    lines = [f"cluster node A B C phase1={phase1} phase2={phase2}", "propose A tea"]
    lines += [f"deliver A>{name} prepare 1.A" for name in "ABC"]
    lines += [f"deliver {name}>A promise 1.A nothing" for name in "ABC"]
    run = played("\n".join([*lines, "deliver A>A accept 1.A=tea", ""]))
    hint = new_word(run, run.words["votes"])
    assert ("One vote decides nothing" in hint) == (phase2 > 1)
    assert ("one vote can be a quorum" in hint) == (phase2 == 1)

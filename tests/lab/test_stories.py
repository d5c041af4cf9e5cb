"""Every shipped scenario plays in the lab as the library replays it, and every caption is true."""

from __future__ import annotations

from functools import cache

import pytest

from lab.claims import facts_of, is_true
from lab.log_claims import is_true_of_a_log
from lab.reader import Reader
from paxos.lab._model.recording import Recording
from paxos.lab.play import played
from paxos.proof.scenario.transcript import shipped


def one_in(many: int) -> pytest.MarkDecorator:
    """All scenarios, of which one in so many runs in `make test`."""
    cases = [
        name if place % many == 0 else pytest.param(name, marks=pytest.mark.long)
        for place, name in enumerate(shipped())
    ]
    return pytest.mark.parametrize("name", cases)


generation_of = cache(lambda name: played(shipped()[name]))


@pytest.mark.long
@one_in(4)
def test_every_caption_matches_the_facts_of_its_step(name: str) -> None:
    run: Recording = generation_of(name)
    facts = facts_of(shipped()[name], run)  # from another player, which knows nothing of the lab
    is_so = is_true_of_a_log if run.is_log else is_true
    false = [
        (at, beat.caption.text)
        for at, (beat, its) in enumerate(zip(run.beats, facts, strict=True))
        if at and not is_so(beat.caption.text, its)
    ]
    assert false == []


@one_in(8)
def test_a_run_round_trips_through_its_text(name: str) -> None:
    run = generation_of(name)
    again = played(run.text_until(run.last))
    assert [beat.caption for beat in again.beats] == [beat.caption for beat in run.beats]
    assert [beat.nodes for beat in again.beats] == [beat.nodes for beat in run.beats]


def test_a_crash_in_the_middle_of_a_step_gets_a_caption() -> None:
    text = "cluster node A B C\npropose A tea\namid 4 crash B kill\nrun\n"
    run = played(text)
    told = [beat.caption.text for beat in run.beats]
    assert "In the middle of this step: crash B kill." in told
    facts = list(facts_of(text, run))[1:]
    assert all(is_true(*each) for each in zip(told[1:], facts, strict=True))


VOTES_AGAIN = """
cluster node A B C D E
propose A tea
deliver A>A prepare 1.A
deliver A>A promise 1.A nothing
deliver A>B prepare 1.A
deliver B>A promise 1.A nothing
deliver A>C prepare 1.A
deliver C>A promise 1.A nothing
deliver A>B accept 1.A=tea
propose E cocoa
deliver E>E prepare 1.E
deliver E>E promise 1.E nothing
deliver E>B prepare 1.E
deliver B>E promise 1.E 1.A=tea
propose C coffee
deliver C>C prepare 2.C
deliver C>C promise 2.C nothing
deliver C>B prepare 2.C
deliver B>C promise 2.C 1.A=tea
deliver C>D prepare 2.C
deliver D>C promise 2.C nothing
deliver C>B accept 2.C=tea
deliver E>A prepare 1.E
deliver A>E promise 1.E nothing
"""


def test_a_reported_vote_binds_a_proposer_even_if_the_voter_has_voted_again() -> None:
    run = played(VOTES_AGAIN)
    told = run.beats[-1].caption.text
    assert told == "E has learned of a vote for tea. So E must propose tea, not cocoa."
    assert is_true(told, list(facts_of(VOTES_AGAIN, run))[-1])


@pytest.mark.parametrize(
    "name",
    [each if each < "04" else pytest.param(each, marks=pytest.mark.long) for each in shipped()],
)
def test_a_story_can_be_stepped_to_its_end_and_back(name: str) -> None:
    reader = Reader().do(f"start {name}")
    places = range(reader.place[1] + 1)
    pages = [reader.do("go", f"{place}").html for place in places]
    assert len(set(pages)) == len(pages)
    assert Reader().do("link", reader.link).html == reader.html
    assert [reader.do("go", f"{place}").html for place in reversed(places)] == pages[::-1]


@pytest.mark.long
@pytest.mark.parametrize("name", shipped())
def test_a_reader_can_act_at_the_end_of_a_story(name):
    reader = Reader().do(f"start {name}")
    _, last = reader.place
    page = reader.do("go", f"{last}").html
    assert reader.do("act crash A").html != page

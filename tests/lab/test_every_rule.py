"""Each rule of "Break a rule" shows the failure that it promises, or says what shows it."""

from __future__ import annotations

import re
from html import unescape

import pytest

from lab.reader import Reader
from lab.test_finding import found
from paxos.lab._html.dialogs import REMOVABLE
from paxos.lab._model.finish import all_know
from paxos.lab._model.recording import Recording
from paxos.lab._text.stories import verdict
from paxos.lab.play import played, story
from paxos.lab.state import unpack
from paxos.proof.rules.table import rule_of
from variants import first_quick

RULES = sorted(REMOVABLE)


def has_rivals(run: Recording) -> bool:
    return any(map(run.tally.rivals_of, run.tally.chosen))


def deposes(run: Recording) -> bool:
    return any("resigns" in beat.marks.values() for beat in run.beats)


SHOWS = {
    "two values are chosen": has_rivals,
    "two entries are chosen in one slot": has_rivals,
    "two values are proposed in one ballot": lambda run: "one-value-an-id" in run.broken,
    "a node learns a value that is not chosen": lambda run: "learns-what-is-chosen" in run.broken,
    "a node sees two conflicting values": lambda run: "no-conflict" in run.broken,
    "a node never learns a decision": lambda run: (
        not all(view.knows for view in run.beats[-1].nodes.values() if view.is_up)
    ),
    "a working leader is deposed": deposes,
    "a leader reuses a slot that is chosen": lambda run: any(
        map(run.tally.rivals_of, run.tally.proposed)
    ),
    "a read misses an acknowledged write": lambda run: "reads-are-fresh" in run.broken,
    "a request is applied twice": lambda run: "exactly-once" in run.broken,
}
"""How to recognize each promised failure in a run."""


def check_comparison(reader: Reader) -> None:
    """At the end of a failure, the runs differ in words, and the one with the rule finishes."""
    reader.do("go 9999").click("Compare with the rule")
    text = reader.comparison
    chosen = re.findall(r"Chosen (?:above|below): (.*?)\.", text)
    outcomes = [part.strip() for part in re.split("Above:|Below:", text)[1:]]
    assert len(set(chosen)) == 2 or len(set(outcomes)) == 2, text
    correct = played(unpack(reader.click("Continue with all rules").state["run"]))
    if correct.is_explored:
        assert (correct.broken, "so far" in outcomes[1]) == ({}, False), text
    elif correct.is_log:
        assert "so far" not in outcomes[1] or "No node can lead" in outcomes[1], text
    elif correct.values:  # some stories are only about leaders
        assert correct.tally.chosen, text
        assert not correct.hung_disks or all_know(correct), text


def promise_of(reader: Reader) -> str:
    return reader.headline.removeprefix("Without this rule, ").partition(".")[0]


@pytest.mark.parametrize("id", first_quick([id for id in RULES if rule_of(id).scenario]))
def test_a_story_shows_what_it_promises(id: str) -> None:
    reader = Reader().do("link", f"break-{id}")
    run = played(story(f"break-{id}"))
    if rule_of(id).breaks == "nothing":
        assert (reader.headline, run.broken, verdict(run)) == ("Watch what happens.", {}, "")
    else:
        assert SHOWS[promise_of(reader)](run)
        check_comparison(reader)


@pytest.mark.parametrize("id", first_quick(RULES))
def test_a_cluster_without_a_rule_leads_to_its_failure(id: str) -> None:
    rule = rule_of(id)
    pointer = f'data-do="start break-{id}"' if rule.scenario else f"paxos {rule.shown_by}<"
    assert pointer in unescape(Reader().do("open rules").do(f"rule {id}").html)
    reader = Reader().do("link", f"without-{id}.0")
    assert pointer in unescape(reader.html)
    is_challenge = reader.headline.endswith("Can you make that happen?")
    assert is_challenge == ("Find a failure" in reader.html)
    if is_challenge:
        promise = promise_of(reader)
        assert found(reader).hint.startswith("Found, in ")
        run = played(unpack(reader.state["run"]))
        # A search of a log stops at the first violation, which may precede the promised one.
        assert run.broken if run.is_log else SHOWS[promise](run)
        check_comparison(reader)


SIZES = [(4, 2, 2), (3, 1, 1), (3, 1, 2), (4, 3, 1), (5, 2, 3), (6, 3, 3), (7, 1, 6), (7, 6, 1)]


@pytest.mark.parametrize("sizes", first_quick(SIZES))
@pytest.mark.parametrize("steps", [[], ["propose A coffee"], ["propose B tea", "cut A-B"]])
def test_quorums_that_need_not_overlap_fail_in_their_own_cluster(
    sizes: tuple[int, int, int], steps: list[str]
) -> None:
    reader = Reader().do("cluster", "node {} {} {}".format(*sizes))
    assert promise_of(reader) == "two values are chosen"
    for step in steps:
        reader.do("type", step).do("go 99")
    assert found(reader).hint.startswith("Found, in ")
    run = played(unpack(reader.state["run"]))
    assert (len(run.visible_nodes), run.cluster.phase1, run.cluster.phase2) == sizes
    assert has_rivals(run)
    assert not run.player.cut
    assert found(reader.do("go 999")).hint.startswith("This run has already failed, in step")
    assert "With majorities" in reader.click("Compare with the rule").html
    assert "Removed" not in reader.click("Continue with all rules").html


@pytest.mark.parametrize("id", ["new-id-for-each-ballot", "only-members-count", "quorums-meet"])
def test_the_search_adds_the_rival_that_a_rule_needs(id: str) -> None:
    reader = Reader().do(f"without {id}").do("propose A", "tea")
    assert found(reader).hint.startswith("Found, in ")

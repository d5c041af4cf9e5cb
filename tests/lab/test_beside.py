"""The comparison of the same steps without a rule and with it."""

from __future__ import annotations

import pytest

from lab.claims import facts_of, is_true
from lab.log_claims import is_true_of_a_log
from lab.reader import LOG, Reader
from paxos.lab._model.comparison import compare, parting
from paxos.lab._text.captions import text_of_broken
from paxos.lab.play import played
from paxos.lab.state import pack
from paxos.proof.rules.table import RULES
from paxos.proof.scenario.trace import Broke
from paxos.proof.scenario.transcript import shipped

OF_RULES = [name for name in shipped() if name.startswith("break-")]
IMPOSSIBLE = "That is impossible here: "


def test_two_values_are_chosen_without_a_rule_and_one_with_it() -> None:
    reader = Reader().do("start break-disk-before-vote").do("go", "99").click("Compare with the")
    assert "cocoa: it is chosen, although tea is chosen, too!" in reader.headline
    assert "Chosen above: tea and cocoa. Chosen below: cocoa." in reader.html
    assert reader.click("Continue with all rules").place == (12, 12)
    assert reader.headline.startswith("B and C have voted for cocoa: it is chosen, and no")
    assert "Removed:" not in reader.html


def test_two_runs_diverge_at_the_first_different_message() -> None:
    run = played(shipped()["break-adopts-a-vote"])
    right = run.with_all_rules()
    at = parting(run, right)
    assert at is not None
    assert run.beats[at].caption.text == "B and C said yes. So B asks for votes for coffee."
    assert right.beats[at].caption.text.endswith("B must propose it, not coffee.")


@pytest.mark.long
def test_two_runs_of_a_log_are_shown_together() -> None:
    text = f"{LOG.replace('seed=1', 'seed=1 breaks=retry-is-answered')}ask A put tea hot\nrun 1\n"
    reader = Reader().do("link", f"#2.{pack(text)}").click("Compare with the rule").do("go", "99")
    assert reader.html.count("<svg", 0, reader.html.index("</main>")) == 2
    assert "<b>With the rule: </b>" in reader.html


def test_a_violation_in_a_log_is_described_without_raw_bytes() -> None:
    broke = Broke("same-state", "B has applied slot 3, Commands(b'\\x01'), with another outcome")
    told = "Nodes that have applied the same slots have the state that those slots produce."
    assert text_of_broken(broke, is_log=True) == f"Violated: {told}"


@pytest.mark.parametrize(
    "name",
    [
        name if place % 8 == 0 else pytest.param(name, marks=pytest.mark.long)
        for place, name in enumerate(OF_RULES)
    ],
)
def test_the_correct_run_has_no_violation_and_accurate_captions(name: str) -> None:
    run = played(shipped()[name])
    right = run.with_all_rules()
    assert len(right.counterparts) == len(run.beats)
    assert "agreement" not in right.broken
    is_so = is_true_of_a_log if run.is_log else is_true
    told = [beat.caption.text for beat in right.beats]
    facts = facts_of("\n".join(right.steps_until(right.last)), right)
    false = [
        (at, said)
        for at, (said, its) in enumerate(zip(told, facts, strict=True))
        if at and not (said.startswith(IMPOSSIBLE) and not its.now) and not is_so(said, its)
    ]
    assert false == []


@pytest.mark.long
@pytest.mark.parametrize("rule", [it.id for it in RULES if it.scenario and it.breaks == "progress"])
def test_a_run_that_is_stuck_without_a_rule_decides_with_it(rule: str) -> None:
    comparison = compare(played(shipped()[f"break-{rule}"]))
    nodes = comparison.correct.beats[comparison.counterparts[-1]].nodes.values()
    assert sum(bool(view.knows) for view in nodes) > len(nodes) / 2


def test_a_run_of_the_explorer_is_finished_without_clocks() -> None:
    opening = "cluster heartbeat A B C time=abstract breaks=quorum-of-promises"
    asks = "deliver all to A\ndeliver all to B\ndeliver all to A"
    comparison = compare(played(f"{opening}\npropose A tea\n{asks}\n"))
    assert comparison.goes_on
    assert comparison.correct.tally.chosen

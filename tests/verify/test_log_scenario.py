"""The explorer's runs of a log, as scenarios."""

from pathlib import Path

import pytest

from paxos.errors import MisuseError
from paxos.log.log import Log
from paxos.proof.rules.breakage import Breakage
from paxos.proof.rules.mutants import LOG_MUTANTS
from paxos.proof.sim.player import play
from paxos.proof.verify.explore import explore_log
from paxos.proof.verify.log_bounds import LogBounds, LogRules
from paxos.proof.verify.log_scenario import LogReplay, scenario_of

OPENING = "cluster explored-log members=A proposers=A"
SAVED = Path(__file__).parent / "fixtures" / "explored-by-0.6.0.scenario"


class FailsWhileSaving(Log):
    def prepare(self):
        assert self.slots.saving_below is None
        return super().prepare()


def test_a_run_that_needs_a_slow_disk_says_so(monkeypatch):
    mutant = Breakage((FailsWhileSaving,))
    monkeypatch.setitem(LOG_MUTANTS, "FailsWhileSaving", mutant)
    bounds = LogBounds(("A",), ("A",), crashes=1, rules=LogRules(mutant))
    scenario = scenario_of(bounds, explore_log(bounds).counterexample)
    assert [broken.invariant for broken in LogReplay(scenario).broken] == ["no-error"]
    assert LogReplay(scenario.replace("hang A\n----\n", "")).broken == []


@pytest.mark.parametrize("node_id", ["n-1", "none"])
def test_a_new_member_may_have_any_name_that_the_options_allow(node_id):
    replay = LogReplay(f"{OPENING} changes={node_id}\n{node_id} resends its unanswered messages")
    assert f"{node_id} -> A" in replay.text


def test_a_hung_disk_loses_its_write_in_a_crash_and_then_works_again():
    begin = "A begins a ballot"
    crash = "A crashes, and loses its unsynced data"
    lines = [f"{OPENING} crashes=1", "hang A", begin, crash, "A starts again", begin]
    assert LogReplay("\n\n".join(lines)).text.endswith("A -> A: prepare 1.A from slot 0 on\n")


def test_an_impossible_step_is_refused_with_the_possible_ones():
    with pytest.raises(MisuseError, match=r"line 2: .*\n  A begins a ballot"):
        LogReplay(f"{OPENING}\nA -> A: prepare 1.A from slot 0 on")


@pytest.mark.parametrize(
    "option", ["x=1", "slots=x", "window=0", "members=none", "changes=", "breaks=x", "checks=x"]
)
def test_an_invalid_option_is_refused(option):
    with pytest.raises(MisuseError, match="line 1"):
        LogReplay(f"{OPENING} {option}")


def test_the_simulator_names_the_command_that_plays_it():
    with pytest.raises(MisuseError, match="paxos replay"):
        play(OPENING)


def test_a_stale_read_that_release_0_6_0_saved_replays_with_the_same_output():
    replay = LogReplay(SAVED.read_text())
    assert replay.text == SAVED.read_text()
    assert [broken.invariant for broken in replay.broken] == ["reads-are-fresh"]

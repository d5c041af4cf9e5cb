"""`behavior=N` selects the classes of a simulated log, and the older options override it."""

import pytest

from paxos._history.scenario_behavior import BEHAVIORS, CURRENT_BEHAVIOR, OVERRIDES
from paxos.errors import MisuseError
from paxos.objects._machine.machine import Objects
from paxos.proof.scenario.header import parse_opening
from paxos.proof.sim.player import play


def features(options):
    return parse_opening(f"cluster log A B C {options}").features


def test_a_plain_first_line_has_none_of_the_later_features():
    assert not any(getattr(features(""), name) for name in OVERRIDES)


def test_a_new_scenario_needs_no_option_for_the_features_of_a_real_server():
    assert all(parse_opening("cluster multi-paxos A B C").features)


def test_a_new_scenario_is_saved_with_its_row():
    saved = str(parse_opening("cluster multi-paxos A B C window=2"))
    assert saved == "cluster log A B C window=2 behavior=5"


def test_a_new_scenario_answers_a_write():
    played = play("cluster multi-paxos A B C\ntimeout A\nrun 1\nask A put tea hot\nrun 1\n")
    assert "A answers put tea" in played.text
    assert played.broken == []


def test_the_current_row_has_every_feature():
    assert all(features(f"behavior={CURRENT_BEHAVIOR}"))


def test_the_current_behavior_has_the_newest_version_of_the_objects():
    assert BEHAVIORS[CURRENT_BEHAVIOR].objects == Objects.version


@pytest.mark.parametrize("row", BEHAVIORS)
@pytest.mark.parametrize("name", OVERRIDES)
@pytest.mark.parametrize("value", [0, 1])
def test_an_option_overrides_only_its_own_feature_also_after_saving(row, name, value):
    saved = str(parse_opening(f"cluster log A B C behavior={row} {name}={value}"))
    assert parse_opening(saved).features == BEHAVIORS[row]._replace(**{name: bool(value)})


@pytest.mark.parametrize("row", [0, CURRENT_BEHAVIOR + 1])
def test_an_unknown_row_is_refused_with_the_known_ones(row):
    with pytest.raises(MisuseError, match=f"use 1 to {CURRENT_BEHAVIOR}"):
        features(f"behavior={row}")

"""The scenario commands of a log: their text, and runs that earlier releases recorded."""

from __future__ import annotations

from pathlib import Path

import pytest

from paxos.errors import MisuseError
from paxos.proof.scenario.commands import parse
from paxos.proof.sim.log.commands import FORMS
from paxos.proof.sim.player import play

RECORDED = Path(__file__).parent / "fixtures" / "recorded-by-0.4.0.scenario"
"""The start of seed 8. With adaptive timeouts, one of its elections would not take place."""


def test_a_run_that_an_earlier_release_recorded_can_be_played() -> None:
    assert play(RECORDED.read_text()).broken == []


def test_a_run_of_release_0_6_0_with_handshakes_and_serial_changes_can_be_played() -> None:
    played = play(RECORDED.with_name("recorded-by-0.6.0.scenario").read_text())
    assert "C answers get k0: done" in played.text
    assert played.broken == []


@pytest.mark.parametrize("release", ["0.7.0", "0.8.0"])
def test_a_recorded_run_with_shared_objects_can_be_played(release: str) -> None:
    """The first has an option for each feature, and the second has `behavior=2` and timers."""
    played = play(RECORDED.with_name(f"recorded-by-{release}.scenario").read_text())
    assert " answers " in played.text
    assert played.broken == []


@pytest.mark.long
def test_a_recorded_run_on_small_disks_can_be_played() -> None:
    """It has `behavior=3`, whose nodes compact their logs."""
    played = play(RECORDED.with_name("recorded-by-0.9.0.scenario").read_text())
    assert " answers " in played.text
    assert played.broken == []


@pytest.mark.parametrize(
    "line",
    [
        "ask A put k v",
        "ask A client=3 get k",
        "ask A client=3 timeout=2.5 urgent=1 put k v in 1.0 4 2",
        "ask A fill k 100000",
        "acknowledge B>A 1.25",
        "move-promise A",
        "space A",
        "space A 0",
    ],
)
def test_a_command_round_trips(line: str) -> None:
    assert str(parse(line, FORMS)) == line


@pytest.mark.parametrize(
    "line",
    [
        "ask A color=red put k v",
        "ask A timeout=1 get k",
        "ask A timeout=soon put k v",
        "ask A client=1",
        "ask A fill k 9999999999",
    ],
)
def test_an_invalid_call_is_refused(line: str) -> None:
    with pytest.raises(MisuseError):
        parse(line, FORMS)


@pytest.mark.parametrize("cluster", ["A", "A B C adaptive=1"])
@pytest.mark.parametrize(("option", "interval"), [("", 0.05), ("idle_pace=1", 0.1)])
def test_an_idle_leader_slows_down_only_if_the_scenario_says_so(
    cluster: str, option: str, interval: float
) -> None:
    played = play(f"cluster log {cluster} {option}\ntimeout A\nrun 0.49\ntimeout A\n")
    leader = played.servers["A"]
    assert leader.machine is not None
    assert leader.machine.deadline == pytest.approx(leader.now() + interval)


def test_calls_that_share_a_connection_get_their_own_replies() -> None:
    calls = "ask A client=1 put a 1\nask A client=1 cas a 2 0\nask A client=1 put b 3"
    played = play(f"cluster log A B C adaptive=1\ntimeout A\nrun\n{calls}\nrun\n")
    assert "A answers put a 1: done" in played.text
    assert "A answers cas a 2 0: False" in played.text
    assert played.broken == []


COMPETING_CHANGES = """
timeout A
run 0.2
isolate A
ask A put k v
ask A members A B instead-of A B C
run 1.5
ask C members A C instead-of A B C
arrive C>B AcceptIn
arrive B>C AcceptedIn
crash C
lose all
heal
run 1.5
"""


@pytest.mark.parametrize(
    ("options", "members"),
    [("serial_changes=1", "AC"), ("", "AB"), ("breaks=holes-are-filled", "AB")],
)
def test_only_a_pipelined_change_can_undo_an_acknowledged_one(options, members) -> None:
    played = play(f"cluster log A B C disks=1 {options}{COMPETING_CHANGES}")
    assert "C answers members A C instead-of A B C: done" in played.text
    newest = played.servers["A"].machine.node.log.configurations.newest
    assert newest.quorums.members == tuple(members)

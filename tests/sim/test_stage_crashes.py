"""The state after a crash: the store is real, and its disk may lose unsynced data."""

from __future__ import annotations

import pytest

from paxos.durable.errors import CorruptError, DiskError, FullError
from paxos.errors import MisuseError
from paxos.messages import ProposalID
from paxos.node import DurableState
from paxos.proof.scenario.trace import Crashed, Restarted, StayedDown
from sim.theatre import Theatre

A1, B1 = ProposalID(1, "A"), ProposalID(1, "B")
NOTHING = DurableState[str]()
FIRST, SECOND = DurableState[str](promised=A1), DurableState[str](promised=B1)


def on_its_way(*lines: str) -> Theatre:
    """C has promised 1.A, and a promise of 1.B is on its way to its disk. Then comes this."""
    theatre = Theatre("cluster node A B C")
    theatre.play("propose A x", "propose B y", "deliver A>C prepare 1.A")
    theatre.play("hang C", "deliver B>C prepare 1.B", *lines)
    return theatre


FOUND = {
    "a kill leaves what was written": (["crash C kill"], SECOND),
    "or comes before the write": (["crash C kill unwritten"], FIRST),
    "a power cut leaves nothing unsynced": (["crash C power"], FIRST),
    "or all": (["crash C power new"], SECOND),
    "a torn write is rolled back": (["crash C power torn"], FIRST),
    "what is acknowledged survives a kill": (["persist C", "crash C kill unwritten"], SECOND),
    "and a power cut": (["persist C", "crash C power"], SECOND),
    "a power cut takes what only the cache held": (["crash C kill", "crash C power"], FIRST),
    "a restart syncs what it has read": (["crash C kill", "restart C", "crash C power"], SECOND),
    "rot beside a newer state does no harm": (["rot C", "persist C", "crash C power"], SECOND),
    "a failed sync can be torn": (["fail C io", "crash C power torn"], FIRST),
    "and what a killed process left": (["crash C kill", "crash C power torn"], FIRST),
    # A crash in the write with which opening ends. What is read back was never synced.
    "opening: kill": (["crash C kill", "crash C opening 1 kill"], SECOND),
    "opening: kill unwritten": (["crash C kill", "crash C opening 1 kill unwritten"], SECOND),
    "opening: power": (["crash C kill", "crash C opening 1 power"], FIRST),
    "opening: power new": (["crash C kill", "crash C opening 1 power new"], SECOND),
    "opening: power torn": (["crash C kill", "crash C opening 1 power torn"], FIRST),
    "opening: unwritten, and then the power fails": (
        ["crash C kill", "crash C opening 1 kill unwritten", "crash C power"],
        FIRST,
    ),
    "opening: at its end": (["crash C kill", "crash C opening 2 power"], SECOND),
    "opening: a second write mends a torn one": (
        ["crash C power torn", "crash C opening 2 power torn"],
        FIRST,
    ),
}


@pytest.mark.parametrize("what", FOUND)
def test_each_kind_of_crash_leaves_the_expected_state(what: str) -> None:
    lines, left = FOUND[what]
    theatre = on_its_way(*lines, "restart C")
    assert theatre.of(Restarted)[-1] == Restarted("C", left)
    *_, last = [line for line in lines if line.startswith("crash")]
    assert theatre.of(Crashed)[-1] == Crashed("C", last.removeprefix("crash C "))
    assert theatre.stage.servers["C"].memory.store.report.torn == ("torn" in last)


def test_messages_waiting_for_the_disk_die_with_the_process() -> None:
    theatre = on_its_way("crash C kill", "restart C")
    assert not theatre.stage.servers["C"].is_saving
    theatre.play("deliver B>C prepare 1.B")
    assert theatre.envelope("C>B promise 1.B nothing") in theatre.stage.nodes.sent


@pytest.mark.parametrize(
    ("lines", "errors"),
    [
        (["persist C", "rot C", "crash C kill", "restart C", "restart C"], [CorruptError] * 2),
        (["crash C kill unwritten", "rot C", "restart C"], [CorruptError]),
        (["crash C kill unwritten", "rot C", "crash C opening 1 power torn"], [CorruptError]),
        (
            ["crash C kill", "fail C io", "restart C", "fail C full", "restart C", "restart C"],
            [DiskError, FullError],
        ),
        (["persist C", "fail C io", "crash C power", "restart C", "restart C"], [DiskError]),
        (["crash C kill", "fail C io", "crash C opening 1 kill", "restart C"], [DiskError]),
    ],
)
def test_a_node_stays_down_if_its_store_is_damaged_or_its_disk_fails(
    lines: list[str], errors: list[type[Exception]]
) -> None:
    theatre = on_its_way(*lines)
    assert [type(stayed.error) for stayed in theatre.of(StayedDown)] == errors


def test_after_a_failed_sync_the_disk_holds_the_old_or_the_new_state() -> None:
    assert on_its_way("fail C io", "restart C").of(Restarted)[0].state in (FIRST, SECOND)


def test_a_vote_for_any_string_survives_a_restart() -> None:
    value = '"größe = 10 µm"'
    theatre = Theatre("cluster node A")
    theatre.play(f"propose A {value}", "deliver A>A prepare 1.A")
    theatre.play("deliver A>A promise 1.A nothing", f"deliver A>A accept 1.A={value}")
    theatre.play("crash A power", "restart A")
    assert "größe = 10 µm" in str(theatre.of(Restarted)[0].state.accepted)


@pytest.mark.parametrize(
    ("rule", "lines", "found"),
    [
        ("saved-means-synced", "crash A kill", [DurableState(1)]),
        (
            "saved-means-synced",
            "crash A kill; restart A; crash A power",
            [DurableState(1), NOTHING],
        ),
        ("opening-ends-with-a-write", "crash A kill; crash A opening 1 power", [NOTHING]),
    ],
)
def test_a_mutant_loses_what_it_never_synced(rule: str, lines: str, found: list[object]) -> None:
    theatre = Theatre(f"cluster node A breaks={rule}")
    theatre.play("hang A", "propose A x", *lines.split("; "), "restart A")
    assert [each.state for each in theatre.of(Restarted)] == found


def test_a_mutant_that_keeps_using_a_broken_store_can_be_crashed() -> None:
    theatre = Theatre("cluster node A B C breaks=failed-persist-stops")
    theatre.play("fail A io", "propose A x", "hang A", "propose B y", "deliver B>A prepare 1.B")
    assert theatre.stage.servers["A"].is_saving
    theatre.play("crash A kill", "restart A")
    assert theatre.of(Restarted)[0].state.promised < B1


def test_only_unsynced_data_can_tear_and_only_a_down_node_can_open_its_store() -> None:
    with pytest.raises(MisuseError, match="nothing on the disk of C is unsynced"):
        on_its_way("persist C", "crash C power", "crash C power torn")
    with pytest.raises(MisuseError, match="C is up, so it is not opening its store"):
        on_its_way("crash C opening 1 kill")

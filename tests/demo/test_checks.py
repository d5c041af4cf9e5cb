"""Each of the demo's checks fails on a final state that violates it."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from pathlib import Path

import pytest

from paxos import DurableState, FaultError, Proposal, ProposalID, durable
from paxos._engine.decision_service import ChosenOutcome, Status
from paxos.cli._demo.decision import DecisionDemo, RestartedNode
from paxos.cli._shell.output import Output
from paxos.codec import encode_state

CHOSEN = ChosenOutcome(1, "A", b"tea")
ACCEPTED = DurableState(1, ProposalID(1, "A"), Proposal(ProposalID(1, "A"), b"tea"))


@pytest.fixture
def story(tmp_path: Path) -> DecisionDemo:
    """Three nodes that decided for tea; B was killed and came back."""
    story = DecisionDemo(Output(quiet=True), tmp_path, 3, [b"tea", b"coffee"], seed=1)
    for node_id, node in story.nodes.items():
        save(story, node_id, ACCEPTED)
        story.statuses[node_id] = Status(
            node_id, incarnation(node.data_dir), "1.A", node_id == "A", "1.A", "1.A", CHOSEN
        )
        story.exit_codes[node_id] = 0
    story.recoveries.append(RestartedNode("B", ACCEPTED, incarnation(tmp_path / "B")))
    return story


def incarnation(directory: Path) -> str:
    with durable.open(directory) as store:
        return store.owner.incarnation


def save(story: DecisionDemo, node_id: str, state: DurableState[bytes]) -> None:
    with durable.open(story.nodes[node_id].data_dir) as store:
        store.save(encode_state(state))


def say(story: DecisionDemo, node_id: str, chosen: ChosenOutcome | None) -> None:
    status = story.statuses[node_id]
    story.statuses[node_id] = Status(
        node_id, status.incarnation, status.leader, status.leads, "1.A", "1.A", chosen
    )


def broken(story: DecisionDemo) -> list[str]:
    return [each.name for each in story.checks() if not each.holds]


def test_a_correct_final_state_passes(story: DecisionDemo) -> None:
    assert broken(story) == []


def test_two_values_break_agreement(story: DecisionDemo) -> None:
    say(story, "C", ChosenOutcome(2, "B", b"coffee"))
    assert "agreement" in broken(story)


def test_an_undecided_node_breaks_agreement(story: DecisionDemo) -> None:
    say(story, "C", None)
    assert "agreement" in broken(story)


def test_a_node_that_does_not_answer_breaks_agreement(story: DecisionDemo) -> None:
    del story.statuses["C"]
    assert "agreement" in broken(story)


def test_a_value_that_was_never_proposed_breaks_validity(story: DecisionDemo) -> None:
    story.values = [b"milk", b"coffee"]
    assert broken(story) == ["validity"]


def test_a_lost_promise_breaks_recovery(story: DecisionDemo) -> None:
    before = replace(ACCEPTED, promised=ProposalID(9, "C"))
    story.recoveries = [replace(story.recoveries[0], disk=before)]
    assert broken(story) == ["recovery"]


def test_a_lost_vote_breaks_recovery(story: DecisionDemo) -> None:
    vote = Proposal(ProposalID(1, "B"), b"tea")
    story.recoveries = [replace(story.recoveries[0], disk=replace(ACCEPTED, accepted=vote))]
    assert broken(story) == ["recovery"]


def test_a_forgotten_ballot_number_breaks_recovery(story: DecisionDemo) -> None:
    story.recoveries = [replace(story.recoveries[0], disk=replace(ACCEPTED, ballot=2))]
    assert broken(story) == ["recovery"]


def test_another_incarnation_breaks_recovery(story: DecisionDemo) -> None:
    story.recoveries = [replace(story.recoveries[0], incarnation="another")]
    assert broken(story) == ["recovery"]


def test_a_run_without_a_restart_fails_the_recovery_check(story: DecisionDemo) -> None:
    story.recoveries = []
    assert broken(story) == ["recovery"]


def test_a_value_on_a_minority_of_disks_is_not_chosen(story: DecisionDemo) -> None:
    for node_id in ("B", "C"):
        save(story, node_id, DurableState(1, ProposalID(1, "A")))
    assert "on disk" in broken(story)
    (on_disk,) = [each for each in story.checks() if each.name == "on disk"]
    assert on_disk.detail == "accepted on the disks of A: no quorum"


def test_a_nonzero_exit_code_is_not_a_clean_stop(story: DecisionDemo) -> None:
    story.exit_codes["A"] = -9
    assert broken(story) == ["clean stop"]


def test_a_node_that_fails_to_start_raises_a_plain_error(
    story: DecisionDemo, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It is not wrapped in exception groups, so the command line prints one sentence."""
    monkeypatch.setattr("sys.executable", "/bin/false")
    with pytest.raises(FaultError, match=r"[ABC] exited during startup: see .*\.log"):
        asyncio.run(story.play())


def test_a_node_that_was_never_stopped_is_not_a_clean_stop(story: DecisionDemo) -> None:
    del story.exit_codes["A"]
    assert broken(story) == ["clean stop"]


def test_the_leader_and_another_node_are_killed(story: DecisionDemo) -> None:
    """Killed twice at once, a node would be started twice, and one process left behind."""
    for leader in "ABC" * 5:
        first, second = story.choose_victims(leader)
        assert first == leader != second

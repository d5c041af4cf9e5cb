"""Campaigns of many seeds: merging, interruption, and text and JSON output."""

from __future__ import annotations

import gc
import json
from collections.abc import Iterator
from concurrent.futures import CancelledError, Executor, Future, ThreadPoolExecutor
from concurrent.futures.process import BrokenProcessPool
from pathlib import Path
from typing import Any

import msgspec
import pytest

from paxos import FaultError, MisuseError
from paxos.cli import main
from paxos.proof.sim import campaign
from paxos.proof.sim.campaign import CHUNK, Summary, local_workers, run_campaign
from paxos.proof.sim.plan import SimOptions
from paxos.proof.sim.player import play
from paxos.proof.sim.server import Server

Capture = pytest.CaptureFixture[str]


@pytest.fixture
def executor() -> Iterator[Executor]:
    with ThreadPoolExecutor(2) as pool:
        yield pool


@pytest.mark.long
def test_each_seed_is_run_once(executor: Executor) -> None:
    summary = run_campaign(SimOptions(), range(7, 70), executor, parallel=2)
    assert summary.runs == 63
    assert summary.effects > 63


@pytest.mark.long
def test_the_summary_does_not_depend_on_the_workers(executor: Executor) -> None:
    there = run_campaign(SimOptions(), range(60), executor, parallel=2)
    with local_workers(1) as (one, parallel):
        here = run_campaign(SimOptions(), range(60), one, parallel=parallel)
    assert here == there


@pytest.mark.long
def test_progress_is_reported_after_each_chunk(executor: Executor) -> None:
    told: list[int] = []
    run_campaign(
        SimOptions(), range(2 * CHUNK), executor, parallel=1, progress=lambda s: told.append(s.runs)
    )
    assert told[-1] == 2 * CHUNK
    assert told == sorted(told)


@pytest.mark.long
@pytest.mark.parametrize(
    ("rule", "invariant"),
    [
        ("promise-refuses-lower", "promise-kept"),
        ("promise-survives", "durable-first"),
        ("disk-before-vote", "durable-first"),
        ("quorum-of-votes", "learns-what-is-chosen"),
        ("quorum-of-promises", "agreement"),
        ("promise-tells-of-the-vote", "promise-tells-all"),
        ("one-value-a-ballot", "one-value-an-id"),
        ("late-comers-are-told", "progress"),
    ],
)
def test_a_campaign_finds_a_mutant(executor: Executor, rule: str, invariant: str) -> None:
    summary = run_campaign(SimOptions(breaks=rule), range(100), executor, parallel=2)
    assert invariant in {failure.invariant for failure in summary.failures}


@pytest.mark.long
def test_a_campaign_can_end_with_its_first_failure(executor: Executor) -> None:
    options = SimOptions(breaks="quorum-of-promises")
    every = run_campaign(options, range(100), executor, parallel=2)
    first = run_campaign(options, range(100), executor, parallel=2, until_failure=True)
    assert first.failures == every.failures[:1]


class Interrupted(ThreadPoolExecutor):
    """The user presses Ctrl-C after the first reply."""

    def __init__(self) -> None:
        super().__init__(1)
        self.submitted = 0

    def submit(self, fn: Any, /, *args: Any, **kwargs: Any) -> Future[Any]:
        self.submitted += 1
        if self.submitted > 3:
            raise KeyboardInterrupt
        return super().submit(fn, *args, **kwargs)


@pytest.mark.long
def test_an_interrupted_campaign_returns_its_partial_results() -> None:
    with Interrupted() as executor:
        summary = run_campaign(SimOptions(), range(100 * CHUNK), executor, parallel=1)
    assert summary.interrupted
    assert 0 < summary.runs <= 3 * CHUNK


class Dying(ThreadPoolExecutor):
    """Handles a given number of requests, and then fails."""

    def __init__(self, answers: int, error: Exception) -> None:
        super().__init__(1)
        self.answers, self.error = answers, error

    def submit(self, fn: Any, /, *args: Any, **kwargs: Any) -> Future[Any]:
        self.answers -= 1
        if self.answers >= 0:
            return super().submit(fn, *args, **kwargs)
        dead: Future[Any] = Future()
        dead.set_exception(self.error)
        return dead


@pytest.mark.parametrize(
    ("error", "reason"),
    [
        (BrokenProcessPool("killed"), "a worker has died: killed"),
        (ModuleNotFoundError("No module named 'paxos'"), "a worker has died: No module"),
        (CancelledError(), "has lost its scheduler or all workers"),
    ],
)
def test_losing_the_workers_raises_a_fault_error(error: Exception, reason: str) -> None:
    with Dying(0, error) as executor, pytest.raises(FaultError, match=reason):
        run_campaign(SimOptions(), range(10), executor, parallel=1)


def test_results_from_lost_workers_are_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(campaign, "CHUNK", 1)
    with Dying(2, CancelledError()) as executor:
        summary = run_campaign(SimOptions(), range(9), executor, parallel=1)
    assert (summary.runs > 0, summary.interrupted) == (True, True)
    assert summary.lost is not None


def test_a_worker_rejects_a_request_of_another_version() -> None:
    question = next(campaign._requests(SimOptions(), range(1)))
    other = msgspec.json.decode(question) | {"version": 99}
    with pytest.raises(MisuseError, match="install the same version"):
        campaign.answer(json.dumps(other))


def test_a_later_worker_names_the_version_of_a_request_of_release_0_6_0() -> None:
    """A worker need not run the request, but must decode it to report the mismatch."""
    request = (Path(__file__).parent / "fixtures" / "campaign-request-4.json").read_text()
    with pytest.raises(MisuseError, match="got version 4: install the same version"):
        campaign.answer(request)


def test_a_reply_has_the_fields_of_its_version() -> None:
    """The command refuses a field that it does not know, so a new one needs a new version."""
    fixture = Path(__file__).parent / "fixtures" / f"campaign-reply-{campaign.VERSION}.json"
    reply = fixture.read_bytes().strip()
    assert msgspec.json.encode(msgspec.json.decode(reply, type=campaign.Tally)) == reply


def test_a_worker_gets_one_seed_of_a_log_at_a_time() -> None:
    options = campaign.make_options(3, 5, "all", "log", None)
    requests = map(json.loads, campaign._requests(options, range(5, 7)))
    assert [(request["first"], request["count"]) for request in requests] == [(5, 1), (6, 1)]


@pytest.mark.long
def test_a_worker_keeps_at_most_its_latest_run_in_memory() -> None:
    def count_servers():
        return sum(issubclass(type(thing), Server) for thing in gc.get_objects())

    gc.collect()
    before = count_servers()
    options = campaign.make_options(3, 3, "none", None, None)
    (request,) = campaign._requests(options, range(5))
    gc.disable()
    try:
        campaign.answer(request)
        assert count_servers() - before <= 3
    finally:
        gc.enable()


def test_an_undecodable_reply_raises_a_fault_error() -> None:
    reply: Future[str] = Future()
    reply.set_result('{"runs": "many"}')
    with pytest.raises(FaultError, match="cannot decode a worker's reply"):
        campaign._result(reply)


def test_unexercised_invariants_are_reported() -> None:
    summary = Summary(options=SimOptions())
    assert {"agreement", "progress", "no-surprise"} <= set(summary.never_reached)
    assert "loss" in summary.never_happened


# The command.


def run_sim(capsys: Capture, *arguments: str) -> tuple[int, dict[str, Any]]:
    code = main(["sim", *arguments, "--workers", "1", "--json"])
    return code, json.loads(capsys.readouterr().out)


@pytest.mark.long
def test_the_command_finds_shrinks_and_saves_a_mutant(capsys: Capture, tmp_path: Path) -> None:
    code, said = run_sim(
        capsys, "--seeds", "10", "--break", "quorum-of-votes", "--until-failure",
        "--save", str(tmp_path),
    )  # fmt: skip
    (failure,) = said["failures"]
    assert (code, said["ok"], said["runs"]) == (0, True, 10)
    assert min(said["effects"], said["seconds"], len(said["happened"])) > 0
    assert failure["replay"].endswith("--nodes 3..5 --faults all --break quorum-of-votes")
    assert failure["steps"] < 20
    text = Path(failure["path"]).read_text()
    assert text == failure["scenario"] == play(text).text
    assert failure["invariant"] in {broken.invariant for broken in play(text).broken}


@pytest.mark.long
def test_a_failure_is_not_shrunk_if_no_output_has_its_scenario(capsys, monkeypatch) -> None:
    monkeypatch.delattr("paxos.cli._teaching.simulate.find")
    assert main(["sim", "--seeds", "10", "--break", "quorum-of-votes", "--until-failure"]) == 0
    assert "run it again:" in capsys.readouterr().out


@pytest.mark.long
def test_the_replay_line_fails_in_the_same_way(capsys: Capture) -> None:
    _, said = run_sim(capsys, "--seeds", "25", "--break", "quorum-of-votes", "--until-failure")
    (failure,) = said["failures"]
    main([*failure["replay"].split()[1:], "--json"])
    (again,) = json.loads(capsys.readouterr().out)["failures"]
    assert again["sentence"] == failure["sentence"]
    assert again["effects"] == failure["effects"]


@pytest.mark.long
def test_an_undetected_mutant_fails_the_command(capsys: Capture) -> None:
    code, said = run_sim(capsys, "--seeds", "1", "--faults", "none", "--break", "vote-survives",
                         "--kind", "heartbeat", "--nodes", "1")  # fmt: skip
    assert code == (0 if said["failures"] else 1)


@pytest.mark.long
def test_the_summary_names_each_invariant_and_each_fault(capsys: Capture) -> None:
    assert main(["sim", "--seeds", "30", "--workers", "1"]) == 0
    said = capsys.readouterr().out
    for word in ("30 runs", "promise-kept: ", "progress: ", "  loss: ", "nothing is broken"):
        assert word in said


def test_the_help_lists_all_faults_by_name(capsys: Capture) -> None:
    assert main(["sim", "--faults", "help"]) == 0
    assert "rot        Acknowledged data on a disk is corrupted" in capsys.readouterr().out


@pytest.mark.parametrize("nodes", ["5..3", "0", "99"])
def test_impossible_numbers_of_nodes_are_refused(capsys: Capture, nodes: str) -> None:
    assert main(["sim", "--nodes", nodes]) == 1
    assert "expected 1 to 15 nodes" in capsys.readouterr().err


def test_local_workers_and_dask_are_mutually_exclusive(capsys: Capture) -> None:
    assert main(["sim", "--workers", "2", "--dask", "tcp://127.0.0.1:1"]) == 1
    assert "omit --workers" in capsys.readouterr().err

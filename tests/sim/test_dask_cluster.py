"""The same campaign on a Dask cluster: a real scheduler and two real workers, on loopback."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from importlib.util import find_spec

import pytest

from paxos import FaultError, MisuseError
from paxos.cli import main
from paxos.proof.sim import campaign
from paxos.proof.sim.campaign import local_workers, run_campaign
from paxos.proof.sim.plan import SimOptions

needs_dask = pytest.mark.skipif(
    find_spec("distributed") is None,
    reason="Dask is not installed: pip install 'plain-paxos[dask]'",
)

TIMEOUT = 300.0
"""How long a process may take to connect, or to exit after it is terminated, in seconds."""


@pytest.fixture(autouse=True)
def long_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(campaign, "DASK_TIMEOUT", TIMEOUT)


def address_told_by(scheduler: subprocess.Popen[str]) -> str:
    """Return the scheduler's address, which it writes to its log."""
    assert scheduler.stderr is not None
    for line in scheduler.stderr:
        found = re.search(r"Scheduler at:\s+(tcp://\S+)", line)
        if found is not None:
            return found[1]
    raise AssertionError("the Dask scheduler does not start")


@pytest.fixture(scope="module")
def address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    folder = tmp_path_factory.mktemp("dask")
    with ExitStack() as stack:

        def start(module: str, *arguments: str, log: int) -> subprocess.Popen[str]:
            process = stack.enter_context(
                subprocess.Popen(
                    [sys.executable, "-m", f"distributed.cli.{module}", *arguments],
                    cwd=folder,
                    stdout=subprocess.DEVNULL,
                    stderr=log,
                    text=True,
                )
            )
            stack.callback(process.wait, TIMEOUT)
            stack.callback(process.terminate)
            return process

        scheduler = start(
            "dask_scheduler", "--host", "127.0.0.1", "--port", "0", "--no-dashboard",
            log=subprocess.PIPE,
        )  # fmt: skip
        found = address_told_by(scheduler)
        for _ in range(2):
            start(
                "dask_worker", found, "--host", "127.0.0.1", "--nthreads", "1", "--no-nanny",
                "--no-dashboard", "--memory-limit", "0", "--death-timeout", "300",
                "--local-directory", str(folder), log=subprocess.DEVNULL,
            )  # fmt: skip
        yield found


@pytest.mark.long
@needs_dask
def test_a_campaign_on_dask_gives_the_same_summary(address: str) -> None:
    with campaign.dask_workers(address) as (executor, parallel):
        there = run_campaign(SimOptions(), range(100), executor, parallel=parallel)
    with local_workers(1) as (executor, parallel):
        here = run_campaign(SimOptions(), range(100), executor, parallel=parallel)
    assert there == here
    assert there.runs == 100


@pytest.mark.long
@needs_dask
def test_the_command_runs_on_dask(address: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["sim", "--seeds", "50", "--dask", address, "--json"]) == 0
    said = json.loads(capsys.readouterr().out)
    assert said["runs"] == 50
    assert 1 <= said["workers"] <= 2


@pytest.mark.long
@needs_dask
def test_an_unreachable_dask_scheduler_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(campaign, "DASK_TIMEOUT", 0.3)
    with (
        pytest.raises(FaultError, match=r"cannot reach a Dask scheduler at tcp://127.0.0.1:1"),
        campaign.dask_workers("tcp://127.0.0.1:1"),
    ):
        pass


def test_a_missing_dask_names_the_package_to_install(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "distributed", None)
    with (
        pytest.raises(MisuseError, match=r"pip install 'plain-paxos\[dask\]'"),
        campaign.dask_workers("tcp://127.0.0.1:1"),
    ):
        pass


@pytest.mark.long
@needs_dask
def test_a_campaign_stops_when_no_worker_is_left(
    address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This test must come last in the file, because it kills the workers."""
    watch = campaign._close_without_workers

    def watch_closely(*arguments) -> None:
        """The client has connected, so the timeout is now only an interval."""
        monkeypatch.setattr(campaign, "DASK_TIMEOUT", 0.5)
        watch(*arguments)

    monkeypatch.setattr(campaign, "_close_without_workers", watch_closely)
    with campaign.dask_workers(address) as (executor, parallel):
        executor._client.retire_workers(list(executor._client.nthreads()))
        with pytest.raises(FaultError, match="has lost its scheduler or all workers"):
            run_campaign(SimOptions(), range(100), executor, parallel=parallel)

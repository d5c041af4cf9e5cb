"""`paxos lock` and `paxos locks`, as real processes against a real node."""

from __future__ import annotations

import asyncio
import json
import os
import pty
import signal
import socket
import subprocess
import sys
from collections.abc import Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from paxos import Quorums, blocking, objects
from paxos.cli import main
from paxos.cli._arguments import program
from paxos.objects._leases.lease_client import MARGIN
from paxos.runtime import Cluster
from runtime.loopback import free_addresses
from support.command_line import told, told_error

PAXOS = sys.executable, "-m", "paxos"


@pytest.fixture
def url(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Generator[str]:
    """Run a one-node cluster, and name it in the environment."""
    with free_addresses(1) as (address,):
        cluster = Cluster("shop", {"A": address}, Quorums.majority("A"), is_log=True)
        with blocking.join(cluster, "A", data_dir=tmp_path / "shop-A"):
            monkeypatch.setenv("PAXOS_CLUSTER", f"paxos://{address}/shop")
            yield os.environ["PAXOS_CLUSTER"]


@contextmanager
def started(*command: str, **options: Any) -> Generator[subprocess.Popen[str]]:
    """Run a process for the duration of the block."""
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen(command, text=True, **(streams | options)) as process:
        try:
            yield process
        finally:
            process.kill()


def run(*words: str) -> tuple[int, str, str]:
    with started(*PAXOS, *words) as process:
        out, err = process.communicate(timeout=60)
        return process.returncode, out, err


def test_everything_after_the_first_separator_belongs_to_the_command() -> None:
    command = ["git", "log", "--json", "--timeout", "--", "file"]
    for before in (["x"], ["x", "--once-per", "1.5h"], ["--timeout", "0", "x"]):
        options = program().parse_args(["lock", *before, "--", *command])
        assert (options.name, options.program, options.json) == ("x", command, False)
        assert options.once_per == (5400 if "1.5h" in before else None)


@pytest.mark.parametrize("period", ["1w", "7d", "168h", "10080m", "604800s", "604800"])
def test_a_period_can_be_given_in_any_unit(period: str) -> None:
    assert program().parse_args(["lock", "x", "--once-per", period, "--", "a"]).once_per == 604_800


@pytest.mark.parametrize(
    "words",
    ["x", "x --", "x true", "-- true", "x --timeout=-1 -- true", "x --timeout nan -- true"]
    + [f"x --once-per {period} -- true" for period in ("0", "0.5s", "1y", "h", "inf")],
)
def test_invalid_arguments_exit_with_2(words: str) -> None:
    with pytest.raises(SystemExit, match=r"^2$"):
        main(["lock", *words.split()])


def test_a_command_that_cannot_run_is_refused_before_connecting(tmp_path: Path, capsys) -> None:
    (tmp_path / "text").touch()
    for name, code in (("missing", 127), ("text", 126)):
        assert main(["lock", "x", "--json", "--", str(tmp_path / name)]) == code
        assert "cannot run" in told_error(capsys)


@pytest.mark.long
@pytest.mark.usefixtures("url")
def test_the_command_gets_a_token_and_its_status_is_passed_on() -> None:
    code, first, _ = run("lock", "x", "--", "sh", "-c", "echo $PAXOS_FENCING_TOKEN; exit 7")
    assert code == 7
    code, out, err = run("lock", "x", "--json", "--", "sh", "-c", "echo $PAXOS_FENCING_TOKEN")
    assert json.loads(out) == {"ok": True, "ran": True, "status": 0, "fencing_token": int(err)}
    assert int(err) > int(first)
    assert run("lock", "x", "--timeout", "0", "--", "sh", "-c", "kill -9 $$")[0] == 137


@pytest.mark.long
def test_a_busy_lock_and_an_unreachable_cluster_have_different_exit_codes(url: str) -> None:
    with blocking.connect(url) as cluster, cluster.lock("x"):
        assert run("lock", "x", "--timeout", "0", "--", "echo", "ran")[:2] == (75, "")
    with free_addresses(1) as (nobody,):
        down = f"paxos://{nobody}/shop"
        assert run("lock", "x", "--cluster", down, "--", "echo", "ran")[:2] == (69, "")


@pytest.mark.long
@pytest.mark.parametrize("name", ["HUP", "INT", "TERM", "USR1"])
def test_a_signal_is_forwarded_and_the_lock_is_held_until_the_exit(url: str, name: str) -> None:
    script = f"trap 'echo caught; read line; exit 9' {name}; echo ready; read line"
    number, command = signal.Signals[f"SIG{name}"], (*PAXOS, "lock", "x", "--", "sh", "-c", script)
    reset = partial(signal.signal, number, signal.SIG_DFL)  # the tests may run under nohup
    with (
        started(*command, stdin=subprocess.PIPE, preexec_fn=reset) as process,
        blocking.connect(url) as cluster,
    ):
        assert process.stdout.readline() == "ready\n"
        process.send_signal(number)
        assert process.stdout.readline() == "caught\n"
        assert cluster.list_locks()[0].holders[0].pid == process.pid
        process.communicate("\n", timeout=60)
        assert (process.returncode, cluster.list_locks()) == (9, [])


@pytest.mark.long
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGUSR1])
def test_a_signal_while_waiting_leaves_the_queue(url: str, number: int) -> None:
    with blocking.connect(url) as cluster, cluster.lock("x"):
        with started(*PAXOS, "lock", "x", "--", "echo", "ran") as waiter:
            while len(cluster.contenders("x")) < 2:
                assert waiter.poll() is None
            waiter.send_signal(number)
            assert (waiter.communicate(timeout=60)[0], waiter.returncode) == ("", -number)
        assert len(cluster.contenders("x")) == 1


@pytest.mark.long
def test_a_forced_release_kills_the_command_and_its_children(url: str, capsys) -> None:
    """They ignore SIGTERM. The output ends only when all of them are gone."""
    script = "trap '' TERM; sleep 100 & echo $PAXOS_FENCING_TOKEN; wait"
    with started(*PAXOS, "lock", "x", "--", "sh", "-c", script) as holder:
        token = int(holder.stdout.readline())
        assert main(["locks", "--force-release", "x", "--json"]) == 0
        assert told(capsys)["released"] == [token]
        with blocking.connect(url, timeout=60) as cluster:
            assert cluster.contenders("x") == []
            with cluster.lock("x", timeout=60) as held:
                assert held.fencing_token > token
                with pytest.raises(blocking.CommandError, match="no longer held"):
                    cluster.counter("hits").add(holding=blocking.HeldLock("x", token))
        assert holder.communicate(timeout=60)[1].count("was lost") == 1
        assert holder.returncode == 76
    assert main(["locks", "--force-release", "x", "--json"]) == 1
    assert "is not held" in told_error(capsys)


@pytest.mark.long
@pytest.mark.parametrize("kill", [os.kill, os.killpg])
@pytest.mark.parametrize("trap", ["", "trap '' TERM;"])
@pytest.mark.usefixtures("url")
def test_the_command_and_its_children_do_not_outlive_a_killed_holder(trap: str, kill: Any) -> None:
    """The output ends only when all of them are gone."""
    script = f"{trap} trap 'echo forwarded' USR1; sleep 100 & echo ready; wait; sleep 100"
    with started(*PAXOS, "lock", "x", "--", "sh", "-c", script, process_group=0) as holder:
        assert holder.stdout.readline() == "ready\n"
        holder.send_signal(signal.SIGUSR1)  # is forwarded only once the watchdog has its target
        assert holder.stdout.readline() == "forwarded\n"
        kill(holder.pid, signal.SIGKILL)
        holder.communicate(timeout=30)
        assert holder.returncode == -signal.SIGKILL


@pytest.mark.long
@pytest.mark.usefixtures("url")
def test_the_command_can_read_from_a_terminal() -> None:
    ours, theirs = pty.openpty()
    login = "import os, sys; os.login_tty(0); os.execv(sys.argv[1], sys.argv[1:])"
    command = *PAXOS, "lock", "x", "--", "sh", "-c", "read status; exit $status"
    with started(sys.executable, "-c", login, *command, stdin=theirs) as process:
        os.write(ours, b"5\n")
        assert process.wait(60) == 5
    os.close(ours)
    os.close(theirs)


@pytest.mark.long
def test_a_period_is_claimed_once_with_a_ttl_of_two_periods(url: str) -> None:
    words = "lock", "x", "--once-per", "10000d", "--json", "--", "false"
    assert [json.loads(run(*words)[1])["ran"] for _ in range(2)] == [True, False]
    with blocking.connect(url) as cluster:
        runs = cluster.dict[int, str]("runs:x")
        assert [runs.ttl(key) for key in runs] == [pytest.approx(20_000 * 86_400, abs=100)]


@pytest.mark.long
@pytest.mark.parametrize("claim", ["web-1:42", "web-1:42 at 2011-01-26T00:00:01+00:00"])
def test_an_old_claim_is_reported_unless_quiet(url: str, claim: str) -> None:
    with blocking.connect(url) as cluster:
        cluster.dict[int, str]("runs:x").set(1, claim)
    words = "lock", "x", "--once-per", "15000d"
    report = (
        "paxos: skipped 'x': web-1:42 has already claimed the period that began at "
        "2011-01-26 00:00:00 UTC\n"
    )
    assert run(*words, "--", "false") == (0, "", report)
    assert run(*words, "--quiet", "--", "false") == (0, "", "")


ONCE = "lock", "x", "--once-per", "15000d"


@pytest.mark.long
def test_a_recent_claim_of_another_program_is_not_reported(url: str) -> None:
    with blocking.connect(url) as cluster:
        cluster.dict[int, str]("runs:x").set(1, "web-1", ttl=30_000 * 86_400)
    assert run(*ONCE, "--", "false") == (0, "", "")


def wait_for_a_waiter(cluster: blocking.ObjectCluster, process: subprocess.Popen[str]) -> None:
    while len(cluster.contenders("x")) < 2:
        assert process.poll() is None


@pytest.mark.long
def test_a_timeout_leaves_the_period_unclaimed(url: str) -> None:
    with blocking.connect(url) as cluster, cluster.lock("x"):
        assert run(*ONCE, "--timeout", "0", "--", "true")[0] == 75
    assert run(*ONCE, "--", "echo", "ran") == (0, "ran\n", "")


@pytest.mark.long
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_a_signal_while_waiting_leaves_the_period_unclaimed(url: str, number: int) -> None:
    with blocking.connect(url) as cluster, cluster.lock("x"):
        with started(*PAXOS, *ONCE, "--", "true") as waiter:
            wait_for_a_waiter(cluster, waiter)
            waiter.send_signal(number)
            assert waiter.wait(60) != 0
        assert cluster.dict[int, str]("runs:x").copy() == {}


@pytest.mark.long
@pytest.mark.usefixtures("url")
def test_a_command_that_cannot_start_leaves_the_period_unclaimed(tmp_path: Path) -> None:
    script = tmp_path / "job"
    script.write_text(f"#!{tmp_path}/missing\n")
    script.chmod(0o755)
    assert run(*ONCE, "--", str(script))[0] == 126
    assert run(*ONCE, "--", "echo", "ran") == (0, "ran\n", "")


@pytest.mark.long
def test_a_waiter_exits_when_the_holder_claims_the_period(url: str) -> None:
    with (
        blocking.connect(url) as cluster,
        cluster.lock("x"),
        started(*PAXOS, *ONCE, "--", "false") as waiter,
    ):
        wait_for_a_waiter(cluster, waiter)
        cluster.dict[int, str]("runs:x").set(1, "web-1")
        assert waiter.wait(60) == 0


@pytest.mark.long
@pytest.mark.usefixtures("url")
def test_hosts_that_start_together_do_not_report_a_busy_lock() -> None:
    with ThreadPoolExecutor() as pool:
        hosts = [pool.submit(run, *ONCE, "--timeout", "0", "--", "echo", "ran") for _ in range(3)]
    assert sorted(host.result() for host in hosts) == [(0, "", ""), (0, "", ""), (0, "ran\n", "")]


@pytest.mark.long
def test_the_session_ttl_is_the_length_of_the_lease_in_the_log(tmp_path: Path) -> None:
    async def lease_lengths(settings: Cluster, command: list[str]) -> list[int]:
        async with objects.join(settings, "A", data_dir=tmp_path / "shop-A") as cluster:
            with started(*command) as holder:
                assert await asyncio.to_thread(holder.stdout.readline) == "ready\n"
                leases = cluster.server.replica.machine.objects.leases
                return [lease.length for lease in leases.values()]

    with free_addresses(1) as (address,):
        settings = Cluster("shop", {"A": address}, Quorums.majority("A"), is_log=True)
        command = [*PAXOS, "lock", "x", "--cluster", f"paxos://{address}/shop"]
        command += ["--session-ttl", "5m", "--", "sh", "-c", "echo ready; sleep 100"]
        assert asyncio.run(lease_lengths(settings, command)) == [300_000 * MARGIN]


def test_locks_shows_each_holder_with_its_process(url: str, capsys) -> None:
    assert main(["locks"]) == 0
    assert capsys.readouterr().out == "No lock is held\n"
    with blocking.connect(url) as cluster, cluster.rwlock("config").read(note="web") as held:
        cluster.dict[str, int]("settings").get_many(["a"])  # waits for the newest version
        assert main(["locks"]) == 0
        text, _, duration = capsys.readouterr().out.rpartition(", for ")
        assert duration.startswith("0:")
        assert text == (
            f"config: rwlock\n  held with token {held.fencing_token}, reader, "
            f"host {socket.gethostname()}, PID {os.getpid()}, note 'web'"
        )
        assert main(["locks", "--json"]) == 0
    (lock,) = told(capsys)["locks"]
    assert (lock["name"], lock["holders"][0]["pid"], lock["waiters"]) == ("config", os.getpid(), [])

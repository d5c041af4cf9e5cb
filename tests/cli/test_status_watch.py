"""`paxos status --watch`: how it compares two samples, refreshes, and exits."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest
from msgspec.structs import replace
from rich.console import Console

from cli.test_status import status
from paxos._wire.reports import Load
from paxos.cli import main
from paxos.cli._status import watch as status_watch
from paxos.cli._status.replies import NoStatus
from paxos.cli._status.watch import Comparison, Sample, as_json, compare, table_of
from paxos.runtime import write_cluster_file
from paxos.runtime._sockets.listen import free_addresses
from runtime.event_loop import with_threads
from runtime.log_loopback import Ledger, log_loopback
from runtime.log_samples import METRICS
from support.command_line import Capture

DAY = 86400.0
SILENT = NoStatus("C (h:3) does not answer", is_silent=True)


def sample(at: float, commands: float = 0, day: float = 0, **figures) -> Sample:
    """A sample in which C is unreachable and B lags. `day` shifts the wall clock."""
    statuses = {"A": status("A"), "B": status("B", below=4), "C": SILENT}
    seen = {"A": replace(METRICS, commands=commands, **figures)}
    return Sample(at + day * DAY, statuses, seen, at)


def shown(comparison: Comparison) -> str:
    console = Console(width=120)
    with console.capture() as captured:
        console.print(table_of(comparison))
    return captured.get()


def test_the_write_rate_covers_the_time_since_the_last_sample() -> None:
    assert compare(sample(10, commands=100), None).writes_per_second is None
    assert compare(sample(12, commands=150), sample(10, commands=100)).writes_per_second == 25


def test_a_backward_clock_jump_does_not_affect_the_write_rate() -> None:
    seen = compare(sample(12, commands=150, day=1), sample(10, commands=100, day=2))
    assert seen.writes_per_second == 25


def test_the_counters_of_a_restarted_node_start_at_0() -> None:
    assert compare(sample(12, commands=50), sample(10, commands=100)).writes_per_second == 25


def test_the_save_time_is_the_mean_since_the_last_sample() -> None:
    before = sample(10, saves=1000, save_seconds=50.0)
    now = compare(sample(12, saves=1010, save_seconds=50.1), before)
    assert now.rows["A"].save_seconds == pytest.approx(0.01)
    assert "10.0 ms" in shown(now)


def loaded(at: float, refusals: float) -> Sample:
    """A sample in which A reports its load, and B has stopped answering."""
    return sample(at, load=Load(0.48, refusals, 1.2, {"B": 0.4}))


def test_the_load_of_a_node_is_shown() -> None:
    text = shown(compare(loaded(12, refusals=700), loaded(10, refusals=100)))
    assert "480 ms 300/s 1200 ms B 400 ms" in " ".join(text.split())


def test_the_load_is_null_for_a_node_that_has_not_reported_it() -> None:
    nodes = as_json(compare(loaded(12, refusals=700), loaded(10, refusals=100)))["nodes"]
    expected = {
        "queue_delay_seconds": 0.48,
        "refusals": 700,
        "refusals_per_second": 300,
        "election_timeout_seconds": 1.2,
        "round_trip_seconds": {"B": 0.4},
    }
    assert {name: nodes["A"][name] for name in expected} == expected
    assert {name: nodes["B"][name] for name in expected} == dict.fromkeys(expected)


def test_lagging_and_unresponsive_nodes_are_shown() -> None:
    text = shown(compare(sample(10), None))
    assert "3 slots" in text
    assert "does not answer" in text
    assert "no answer from C" in text


def test_a_removed_node_may_be_unresponsive() -> None:
    seen = Sample(10, {"A": status("A", "AB"), "C": SILENT}, {}, 10)
    assert "not a member" in shown(compare(seen, None))


def test_a_certificate_is_shown_if_it_expires_soon() -> None:
    now = 100 * DAY
    for end, words in ((12 * DAY, "expires in 12 days"), (-DAY, "certificate expired")):
        assert words in shown(compare(sample(now, certificate_end=now + end), None))
    assert "certificate" not in shown(compare(sample(now, certificate_end=now + 31 * DAY), None))


@with_threads
async def test_each_sample_is_one_line_until_interrupted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: Capture
) -> None:
    pauses = iter(range(2))

    def pause(_: float) -> None:
        if next(pauses):
            raise KeyboardInterrupt

    monkeypatch.setattr(status_watch, "sleep", pause)
    with log_loopback(tmp_path, "A") as log:
        write_cluster_file(tmp_path / "cluster.toml", log.cluster)
        async with log.serving("A"), log.client() as client:
            await client.call(Ledger.add.call("tea"))
            asking = ["status", "--watch", "--json", "--cluster", str(tmp_path / "cluster.toml")]
            assert await asyncio.to_thread(main, asking) == 0
    first, second = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    assert first["writes_per_second"] is None
    assert second["writes_per_second"] >= 0
    for each in (first, second):
        assert each["ok"]
        assert each["nodes"]["A"]["leads"]
        assert each["nodes"]["A"]["lag"] == 0
        assert each["nodes"]["A"]["save_seconds"] is None or each["nodes"]["A"]["save_seconds"] > 0


def test_a_single_decision_cluster_cannot_be_watched(tmp_path: Path, capsys: Capture) -> None:
    path = tmp_path / "cluster.toml"
    path.write_text('cluster = "shop"\n[nodes.A]\naddress = "127.0.0.1:7000"\n')
    assert main(["status", "--watch", "--cluster", str(path)]) == 1
    assert "does not describe a log: omit --watch" in capsys.readouterr().err


@pytest.mark.long
@pytest.mark.skipif(sys.platform == "win32", reason="it has no terminals of this kind")
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_the_cursor_is_restored_after_a_signal(tmp_path: Path, number: signal.Signals) -> None:
    (address,) = free_addresses(1)
    path = tmp_path / "cluster.toml"
    path.write_text(f'cluster = "shop"\nmode = "log"\n[nodes.A]\naddress = "{address}"\n')
    ours, theirs = os.openpty()
    command = [sys.executable, "-m", "paxos", "status", "--watch", "--cluster", str(path)]
    terminal = {**os.environ, "TERM": "xterm"}
    with subprocess.Popen(command, stdin=theirs, stdout=theirs, stderr=theirs, env=terminal) as run:
        os.close(theirs)
        shown = b""
        while b"does not answer" not in shown:
            shown += os.read(ours, 4096)
        assert b"\x1b[?25l" in shown  # it hides the cursor
        run.send_signal(number)
        with suppress(OSError):  # EOF on a pty
            while more := os.read(ours, 4096):
                shown += more
    os.close(ours)
    assert shown.rindex(b"\x1b[?25h") > shown.rindex(b"\x1b[?25l")
    assert run.returncode == (-signal.SIGTERM if number == signal.SIGTERM else 1)

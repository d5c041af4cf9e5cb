"""`paxos lab` opens a page with the run that it was given."""

from __future__ import annotations

import signal
import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest

from lab.reader import Reader
from lab.test_own_code import MINE
from paxos.cli import main
from paxos.lab.site import EXCLUDED


@pytest.mark.long
def test_the_command_serves_until_it_is_interrupted(tmp_path: Path) -> None:
    file = tmp_path / "mine.scenario"
    file.write_text("cluster node A B\n\npropose A tea\nrun\n")
    command = [sys.executable, "-m", "paxos", "lab", str(file), "--no-browser"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd=tmp_path) as process:
        assert process.stdout is not None
        address = process.stdout.readline().split()[-1]
        with urllib.request.urlopen(address.partition("#")[0], timeout=60) as page:  # noqa: S310 - our own
            assert b"Paxos lab" in page.read()
        process.send_signal(signal.SIGINT)
        assert process.wait(60) == 0
    assert "/#0." in address


def test_the_lab_imports_no_package_that_the_static_site_omits() -> None:
    omitted = dict.fromkeys(f"paxos.{name}" for name in EXCLUDED)
    program = f"import sys; sys.modules.update({omitted}); import paxos.lab.play"
    assert subprocess.run([sys.executable, "-c", program], check=False).returncode == 0


def test_an_exercise_opens_at_its_step(monkeypatch: pytest.MonkeyPatch) -> None:
    reader = Reader().do("act propose A tea").do("act crash B").do("go 1").do("share")
    opened: list[str] = []
    monkeypatch.setattr("paxos.cli._teaching.lab.LabServer.serve_forever", lambda _: None)
    monkeypatch.setattr("paxos.cli._teaching.lab._has_screen", lambda: True)
    monkeypatch.setattr("webbrowser.open", opened.append)
    assert main(reader.copy.split()[1:]) == 0
    student = Reader().do("link", opened[0].partition("#")[2])
    assert (student.headline, student.place) == (reader.headline, (1, 1))


@pytest.mark.parametrize(
    ("words", "told"),
    [
        (["no-such-run"], "there is no file and no scenario 'no-such-run'"),
        (["--port", "1"], "port 1"),
        (["3.K0otLkmtS"], "this link is damaged or truncated: copy the whole command"),
    ],
)
def test_a_bad_argument_gets_a_clear_error(
    words: list[str], told: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(_: int) -> None:
        raise PermissionError(13, "Permission denied")

    monkeypatch.setattr("paxos.cli._teaching.lab.LabServer", refuse)
    assert main(["lab", "--no-browser", *words]) == 1
    assert told in capsys.readouterr().err


def test_an_impossible_scenario_line_is_reported(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "bad.scenario"
    file.write_text("cluster node A B\n\nrestart A\n")
    assert main(["lab", "--no-browser", str(file)]) == 1
    assert "line 3: A is up: crash it first" in capsys.readouterr().err


@pytest.mark.long
def test_a_failure_in_custom_code_is_explored_replayed_and_opened(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    own = tmp_path / "my.py"
    own.write_text(MINE)
    file = tmp_path / "found.scenario"
    words = f"explore --nodes 2 --ballots 2 --with {own}:Forgetful --save {file}"
    assert main(words.split()) == 1
    command = f"paxos lab --with {own}:Forgetful {file}"
    assert command in capsys.readouterr().out.replace("\n", "")
    assert main(["replay", "--with", f"{own}:Forgetful", str(file)]) == 0
    assert command in capsys.readouterr().out

"""`paxos replay` plays a scenario, and compares its output with the file."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path
from typing import Any
from xml.etree import ElementTree as ET

import pytest

from paxos.cli import main
from paxos.proof.scenario.transcript import shipped

Capture = pytest.CaptureFixture[str]

STORY = """\
# One node decides alone.

cluster node A

propose A x
deliver A>A prepare 1.A
"""


OUTPUT = "A saves: prepared 1"


@pytest.fixture
def file(tmp_path: Path) -> Path:
    path = tmp_path / "one.scenario"
    path.write_text(STORY)
    return path


def told(capture: Capture) -> dict[str, Any]:
    answer: dict[str, Any] = json.loads(capture.readouterr().out)
    return answer


def paxos(*arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "paxos", *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=False)


@pytest.mark.long
def test_a_bundled_scenario_is_played_by_name() -> None:
    name = next(iter(shipped()))
    ran = paxos("replay", name)
    assert (ran.returncode, ran.stderr) == (0, "")
    assert "the output matches the file" in ran.stdout.splitlines()[-1]


@pytest.mark.long
@pytest.mark.parametrize("name", shipped())
def test_every_bundled_scenario_matches_its_file(name: str, capsys: Capture) -> None:
    assert main(["replay", name, "--json"]) == 0, capsys.readouterr().err


@pytest.mark.parametrize("number", ["02", "2"])
def test_a_scenario_is_played_by_its_number(number: str, capsys: Capture) -> None:
    assert main(["replay", number, "--json"]) == 0
    assert told(capsys)["text"] == shipped()["02-accepted-is-not-chosen"]


@pytest.mark.long
def test_output_that_differs_from_the_file_exits_with_one(file: Path) -> None:
    assert main(["replay", str(file), "--rewrite"]) == 0
    file.write_text(file.read_text().replace(OUTPUT, "A saves: prepared 7"))
    ran = paxos("replay", str(file))
    assert ran.returncode == 1
    assert "-A saves: prepared 7" in ran.stdout
    assert f"+{OUTPUT}" in ran.stdout
    assert "the output differs from the file" in ran.stderr


def test_a_file_without_expected_output_is_played_without_comparison(
    file: Path, capsys: Capture
) -> None:
    assert main(["replay", str(file)]) == 0
    assert OUTPUT in capsys.readouterr().out
    assert file.read_text() == STORY


def test_rewrite_puts_the_outputs_into_the_file(file: Path, capsys: Capture) -> None:
    assert main(["replay", str(file), "--rewrite"]) == 0
    assert OUTPUT in file.read_text()
    capsys.readouterr()
    assert main(["replay", str(file), "--json"]) == 0
    answer = told(capsys)
    assert (answer["ok"], answer["same"], answer["steps"]) == (True, True, 2)
    assert answer["text"] == file.read_text()


def test_rewrite_needs_a_file(capsys: Capture) -> None:
    assert main(["replay", next(iter(shipped())), "--rewrite"]) == 1
    assert "your own file" in capsys.readouterr().err


def broken_scenario(directory: Path) -> Path:
    path = directory / "broken.scenario"
    path.write_text(
        "cluster node A B C breaks=disk-before-vote\n\n"
        "propose A x\ndeliver A>A prepare 1.A\ndeliver A>B prepare 1.A\n"
        "deliver A>A promise 1.A nothing\ndeliver B>A promise 1.A nothing\n"
        "hang A\ndeliver A>A accept 1.A=x\n"
    )
    return path


def test_an_unexpected_violation_exits_with_one(tmp_path: Path, capsys: Capture) -> None:
    path = broken_scenario(tmp_path)
    assert main(["replay", str(path), "--json"]) == 1
    out, err = capsys.readouterr()
    assert "broken unexpectedly: durable-first" in err
    answer = json.loads(out)
    assert answer["ok"] is False
    assert [(each["invariant"], each["step"]) for each in answer["broken"]] == [
        ("durable-first", 6)
    ]


def test_a_violation_that_the_file_expects_passes(tmp_path: Path, capsys: Capture) -> None:
    path = broken_scenario(tmp_path)
    assert main(["replay", str(path), "--rewrite"]) == 1  # the file does not expect it yet
    assert "BROKEN durable-first" in path.read_text()
    assert main(["replay", str(path)]) == 0
    assert "the output matches the file" in capsys.readouterr().out


def test_replay_draws_a_diagram_of_the_run(file: Path, capsys: Capture) -> None:
    picture, text = file.with_suffix(".svg"), file.with_suffix(".mmd")
    assert main(["replay", str(file), "--svg", str(picture), "--mermaid", str(text)]) == 0
    assert f"Wrote {picture}" in capsys.readouterr().out
    root = ET.parse(picture).getroot()  # noqa: S314 - written by the line above
    assert root[0].text == "One node decides alone."
    assert text.read_text().startswith("sequenceDiagram\n")


def test_an_invalid_line_shows_the_run_so_far_and_the_possible_steps(
    file: Path, capsys: Capture
) -> None:
    file.write_text("cluster node A B\n\npropose A x\n\ndeliver A>B\n")
    assert main(["replay", str(file)]) == 1
    out, err = capsys.readouterr()
    assert OUTPUT in out
    assert out.endswith(
        "Not delivered yet:\n  deliver A>A prepare 1.A\n  deliver A>B prepare 1.A\n"
    )
    assert "line 5" in err


def test_replay_without_arguments_lists_the_bundled_scenarios(capsys: Capture) -> None:
    assert main(["replay"]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert [line.split()[0] for line in lines if line[0] != " "] == list(shipped())
    assert max(map(len, lines)) <= 80
    assert main(["replay", "--json"]) == 0
    listed = told(capsys)["scenarios"]
    assert all(each["about"] for each in listed)


def test_a_diagram_needs_a_scenario(tmp_path: Path, capsys: Capture) -> None:
    assert main(["replay", "--svg", str(tmp_path / "x.svg")]) == 1
    assert "name a scenario" in capsys.readouterr().err


def test_an_unknown_name_suggests_the_closest(capsys: Capture) -> None:
    name = next(iter(shipped()))
    assert main(["replay", f"{name}x"]) == 1
    assert f"Did you mean {name}?" in capsys.readouterr().err
    assert main(["replay", "§"]) == 1
    assert "Did you mean" not in capsys.readouterr().err


@pytest.mark.parametrize("name", ["1", "01", "Three nodes agree", "01_three_nodes"])
def test_a_scenario_name_is_matched_loosely(name: str, capsys: Capture) -> None:
    assert main(["replay", name]) == 0
    assert capsys.readouterr().out.startswith("# Three computers agree on a drink")


def test_an_unplayable_step_is_reported_with_its_line(file: Path, capsys: Capture) -> None:
    file.write_text(STORY + "deliver A>A prepare 9.A\n")
    assert main(["replay", str(file)]) == 1
    assert "line 7" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("content", "complaint"), [(b"\xff", "not UTF-8"), (b"#" * (5 << 20), "more than")]
)
def test_a_file_that_is_not_a_scenario_is_refused(
    tmp_path: Path, content: bytes, complaint: str, capsys: Capture
) -> None:
    path = tmp_path / "x"
    path.write_bytes(content)
    assert main(["replay", str(path)]) == 1
    assert complaint in capsys.readouterr().err


def test_a_mermaid_diagram_of_a_log_is_refused(tmp_path, capsys):
    assert main(["replay", "log-a-full-disk", "--mermaid", str(tmp_path / "diagram")]) == 1
    assert "diagrams show one decision, not a log" in capsys.readouterr().err

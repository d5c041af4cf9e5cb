"""Long commands show progress: continuously on a terminal, otherwise periodically."""

from __future__ import annotations

from io import StringIO

from rich.console import Console

from paxos.cli._shell.progress import SECONDS_A_LINE, ProgressLine


def shown(*, terminal: bool, quiet: bool = False) -> str:
    """Return the output of six updates that are half an interval apart."""
    out, now = StringIO(), 0.0
    console = Console(file=out, force_terminal=terminal, quiet=quiet)
    with ProgressLine(console, lambda: now) as line:
        for number in range(6):
            line.update(lambda number=number: f"line {number}")
            now += SECONDS_A_LINE / 2
    return out.getvalue()


def test_progress_is_printed_once_the_previous_line_is_old_enough() -> None:
    assert shown(terminal=False) == "10 s: line 2\n20 s: line 4\n"


def test_a_terminal_shows_the_newest_line_and_clears_it_at_the_end() -> None:
    said = shown(terminal=True)
    assert "30 s: line 5" in said
    assert said.endswith("\x1b[2K")


def test_json_mode_shows_no_progress() -> None:
    assert not shown(terminal=True, quiet=True)

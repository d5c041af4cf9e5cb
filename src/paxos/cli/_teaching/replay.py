"""`paxos replay`: play a scenario, and compare its output with the file."""

import argparse
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from msgspec.structs import asdict

from paxos.cli._shell.argument_types import name_in
from paxos.cli._shell.files import write_diagrams, write_text
from paxos.cli._shell.output import FAILED, OK, Answer, Output, plural, print_transcript
from paxos.cli._teaching.log_diagram import write_log_diagram
from paxos.errors import FaultError, MisuseError
from paxos.proof.rules.own_code import with_own_code
from paxos.proof.scenario.commands import Hang
from paxos.proof.scenario.transcript import (
    SUFFIX,
    LineError,
    difference,
    lab_command,
    parse,
    shipped,
)
from paxos.proof.sim.log.cluster import LogCluster
from paxos.proof.sim.player import MAX_LISTED, Player, play
from paxos.proof.verify.log_scenario import LogReplay, is_log_scenario

MAX_SCENARIO_BYTES = 4 << 20
"""The size limit, far above that of any handwritten or simulator-generated scenario."""


def replay(options: argparse.Namespace, out: Output) -> Answer:
    """Play a scenario, or list the bundled scenarios."""
    if options.scenario is None:
        return _list(options, out)
    path, text = find_scenario(options.scenario)
    if options.own is not None:
        text = with_own_code(text, options.own)
    if options.rewrite and path is None:
        raise MisuseError(f"{options.scenario} cannot be changed: --rewrite needs your own file")
    played: Player | LogReplay
    if is_log_scenario(text):
        played = LogReplay(text)
    else:
        try:
            played = play(text)
        except LineError as error:
            return _show_until(error, text, out)
    if isinstance(played, LogReplay) or isinstance(played.cluster, LogCluster):
        write_log_diagram(options, out, text, _about(text))
    else:
        write_diagrams(options, out, played.cluster, played.happenings, _about(text))
    if options.rewrite and path is not None:
        write_text(path, played.text, out)
    return _compare(options, out, text, played)


def _show_until(error: LineError, text: str, out: Output) -> Answer:
    """Play the scenario up to the line with the error, and list the possible next deliveries."""
    above = text.split("\n")[: error.line - 1]
    try:
        played = play("\n".join(above))
    except MisuseError:  # nothing has happened yet
        raise error from None
    print_transcript(played.text, out)
    commands = map(played.delivery_of, played.undelivered)
    possible = list(dict.fromkeys(str(command) for command in commands if command is not None))
    if possible:
        out.print("\nNot delivered yet:")
        out.print("\n".join(f"  {command}" for command in possible[:MAX_LISTED]))
    return FAILED, {"error": str(error), "text": played.text, "possible": possible}


def _compare(
    options: argparse.Namespace, out: Output, text: str, played: Player | LogReplay
) -> Answer:
    """Report the run. Fails if the output differs or an invariant breaks unexpectedly."""
    has_output = any(block.output for block in parse(text))
    is_compared = has_output and not options.rewrite and not played.has_failed
    diff = difference(text, played.text) if is_compared else ""
    file_lines = {line.strip() for line in text.splitlines()}
    # A broken invariant is expected if the file already has its BROKEN line.
    unexpected = [
        f"{broken.invariant} ({broken.sentence})"
        for broken in played.broken
        if f"BROKEN {broken.invariant}: {broken.sentence}" not in file_lines
    ]
    print_transcript(diff or played.text, out)
    out.print(f"\nsee it in the browser: {lab_command(options.scenario, options.own)}")
    steps = _steps(played.commands)
    answer: dict[str, Any] = {
        "scenario": options.scenario,
        "steps": steps,
        "same": not diff,
        "broken": [
            asdict(broken) | {"step": _steps(played.commands[: broken.step + 1])}
            for broken in played.broken
        ],
        "difference": diff,
        "text": played.text,
    }
    if unexpected:
        return FAILED, answer | {"error": f"broken unexpectedly: {'; '.join(unexpected)}"}
    if diff:
        error = "the output differs from the file: - is the file, + is the output"
        return FAILED, answer | {"error": error}
    if options.rewrite:
        verdict = "the file was updated"
    elif has_output:
        verdict = "the output matches the file"
    else:
        verdict = "the file has no output to compare"
    out.print(f"\n{plural(steps, 'step')}: {verdict}")
    return OK, answer


def _steps(commands: Iterable[object]) -> int:
    """Count the steps. As in diagrams, making a disk hang does not count."""
    steps = [command for command in commands if not isinstance(command, Hang)]
    return len(steps)


def find_scenario(scenario: str) -> tuple[Path | None, str]:
    """Return a scenario's path (None unless it is the user's own file) and its text."""
    path = Path(scenario)
    if scenario == "-":
        return None, _read(None)
    if path.is_file():
        return path, _read(path)
    if path.exists() and not path.is_dir():  # a pipe or a device, which cannot be rewritten
        return None, _read(path)
    bundled = shipped()
    name = name_in(bundled, scenario.removesuffix(SUFFIX), "file and no scenario", "replay")
    return None, bundled[name]


def _read(file: Path | None) -> str:
    """Read a scenario from a file, or from standard input if `file` is None."""
    path = file or "standard input"
    try:
        with file.open("rb") if file else open(0, "rb", closefd=False) as opened:
            content = opened.read(MAX_SCENARIO_BYTES + 1)
        if len(content) > MAX_SCENARIO_BYTES:
            raise FaultError(
                f"{path} is not a scenario: it has more than {MAX_SCENARIO_BYTES:,} bytes"
            )
        return content.decode("utf-8-sig")
    except OSError as error:
        raise MisuseError(f"cannot read {path}: {error.strerror}") from error
    except UnicodeDecodeError as error:
        raise FaultError(f"{path} is not a scenario: byte {error.start} is not UTF-8") from error


def _list(options: argparse.Namespace, out: Output) -> Answer:
    if options.rewrite or options.svg is not None or options.mermaid is not None:
        raise MisuseError("name a scenario: `paxos replay` alone lists them")
    scenarios = [{"name": name, "about": _about(text)} for name, text in shipped().items()]
    out.print_table((row["name"], row["about"]) for row in scenarios)
    return OK, {"scenarios": scenarios}


def _about(text: str) -> str:
    """Return the scenario's first line if it is a comment, or an empty string."""
    first = text.lstrip().partition("\n")[0]
    return first.lstrip("# ").rstrip() if first.startswith("#") else ""

"""Write docs/evidence.md: what is claimed, the command that shows it, and what that command said.

    python tools/evidence.py            run everything (the better part of an hour on two cores)
    python tools/evidence.py rules      run one chapter, and take the others from the last run

Each row of the page is one command of `paxos`, run with `--json` as anybody can run it. What they
said is kept in .evidence/, so that the page can be made again without running anything: `render`.
"""

from __future__ import annotations

import json
import os
import platform
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from paxos.proof.rules.rule import FoundBy, Rule
from paxos.proof.rules.table import RULES
from paxos.proof.verify.rollback import RollbackBounds, explore_rollback

ROOT = Path(__file__).resolve().parent.parent
KEPT = ROOT / ".evidence"
PAGE = ROOT / "docs" / "evidence.md"

MEMORY = "--memory 12"
"""Gibibytes: what a machine of 16 has left."""


SIZES = ("acceptors", "values", "ballots")


class Run(NamedTuple):
    """A command, and the object that it printed."""

    command: str
    said: dict[str, Any]


SPECIFICATION = tuple(
    f"explore --spec lamport --acceptors {acceptors} --values {values} --ballots {ballots}"
    for acceptors, values, ballots in (
        (2, 1, 2),
        (2, 2, 2),
        (3, 1, 2),
        (3, 2, 2),
        (4, 1, 2),
        (2, 2, 3),
        (3, 1, 3),
        (3, 2, 3),
        (5, 1, 2),
    )
)

_NODE = "explore --kind node --nodes 3 --proposers 2"
_HEARTBEAT = "explore --kind heartbeat --nodes 3"
_ROLES = "explore --kind roles"

_LOG = "explore --kind log"
_CHANGING = f"{_LOG} --nodes 2 --proposers 1 --ballots 1"

EXPLORATIONS = (
    f"{_NODE} --ballots 2",
    f"{_NODE} --ballots 2 --crashes 1 {MEMORY}",
    f"{_NODE} --ballots 3 {MEMORY}",
    f"{_NODE} --ballots 3 --crashes 1 {MEMORY} --seconds 60",
    "explore --kind heartbeat --nodes 2 --proposers 2 --ballots 2 --timeouts 2",
    f"{_HEARTBEAT} --proposers 1 --ballots 1 --timeouts 2",
    f"{_HEARTBEAT} --proposers 1 --ballots 2 --crashes 1 {MEMORY} --seconds 60",
    f"{_HEARTBEAT} --proposers 1 --ballots 2 --timeouts 1 {MEMORY}",
    f"{_HEARTBEAT} --proposers 2 --ballots 2 --timeouts 0 {MEMORY}",
    f"{_HEARTBEAT} --proposers 2 --ballots 2 --timeouts 0 --crashes 1 {MEMORY} --seconds 600",
    f"{_HEARTBEAT} --proposers 2 --ballots 2 --timeouts 1 {MEMORY} --seconds 60",
    f"{_HEARTBEAT} --proposers 2 --ballots 2 --crashes 1 --timeouts 1 {MEMORY} --seconds 60",
    f"{_ROLES} --acceptors 3 --values 2 --ballots 2",
    f"{_ROLES} --acceptors 3 --values 2 --ballots 2 --crashes 1",
    f"{_ROLES} --acceptors 3 --values 2 --ballots 3 --no-hints",
    f"{_ROLES} --acceptors 3 --values 2 --ballots 3 {MEMORY} --seconds 60",
    f"{_ROLES} --acceptors 5 --values 2 --ballots 2 --no-hints",
    f"{_ROLES} --acceptors 5 --values 2 --ballots 2 {MEMORY}",
)

EXPLORATIONS_OF_LOGS = (
    f"{_LOG} --acceptors 1 --proposers 2 --taught none",
    f"{_LOG} --acceptors 3 --taught none {MEMORY} --seconds 600",
    f"{_LOG} --acceptors 3 --taught none --crashes 1 {MEMORY} --seconds 600",
    f"{_LOG} --nodes 3 --taught none {MEMORY} --seconds 600",
    f"{_LOG} --nodes 3 --taught none --once --crashes 1 {MEMORY} --seconds 3600",
    f"{_LOG} --acceptors 3 --slots 1 --taught A+P {MEMORY} --seconds 600",
    f"{_CHANGING} --window 1 --change A+B+C --taught none {MEMORY} --seconds 600",
)

SIMULATIONS_OF_LOGS = ("sim --seeds 10000 --nodes 3..5 --faults all --kind log",)

REFINEMENT = "tests/log/test_refinement.py"

ROLLBACKS = {
    f"copies={copies}, writes={writes}, restarts={restarts}": RollbackBounds(
        copies, writes, restarts
    )
    for copies, writes, restarts in ((1, 2, 2), (1, 3, 1), (2, 2, 1))
}

SIMULATIONS = (
    "sim --seeds 10000 --nodes 3..5 --faults all",
    "sim --seeds 3000 --nodes 3..5 --faults all --kind node",
)


TLC = {"2 1 2": 81, "2 2 2": 145, "3 1 2": 1681, "3 2 2": 3921}
"""Distinct states that Lamport's model checker counts: acceptors, values, ballots."""


def _of_rule(rule: Rule) -> str | None:
    """The command that finds a rule's mutant."""
    match rule.found_by:
        case FoundBy.EXPLORER | FoundBy.EXACT_COUNT:
            return f"explore --break {rule.id}"
        case FoundBy.SIMULATOR if rule.is_of_a_log:
            return rule.shown_by
        case FoundBy.SIMULATOR:
            return f"sim --break {rule.id} --seeds 2000 --until-failure"
        case _:
            return f"replay break-{rule.id}" if rule.scenario else None


OF_ONE_DECISION = [rule for rule in RULES if not rule.is_of_a_log]
OF_A_LOG = [rule for rule in RULES if rule.is_of_a_log]


def _commands_of_logs() -> list[str]:
    """Those that find mutants of logs: of what a log adds, and of what it inherits."""
    inherited = [rule.shown_in_a_log_by for rule in OF_ONE_DECISION]
    own = [_of_rule(rule) for rule in OF_A_LOG]
    return [command for command in own + inherited if command is not None]


def _commands_of_rules() -> list[str]:
    commands = [command for rule in OF_ONE_DECISION if (command := _of_rule(rule)) is not None]
    likes = {
        str(rule.bounds): f"explore --like {rule.id} {MEMORY} --seconds 60"
        for rule in RULES
        if rule.found_by is FoundBy.EXPLORER
    }
    return [*commands, *likes.values()]


CHAPTERS: dict[str, Callable[[], Sequence[str]]] = {
    "specification": lambda: SPECIFICATION,
    "explorations": lambda: EXPLORATIONS,
    "rules": _commands_of_rules,
    "simulations": lambda: SIMULATIONS,
    "explorations-of-logs": lambda: EXPLORATIONS_OF_LOGS,
    "rules-of-logs": _commands_of_logs,
    "simulations-of-logs": lambda: SIMULATIONS_OF_LOGS,
    "refinement": lambda: (REFINEMENT,),
    "rollbacks": lambda: tuple(ROLLBACKS),
}


def _run(command: str) -> Run:
    if command == REFINEMENT:
        return _run_tests(command)
    if command in ROLLBACKS:
        found = explore_rollback(ROLLBACKS[command])
        return Run(command, {"ok": not found.way, "states": found.states, "way": found.way})
    print(f"paxos {command}", file=sys.stderr, flush=True)
    done = subprocess.run(  # noqa: S603 - our own program, with the arguments above
        [sys.executable, "-m", "paxos", *command.split(), "--json"],
        capture_output=True,
        text=True,
        check=False,
    )
    if not done.stdout:
        raise SystemExit(f"paxos {command}\n{done.stderr}")
    return Run(command, json.loads(done.stdout))


def _run_tests(file: str) -> Run:
    print(f"pytest {file}", file=sys.stderr, flush=True)
    began = time.perf_counter()
    done = subprocess.run(  # noqa: S603 - our own tests
        [sys.executable, "-m", "pytest", "-q", file], capture_output=True, text=True, check=False
    )
    seconds = round(time.perf_counter() - began, 1)
    verdict = (done.stdout.strip().splitlines() or ["nothing"])[-1]
    return Run(file, {"ok": done.returncode == 0, "verdict": verdict, "seconds": seconds})


def _keep(chapter: str, runs: Iterable[Run]) -> None:
    KEPT.mkdir(exist_ok=True)
    text = json.dumps([run._asdict() for run in runs], indent=1)
    (KEPT / f"{chapter}.json").write_text(text + "\n")


def _kept(chapter: str) -> list[Run]:
    try:
        return [Run(**run) for run in json.loads((KEPT / f"{chapter}.json").read_text())]
    except FileNotFoundError:
        return []


def main(arguments: Sequence[str]) -> int:
    """Run what is asked for, and write the page."""
    wanted = [*CHAPTERS] if not arguments else [each for each in arguments if each != "render"]
    for chapter in wanted:
        if chapter not in CHAPTERS:
            raise SystemExit(f"{chapter!r} is none of {', '.join(CHAPTERS)}, render")
        runs: list[Run] = []
        for command in CHAPTERS[chapter]():
            runs.append(_run(command))
            _keep(chapter, runs)
    kept = {chapter: _kept(chapter) for chapter in CHAPTERS}
    PAGE.write_text(_page(kept, PAGE.read_text() if PAGE.exists() else ""))
    return (
        0
        if all(run.said["ok"] or _is_bounded(run) for runs in kept.values() for run in runs)
        else 1
    )


def _is_bounded(run: Run) -> bool:
    """Whether a run came to its bound, which is no failure, and no proof."""
    return run.said.get("stopped") is not None


TOP = """\
# Evidence

Each row is a command and its result. `make verify` runs them all and writes this page. Measured on
{machine}. [Exploration](exploration.md) says how to read the results."""

SPECIFICATION_TEXT = """\
## Lamport's specification

Driven with separate roles, our classes reach exactly the states of his TLA+ specification that TLC
counts: 81, 145, 1,681 and 3,921 in the first four rows."""

EXPLORATIONS_TEXT = """\
## Everything within bounds

"Exhausted" means that every state was seen. Anything else is not a proof: the row says how far the
search got."""

RULES_TEXT = """\
## Every rule has its mutant

A mutant is the real code without one rule. "Steps" counts what happens until something is wrong:
on a shortest path (explorer), in a run that was shrunk (simulator), or in the rule's scenario."""

UNMUTATED_TEXT = "The unmutated code, within the bounds in which the mutants are found:"

SIMULATIONS_TEXT = "## Seeds by the thousand"

LOGS_TEXT = """\
## A log, within bounds

As above, only "exhausted" is a proof."""

RULES_OF_LOGS_TEXT = """\
## Every rule of a log has its mutant

"Steps" counts the commands of the scenario to which a failing run was shrunk; where something shows
only in time, the faults that are left. The last column has the
length of the shortest path that the explorer found: `paxos rules RULE` prints it."""

SEEDS_OF_LOGS_TEXT = "## Logs by the thousand"

REFINEMENT_TEXT = """\
## Each slot is Paxos for one decision

In random runs of logs, a witness that knows Paxos for one decision, and nothing about logs, checks
each slot."""

ROLLBACKS_TEXT = """\
## Stale data directories

Each row is a call of `explore_rollback` for three nodes, with these bounds on all of them together.
`make verify CHAPTER=rollbacks` runs them."""

EXPLORED = ("command", "states", "transitions", "depth", "seconds", "verdict")


def _page(kept: dict[str, list[Run]], before: str) -> str:
    """The page. A chapter that was not run here stays as it was before."""
    machine = f"{os.cpu_count()} cores, {platform.system()}, Python {platform.python_version()}"
    sections = [
        text if kept[chapter] else _section(before, text.partition("\n")[0])
        for chapter, text in _sections(kept).items()
    ]
    parts = [TOP.format(machine=machine), _missing(kept), *sections]
    return "\n\n".join(part for part in parts if part) + "\n"


def _sections(kept: dict[str, list[Run]]) -> dict[str, str]:
    """What each chapter says, in the order of the page."""
    simulated = ("command", "runs", "effects", "effects a second", "seconds", "failures")
    unmutated = [run for run in kept["rules"] if "--like" in run.command]
    tables = {
        "specification": (
            SPECIFICATION_TEXT,
            _table(
                ("command", "distinct", "depth", "our states", "seconds"),
                map(_specification, kept["specification"]),
            ),
        ),
        "explorations": (
            EXPLORATIONS_TEXT,
            _table(EXPLORED, map(_exploration, kept["explorations"])),
        ),
        "rules": (
            RULES_TEXT,
            _table(
                ("rule", "command", "violated", "steps", "states or seeds", "seconds"),
                _rules(kept["rules"]),
            ),
            UNMUTATED_TEXT,
            _table(EXPLORED, map(_exploration, unmutated)),
        ),
        "simulations": (SIMULATIONS_TEXT, _table(simulated, map(_simulation, kept["simulations"]))),
        "explorations-of-logs": (
            LOGS_TEXT,
            _table(EXPLORED, map(_exploration, kept["explorations-of-logs"])),
        ),
        "rules-of-logs": (
            RULES_OF_LOGS_TEXT,
            _table(
                ("rule", "command", "violated", "steps", "seeds", "seconds", "explorer: steps"),
                _rules_of_logs(kept["rules-of-logs"]),
            ),
        ),
        "simulations-of-logs": (
            SEEDS_OF_LOGS_TEXT,
            _table(simulated, map(_simulation, kept["simulations-of-logs"])),
        ),
        "refinement": (
            REFINEMENT_TEXT,
            _table(("command", "verdict", "seconds"), map(_refinement, kept["refinement"])),
        ),
        "rollbacks": (
            ROLLBACKS_TEXT,
            _table(("bounds", "states", "verdict"), map(_rollback, kept["rollbacks"])),
        ),
    }
    return {chapter: "\n\n".join(parts) for chapter, parts in tables.items()}


def _section(page: str, heading: str) -> str:
    """The section of a page that begins with this heading, or an empty text."""
    _, found, rest = page.partition(f"\n{heading}\n")
    return f"{heading}\n{rest.partition(chr(10) + '## ')[0]}".strip() if found else ""


def _table(heads: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
    lines = ["| " + " | ".join(heads) + " |", "|" + " --- |" * len(heads)]
    lines += ["| " + " | ".join(_cell(cell) for cell in row) + " |" for row in rows]
    return "\n".join(lines)


def _cell(cell: object) -> str:
    if isinstance(cell, float):
        return f"{cell:,.1f}"
    return f"{cell:,}" if isinstance(cell, int) else str(cell)


def _command(run: Run) -> str:
    return f"`paxos {run.command}`"


def _specification(run: Run) -> Sequence[object]:
    said = run.said
    return _command(run), said["distinct"], said["depth"], said["states"], float(said["seconds"])


def _exploration(run: Run) -> Sequence[object]:
    said = run.said
    if said.get("violated"):
        verdict = f"**BROKEN: {said['violated']}**"
    else:
        verdict = "exhausted" if said["exhausted"] else f"not exhausted: {said['stopped']}"
    return (
        _command(run),
        said["states"],
        said["transitions"],
        said["depth"],
        float(said["seconds"]),
        verdict,
    )


def _rules(runs: list[Run]) -> Iterable[Sequence[object]]:
    said_of = {run.command: run for run in runs}
    for rule in OF_ONE_DECISION:
        command = _of_rule(rule)
        run = said_of.get(command or "")
        if run is None:
            yield rule.id, f"`pytest {rule.test}`", rule.breaks, "", "", ""
        else:
            yield rule.id, _command(run), *_finding(rule, run)


def _rules_of_logs(runs: list[Run]) -> Iterable[Sequence[object]]:
    said_of = {run.command: run for run in runs}
    for rule in OF_A_LOG:
        run = said_of.get(_of_rule(rule) or "")
        steps = "" if rule.way is None else len(rule.way.steps)
        if rule.found_by is FoundBy.TEST:
            yield rule.id, f"`pytest {rule.test}`", rule.breaks, "", "", "", steps
        elif run is not None:
            yield rule.id, _command(run), *_seed_of(run), steps
    for inherited in OF_ONE_DECISION:
        run = said_of.get(inherited.shown_in_a_log_by or "")
        if run is not None:
            yield inherited.id, _command(run), *_seed_of(run), ""


def _seed_of(run: Run) -> Sequence[object]:
    failures, seconds = run.said["failures"], float(run.said["seconds"])
    if not failures:
        return "**nothing**", "", run.said["runs"], seconds
    first = min(failures, key=lambda each: int(each["seed"]))
    steps = [each["steps"] for each in failures if each["steps"] is not None]
    return first["invariant"], min(steps, default=""), f"seed {first['seed']}", seconds


def _refinement(run: Run) -> Sequence[object]:
    return f"`pytest {run.command}`", run.said["verdict"], float(run.said["seconds"])


def _rollback(run: Run) -> Sequence[object]:
    way = run.said["way"]
    return f"`{run.command}`", run.said["states"], f"**BROKEN: {way[-1]}**" if way else "exhausted"


def _missing(kept: dict[str, list[Run]]) -> str:
    """Which chapters have not been run to their end."""
    missing = [name for name in CHAPTERS if 0 < len(kept[name]) < len(CHAPTERS[name]())]
    return f"Not measured in full yet: {', '.join(missing)}." if missing else ""


def _finding(rule: Rule, run: Run) -> Sequence[object]:
    said = run.said
    match rule.found_by:
        case FoundBy.EXPLORER:
            found = said.get("violated") or "**nothing**"
            return found, said.get("steps") or "", said["states"], float(said["seconds"])
        case FoundBy.EXACT_COUNT:
            return said["sentence"], "", said["distinct"], ""
        case FoundBy.SIMULATOR:
            seconds, failures = float(said["seconds"]), said["failures"]
            if not failures:
                return "**nothing**", "", said["runs"], seconds
            steps = min(each["steps"] for each in failures if each["steps"] is not None)
            broken = ", ".join(sorted({each["invariant"] for each in failures}))
            return broken, steps, f"found after {said['runs']:,} seeds", seconds
        case _:
            broken = ", ".join(sorted({each["invariant"] for each in said["broken"]}))
            return broken or rule.breaks, said["steps"], f"`{rule.test}`", ""


def _simulation(run: Run) -> Sequence[object]:
    said = run.said
    seconds = float(said["seconds"])
    rate = round(said["effects"] / seconds)
    return _command(run), said["runs"], said["effects"], rate, seconds, len(said["failures"])


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

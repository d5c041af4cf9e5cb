"""Write docs/evidence.md: each claim, the command that checks it, and the command's result.

    python tools/evidence.py            run everything (most of an hour on two cores)
    python tools/evidence.py rules      run one chapter, and reuse the last results of the others
    python tools/evidence.py render     run nothing, and rebuild the page from the last results

Each row of the page is a `paxos` command, run with `--json`. Results are cached in .evidence/.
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

import paxos
from paxos.proof.rules.rule import FoundBy, Rule
from paxos.proof.rules.table import RULES
from paxos.proof.verify.rollback import RollbackBounds, explore_rollback

ROOT = Path(__file__).resolve().parent.parent
CACHE = ROOT / ".evidence"
PAGE = ROOT / "docs" / "evidence.md"

MEMORY = "--memory 12"
"""In GiB: what is free on a host with 16 GiB."""


class Run(NamedTuple):
    """A command, its JSON result, and where it ran."""

    command: str
    result: dict[str, Any]
    environment: str = (
        f"Plain Paxos {paxos.__version__} on {os.cpu_count()} cores, {platform.system()}, "
        f"Python {platform.python_version()}"
    )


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

PROOFS = (
    *(f"prove --nodes {nodes}" for nodes in range(1, 6)),
    "prove --nodes 4 --phase1 3 --phase2 2",
    "prove --weights 2,1,1,1",
)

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


def _of_rule(rule: Rule) -> str | None:
    """Return the command that detects a rule's mutant."""
    match rule.found_by:
        case FoundBy.EXPLORER | FoundBy.EXACT_COUNT:
            return f"explore --break {rule.id}"
        case FoundBy.SIMULATOR if rule.is_of_a_log:
            return rule.shown_by
        case FoundBy.SIMULATOR:
            return f"sim --break {rule.id} --seeds 2000 --until-failure"
        case _ if rule.is_of_a_log:
            return None
        case _:
            return f"replay break-{rule.id}" if rule.scenario else None


OF_ONE_DECISION = [rule for rule in RULES if not rule.is_of_a_log]
OF_A_LOG = [rule for rule in RULES if rule.is_of_a_log]


def _commands_of_logs() -> list[str]:
    """Return the commands that detect log mutants, for the log's own and its inherited rules."""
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
    "proofs": lambda: PROOFS,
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
    started = time.perf_counter()
    done = subprocess.run(  # noqa: S603 - our own tests
        [sys.executable, "-m", "pytest", "-q", file], capture_output=True, text=True, check=False
    )
    seconds = round(time.perf_counter() - started, 1)
    verdict = (done.stdout.strip().splitlines() or ["nothing"])[-1]
    return Run(file, {"ok": done.returncode == 0, "verdict": verdict, "seconds": seconds})


def _save_results(chapter: str, runs: Iterable[Run]) -> None:
    CACHE.mkdir(exist_ok=True)
    text = json.dumps([run._asdict() for run in runs], indent=1)
    (CACHE / f"{chapter}.json").write_text(text + "\n")


def _load_results(chapter: str) -> list[Run]:
    try:
        return [Run(*run.values()) for run in json.loads((CACHE / f"{chapter}.json").read_text())]
    except FileNotFoundError:
        return []


def main(arguments: Sequence[str]) -> int:
    """Run the requested chapters, and write the page."""
    wanted = [*CHAPTERS] if not arguments else [name for name in arguments if name != "render"]
    for chapter in wanted:
        if chapter not in CHAPTERS:
            raise SystemExit(f"{chapter!r} is not one of {', '.join(CHAPTERS)}, render")
        runs: list[Run] = []
        for command in CHAPTERS[chapter]():
            runs.append(_run(command))
            _save_results(chapter, runs)
    results = {chapter: _load_results(chapter) for chapter in CHAPTERS}
    PAGE.write_text(_page(results, PAGE.read_text() if PAGE.exists() else ""))
    return (
        0
        if all(run.result["ok"] or _is_bounded(run) for runs in results.values() for run in runs)
        else 1
    )


def _is_bounded(run: Run) -> bool:
    """Whether a run stopped at a limit, which is neither a failure nor a proof."""
    return run.result.get("stopped") is not None


TOP = """\
# Evidence

This page records the results of model checking and simulation runs that are too long for the test
suite. Each row is a command and its result, and each section names the release that it was measured
with. `make verify` repeats the runs and rewrites this page. [Model checking](exploration.md)
explains how to read the results."""

COVERAGE_TEXT = """\
## Rules without a measured run

The library has {total} [rules](rules.md), and the tables above show a run for {measured} of them.
The others are listed here. Every rule, including these, has a mutant and a test that fails with it.
`make test-long` checks that, and `paxos rules RULE` names the test."""

PROOFS_TEXT = """\
## Proofs: the roles

Each row is a [proof by induction](proof.md) for one set of quorums, and any number of ballots."""

SPECIFICATION_TEXT = """\
## Lamport's specification

With separate proposers and acceptors, the library reaches exactly as many distinct states as TLC
counts for Lamport's TLA+ specification: 81, 145, 1,681 and 3,921 in the first four rows."""

EXPLORATIONS_TEXT = """\
## Model checking: a single decision

"Exhausted" means that every state was visited. Anything else is not a proof: the row shows how far
the search got."""

RULES_TEXT = """\
## Mutants: a single decision

A mutant is the real code with one rule removed. "Steps" counts the events up to the violation:
on a shortest path (explorer), in a shrunk run (simulator), or in the rule's scenario."""

UNMUTATED_TEXT = "The unmutated code, within the bounds in which the mutants are found:"

SIMULATIONS_TEXT = "## Simulation: a single decision"

LOGS_TEXT = """\
## Model checking: the log

As above, only "exhausted" is a proof."""

RULES_OF_LOGS_TEXT = """\
## Mutants: the log

"Steps" counts the commands of the shrunk scenario or, for a failure that depends on timing, the
faults that remain after shrinking. The last column has the length
of the shortest path that the explorer found: `paxos rules RULE` prints it."""

SEEDS_OF_LOGS_TEXT = "## Simulation: the log"

REFINEMENT_TEXT = """\
## Each slot is single-decree Paxos

In random runs of a log, a checker that knows only single-decree Paxos verifies each slot."""

ROLLBACKS_TEXT = """\
## Stale data directories

Each row is a call of `explore_rollback` for three nodes, with bounds on the total of all nodes.
`make verify CHAPTER=rollbacks` runs them."""

EXPLORED = ("command", "states", "transitions", "depth", "seconds", "verdict")


def _page(results: dict[str, list[Run]], before: str) -> str:
    """Render the page. A chapter without cached results keeps its previous text."""
    sections = [
        f"{text}\n\nMeasured with {results[chapter][0].environment}."
        if results[chapter]
        else _section(before, text.partition("\n")[0])
        for chapter, text in _sections(results).items()
    ]
    parts = [TOP, _missing(results), *sections, _coverage("\n".join(sections))]
    return "\n\n".join(part for part in parts if part) + "\n"


def _coverage(tables: str) -> str:
    """Render the section that lists the rules without a row in these tables."""
    absent = [rule for rule in RULES if f"\n| {rule.id} |" not in tables]
    reasons = {
        "only a test catches the mutant": [r.id for r in absent if _of_rule(r) is None],
        "`make verify` has not been run for it yet": [r.id for r in absent if _of_rule(r)],
    }
    rows = [(reason, ", ".join(ids)) for reason, ids in reasons.items() if ids]
    text = COVERAGE_TEXT.format(total=len(RULES), measured=len(RULES) - len(absent))
    return f"{text}\n\n{_table(('reason', 'rules'), rows)}"


def _sections(results: dict[str, list[Run]]) -> dict[str, str]:
    """Render each chapter, in page order."""
    simulated = ("command", "runs", "effects", "effects per second", "seconds", "failures")
    unmutated = [run for run in results["rules"] if "--like" in run.command]
    tables = {
        "proofs": (
            PROOFS_TEXT,
            _table(("command", "paths", "seconds", "verdict"), map(_proof, results["proofs"])),
        ),
        "specification": (
            SPECIFICATION_TEXT,
            _table(
                ("command", "distinct", "depth", "stored states", "seconds"),
                map(_specification, results["specification"]),
            ),
        ),
        "explorations": (
            EXPLORATIONS_TEXT,
            _table(EXPLORED, map(_exploration, results["explorations"])),
        ),
        "rules": (
            RULES_TEXT,
            _table(
                ("rule", "command", "violated", "steps", "states or seeds", "seconds"),
                _rules(results["rules"]),
            ),
            UNMUTATED_TEXT,
            _table(EXPLORED, map(_exploration, unmutated)),
        ),
        "simulations": (
            SIMULATIONS_TEXT,
            _table(simulated, map(_simulation, results["simulations"])),
        ),
        "explorations-of-logs": (
            LOGS_TEXT,
            _table(EXPLORED, map(_exploration, results["explorations-of-logs"])),
        ),
        "rules-of-logs": (
            RULES_OF_LOGS_TEXT,
            _table(
                ("rule", "command", "violated", "steps", "seeds", "seconds", "explorer: steps"),
                _rules_of_logs(results["rules-of-logs"]),
            ),
        ),
        "simulations-of-logs": (
            SEEDS_OF_LOGS_TEXT,
            _table(simulated, map(_simulation, results["simulations-of-logs"])),
        ),
        "refinement": (
            REFINEMENT_TEXT,
            _table(("command", "verdict", "seconds"), map(_refinement, results["refinement"])),
        ),
        "rollbacks": (
            ROLLBACKS_TEXT,
            _table(("bounds", "states", "verdict"), map(_rollback, results["rollbacks"])),
        ),
    }
    return {chapter: "\n\n".join(parts) for chapter, parts in tables.items()}


def _section(page: str, heading: str) -> str:
    """Return the section of a page with this heading, or an empty string."""
    _, found, rest = page.partition(f"\n{heading}\n")
    return f"{heading}\n{rest.partition(chr(10) + '## ')[0]}".strip() if found else ""


def _table(headers: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
    lines = ["| " + " | ".join(headers) + " |", "|" + " --- |" * len(headers)]
    lines += ["| " + " | ".join(_cell(cell) for cell in row) + " |" for row in rows]
    return "\n".join(lines)


def _cell(cell: object) -> str:
    if isinstance(cell, float):
        return f"{cell:,.1f}"
    return f"{cell:,}" if isinstance(cell, int) else str(cell)


def _command(run: Run) -> str:
    return f"`paxos {run.command}`"


def _proof(run: Run) -> Sequence[object]:
    result = run.result
    verdict = "proved" if result["proved"] else result["error"]
    return _command(run), sum(result["paths"].values()), result["seconds"], verdict


def _specification(run: Run) -> Sequence[object]:
    result = run.result
    return (
        _command(run),
        result["distinct"],
        result["depth"],
        result["states"],
        float(result["seconds"]),
    )


def _exploration(run: Run) -> Sequence[object]:
    result = run.result
    if result.get("violated"):
        verdict = f"**BROKEN: {result['violated']}**"
    else:
        verdict = "exhausted" if result["exhausted"] else f"not exhausted: {result['stopped']}"
    return (
        _command(run),
        result["states"],
        result["transitions"],
        result["depth"],
        float(result["seconds"]),
        verdict,
    )


def _rules(runs: list[Run]) -> Iterable[Sequence[object]]:
    by_command = {run.command: run for run in runs}
    for rule in OF_ONE_DECISION:
        run = by_command.get(_of_rule(rule) or "")
        if run is not None:
            yield rule.id, _command(run), *_finding(rule, run)


def _rules_of_logs(runs: list[Run]) -> Iterable[Sequence[object]]:
    by_command = {run.command: run for run in runs}
    for rule in OF_A_LOG:
        run = by_command.get(_of_rule(rule) or "")
        steps = "" if rule.way is None else len(rule.way.steps)
        if run is not None:
            yield rule.id, _command(run), *_seed_of(run), steps
    for inherited in OF_ONE_DECISION:
        run = by_command.get(inherited.shown_in_a_log_by or "")
        if run is not None:
            yield inherited.id, _command(run), *_seed_of(run), ""


def _seed_of(run: Run) -> Sequence[object]:
    failures, seconds = run.result["failures"], float(run.result["seconds"])
    if not failures:
        return "**nothing**", "", run.result["runs"], seconds
    first = min(failures, key=lambda failure: int(failure["seed"]))
    steps = [failure["steps"] for failure in failures if failure["steps"] is not None]
    return first["invariant"], min(steps, default=""), f"seed {first['seed']}", seconds


def _refinement(run: Run) -> Sequence[object]:
    return f"`pytest {run.command}`", run.result["verdict"], float(run.result["seconds"])


def _rollback(run: Run) -> Sequence[object]:
    way = run.result["way"]
    return (
        f"`{run.command}`",
        run.result["states"],
        f"**BROKEN: {way[-1]}**" if way else "exhausted",
    )


def _missing(results: dict[str, list[Run]]) -> str:
    """Return a note about the chapters whose results are incomplete."""
    missing = [name for name in CHAPTERS if 0 < len(results[name]) < len(CHAPTERS[name]())]
    return f"Not measured in full yet: {', '.join(missing)}." if missing else ""


def _finding(rule: Rule, run: Run) -> Sequence[object]:
    result = run.result
    match rule.found_by:
        case FoundBy.EXPLORER:
            found = result.get("violated") or "**nothing**"
            return found, result.get("steps") or "", result["states"], float(result["seconds"])
        case FoundBy.EXACT_COUNT:
            return result["sentence"], "", result["distinct"], ""
        case FoundBy.SIMULATOR:
            seconds, failures = float(result["seconds"]), result["failures"]
            if not failures:
                return "**nothing**", "", result["runs"], seconds
            steps = min(failure["steps"] for failure in failures if failure["steps"] is not None)
            broken = ", ".join(sorted({failure["invariant"] for failure in failures}))
            return broken, steps, f"found after {result['runs']:,} seeds", seconds
        case _:
            broken = ", ".join(sorted({entry["invariant"] for entry in result["broken"]}))
            return broken or rule.breaks, result["steps"], "", ""


def _simulation(run: Run) -> Sequence[object]:
    result = run.result
    seconds = float(result["seconds"])
    rate = round(result["effects"] / seconds)
    return _command(run), result["runs"], result["effects"], rate, seconds, len(result["failures"])


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

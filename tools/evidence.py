"""Write docs/internals/evidence.md: each claim, the command that checks it, and its result.

    python tools/evidence.py            run all chapters (hours on two cores), and write the page
    python tools/evidence.py rules      run one chapter, and write its section
    python tools/evidence.py render     run nothing, and write the sections of the complete chapters

Each result is saved in .evidence/ at once, so an interrupted chapter continues where it stopped.
A chapter's results are discarded when any file that its commands have loaded changes.
Its section stays on the page, with the commit that it ran on, until it is measured again.
"""

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple, TypeAlias

import paxos
from evidence_cache import Cache, Record, Result
from paxos.proof.rules.mutants import LOG_MUTANTS
from paxos.proof.rules.rule import FoundBy, Rule
from paxos.proof.rules.table import RULES, rule_of

ROOT = Path(__file__).resolve().parent.parent
PAGE = ROOT / "docs/internals/evidence.md"

Results: TypeAlias = Mapping[str, Result]

# The commands.

MEMORY = "--memory 12"
"""In GiB: what is free on a host with 16 GiB."""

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
_ELECTED = f"{_LOG} --nodes 3 --elected"
_COMPETING = f"{_ELECTED} --once --taught none"
_REPLACING = f"{_COMPETING} --window 1 --change A+B+D"
_PENDING = f"{_ELECTED} --proposers 1 --ballots 1 --taught none --slots 3 --change A+B+D"
_REJOINING = f"{_ELECTED} --proposers 1 --window 1 --change A+B --change A+B+C --taught C"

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
    f"{_COMPETING} --slots 1 --reads 1 {MEMORY} --seconds 600",
    f"{_COMPETING} --slots 1 --reads 2 --readers A {MEMORY} --seconds 600",
    f"{_COMPETING} --window 1 --asked A --reads 1 --readers B {MEMORY} --seconds 600",
    f"{_REPLACING} {MEMORY} --seconds 600",
    f"{_REPLACING} --asked A --reads 1 --readers B {MEMORY} --seconds 600",
    f"{_PENDING} --reads 1 --readers A",
    f"{_REJOINING} --slots 3 --ballots 1 --crashes 1 {MEMORY} --seconds 600",
    f"{_REJOINING} --asked none --crashes 1 --crashing A {MEMORY} --seconds 600",
)

PROOFS = (
    *(f"prove --nodes {nodes}" for nodes in range(1, 6)),
    "prove --nodes 4 --phase1 3 --phase2 2",
    "prove --weights 2,1,1,1",
)

ROLLBACKS = tuple(
    f"copies={copies}, writes={writes}, restarts={restarts}"
    for copies, writes, restarts in ((1, 2, 2), (1, 3, 1), (2, 2, 1))
)

FIRST_SEED = 30_000_000
"""Add a million for each release or fix: the bugs that earlier seeds find are already fixed."""

SIMULATIONS = (
    f"sim --first-seed {FIRST_SEED} --seeds 10000 --nodes 3..5 --faults all",
    f"sim --first-seed {FIRST_SEED} --seeds 3000 --nodes 3..5 --faults all --kind node",
)

LOG_SEEDS = 2000
SLICE = 500
"""The number of seeds per command, and so the most that an interruption loses."""

_LOG_SIMULATION = "--nodes 3..5 --faults all --kind log"

SIMULATIONS_OF_LOGS = tuple(
    f"sim --first-seed {first} --seeds {SLICE} {_LOG_SIMULATION}"
    for first in range(FIRST_SEED, FIRST_SEED + LOG_SEEDS, SLICE)
)

_ONCE_SIMULATION = f"{_LOG_SIMULATION} --plan once"

SIMULATIONS_OF_RECORDS = tuple(f"{command} --plan once" for command in SIMULATIONS_OF_LOGS)

SEQUENCE_SEEDS = 500
SEQUENCE_SLICE = 125
SEQUENCE_KINDS = {
    "sequences {} {}": FIRST_SEED + 211_000,
    "sequences {} {} --message-network": FIRST_SEED + 211_000,
    "mistakes {} {}": FIRST_SEED + 300_000,
}
"""The first seed of each command in tests/operations.

After a fix, use new seeds for the commands that it affects.
"""

SEQUENCES = {
    kind.format(first, first + SEQUENCE_SLICE): kind
    for kind, start in SEQUENCE_KINDS.items()
    for first in range(start, start + SEQUENCE_SEEDS, SEQUENCE_SLICE)
}

SWEEP_SEEDS = 150
SWEPT_TESTS = (
    "tests/objects/leases/test_lease_client.py::test_a_lock_has_one_holder_for_more_seeds",
    "tests/objects/test_storms.py::test_the_load_sees_no_violation",
)
"""Seeded tests of which `make test-long` runs only the first seeds."""

SWEEPS = tuple(f"{test} {FIRST_SEED} {SWEEP_SEEDS}" for test in SWEPT_TESTS)
"""Results are cached by command, so each command must contain its seeds."""

FIRST_SWARM_SEED = FIRST_SEED + 560_000
SWARM_SEEDS = 2000
SWARM = tuple(
    f"operations.swarm {first} {first + SLICE}"
    for first in range(FIRST_SWARM_SEED, FIRST_SWARM_SEED + SWARM_SEEDS, SLICE)
)


def _command_of(rule: Rule) -> str | None:
    """Return the command that catches a rule's single-decree mutant, if there is one."""
    if rule.is_of_a_log:
        return None
    if rule.found_by in (FoundBy.EXPLORER, FoundBy.EXACT_COUNT):
        return f"explore --break {rule.id}"
    if rule.found_by is FoundBy.SIMULATOR:
        return f"sim --break {rule.id} --seeds 2000 --until-failure"
    return rule.shown_by


RULES_BY_COMMAND = {command: rule for rule in RULES if (command := _command_of(rule))}

_RULES_BY_BOUNDS = {str(rule.bounds): rule for rule in RULES if rule.found_by is FoundBy.EXPLORER}

UNMUTATED = tuple(
    f"explore --like {rule.id} {MEMORY} --seconds 60" for rule in _RULES_BY_BOUNDS.values()
)

RULES_OF_LOGS = tuple(name for name in LOG_MUTANTS if rule_of(name).found_by is not FoundBy.TEST)

RULES_BY_TEST = tuple(
    rule.id for rule in RULES if rule.found_by is FoundBy.TEST and _command_of(rule) is None
)

# Running them.


def _execute(
    *command: str, cwd: Path = ROOT, env: Mapping[str, str] | None = None
) -> subprocess.CompletedProcess[str]:
    return subprocess.run(  # noqa: S603 - only the commands in this file
        command, cwd=cwd, env=env, capture_output=True, text=True, check=False
    )


def _json_of(*arguments: str, cwd: Path = ROOT) -> Any:
    """Run Python with these arguments, and parse its output."""
    done = _execute(sys.executable, *arguments, cwd=cwd)
    if not done.stdout:
        raise SystemExit(f"`python {' '.join(arguments)}` printed no result:\n{done.stderr}")
    return json.loads(done.stdout)


def _run_paxos(command: str) -> Result:
    result: Result = _json_of("-m", "paxos", *command.split(), "--json")
    if result.get("interrupted") or not result.keys() - {"ok", "error"}:
        raise SystemExit(f"`paxos {command}` did not finish: {result.get('error')}")
    return result


def _run_exploration(command: str) -> Result:
    """Explore the real code. A search that stops at a limit is no failure, and no proof."""
    result = _run_paxos(command)
    is_incomplete = result.get("stopped") is not None and not result.get("violated")
    return result | {"ok": result["ok"] or is_incomplete}


def _run_rule(command: str) -> Result:
    if command in UNMUTATED:
        return _run_exploration(command)
    result = _run_paxos(command)
    # A mutant that merely crashes shows nothing about its rule.
    violations = [*result.get("failures", ()), *result.get("broken", ())]
    invariants = [violation["invariant"] for violation in violations]
    return result | {"ok": result["ok"] and "no-surprise" not in invariants}


def _run_tests(tests: str, env: Mapping[str, str] | None = None) -> Result:
    started = time.perf_counter()
    done = _execute(sys.executable, "-m", "pytest", "-q", tests, env=env)
    seconds = time.perf_counter() - started
    lines = done.stdout.strip().splitlines() or ["no output"]
    return {"ok": done.returncode == 0, "verdict": lines[-1], "seconds": seconds}


def _run_more_seeds(command: str) -> Result:
    test, first_seed, count = command.split()
    seeds = {"PAXOS_SEED": first_seed, "PAXOS_SEEDS": count}
    return _run_tests(test, os.environ | seeds)


def _search_seeds(rule_id: str) -> Result:
    found: Result | None = _json_of("tests/sim/mutant_search.py", rule_id)
    return {"ok": False} if found is None else {"ok": True, **found}


def _run_test_of_rule(rule_id: str) -> Result:
    with_rule = "passes" if _run_tests(rule_of(rule_id).test)["ok"] else "fails"
    without_rule = _json_of("tests/scenario/without_rule.py", rule_id)
    is_caught = with_rule == "passes" and without_rule == "fails"
    return {"ok": is_caught, "with_rule": with_rule, "without_rule": without_rule}


def _run_sweep(command: str) -> Result:
    started = time.perf_counter()
    result: Result = _json_of("-m", *command.split(), "--json", cwd=ROOT / "tests")
    return result | {"ok": not result["failures"], "seconds": time.perf_counter() - started}


def _run_sequences(command: str) -> Result:
    return _run_sweep(f"operations.{command}")


def _run_rollback(bounds: str) -> Result:
    program = f"""
import json
from paxos.proof.verify.rollback import RollbackBounds, explore_rollback
found = explore_rollback(RollbackBounds({bounds}))
print(json.dumps(dict(ok=not found.way, states=found.states, way=found.way)))
"""
    result: Result = _json_of("-c", program)
    return result


# The sections of the page.

FEATURES = """\
| Feature | Proof | Model checking | Simulation | Sequences | Swarm | Load |
| --- | --- | --- | --- | --- | --- | --- |
| the roles of Paxos | yes | yes | yes | yes | yes | yes |
| elections, the log and reads | | yes | yes | yes | yes | yes |
| membership changes | | yes | yes | yes | yes | |
| read leases | | | yes | | yes | |
| the write-ahead log and snapshots, with power cuts | | | yes | yes | yes | |
| sessions and retries | | | yes | yes | yes | yes |
| bootstrap | | yes | | yes | yes | |
| stale data directories | | yes | yes | yes | | |
| two clusters with one name | | | | yes | | |
| backup, salvage and restore | | | | yes | yes | |
| roles, tokens and connection limits | | | yes | | | |
| locks, watches and transactions of the objects | | | yes | | | yes |
| job delivery | | | yes | | yes | yes |
| the asyncio client of those features | | | stand-in | | jobs only | yes |
| commands that run once, edits between restarts, and the boundary | | | yes | | yes | |
| commands and queries that hang | | | stand-in | | | |
| timers and outboxes | | | yes | | yes | |
| SQLite and its migrations | | | | | yes | |
| bad deploys, `try-deploy` and `repair` | | | | | yes | |
| upgrades from 0.8.0 and 0.11.0 | | | | | yes | |
| a `MessageNetwork` | | | | yes | yes | yes |
| the quota of the objects | | | | yes | yes | yes |
| a full disk, or no file descriptors | | | stand-in | | stand-in | |
| a blocked process | | | stand-in | | stand-in | |
| low memory, slow DNS, slow queries and a read-only root | | | | | stand-in | |

"Yes" means that the checker runs the library's code for that feature, with simulated time, networks
and syncs. A *stand-in* imitates that code or a host failure. "Load" is `tests/load`.

**These have no checker,** only ordinary tests: TLS, TCP, disk threads and forks; commands that
crash their process; `paxos node`, its output, and HTTP; upgrades from other releases; `blocking`,
`contrib` and `paxos-etcd`."""

INTRODUCTION = f"""\
# Evidence

Each section names the release and the commit that it ran on. **A section of an earlier release says
nothing about code that has changed since.** `make verify` regenerates the page.
[Model checking](model-checking.md) explains how to read the results. The seconds are only a guide,
because the host may have been busy.

{FEATURES}"""


def _table(headers: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
    lines = [_row(headers), "|" + " --- |" * len(headers)]
    lines += map(_row, rows)
    return "\n".join(lines)


def _row(cells: Sequence[object]) -> str:
    return "| " + " | ".join(map(_cell, cells)) + " |"


def _cell(cell: object) -> str:
    if isinstance(cell, float):
        return f"{cell:,.1f}"
    return f"{cell:,}" if isinstance(cell, int) else str(cell)


def _arguments(command: str) -> str:
    """Return a command without the words that the text above its table gives."""
    _, _, arguments = command.partition(" ")
    return f"`{arguments.replace(f' {MEMORY}', '')}`"


def _proofs(results: Results) -> str:
    rows: list[Sequence[object]] = []
    for command, result in results.items():
        verdict = "proved" if result["proved"] else f"**{result['error']}**"
        paths = sum(result["paths"].values())
        rows.append((_arguments(command), paths, float(result["seconds"]), verdict))
    return f"""\
Each row is a [proof by induction](proof.md) for one set of quorums, and any number of ballots.

{_table(("`paxos prove`", "paths", "seconds", "verdict"), rows)}"""


def _specification(results: Results) -> str:
    rows: list[Sequence[object]] = []
    for command, result in results.items():
        arguments = _arguments(command.replace(" --spec lamport", ""))
        distinct = result["distinct"] if result["ok"] else f"**FAILED: {result['distinct']}**"
        counts = distinct, result["depth"], result["states"]
        rows.append((arguments, *counts, float(result["seconds"])))
    headers = "`paxos explore --spec lamport`", "distinct", "depth", "stored states", "seconds"
    return f"""\
With separate proposers and acceptors, the library reaches exactly as many distinct states as TLC
counts for Lamport's TLA+ specification: 81, 145, 1,681 and 3,921 in the first four rows.

{_table(headers, rows)}"""


def _table_of_explorations(results: Results) -> str:
    rows: list[Sequence[object]] = []
    for command, result in results.items():
        if result.get("violated"):
            verdict = f"**BROKEN: {result['violated']}**"
        elif result["exhausted"]:
            verdict = "exhausted"
        else:
            verdict = "not exhausted"
            if "seconds" not in result["stopped"]:  # the command shows its limit of time
                verdict += f": {result['stopped']}"
        counts = result["states"], result["transitions"], result["depth"]
        rows.append((_arguments(command), *counts, float(result["seconds"]), verdict))
    return _table(("`paxos explore`", "states", "transitions", "depth", "seconds", "verdict"), rows)


def _explorations(results: Results) -> str:
    return f"""\
"Exhausted" means that every state was visited. Anything else is not a proof: the row shows how far
the search got. The large searches ran with `{MEMORY}`.

{_table_of_explorations(results)}"""


def _by_invariant(caught: Iterable[tuple[str, str]], header: str) -> str:
    """Return a table of mutants, from the violated invariant and the text of each."""
    mutants: dict[str, list[str]] = {}
    for invariant, text in caught:
        mutants.setdefault(invariant, []).append(text)
    rows = [(invariant, ", ".join(texts)) for invariant, texts in mutants.items()]
    return _table(("violated", header), rows)


def _rules(results: Results) -> str:
    caught = [_catch(rule, results[run]) for run, rule in RULES_BY_COMMAND.items()]
    unmutated = {command: results[command] for command in UNMUTATED}
    return f"""\
A mutant is the real code with one [rule](../learn/rules.md) removed. `paxos rules RULE` names the
tool that catches it. A plain number counts the states that the explorer needed.

{_by_invariant(caught, "mutants")}

The unmutated code, within the bounds in which the mutants are found:

{_table_of_explorations(unmutated)}"""


def _catch(rule: Rule, result: Result) -> tuple[str, str]:
    """Return what a single-decree mutant violated, and its name with the cost of finding that."""
    if not result["ok"]:
        return "**nothing**", rule.id
    match rule.found_by:
        case FoundBy.EXPLORER:
            return result["violated"], f"{rule.id} ({result['states']:,})"
        case FoundBy.EXACT_COUNT:
            return result["sentence"], rule.id
        case FoundBy.SIMULATOR:
            return result["failures"][0]["invariant"], f"{rule.id} ({result['runs']:,} seeds)"
        case _:
            violations = sorted({entry["invariant"] for entry in result["broken"]})
            return ", ".join(violations) or rule.breaks, f"{rule.id} (scenario)"


def _simulations(results: Results) -> str:
    rows: list[Sequence[object]] = []
    for command, result in results.items():
        counts = result["runs"], result["effects"], float(result["seconds"])
        rows.append((_arguments(command), *counts, len(result["failures"])))
    headers = "`paxos sim`", "runs", "effects", "seconds", "failures"
    return _table(headers, rows)


def _simulations_of_logs(slices: Results, options: str = _LOG_SIMULATION) -> str:
    total: Result = {"runs": 0, "effects": 0, "seconds": 0.0, "failures": []}
    for result in slices.values():
        for field in total:
            total[field] += result[field]
    command = f"sim --first-seed {FIRST_SEED} --seeds {LOG_SEEDS} {options}"
    table = _simulations({command: total})
    if not total["failures"]:
        return table
    seeds: dict[str, list[str]] = {}
    for failure in total["failures"]:
        seeds.setdefault(failure["invariant"], []).append(str(failure["seed"]))
    rows = [(invariant, ", ".join(failed)) for invariant, failed in seeds.items()]
    return f"""\
{table}

**These seeds fail.** `paxos sim --seed SEED {options}` repeats one.

{_table(("violated", "seeds"), rows)}"""


def _simulations_of_records(slices: Results) -> str:
    return _simulations_of_logs(slices, _ONCE_SIMULATION)


def _rules_of_logs(results: Results) -> str:
    caught: list[tuple[str, str]] = []
    for rule_id, result in results.items():
        if result["ok"]:
            share = f"{result['failed']}/{result['runs']}"
            caught.append((result["invariant"], f"{rule_id} ({share})"))
        else:
            caught.append(("**nothing**", rule_id))
    return f"""\
`paxos sim --kind log --break RULE --seeds 200 --until-failure` finds a failing run.
Each share counts consecutive seeds up to the tenth failure, or 200 at most. A mutant is listed
under the invariant that it usually violates.

{_by_invariant(caught, "mutants (failing/all seeds)")}"""


def _rules_by_test(results: Results) -> str:
    caught = [rule_id for rule_id, result in results.items() if result["ok"]]
    text = f"""\
For each of these {len(caught)} rules, the test that `paxos rules RULE` names passed with the real
code, and failed with the mutant: {", ".join(caught)}."""
    for rule_id, result in results.items():
        if not result["ok"]:
            verdicts = f"{result['with_rule']} with the rule, and {result['without_rule']} without"
            text += f"\n\n**The test of {rule_id} {verdicts} it.**"
    return text


def _table_of_tests(results: Results) -> str:
    rows = [
        (f"`pytest {tests}`", result["verdict"], result["seconds"])
        for tests, result in results.items()
    ]
    return _table(("command", "verdict", "seconds"), rows)


def _refinement(results: Results) -> str:
    return f"""\
In random runs of a log, a checker that knows only single-decree Paxos verifies each slot.

{_table_of_tests(results)}"""


def _sweeps(results: Results) -> str:
    by_test = {command.split()[0]: result for command, result in results.items()}
    return f"""\
These randomized tests ran with `PAXOS_SEED={FIRST_SEED} PAXOS_SEEDS={SWEEP_SEEDS}`.

{_table_of_tests(by_test)}"""


def _rollbacks(results: Results) -> str:
    rows: list[Sequence[object]] = []
    for bounds, result in results.items():
        verdict = "exhausted" if result["ok"] else f"**BROKEN: {result['way'][-1]}**"
        rows.append((f"`{bounds}`", result["states"], verdict))
    return f"""\
Each row is a call of `explore_rollback` for three nodes, with bounds on the total of all nodes.
`make verify CHAPTER=rollbacks` runs them.

{_table(("bounds", "states", "verdict"), rows)}"""


_SWEEP_HEADERS = ("`python -m`", "runs", "seconds", "failing seeds")


def _sweep_row(command: str, slices: Sequence[Result]) -> Sequence[object]:
    runs = sum(result["runs"] for result in slices)
    seconds = sum(result["seconds"] for result in slices)
    seeds = [str(seed) for result in slices for seed in result["failures"]]
    failing = f"**{', '.join(seeds)}**" if seeds else "none"
    return f"`{command}`", runs, seconds, failing


def _sequences(slices: Results) -> str:
    rows: list[Sequence[object]] = []
    for kind, first in SEQUENCE_KINDS.items():
        results = [result for command, result in slices.items() if SEQUENCES[command] == kind]
        command = kind.format(first, first + SEQUENCE_SEEDS)
        rows.append(_sweep_row(f"operations.{command}", results))
    return f"""\
Each run is a random [sequence of an operator's actions](simulation.md#operator-sequences) on real
servers, with crashes and power cuts. Run these commands in `tests`.

{_table(_SWEEP_HEADERS, rows)}"""


def _swarm(slices: Results) -> str:
    command = f"operations.swarm {FIRST_SWARM_SEED} {FIRST_SWARM_SEED + SWARM_SEEDS}"
    return f"""\
Each run combines [random features and mistakes](simulation.md#the-swarm-test) on real servers, with
a class in memory or in SQLite. Run this command in `tests`. `tests/operations/test_swarm.py` checks
that it catches known bugs, such as a database that is never synced.

{_table(_SWEEP_HEADERS, [_sweep_row(command, list(slices.values()))])}"""


class Chapter(NamedTuple):
    """One section of the page, and how to measure it."""

    title: str
    commands: Sequence[str]
    render: Callable[[Results], str]
    run: Callable[[str], Result] = _run_paxos


CHAPTERS = {
    "proofs": Chapter("Proofs: the roles", PROOFS, _proofs),
    "specification": Chapter("Lamport's specification", SPECIFICATION, _specification),
    "explorations": Chapter(
        "Model checking: a single decision", EXPLORATIONS, _explorations, _run_exploration
    ),
    "rules": Chapter(
        "Mutants: a single decision", (*RULES_BY_COMMAND, *UNMUTATED), _rules, _run_rule
    ),
    "simulations": Chapter("Simulation: a single decision", SIMULATIONS, _simulations),
    "explorations-of-logs": Chapter(
        "Model checking: the log", EXPLORATIONS_OF_LOGS, _table_of_explorations, _run_exploration
    ),
    "rules-of-logs": Chapter("Mutants: the log", RULES_OF_LOGS, _rules_of_logs, _search_seeds),
    "rules-by-test": Chapter(
        "Mutants that only a test catches", RULES_BY_TEST, _rules_by_test, _run_test_of_rule
    ),
    "simulations-of-logs": Chapter(
        "Simulation: the log", SIMULATIONS_OF_LOGS, _simulations_of_logs
    ),
    "simulations-of-records": Chapter(
        "Simulation: commands that run once", SIMULATIONS_OF_RECORDS, _simulations_of_records
    ),
    "refinement": Chapter(
        "Each slot is single-decree Paxos",
        ("tests/log/test_refinement.py",),
        _refinement,
        _run_tests,
    ),
    "sweeps": Chapter("Tests with more seeds", SWEEPS, _sweeps, _run_more_seeds),
    "sequences": Chapter("Operator sequences", tuple(SEQUENCES), _sequences, _run_sequences),
    "swarm": Chapter("The swarm test", SWARM, _swarm, _run_sweep),
    "rollbacks": Chapter("Stale data directories", ROLLBACKS, _rollbacks, _run_rollback),
}

# The page.


def render(records: Mapping[str, Record], previous_page: str = "") -> str:
    """Render the page. A chapter without a record keeps its section of the previous page."""
    previous = _sections_of(previous_page)
    parts = [INTRODUCTION]
    for name, chapter in CHAPTERS.items():
        parts.append(f"## {chapter.title}")
        if record := records.get(name):
            parts.append(chapter.render(record.results))
            code = f"{paxos.__version__} (`{record.commit[:8]}`)"
            parts.append(f"Measured with {code} on {record.host}.")
        else:
            parts.append(previous.get(chapter.title, "Not measured."))
    return "\n\n".join(parts) + "\n"


def _sections_of(page: str) -> dict[str, str]:
    """Return the text of each section by its title."""
    sections: dict[str, str] = {}
    for section in page.split("\n## ")[1:]:
        title, _, text = section.partition("\n")
        sections[title] = text.strip()
    return sections


def _complete_records(cache: Cache) -> dict[str, Record]:
    records: dict[str, Record] = {}
    for name, chapter in CHAPTERS.items():
        if record := cache.complete_record(name, chapter.commands):
            records[name] = record
    return records


def main(arguments: Sequence[str]) -> int:
    """Run the requested chapters, and write the page."""
    for name in arguments:
        if name not in (*CHAPTERS, "render"):
            raise SystemExit(f"{name!r} is not one of {', '.join(CHAPTERS)}, render")
    cache = Cache(ROOT)
    for name in arguments or CHAPTERS:
        if name != "render":
            cache.measure(name, CHAPTERS[name].commands, CHAPTERS[name].run)

    records = _complete_records(cache)
    missing = [name for name in CHAPTERS if name not in records]
    if missing:
        print(f"not measured in full with this code: {', '.join(missing)}")
    PAGE.write_text(render(records, PAGE.read_text()))
    print(f"wrote {PAGE}")

    failed: list[str] = []
    for record in records.values():
        failed += [command for command, result in record.results.items() if not result["ok"]]
    for command in failed:
        print(f"FAILED: {command}")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

"""Runs a `@migration` on a replica that has a copy of a node's database."""

from collections.abc import Callable
from datetime import UTC, datetime
from functools import partial
from time import monotonic
from typing import Any

from msgspec.structs import replace

from paxos.errors import MisuseError
from paxos.state_machine._calls.combined import own_machine
from paxos.state_machine._classes.application import Call, StateMachine
from paxos.state_machine._database.rows import Rows, RowsFork, Written
from paxos.state_machine._database.scripted import MigrationTrial
from paxos.state_machine._declarations.methods import migration_seconds_of
from paxos.state_machine._disk.migrations import next_batch
from paxos.state_machine._errors import words
from paxos.state_machine._evaluation.evaluator import Evaluation
from paxos.state_machine._once.recorded import Recorded, recorded_of


def try_migration(machine: StateMachine, call: Call[Any]) -> MigrationTrial:
    """Run the scripts that are not active yet, and then the call, as a leader would."""
    limit = migration_seconds_of(call)
    if not limit:
        raise MisuseError(f"{call.name} is not a @migration: name one, or none")
    recorded = recorded_of(machine)
    rows = None if recorded is None else recorded.rows
    if recorded is None or rows is None:
        raise MisuseError(f"this node has not run the class yet, so {call.name} cannot be tried")
    now = datetime.now(UTC)
    while versions := next_batch(machine, own_machine(machine).version):
        migrate = partial(_run_scripts, versions=versions, now=now)
        written = _on_fork(rows, migrate)
        if written.error is not None:
            return MigrationTrial(str(written.error))
        recorded.append_statements(written.statements, versions[-1])
    started = monotonic()
    error = _on_fork(rows, partial(_run_call, recorded=recorded, call=call, now=now)).error
    seconds = monotonic() - started
    if error is not None:
        return MigrationTrial(f"the migration {call.name} would fail with {words(error)}", seconds)
    if seconds > limit:
        failure = f"the migration {call.name} has run for {seconds:.1f} s: raise its max_seconds"
        return MigrationTrial(failure, seconds)
    return MigrationTrial("", seconds)


def _on_fork(rows: Rows, run: Callable[[RowsFork], Written]) -> Written:
    fork = rows.fork()
    results: list[Written] = []

    def series() -> None:
        results.append(run(fork))
        fork.end(results[0].statements)

    fork.run_series(series)
    return results[0]


def _run_scripts(fork: RowsFork, versions: range, now: datetime) -> Written:
    return fork.migrate(versions[0], versions[-1], now, is_new=versions[0] == 1)


def _allow_effect(_: object) -> None:
    """Accept any effect, because a trial carries out none."""


def _run_call(fork: RowsFork, recorded: Recorded, call: Call[Any], now: datetime) -> Written:
    context = replace(recorded.context(), now=now, check_effect=_allow_effect)
    evaluation = Evaluation()

    def run() -> bool:
        nonlocal evaluation
        evaluation = recorded.evaluator.command(recorded.tree.root, call.payload, context)
        return evaluation.is_undone

    written = fork.run(run, now, migrates=True)
    return written._replace(error=written.error or evaluation.error)

"""Tries migrations on a connection whose changes are then thrown away."""

from collections.abc import Callable, Sequence
from functools import partial
from math import inf
from time import monotonic
from typing import Final

from paxos.sqlite._children import ChildRows
from paxos.sqlite._classic_guard import ClassicGuard
from paxos.sqlite._database import Database
from paxos.sqlite._lint import warnings_about
from paxos.sqlite._owned_connection import Role
from paxos.sqlite._scripts import Batch, ScriptError, batch_size, compile_script, run_statements
from paxos.sqlite._sql import statements_in
from paxos.state_machine._disk.scripted import MigrationTrial
from paxos.state_machine._errors import CommandError

SCHEMA_SECONDS: Final = 1.0
"""The time limit of a trial without rows. Only a script that generates rows can reach it."""

_EARLIER_RULES: Final = "Pragmas, BEGIN, FTS5 and the clock need `serve_log` to get `with_objects`"


def try_on_copy(guard: ClassicGuard, first: int, scripts: Sequence[str]) -> MigrationTrial:
    """Run and commit scripts as an activation does."""
    before = guard.schema
    started = monotonic()
    done = 0
    while pending := scripts[done:]:
        size = batch_size(pending)
        batch = Batch(guard, first + done, pending[:size])
        guard.execute("begin")
        try:
            batch.run(may_lose_rows=first == 1)
        except ScriptError as error:
            return MigrationTrial(str(error), monotonic() - started)
        guard.execute("commit")
        done += size
    seconds = monotonic() - started
    return MigrationTrial("", seconds, warnings_about(before, guard.schema, has_clock=True))


def try_without_rows(
    guard: ClassicGuard, definitions: Sequence[str], first: int, scripts: Sequence[str]
) -> str:
    """Give an empty database these definitions, and return why the scripts fail on it, or ""."""
    guard.execute("pragma foreign_keys = off")
    guard.execute("pragma trusted_schema = on")
    guard.execute("begin")
    for sql in definitions:
        guard.execute(sql)
    steps = [partial(compile_script, guard, script) for script in scripts]
    return _first_failure(guard, Role.MIGRATION, first, steps, SCHEMA_SECONDS)


def try_as_commands(guard: ClassicGuard, first: int, scripts: Sequence[str]) -> MigrationTrial:
    """Run scripts as a log without the revised rules does."""

    def run(script: str) -> None:
        children = ChildRows(guard) if first > 1 else None
        run_statements(Database(guard), list(statements_in(script)), children)

    steps = [partial(run, script) for script in scripts]
    before = guard.schema
    started = monotonic()
    failure = _first_failure(guard, Role.COMMAND, first, steps, inf)
    took = monotonic() - started
    if failure:
        return MigrationTrial(f"{failure}. {_EARLIER_RULES}", took)
    return MigrationTrial("", took, warnings_about(before, guard.schema, has_clock=False))


def _first_failure(
    guard: ClassicGuard, role: Role, first: int, steps: Sequence[Callable[[], None]], seconds: float
) -> str:
    deadline = monotonic() + seconds
    for version, step in enumerate(steps, start=first):
        try:
            guard.run_limited(role, step, deadline - monotonic())
        except Exception as error:  # noqa: BLE001 - any error is a reason not to go on
            is_time_up = isinstance(guard.refusal, CommandError)
            return "" if is_time_up else str(ScriptError(version, error))
    return ""

"""Tries migrations on a scratch database, for the members' check, `try-deploy` and a preview."""

import sqlite3
from collections.abc import Sequence
from datetime import UTC, datetime
from functools import partial
from time import monotonic
from typing import Final

from paxos.errors import MisuseError
from paxos.sqlite._calls.database import Database
from paxos.sqlite._calls.guard import Guard
from paxos.sqlite._disk.owned_connection import MIGRATION
from paxos.sqlite._language.lint import warnings_about
from paxos.sqlite._steps.changes import decode
from paxos.sqlite._writing.recording import Recording
from paxos.sqlite._writing.scripts import ScriptError, batch_size, compile_script
from paxos.state_machine._database.scripted import MigrationTrial

SCHEMA_STEPS: Final = 200_000
"""A trial without rows ends at a statement with this many steps, which must be generating rows."""


def try_on_copy(guard: Guard, first: int, scripts: Sequence[str]) -> MigrationTrial:
    """Run and commit scripts as an activation does."""
    before = guard.schema
    started = monotonic()
    done = 0
    while pending := scripts[done:]:
        batch = pending[: batch_size(pending)]
        try:
            _new_recording(guard).migrate(first + done, batch, is_new=first == 1)
        except ScriptError as error:
            return MigrationTrial(str(error), monotonic() - started)
        guard.execute("commit")
        done += len(batch)
    seconds = monotonic() - started
    return MigrationTrial("", seconds, warnings_about(before, guard.schema))


def try_without_rows(
    guard: Guard, definitions: Sequence[str], first: int, scripts: Sequence[str]
) -> str:
    """Give an empty database these definitions, and return why the scripts fail on it, or ""."""
    guard.execute("pragma foreign_keys = off")
    guard.execute("pragma trusted_schema = on")
    guard.execute("begin")
    for sql in definitions:
        guard.execute(sql)
    for version, script in enumerate(scripts, start=first):
        recording = _new_recording(guard)
        guard.connection.set_progress_handler(partial(_give_up, recording), SCHEMA_STEPS)
        try:
            recording.run(partial(compile_script, guard, Database(recording), script))
            recording.check(is_undone=True)
        except (sqlite3.Error, MisuseError, ValueError) as error:
            return "" if recording.is_revoked else str(ScriptError(version, error))
    return ""


def runs_alike_everywhere(guard: Guard, script: str) -> bool:
    """Run a first migration without a commit. Return whether it is quick, and needs no inputs."""
    recording = _new_recording(guard)
    guard.connection.set_progress_handler(partial(_give_up, recording), SCHEMA_STEPS)
    try:
        recording.migrate(1, [script], is_new=True)
    except ScriptError:
        return False
    _, changes = decode(recording.changes())
    return not any(it.now or it.seed or it.results for it in changes.statements)


def _new_recording(guard: Guard) -> Recording:
    recording = Recording(guard, datetime.now(UTC), seed=0)
    recording.role = MIGRATION
    return recording


def _give_up(recording: Recording) -> bool:
    recording.revoke()
    return True

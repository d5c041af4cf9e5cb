"""Runs the leader's statements, without any of the application's Python, and checks each one."""

import re
import sqlite3
from collections.abc import Callable
from operator import length_hint
from typing import Final, NamedTuple, NoReturn

from paxos.errors import FaultError
from paxos.sqlite._calls.call import execute_rows
from paxos.sqlite._calls.functions import Form, Routine
from paxos.sqlite._calls.guard import Guard
from paxos.sqlite._disk.connection_state import flush_searches, history_of, set_history
from paxos.sqlite._disk.failures import code_of, is_deterministic, is_stale_index
from paxos.sqlite._disk.owned_connection import READER, REPLAY
from paxos.sqlite._language.sql import SCHEMA_VERBS, special_verb
from paxos.sqlite._steps.changes import Kind, Statement, StepSQL, decode
from paxos.sqlite._steps.checksums import first_difference
from paxos.sqlite._steps.inputs import RecordedInputs
from paxos.sqlite._steps.parameters import adapts_plain_types, shielded

_SHOWN_LENGTH: Final = 60

_LITERAL: Final = re.compile(r"'|(?<![\w?])\d")
"""A node's log must not have the user's values."""


class MismatchError(FaultError):
    """A statement has had another outcome on this node than on the leader."""


class _Difference(NamedTuple):
    reason: str
    is_in_failure: bool = False
    """Whether going on would drop a write, or make one that the command has seen fail."""


type OnDifference = Callable[[MismatchError], None]
"""Gets the error for a statement that has written other rows. If it returns, the replay goes on."""


def _refuse(error: MismatchError) -> NoReturn:
    raise error


def replay(guard: Guard, changes: bytes, on_difference: OnDifference = _refuse) -> None:
    """Run a command's changes in the open transaction. A migration's begin their own.

    Raises:
        MismatchError: The transaction now has a part of the changes, or was rolled back.
        MachineError: The disk has failed.
    """
    if not changes:
        return
    kind, decoded = decode(changes)
    with guard.lock:
        if kind is not Kind.COMMAND:
            guard.control(f"pragma foreign_keys = {int(kind is Kind.MIGRATION_WITH_KEYS)}")
            guard.control("begin immediate")
        run_changes(guard, decoded, on_difference)
        if guard.has_search:
            guard.use(flush_searches)  # as on the leader


def run_changes(guard: Guard, changes: StepSQL, on_difference: OnDifference = _refuse) -> None:
    """Run the statements, while no call is using the guard."""
    guard.prepare()
    cursor = guard.connection.cursor()
    guard.role = REPLAY
    checksums: list[int] = []
    try:
        for statement in changes.statements:
            text = changes.texts[statement.text]
            is_summed = changes.checksums is not None and special_verb(text) not in SCHEMA_VERBS
            for name, arity in statement.functions:
                guard.functions.install(Routine(Form.FUNCTION, name, arity))
            guard.sum_rows(REPLAY + text, is_wanted=is_summed, before_change=_do_nothing)
            if difference := _run(guard, cursor, text, statement):
                error = _mismatch(text, difference.reason, changes.release)
                if difference.is_in_failure:
                    raise error
                on_difference(error)
            checksums.append(guard.row_triggers.checksum)
    finally:
        guard.role = READER
        guard.functions.inputs = None
        cursor.close()
    if changes.checksums and (index := first_difference(changes.checksums, checksums)) is not None:
        text = changes.texts[changes.statements[index].text]
        on_difference(_mismatch(text, "it writes other values", changes.release))


def _do_nothing() -> None:
    """A replay leaves no statement unfinished."""


def count_of(guard: Guard, total_before: int, rowcount: int) -> int:
    """Return how many rows a statement has changed, if possible with its triggers and cascades.

    SQLite's total includes the rows of a full-text index, which depend on its release.
    """
    if guard.has_search:
        return rowcount
    return (guard.connection.total_changes - total_before) % (1 << 32)  # the total wraps around


def _run(
    guard: Guard, cursor: sqlite3.Cursor, text: str, statement: Statement
) -> _Difference | None:
    """Run a statement, and return how its outcome differs."""
    connection = guard.connection
    guard.refusal = None
    guard.load_schema()
    _provide_inputs(guard, statement)
    rows = statement.rows
    total = connection.total_changes
    remaining = iter(rows)
    rowcount = -1
    error = None
    try:
        if len(rows) == 1:
            row = next(remaining)
            cursor.execute(REPLAY + text, shielded(row) if adapts_plain_types() else row).fetchall()
            rowcount = cursor.rowcount
        else:
            rowcount = execute_rows(cursor, REPLAY + text, remaining)
    except (sqlite3.Error, MemoryError) as raised:
        error = raised
    verb = special_verb(text)
    if verb in SCHEMA_VERBS or (verb == "rollback" and guard.has_ever_changed_schema):
        guard.has_ever_changed_schema = True
        guard.forget_schema()
    if error is not None or statement.error:
        reason = _compare_failure(guard, statement, error, is_last=not length_hint(remaining))
        return _Difference(reason, is_in_failure=True) if reason else None
    if statement.count is not None:
        count = count_of(guard, total, rowcount)
        if count not in {statement.count, -1}:
            return _Difference(f"it changes {count} rows instead of {statement.count}")
    if statement.rowid is not None:
        rowid = cursor.lastrowid if len(rows) == 1 else guard.use(history_of)[0]
        if rowid != statement.rowid:
            return _Difference(f"its last rowid is {rowid} instead of {statement.rowid}")
    return None


def _provide_inputs(guard: Guard, statement: Statement) -> None:
    functions = guard.functions
    functions.error = None
    functions.inputs = RecordedInputs(statement)
    if (history := statement.history) is not None:
        if guard.has_search:
            guard.use(flush_searches)  # as on the leader
        guard.use(lambda connection: set_history(connection, history))


def _compare_failure(
    guard: Guard, statement: Statement, error: BaseException | None, *, is_last: bool
) -> str:
    if error is None:
        return "it succeeds instead of failing"
    if not is_deterministic(error) and not is_stale_index(error):
        guard.fail(error)
    if cause := guard.refusal or guard.functions.error:
        if isinstance(cause, MemoryError):
            guard.fail(cause)
        return str(cause)
    if code_of(error) != statement.error or not is_last:
        return f"it fails with {getattr(error, 'sqlite_errorname', type(error).__name__)}"
    _, count = guard.use(history_of)
    if statement.count not in {None, count}:
        return f"it changes {count} rows instead of {statement.count}"
    return ""


def _mismatch(text: str, difference: str, release: str) -> MismatchError:
    start, *_ = _LITERAL.split(text, maxsplit=1)
    shown = " ".join(start.split())[:_SHOWN_LENGTH]
    own = sqlite3.sqlite_version
    remedy = f"Both have SQLite {own}, so run `paxos repair`"
    if release != own:
        remedy = (
            f"This node has SQLite {own}, and the leader had {release}. Restart it with that "
            "release, or run `paxos repair`"
        )
    return MismatchError(f"`{shown}` differs from the leader's run: {difference}. {remedy}")

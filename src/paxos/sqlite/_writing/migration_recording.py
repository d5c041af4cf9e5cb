"""Runs a `@migration` on the leader, and records its statements for the other nodes."""

from collections.abc import Callable
from datetime import datetime
from functools import partial
from typing import Final, override

from paxos.errors import MisuseError
from paxos.sqlite._calls.call import CallCursor
from paxos.sqlite._calls.children import check_parents
from paxos.sqlite._calls.guard import Guard
from paxos.sqlite._disk.owned_connection import MIGRATION
from paxos.sqlite._language.schema import check_search_settings
from paxos.sqlite._language.sql import names_in, special_verb
from paxos.sqlite._steps.changes import Kind, Row, StepSQL
from paxos.sqlite._writing.recording import Recording
from paxos.state_machine._evaluation.limits import MAX_CHANGE_BYTES

_UNUSED: Final = (
    "this migration has not used the cluster's database, so its tool may have changed another "
    'one. Give Alembic the URL "sqlite+paxos://", Django the ENGINE "paxos.sqlite.django", and '
    "any other tool paxos.sqlite.connect"
)

_UNCOMMITTED: Final = (
    "this migration has rolled back its last write, so all of it was undone: commit before the "
    "connection closes. In Alembic's env.py, that also applies to statements before "
    "begin_transaction()"
)


class MigrationRecording(Recording):
    """One run of a `@migration`. The caller commits it or not, and then closes the connection."""

    role = MIGRATION

    def __init__(self, guard: Guard, now: datetime, seed: int) -> None:
        """Begin the transaction. The guard must have a new connection."""
        super().__init__(guard, now, seed)
        self._kind = Kind.MIGRATION_WITHOUT_KEYS
        self._has_used_database = False
        guard.control("pragma foreign_keys = 0", "begin immediate")

    def run_directly(self, method: Callable[[], object]) -> None:
        """Run a method that raises its own errors, and then raise any reason to undo it."""
        try:
            self.run(method)
        except BaseException:
            self.check(is_undone=True)
            raise
        self.check()
        if len(self.changes()) > MAX_CHANGE_BYTES:
            raise self._too_large()

    @override
    def execute(self, cursor: CallCursor, sql: str, row: Row) -> None:
        if special_verb(sql) not in {"savepoint", "release"}:  # the library uses those too
            self._has_used_database = True
        super().execute(cursor, "" if _is_skipped(sql) else sql, row)

    @override
    def _find_violation(self) -> Exception | None:
        guard = self.guard
        if not self._has_written:
            return None if self._has_used_database else MisuseError(_UNUSED)
        if _is_last_write_undone(self._changes()):
            return MisuseError(_UNCOMMITTED)
        try:
            guard.inspect(partial(check_search_settings, schema=guard.schema))
            guard.inspect(partial(check_parents, is_strict=True))
        except MisuseError as error:
            return error
        return None

    @override
    def _too_large(self) -> MisuseError:
        return MisuseError(
            f"the SQL of this migration is too large: the limit is {MAX_CHANGE_BYTES >> 20} MiB. "
            "Migrate to one target at a time, or change many rows with one UPDATE"
        )


def _is_skipped(sql: str) -> bool:
    """Whether a statement controls what the migration has settled, or only tunes the database."""
    match names_in(sql):
        case ["vacuum", *rest] if "into" in rest:  # its caller expects a file
            return False
        case ["analyze" | "begin" | "commit" | "end" | "vacuum", *_]:
            return True
        case ["pragma", "foreign_keys" | "defer_foreign_keys", _, *_] | ["pragma", "optimize", *_]:
            return True
        case _:
            return False


def _is_last_write_undone(changes: StepSQL) -> bool:
    """A tool that never commits reports success, but loses at least the record of its run."""
    is_undone = False
    later_savepoints: list[str] = []
    for statement in changes.statements:
        text = changes.texts[statement.text]
        if statement.error or statement.count == 0:
            continue
        match special_verb(text):
            case "savepoint":
                later_savepoints.append(names_in(text)[-1])
            case "release":
                if (name := names_in(text)[-1]) in later_savepoints:
                    later_savepoints.remove(name)
            case "rollback":
                is_undone |= names_in(text)[-1] not in later_savepoints
            case _:
                is_undone = False
                later_savepoints.clear()
    return is_undone

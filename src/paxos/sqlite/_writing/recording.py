"""Runs a command or migration on the leader, and records its statements for the other nodes."""

import sqlite3
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from functools import partial
from itertools import batched
from operator import length_hint
from typing import Any, Final

from paxos.errors import MisuseError
from paxos.sqlite._calls.call import CallCursor, DatabaseCall
from paxos.sqlite._calls.children import check_parents
from paxos.sqlite._calls.database import Database
from paxos.sqlite._calls.drops import why_refuse_drop
from paxos.sqlite._calls.functions import Form
from paxos.sqlite._calls.guard import Guard
from paxos.sqlite._calls.rowids import MAX_ROWID
from paxos.sqlite._dbapi.current import run_as_current
from paxos.sqlite._dbapi.scope import Scope
from paxos.sqlite._disk.connection_state import (
    can_probe_keys,
    flush_searches,
    history_of,
    mark_schema_as_changed,
    set_history,
)
from paxos.sqlite._disk.failures import CALLBACK_DEPTH, code_of, is_deterministic, use_stack
from paxos.sqlite._disk.owned_connection import COMMAND, MIGRATION
from paxos.sqlite._language.actions import Action, action_of, may_write
from paxos.sqlite._language.constraints import deferred_violation
from paxos.sqlite._language.sql import (
    SCHEMA_VERBS,
    changes_rows,
    folded,
    inserts_rows,
    is_explanation,
    quoted,
    reads_history,
    special_verb,
)
from paxos.sqlite._steps.changes import (
    STATEMENT_BYTES,
    Kind,
    Row,
    Statement,
    StepSQL,
    encode,
    size_of_rows,
)
from paxos.sqlite._steps.checksums import Checksums
from paxos.sqlite._steps.inputs import LiveInputs, ReadInputs
from paxos.sqlite._steps.parameters import bound
from paxos.sqlite._writing.replay import count_of, run_changes
from paxos.sqlite._writing.scripts import ScriptError, Scripts, checksum_of
from paxos.state_machine._evaluation.limits import MAX_CHANGE_BYTES, too_many_changes

_SAVEPOINT_VERBS: Final = frozenset({"release", "rollback", "savepoint"})

_BINDING_ERRORS: Final = (sqlite3.ProgrammingError, OverflowError, UnicodeEncodeError)
"""`sqlite3` raises these before it runs a statement."""

_BATCH_ROWS: Final = 128
"""How many rows of an `executemany` are adapted, and so perhaps copied, before they are counted."""

_TORN: Final = "an exception has interrupted a write, so the command is undone"


class _Write:
    """A statement that is running. That of an `executemany` may still get more rows."""

    __slots__ = ("inputs", "rowcount", "rowid", "statement", "text", "total", "verb")

    def __init__(self, text: str, verb: str, statement: Statement, inputs: LiveInputs) -> None:
        self.text = text
        self.verb = verb
        self.statement = statement
        self.inputs = inputs
        self.rowcount = 0
        self.rowid: int | None = None
        """The last inserted rowid, if the cursor tells it."""

        self.total = 0
        """The connection's `total_changes` at the start."""


class Recording(DatabaseCall):
    """One run of one command, in a savepoint that the caller opens, and releases or undoes.

    An error can make SQLite roll back the whole transaction. `check` then raises.
    """

    role = COMMAND

    def __init__(
        self, guard: Guard, now: datetime, seed: int, *, has_checksums: bool = False
    ) -> None:
        super().__init__(guard)
        self._now = now.astimezone(UTC)
        self._seed = seed
        self._kind = Kind.COMMAND
        self._texts: dict[str, int] = {}
        self._statements: list[Statement] = []
        self._checksums = Checksums() if has_checksums else None
        self._size = 0
        """A lower bound of their stored size."""

        self._has_written = False
        self._write: _Write | None = None
        self._is_torn = False
        """Whether the database may have a change that the record lacks."""

        self._last_rowid: int | None = 0
        self._error: BaseException | None = None
        self._violation: Exception | None = None
        self._orm_refusal = ""
        self._read_inputs = ReadInputs(Statement(0, []), self._now, seed, -1)

    # What the owner of the transaction calls.

    def run[R](self, method: Callable[[], R]) -> R:
        """Run the user's code, and leave no cursor or savepoint of it open. Then call `check`."""
        scope = Scope(Database(self))
        try:
            self.use(self._begin)
            return run_as_current(scope, method)
        finally:
            self._orm_refusal = scope.refusal
            with suppress(MisuseError):  # it was revoked
                self.use(self._finish)

    def check(self, *, is_undone: bool = False) -> None:
        """Raise any error that undoes the command, although its code may have caught that.

        Unless the caller undoes the command anyway, that includes a deferred foreign key.
        """
        guard = self.guard
        if self.is_revoked:
            self.raise_ended()
        if guard.failure is not None and not guard.is_closed:
            raise guard.failure
        if self._error is not None:
            raise self._error
        if self._orm_refusal and not is_undone:
            raise MisuseError(self._orm_refusal)
        if self._violation is not None and not is_undone:
            raise self._violation

    def changes(self) -> bytes:
        """Return the statements so far for `replay`, or b"" if none of them can have written."""
        if self._write is not None and not self._is_over:
            self.use(self._end_write)
        return encode(self._kind, self._changes()) if self._has_written else b""

    @contextmanager
    def suspended(self) -> Generator[None]:
        """Lend the guard to a block that undoes this run, and then redo its statements.

        The caller holds the guard's lock. The block ends in a transaction and a new savepoint.
        """
        guard = self.guard
        guard.settle()
        if guard.active is not self:  # it has not begun, has ended, or was revoked
            yield
            if not self.is_revoked and self._error is None:
                run_changes(guard, self._changes())
            return
        with suppress(MisuseError):  # the guard has kept it, and raises it again
            self._end_write()
        self._read_ahead()
        history = guard.use(history_of)
        state = guard.pause_call()
        try:
            yield
            if not self.is_revoked and state.refusal is None:
                run_changes(guard, self._changes())
                guard.use(partial(set_history, history=history))
        except BaseException as error:
            state.refusal = state.refusal or error
            raise
        finally:
            guard.resume_call(state)
            self.settle()

    def migrate(self, first: int, scripts: Sequence[str], *, is_new: bool) -> None:
        """Begin a transaction, and run these scripts in it. `first` is the version of the first.

        With `is_new`, the database has only what earlier scripts have put there.

        Raises:
            ScriptError: The transaction was rolled back.
        """
        guard = self.guard
        self.role = MIGRATION
        with guard.lock:
            try:
                try:
                    self.use(partial(self._migrate, first, scripts, is_new=is_new))
                finally:
                    self._end()
                    self.settle()
                if self.is_revoked:
                    self.raise_ended()
            except BaseException as error:
                self._has_written = False
                if guard.failure is None and guard.connection.in_transaction:
                    guard.control("rollback")
                if isinstance(error, MisuseError | sqlite3.Error | MemoryError):
                    raise ScriptError(first, error) from error
                raise

    def _migrate(self, first: int, scripts: Sequence[str], *, is_new: bool) -> None:
        guard = self.guard
        guard.begin_call(self)
        guard.functions.inputs = self._read_inputs
        batch = Scripts(guard, first, scripts, Database(self), self._run_own)
        self._kind = Kind.MIGRATION_WITH_KEYS if batch.has_keys else Kind.MIGRATION_WITHOUT_KEYS
        guard.control("begin immediate")
        guard.reset_history()
        # A later script may restore a parent.
        is_last = first + len(scripts) > guard.context.last_version
        batch.record(may_lose_rows=is_new, may_leave_orphans=is_new and not is_last)
        for version, script in enumerate(scripts, start=first):
            row = f"{version}, x'{checksum_of(script).hex()}'"
            insert = f"insert into _paxos_migrations values ({row})"  # noqa: S608 - only digits
            self._run_own(insert)
        if len(encode(self._kind, self._changes())) > MAX_CHANGE_BYTES:
            raise self._too_large()

    def _count(self, size: int) -> None:
        """Refuse the run as soon as its record is too large, before that uses up the memory."""
        self._size += size
        if self._size > MAX_CHANGE_BYTES:
            self.guard.refusal = self._too_large()
            raise self.guard.refusal

    def _too_large(self) -> MisuseError:
        if self.role is COMMAND:
            return too_many_changes()
        return MisuseError(
            "its SQL and the results of 'localtime' and 'utc' are too large: the limit is "
            f"{MAX_CHANGE_BYTES >> 20} MiB. Write those rows in commands"
        )

    def _run_own(self, sql: str) -> None:
        """Run and record a statement of the library."""
        self.guard.inspect(lambda connection: connection.execute(sql).fetchall())
        self._statements.append(Statement(self._texts.setdefault(sql, len(self._texts)), [()]))
        self._has_written = True

    def _changes(self) -> StepSQL:
        checksums = None if self._checksums is None else self._checksums.values
        return StepSQL(sqlite3.sqlite_version, list(self._texts), self._statements, checksums)

    def _begin(self) -> None:
        guard = self.guard
        guard.begin_call(self)
        guard.functions.inputs = self._read_inputs
        guard.reset_history()

    def _finish(self) -> None:
        guard = self.guard
        try:
            self.close_cursors()
            self._end_write()
            guard.raise_hidden()
            while self.journal.savepoints:
                self.cursor().execute(f"release {quoted(self.journal.savepoints[0].name)}")
            if guard.has_search or guard.has_changed_schema:
                guard.check_written()
            self._violation = self._find_violation()
        except Exception as error:
            if self.is_revoked:
                raise
            self._error = error  # `check` raises it
        finally:
            self._write = None  # that of a failed command, which is in a reference cycle
            self._end()

    def _find_violation(self) -> Exception | None:
        """Return why a run that has returned cannot be kept."""
        guard = self.guard
        if guard.written and self._has_orphans():
            return deferred_violation(guard.written, guard.schema)
        return None

    def _has_orphans(self) -> bool:
        """Whether a commit would fail on a deferred foreign key."""
        guard = self.guard
        if not guard.schema.has_deferred_keys and not guard.has_changed_schema:
            return False
        if can_probe_keys():
            return guard.use(lambda _: guard.deferred_keys.are_violated())
        try:
            guard.use(partial(check_parents, changed=set(map(folded, guard.written))))
        except MisuseError:
            return True
        return False

    # What the cursors call.

    def execute(self, cursor: CallCursor, sql: str, row: Row) -> None:
        if not may_write(sql):
            self._read(cursor.start, sql, row)
            if is_explanation(sql):  # SQLite takes it for a write, which blocks savepoints
                cursor.read_ahead()
            return
        write = self._begin_write(sql)
        self._run_rows(write, partial(self._run_once, cursor, write), [row])
        self._end_write()

    def _run_once(self, cursor: CallCursor, write: _Write, text: str, rows: Iterator[Row]) -> None:
        cursor.start(text, next(rows))
        if cursor.description:  # the outcome of RETURNING is known only after its last row
            cursor.rest = iter(sqlite3.Cursor.fetchall(cursor))
        write.rowcount = cursor.rowcount
        write.rowid = cursor.lastrowid

    def execute_many(self, cursor: CallCursor, sql: str, rows: Iterable[Any]) -> None:
        if not may_write(sql):  # `sqlite3` refuses it
            self.use(self._read, cursor.start_many, sql, ())
            return
        write = None
        total = 0
        for batch in _batches(sql, rows):  # this runs the user's code, which may use the database
            write = self.use(self._run_batch, cursor, sql, batch, write)
            total = _sum(total, cursor.rowcount)
            cursor.count = total
        self.use(self._end_write)

    def _run_batch(
        self, cursor: CallCursor, sql: str, batch: list[Row], write: _Write | None
    ) -> _Write:
        """Add the rows to the earlier ones in `write`, unless something has come between."""
        if write is None or write is not self._write:
            write = self._begin_write(sql)
        self._run_rows(write, cursor.start_many, batch)
        write.rowcount = _sum(write.rowcount, cursor.rowcount)
        return write

    def _read(self, execute: Callable[[str, Any], object], sql: str, values: object) -> None:
        guard = self.guard
        guard.run_text(execute, guard.rewritten(sql, ""), values, "")

    def _begin_write(self, sql: str) -> _Write:
        guard = self.guard
        guard.raise_hidden()
        if guard.functions.is_calling:
            guard.refuse("a write is refused inside an SQL function: write after its statement")
        self._end_write()
        verb = special_verb(sql)
        if verb and verb not in {"release", "savepoint"}:
            self._read_ahead()  # or SQLite would abort those statements, or refuse this one
        is_drop = verb == "drop" and self.role is COMMAND
        if is_drop and (reason := guard.inspect(partial(why_refuse_drop, sql))):
            guard.refuse(reason)
        text = guard.rewritten(sql, verb)
        self._count(STATEMENT_BYTES + (0 if text[1:] in self._texts else len(text) - 1))
        is_summed = self._checksums is not None and verb not in SCHEMA_VERBS
        guard.sum_rows(text, is_wanted=is_summed, before_change=self._make_way_for_triggers)
        statement = Statement(0, [])
        if guard.functions.mentions:
            statement.functions = self._functions_in(sql, verb)
        if reads_history(sql) or guard.schema.reads_history:
            statement.history = self._pin_history()
        if self._last_rowid is None:
            self._last_rowid, _ = guard.use(history_of)
        number = len(self._statements)
        inputs = LiveInputs(
            statement, self._now, self._seed, number, self._read_inputs, self._count
        )
        write = _Write(text, verb, statement, inputs)
        write.total = guard.connection.total_changes
        self._write = write
        return write

    def _make_way_for_triggers(self) -> None:
        self._read_ahead()
        if self.guard.has_search:  # FTS5 may write its pages meanwhile
            self._last_rowid = None

    def _pin_history(self) -> tuple[int, int]:
        """Return the history, which FTS5 would change if the next statement made it flush."""
        guard = self.guard
        history = guard.use(history_of)
        if guard.has_search:
            guard.inspect(flush_searches)
            if guard.use(history_of) != history:
                self._read_ahead()  # a new temporary table would abort those statements
                guard.use(partial(set_history, history=history))
        return history

    def _functions_in(self, sql: str, verb: str) -> tuple[tuple[str, int], ...]:
        """Return the application's functions that a replay needs, or refuse the statement."""
        guard = self.guard
        if reason := guard.schema.why_refuse_routines(sql, guard.functions.mentions):
            guard.refuse(reason)
        routines = guard.functions.named_in(sql)
        for form, name, _ in routines:
            if verb in SCHEMA_VERBS:
                guard.refuse(
                    f"the application's {form} {name} is refused in the schema, because other "
                    "nodes lack it: store its result in a column"
                )
            if form is not Form.FUNCTION:
                guard.refuse(
                    f"the application's {form} {name} is refused in a write, because other nodes "
                    "lack it: run a SELECT first, and pass its result"
                )
        return tuple((name, arity) for _, name, arity in routines)

    def _run_rows(
        self, write: _Write, execute: Callable[[str, Any], object], rows: list[Row]
    ) -> None:
        """Run a statement for these rows, and record those that SQLite has begun to work on."""
        guard = self.guard
        remaining = iter(rows)
        guard.raise_hidden()
        self._count(size_of_rows(rows, MAX_CHANGE_BYTES))
        self._is_torn = True
        guard.functions.inputs = write.inputs
        try:
            guard.run_text(execute, write.text, remaining, write.verb)
        except BaseException as error:
            self._record_failure(write, rows[: len(rows) - length_hint(remaining)], error)
            raise
        else:
            write.statement.rows += rows
            self._is_torn = False
        finally:
            guard.functions.inputs = self._read_inputs

    def _record_failure(self, write: _Write, rows: list[Row], error: BaseException) -> None:
        guard = self.guard
        statement = write.statement
        if guard.refusal is not None or guard.failure is not None or self.is_revoked:
            return
        if isinstance(error, _BINDING_ERRORS):
            statement.rows += rows[:-1]
            write.rowcount = -1
        elif not _fails_in_replay(error):
            guard.refusal = error
            return
        elif write.verb in SCHEMA_VERBS:  # SQLite undoes all of a change of the schema
            statement.rows += rows[:-1]
            if guard.has_search:
                guard.use(mark_schema_as_changed)
        elif statement.rows or guard.compiles(write.text):
            use_stack(2 * CALLBACK_DEPTH)  # or a function may have failed without a record of that
            statement.rows += rows
            statement.error = code_of(error) if rows else 0
        self._is_torn = False
        self._end_write()

    def _end_write(self) -> None:
        """Record the running statement with its outcome."""
        guard = self.guard
        write = self._write
        if self._is_torn and guard.refusal is None:
            guard.refusal = MisuseError(_TORN)
        if write is None or guard.refusal is not None:
            return
        statement = write.statement
        if statement.rows:
            self._is_torn = True
            self._note_outcome(write)
            write.inputs.finish()
            statement.text = self._texts.setdefault(write.text[1:], len(self._texts))
            self._statements.append(statement)
            if self._checksums is not None:
                # What a failed statement had written before may depend on its query plan.
                checksum = None if statement.error else guard.row_triggers.checksum
                self._checksums.values.append(checksum)
        self._write = None
        if statement.rows and not self._is_ordinary_insert(statement):
            guard.check_rowids(write.text)
        self._is_torn = False

    def _is_ordinary_insert(self, statement: Statement) -> bool:
        """Whether its only effect is one new row, which does not have `MAX_ROWID`."""
        has_total = not self.guard.has_search  # see `count_of`
        return has_total and statement.count == 1 and statement.rowid not in {None, MAX_ROWID}

    def _note_outcome(self, write: _Write) -> None:
        guard = self.guard
        statement = write.statement
        before = self._last_rowid
        self._last_rowid = None
        if write.verb in _SAVEPOINT_VERBS:
            if not statement.error:
                self._follow_savepoint(action_of(write.text))
            self._last_rowid = None if guard.has_search else before
            return
        self._has_written = True
        if (write.verb and not statement.error) or guard.connection.total_changes != write.total:
            self.journal.note_write()
        if write.verb or not changes_rows(write.text):
            return
        if statement.error:
            _, statement.count = guard.use(history_of)
            return
        count = count_of(guard, write.total, write.rowcount)
        statement.count = count if count >= 0 else None
        rowid = guard.use(history_of)[0] if write.rowid is None else write.rowid
        # After any other statement, it may be that of a page which FTS5 has written.
        is_of_row = not guard.has_search or (count != 0 and inserts_rows(write.text))
        statement.rowid = rowid if is_of_row and rowid != before else None
        self._last_rowid = rowid

    def _follow_savepoint(self, action: Action) -> None:
        self.journal.follow(action)
        if self._checksums is not None:
            self._checksums.follow(action.verb, len(self.journal.savepoints))

    def _read_ahead(self) -> None:
        for reference in list(self.cursors):
            if (cursor := reference()) is not None:
                with suppress(Exception):  # the guard has kept it, and raises it again
                    cursor.read_ahead()


def _fails_in_replay(error: BaseException) -> bool:
    """Whether SQLite has raised this for a reason that a replay has too, unlike an open cursor."""
    is_from_sqlite = hasattr(error, "sqlite_errorcode")
    return is_from_sqlite and is_deterministic(error) and code_of(error) != sqlite3.SQLITE_LOCKED


def _sum(total: int, rowcount: int) -> int:
    """The `rowcount` of a statement that begins with WITH is -1."""
    return total + rowcount if rowcount >= 0 else rowcount


def _batches(sql: str, rows: Iterable[Any]) -> Iterator[list[Row]]:
    """Yield the `bound` rows, at once only if that cannot change what the user's code sees."""
    if type(rows) not in {list, tuple}:
        remaining = iter(rows)
        yield []
        for parameters in remaining:
            yield [bound(sql, parameters)]
        return
    if not rows:
        yield []
    for part in batched(rows, _BATCH_ROWS, strict=False):
        batch: list[Row] = []
        try:
            batch.extend(map(partial(bound, sql), part))
        except Exception:
            yield batch
            raise
        yield batch

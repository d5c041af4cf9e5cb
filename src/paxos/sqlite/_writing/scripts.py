"""Runs migrations as tools write them.

SQLite can switch foreign keys only between transactions. So a script that turns them off anywhere
runs entirely without them. In any other, they are deferred, and their actions run.
"""

import re
import sqlite3
from collections.abc import Callable, Sequence
from functools import partial
from hashlib import blake2b
from itertools import pairwise, takewhile
from typing import Final

from paxos.errors import MisuseError
from paxos.sqlite._calls.children import ChildRows, check_parents
from paxos.sqlite._calls.database import Database
from paxos.sqlite._calls.guard import Guard
from paxos.sqlite._language.schema import check_search_settings
from paxos.sqlite._language.search import parse_search_table
from paxos.sqlite._language.sql import (
    folded,
    names_in,
    quoted,
    special_verb,
    statements_in,
    words_in,
)
from paxos.state_machine._errors import MachineError, words

MAX_CAUSE_LENGTH: Final = 700
"""How many characters of an error are quoted to a client, so that the reply fits its limit."""

_SKIPPED: Final = {"analyze", "begin", "commit", "end", "vacuum"}

_SKIPPED_PRAGMAS: Final = {
    "auto_vacuum",
    "busy_timeout",
    "cache_size",
    "defer_foreign_keys",
    "foreign_keys",
    "journal_mode",
    "mmap_size",
    "optimize",
    "page_size",
    "synchronous",
    "temp_store",
    "user_version",
}
"""The library decides on these settings."""

_OMITTED_STEP: Final = re.compile(r"--[ A-Z]* CANNOT BE WRITTEN AS SQL")
"""What Django prints in place of a `RunPython`."""

_SELECT_TEMPORARY: Final = """
    select type, name from sqlite_temp_master
    where name not glob 'sqlite_*' and name not glob '_paxos*'
"""


class ScriptError(Exception):
    """A migration has failed on its text, the schema or the rows, and so on every node."""

    def __init__(self, version: int, cause: BaseException) -> None:
        self.cause = cause
        text = words(cause)[:MAX_CAUSE_LENGTH]
        super().__init__(
            f"migration {version} would fail: {text}. Correct the rows, or correct the "
            "script and deploy again"
        )


def checksum_of(script: str) -> bytes:
    """Return what `_paxos_migrations` stores of a script."""
    return blake2b(script.encode(), digest_size=16).digest()


def batch_size(scripts: Sequence[str]) -> int:
    """Return how many of these scripts, from the first, can share a transaction."""
    is_off = turns_keys_off(scripts[0])
    return len(list(takewhile(lambda script: turns_keys_off(script) == is_off, scripts)))


def turns_keys_off(script: str) -> bool:
    """Whether a script has `PRAGMA foreign_keys = OFF`."""
    for statement in statements_in(script.replace("\0", "")):  # a NUL fails when the script runs
        match names_in(statement):
            case ["pragma", "foreign_keys", "=" | "(", "off" | "0" | "false" | "no", *_]:
                return True
            case _:
                pass
    return False


def _shadows_created_in(script: str) -> list[str]:
    """Return the shadow tables that a script creates by hand, as the output of `.schema` does."""
    tables: list[str] = []
    shadows = set[str]()
    for statement in statements_in(script.replace("\0", "")):
        match [name for name in names_in(statement) if name not in {"if", "not", "exists"}]:
            case ["create", "table", name, *_]:
                tables.append(name)
            case ["create", "virtual", "table", name, *_]:
                search = parse_search_table(name, statement)
                shadows.update(search.shadows if search else ())
            case _:
                pass
    return [name for name in tables if name in shadows]


def _has_actions(sql: str) -> bool:
    pairs = pairwise(words_in(sql))
    return any(
        event in {"delete", "update"} and word in {"cascade", "set"} for event, word in pairs
    )


class Scripts:
    """Migrations that run in one transaction. Their connection must be closed after its commit."""

    def __init__(
        self,
        guard: Guard,
        first: int,
        scripts: Sequence[str],
        database: Database,
        run_own: Callable[[str], object],
    ) -> None:
        """Call this before the transaction begins. `first` is the version of the first script.

        `run_own` runs a statement of the library that a replay needs too.
        """
        self._guard = guard
        self._database = database
        self._run_own = run_own
        self._scripts = dict(enumerate(scripts, start=first))
        # Without actions, the check at the end is equivalent, and can be far faster. But the first
        # migration has no gate, and the setting affects which rowids a copied table gets.
        needs_keys = first == 1 or any(map(_has_actions, [*guard.schema.tables.values(), *scripts]))
        self.has_keys = needs_keys and not turns_keys_off(scripts[0])
        self._changed = set[str]()
        guard.execute(f"pragma foreign_keys = {int(self.has_keys)}")

    def record(self, *, may_lose_rows: bool, may_leave_orphans: bool) -> None:
        """Run the scripts for a recording, or raise `ScriptError`, after which it rolls back."""
        guard = self._guard
        run_own = self._run_own
        run_own("pragma defer_foreign_keys = on")
        version = 0
        try:
            for version, script in self._scripts.items():  # noqa: B007 - for the error
                _require_complete(script)
                has_children = self.has_keys and not may_lose_rows
                self._run_script(script, ChildRows(guard, run_own) if has_children else None)
                guard.check_written()
            if not may_leave_orphans:
                changed = None if may_lose_rows else self._changed
                guard.inspect(partial(check_parents, changed=changed))
        except (sqlite3.Error, MisuseError, ValueError) as error:
            raise ScriptError(version, error) from error
        # This resets SQLite's count of violations, which a rebuild leaves too high.
        run_own("pragma defer_foreign_keys = off")

    def _run_script(self, script: str, children: ChildRows | None) -> None:
        guard = self._guard
        statements = [it for it in statements_in(script) if not _is_skipped(it)]
        _run_statements(self._database, statements, children)
        guard.inspect(partial(check_search_settings, schema=guard.schema))
        self._changed.update(map(folded, guard.written))
        for statement in statements:
            self._changed.update(_relinked_by(statement))
        _clean_up(guard, self._database, self._run_own)


def _require_complete(script: str) -> None:
    if _OMITTED_STEP.search(script):
        raise MisuseError(
            "`sqlmigrate` has left out a Python step. Run Django's `migrate` in a @migration "
            'instead, or delete the comment "CANNOT BE WRITTEN AS SQL" if nothing needs that step'
        )


def _relinked_by(statement: str) -> list[str]:
    """Return the tables that get other parents or children, although no row is written."""
    match names_in(statement):
        case ["alter", "table", old, "rename", "to", new]:
            return [old, new]
        case ["alter", "table", table, "add", *_] if "references" in words_in(statement):
            return [table]
        case _:
            return []


def _run_statements(
    database: Database, statements: Sequence[str], children: ChildRows | None
) -> None:
    """Run the statements of a script. With `children`, raise `MisuseError` if it loses any."""
    for statement in statements:
        run = partial(database.executescript, statement)
        match names_in(statement):
            case ["drop", "table", *_, table] if children is not None:
                children.drop(table, run)
            case ["alter", "table", old, "rename", "to", new] if children is not None:
                run()
                children.rename(old, new)
            case ["create" | "insert" | "replace" | "with", *_] if children is not None:
                children.record_reads(statement)
                run()
            case _:
                run()
    if children is not None:
        children.check()


def compile_script(guard: Guard, database: Database, script: str) -> None:
    """Run only the statements that change the schema, and let SQLite compile the others."""
    for statement in statements_in(script):
        verb = names_in(statement)[:1]
        if _is_skipped(statement) or not verb:
            continue
        if special_verb(statement) or verb[0] in {"explain", "pragma"}:
            database.execute(statement)
        else:
            database.execute(f"explain {statement}")
    _clean_up(guard, database, guard.execute)


def _clean_up(guard: Guard, database: Database, run_own: Callable[[str], object]) -> None:
    """Leave nothing for the next script, which may or may not get the same connection."""
    for kind, name in guard.execute(_SELECT_TEMPORARY):
        database.execute(f"drop {kind} if exists temp.{quoted(name)}")
    run_own("pragma legacy_alter_table = off")


def _is_skipped(statement: str) -> bool:
    match names_in(statement):
        case ["pragma", name, *_]:
            return name in _SKIPPED_PRAGMAS
        case names:
            return bool(names) and names[0] in _SKIPPED


def failed_for_good(version: int, script: str, cause: BaseException) -> MachineError:
    """Return the error of a migration that no activation has asked for, so none can be refused."""
    remedy = 'Correct its script on all nodes, or replace it with "", and restart them'
    if shadows := _shadows_created_in(script):
        names = ", ".join(shadows)
        remedy = f"Remove the CREATE TABLE of {names}, which FTS5 creates itself. {remedy}"
    return MachineError(
        f"migration {version} failed, and was rolled back: {words(cause)}. {remedy}"
    )

"""Finds the child rows that a migration has lost, or left without a parent.

With foreign keys on, `DROP TABLE` runs the `ON DELETE` actions of the tables that refer to it. A
script that rebuilds a table rarely means that, unless it inserts those rows again.
"""

# ruff: noqa: S608 - all names are quoted

import sqlite3
from collections.abc import Callable, Iterable
from contextlib import closing
from dataclasses import dataclass
from itertools import groupby, pairwise
from typing import Any, Final, NamedTuple

from paxos.errors import MisuseError
from paxos.sqlite._calls.guard import Guard
from paxos.sqlite._language.sql import quoted, unquoted, words_in

_SELECT_KEYS: Final = """
    select lower(t.name), k.id, lower(k."table"), k.on_delete, lower(k."from")
    from sqlite_master t, pragma_foreign_key_list(t.name, 'main') k
    where t.type = 'table' order by 1, 2, k.seq
"""

_SELECT_COLUMNS: Final = "select lower(name), pk from pragma_table_xinfo(?, 'main')"


class _Key(NamedTuple):
    """A foreign key. Its names are in lowercase."""

    child: str
    parent: str
    on_delete: str
    columns: list[str]


@dataclass
class _Children:
    """The rows that had a parent through one key, before a table was dropped."""

    key: _Key
    dropped: str
    names: list[str]
    """The names that their table has had since then, the latest first."""

    columns: list[str]
    """The columns that identify a row and its parent."""

    count: int
    saved_in: str
    """The temporary table with those columns. After the drop, it has only the affected rows."""

    was_copied: bool = False
    """Whether a later statement has read their table while it lacked them."""


class ChildRows:
    """Follows one script that runs with foreign keys on."""

    def __init__(self, guard: Guard, run_everywhere: Callable[[str], object] | None = None) -> None:
        """`run_everywhere` runs a statement that a replay needs too."""
        self._guard = guard
        self._run_everywhere = run_everywhere or self._execute
        self._saved: list[_Children] = []

    def drop(self, table: str, run: Callable[[], object]) -> None:
        """Run the statement that drops this table, and remember the rows that it affects."""
        execute = self._run_everywhere
        keys = _keys_below(table, self._guard.inspect(_keys_in))
        actions = [key for key in keys if key.on_delete not in {"NO ACTION", "RESTRICT"}]
        saved = [self._save(key, table) for key in actions if key.child != table]
        # Without these indexes, SQLite would scan the children once for each parent.
        for number, key in enumerate(keys):
            columns = ", ".join(map(quoted, key.columns))
            execute(f"create index main._paxos_key_{number} on {quoted(key.child)}({columns})")
        run()
        for number in range(len(keys)):
            execute(f"drop index if exists main._paxos_key_{number}")
        for children in saved:
            self._forget_present(children, children.key.child)

    def record_reads(self, statement: str) -> None:
        """Notice a copy of a table that has lost rows, in case the script drops the original."""
        pairs = pairwise(map(unquoted, words_in(statement))) if self._saved else ()
        sources = {name for word, name in pairs if word in {"from", "join"}}
        for children in self._saved:
            table = children.names[0]
            if table in sources and self._columns_of(table):
                children.was_copied |= self._is_incomplete(children, table)

    def rename(self, old: str, new: str) -> None:
        """Record that a table was renamed."""
        for children in self._saved:
            if children.names[0] == old:
                children.names.insert(0, new)

    def check(self) -> None:
        """Raise `MisuseError` if rows are still lost or cleared at the end of the script."""
        for children in self._saved:
            table = next(filter(self._columns_of, children.names), None)
            is_lost = children.was_copied if table is None else self._is_incomplete(children, table)
            if is_lost:
                child = table or children.key.child
                verb = "deletes" if children.key.on_delete == "CASCADE" else "clears the key in"
                raise MisuseError(
                    f"DROP TABLE {children.dropped} {verb} rows of {child}, by ON DELETE "
                    f"{children.key.on_delete}. To keep them, add `PRAGMA foreign_keys = OFF;` as "
                    "the first line of the script. To lose them, delete them before the DROP"
                )
            self._execute(f"drop table temp.{children.saved_in}")

    def _save(self, key: _Key, dropped: str) -> _Children:
        primary = [name for name, is_key in self._columns_of(key.child).items() if is_key]
        columns = [*primary, *key.columns]
        saved_in = f"_paxos_children_{len(self._saved)}"
        select = _select_identities(key.child, columns, key.columns)
        self._execute(f"create temp table {saved_in} as {select}")
        children = _Children(key, dropped, [key.child], columns, self._count(saved_in), saved_in)
        self._saved.append(children)
        return children

    def _forget_present(self, children: _Children, table: str) -> None:
        present = _select_identities(table, children.columns, children.key.columns)
        self._execute(f"delete from {children.saved_in} where identity in ({present})")

    def _is_incomplete(self, children: _Children, table: str) -> bool:
        if not self._count(children.saved_in):
            return False
        if self._columns_of(table).keys() >= set(children.columns):
            self._forget_present(children, table)
            return self._count(children.saved_in) > 0
        # A column was renamed or dropped, so the rows can only be counted.
        keys = [key for key in self._guard.inspect(_keys_in) if key.child == table]
        required = [key.columns for key in keys if key.parent == children.key.parent]
        if required and children.key.on_delete == "SET DEFAULT":
            return True
        return min(self._count(table, columns) for columns in [[], *required]) < children.count

    def _count(self, table: str, required: Iterable[str] = ()) -> int:
        ((count,),) = self._execute(f"select count(*) from {quoted(table)} {_having(required)}")
        return int(count)

    def _columns_of(self, table: str) -> dict[str, int]:
        return dict(self._execute(_SELECT_COLUMNS, table))

    def _execute(self, sql: str, *parameters: object) -> list[Any]:
        return self._guard.inspect(lambda it: it.execute(sql, parameters).fetchall())


def _having(columns: Iterable[str]) -> str:
    return " and ".join(["where 1", *(f"{quoted(name)} not null" for name in columns)])


def _select_identities(table: str, columns: list[str], required: list[str]) -> str:
    """Return a query for a distinct text for each row, which survives a change of the types."""
    text = " || ' ' || ".join(f"hex({quoted(name)})" for name in columns)
    identity = f"{text} || ' ' || row_number() over (partition by {text})"
    return f"select {identity} as identity from main.{quoted(table)} {_having(required)}"


def _keys_in(connection: sqlite3.Connection) -> list[_Key]:
    rows = connection.execute(_SELECT_KEYS).fetchall()
    return [
        _Key(child, parent, on_delete, [row[-1] for row in parts])
        for (child, _, parent, on_delete), parts in groupby(rows, lambda row: row[:-1])
    ]


def _keys_below(table: str, keys: list[_Key]) -> list[_Key]:
    """Return the keys that refer to a table, or to one to which its deletions cascade."""
    parents = [table]
    for parent in parents:  # it grows meanwhile
        children = {key.child for key in keys if (key.parent, key.on_delete) == (parent, "CASCADE")}
        parents += sorted(children.difference(parents))
    return [key for key in keys if key.parent in parents]


def check_parents(
    connection: sqlite3.Connection, changed: set[str] | None = None, *, is_strict: bool = False
) -> None:
    """Raise `MisuseError` if a row has no parent. Read only what these tables can affect.

    With `is_strict`, also raise it for a key that cannot be checked.
    """
    keys = _keys_in(connection)
    if changed is not None:
        keys = [key for key in keys if key.child in changed or key.parent in changed]
    for child in sorted({key.child for key in keys}):
        check = f"pragma main.foreign_key_check({quoted(child)})"
        try:
            with closing(connection.execute(check)) as rows:
                orphans = rows.fetchmany(1)
        except sqlite3.OperationalError as error:
            if error.sqlite_errorcode != sqlite3.SQLITE_ERROR:
                raise
            if is_strict:
                raise MisuseError(
                    f"{error}: give the parent a primary key or a unique index on those columns"
                ) from error
            continue  # the parent lacks its unique index, which SQLite reports at the next write
        for _, _, parent, _ in orphans:
            raise MisuseError(
                f"FOREIGN KEY constraint failed: a row of {child} has no parent in {parent}"
            )

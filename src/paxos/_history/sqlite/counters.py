"""Keeps a table with AUTOINCREMENT that runs out of IDs from undoing earlier calls.

SQLite then rolls back the whole transaction, unless the statement has a journal of its own. So such
tables get temporary triggers. Their `RAISE` never runs, but gives each insert that journal. They
also report a large ID, of which the failed statement would leave no trace.
"""

from collections.abc import Iterator
from typing import Final

from paxos.sqlite._calls.rowids import MAX_ROWID, Rowids
from paxos.sqlite._disk.rows import rowid_of
from paxos.sqlite._language.sql import ROWID_NAMES, quoted

REPORT_LARGE_ID: Final = "_paxos_large_id"
"""The function that the triggers call. It returns NULL."""

_LARGE: Final = MAX_ROWID - (1 << 32)
"""No statement can use up the IDs after a smaller one."""

_SELECT_TRIGGERS: Final = """
    select name, tbl_name from sqlite_temp_master where type = 'trigger' and name glob '_paxos *'
"""


class Counters(Rowids):
    """Also watches the tables with AUTOINCREMENT."""

    def may_be_exhausted(self, tables: set[str]) -> bool:
        """Whether one of these tables is close to its last ID."""
        select = "select name from main.sqlite_sequence where cast(seq as integer) >= ?"
        counters = self._connection.execute(select, [_LARGE]).fetchall()
        if any(name in tables for (name,) in counters):
            return True
        return any(self._largest(table) >= _LARGE for table in tables & self._counted())

    def update_triggers(self) -> None:
        """Give each table with AUTOINCREMENT its triggers."""
        execute = self._connection.execute
        missing = self._counted()
        for name, table in execute(_SELECT_TRIGGERS).fetchall():
            if name in {f"_paxos insert {table}", f"_paxos update {table}"}:
                missing.discard(table)
            else:  # its table was renamed
                execute(f"drop trigger temp.{quoted(name)}")
        for table in sorted(missing):
            for statement in self._triggers_of(table):
                execute(statement)

    def _triggers_of(self, table: str) -> Iterator[str]:
        rowid = rowid_of(self._connection, table)
        if not rowid:
            return
        columns = ", ".join([*map(quoted, self._keys(table)), *ROWID_NAMES])
        events = {"insert": "before insert", "update": f"after update of {columns}"}
        for verb, event in events.items():
            name = quoted(f"_paxos {verb} {table}")
            yield (
                f"create temp trigger {name} {event} on main.{quoted(table)} "
                f"when new.{rowid} >= {_LARGE} "
                f"begin select raise(abort, '') where {REPORT_LARGE_ID}(); end"
            )

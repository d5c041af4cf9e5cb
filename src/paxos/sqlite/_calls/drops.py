"""Refuses the `DROP TABLE` of a command if foreign keys would carry it to other tables."""

import sqlite3
from itertools import groupby
from typing import Final

from paxos.sqlite._language.sql import names_in, quoted, tokens_in, unquoted

_SELECT_KEYS: Final = """
    select child.name, key.id, key."from"
    from sqlite_master child, pragma_foreign_key_list(child.name, 'main') key
    where child.type = 'table' and key.on_delete not in ('NO ACTION', 'RESTRICT')
        and key."table" = ?1 collate nocase and child.name != ?1 collate nocase
    order by 1, 2
"""


def why_refuse_drop(sql: str, connection: sqlite3.Connection) -> str:
    """Return why a statement is refused, or ""."""
    if names_in(sql)[:2] != ["drop", "table"]:
        return ""
    *_, name = (token for token in tokens_in(sql) if token not in {"", ";"})
    table = unquoted(name)
    keys = connection.execute(_SELECT_KEYS, [table]).fetchall()
    for (child, _), columns in groupby(keys, lambda row: row[:2]):
        has_parent = " and ".join(f"{quoted(column)} not null" for _, _, column in columns)
        select = f"select 1 from {quoted(child)} where {has_parent} limit 1"  # noqa: S608 - all are quoted
        if connection.execute(select).fetchall():
            return (
                f"DROP TABLE {table} is refused in a command, because ON DELETE would delete or "
                f"change rows of {child}. To rebuild the table, use a @migration. To lose those "
                "rows, delete them first"
            )
    return ""

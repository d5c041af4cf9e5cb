"""Reads all of a database, to compare it with another."""

# ruff: noqa: S608 - the tests build their own SQL

import sqlite3
from contextlib import closing

_PARTS = "select type, name, sql from sqlite_master where tbl_name not glob '_paxos*' order by name"


def contents(db, without=()):
    """Return each definition, and all rows with their rowids, except for some `table.column`."""
    found = {"rows of sqlite_sequence": []}
    for kind, name, sql in db.execute(_PARTS).fetchall():
        found[f"{kind} {name}"] = sql
        if kind == "table":
            columns = [it for _, it, *_ in db.execute(f'pragma table_xinfo("{name}")')]
            names = [f'"{it}"' for it in columns if f"{name}.{it}" not in without]
            if name != "sqlite_sequence" and "without rowid" not in sql.lower():
                names.insert(0, "rowid")
            select = f'select {", ".join(names)} from "{name}" order by 1'
            found[f"rows of {name}"] = db.execute(select).fetchall()
    found.pop("table sqlite_sequence", None)  # a node always has it
    return found


def contents_in(path, without=()):
    with closing(sqlite3.connect(path)) as db:
        return contents(db, without)


def contents_on(cluster, node, machine, without=()):
    with closing(cluster.program(node).read_local(machine, machine.open_reader)) as reader:
        return contents(reader, without)

"""Applies the converters of `sqlite3.register_converter`, as `detect_types` does.

That option is fixed when a connection opens, and `self.db` shares the real one. Python has no other
access to the declared types of a result, so they come from a view in an empty database.
"""

import re
import sqlite3
from collections.abc import Sequence
from contextlib import closing, suppress
from functools import lru_cache
from typing import Any, Final, TypeAlias

from paxos.sqlite._calls.call import RowFactory
from paxos.sqlite._language.schema import Schema
from paxos.sqlite._language.sql import CACHED_STATEMENTS, all_names_in, find_tokens, folded

_Description: TypeAlias = tuple[tuple[Any, ...], ...]

_TYPE_IN_NAME: Final = re.compile(r" ?\[([^\]]*)\].*", re.DOTALL)

_MISSING: Final = re.compile(
    r"no such function: (?P<function>.+)|no such collation sequence: (?P<collation>.+)"
)

_PARAMETER: Final = re.compile(r"[?:@$]\w*")


def converting(
    factory: RowFactory, sql: str, cursor: sqlite3.Cursor, schema: Schema, detect_types: int
) -> RowFactory:
    """Return a row factory that converts the values of a result, and then calls `factory`."""
    types = _types_of(sql, cursor.description, schema, detect_types)
    registered = sqlite3.converters
    converters = {position: registered[name] for position, name in types if name in registered}
    if not converters:
        return factory

    def convert(source: sqlite3.Cursor, row: Sequence[object]) -> object:
        values = list(row)
        for position, converter in converters.items():
            value = values[position]
            if value is not None:
                stored = value if isinstance(value, bytes) else str(value).encode()
                values[position] = converter(stored) if stored else None
        return tuple(values) if factory is None else factory(source, tuple(values))

    return convert


@lru_cache(maxsize=CACHED_STATEMENTS)
def without_types(description: _Description) -> _Description:
    """Remove the types from column names such as "day [date]"."""
    return tuple((_TYPE_IN_NAME.sub("", name), *rest) for name, *rest in description)


@lru_cache(maxsize=CACHED_STATEMENTS)
def _types_of(
    sql: str, description: _Description, schema: Schema, detect_types: int
) -> list[tuple[int, str]]:
    """Return positions of columns with the names of their types. A later one takes precedence."""
    types: list[tuple[int, str]] = []
    if detect_types & sqlite3.PARSE_DECLTYPES:
        for position, declared in enumerate(_declared_types(sql, schema)):
            types.append((position, re.split(r"[ (]", declared)[0].upper()))
    if detect_types & sqlite3.PARSE_COLNAMES:
        for position, (name, *_) in enumerate(description):
            if found := _TYPE_IN_NAME.search(name):
                types.append((position, found[1].upper()))
    return types


def _declared_types(sql: str, schema: Schema) -> tuple[str, ...]:
    select = _as_select(sql)
    definitions = _definitions_for(all_names_in(select), schema)
    return _types_in_view(select, definitions) if definitions else ()


def _as_select(sql: str) -> str:
    """Return a `SELECT` without parameters that has the same columns as a statement."""
    tokens: list[str] = []
    end = -1
    for token in find_tokens(sql):
        if token.start() == end and tokens:
            is_name = _PARAMETER.fullmatch(tokens[-1] + token[0])
            tokens += [tokens.pop() + token[0]] if is_name else [token[0]]
        else:
            tokens += [" ", token[0]]
        end = token.end()
    tokens = ["null" if _PARAMETER.fullmatch(token) else token for token in tokens]
    words = [folded(token) for token in tokens]
    if "returning" not in words:
        return "".join(tokens)
    columns = "".join(tokens[words.index("returning") + 1 :]).rstrip("; ")
    return f"select {columns} from {_written_table(tokens)}"  # noqa: S608 - it never runs


def _written_table(tokens: list[str]) -> str:
    """Return the table of an `INSERT`, `UPDATE` or `DELETE`, as it is written."""
    words = [token for token in tokens if token != " "]  # noqa: S105 - not a password
    for position, word in enumerate(words):
        match folded(word):
            case "into":
                return words[position + 1]
            case "delete":
                return words[position + 2]
            case "update":
                return words[position + (3 if folded(words[position + 1]) == "or" else 1)]
            case _:
                pass
    return ""


def _definitions_for(names: frozenset[str], schema: Schema) -> tuple[str, ...]:
    """Return the tables and views with these names, and those that the views read."""
    found = [
        (kind, sql)
        for kind, name, _, sql in schema.definitions
        if kind in {"table", "view"} and folded(name) in names
    ]
    reached = names.union(*(all_names_in(sql) for kind, sql in found if kind == "view"))
    if reached != names:
        return _definitions_for(reached, schema)
    return tuple(sql for _, sql in found)


@lru_cache(maxsize=CACHED_STATEMENTS)
def _types_in_view(select: str, definitions: tuple[str, ...]) -> tuple[str, ...]:
    with closing(sqlite3.Connection(":memory:")) as empty:
        for definition in definitions:
            with suppress(sqlite3.Error):  # FTS5 has created its shadow tables already
                empty.execute(definition)
        try:
            empty.execute(f"create temp view _paxos_result as {select}")
            columns = _columns_of_view(empty)
        except sqlite3.Error:  # such as a pragma, whose columns have no declared types
            return ()
    return tuple(declared for _, _, declared, *_ in columns)


def _columns_of_view(empty: sqlite3.Connection) -> list[Any]:
    """Describe the view. The application's functions get stand-ins, which are never called."""
    stand_ins = set[str]()
    while True:
        try:
            return empty.execute("pragma table_info(_paxos_result)").fetchall()
        except sqlite3.OperationalError as error:
            missing = _MISSING.match(str(error))
            if missing is None or missing[0] in stand_ins:
                raise
        stand_ins.add(missing[0])
        if missing["function"]:
            empty.create_function(missing["function"], -1, lambda *_: None)
        else:
            empty.create_collation(missing["collation"], lambda _first, _second: 0)

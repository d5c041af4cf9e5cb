"""Finds the defaults and triggers that would make later commands fail."""

from collections.abc import Iterator
from functools import lru_cache

from paxos.sqlite._language.clock import reads_clock, why_ambiguous
from paxos.sqlite._language.rules import CHECKED_FUNCTIONS, CLOCKS, why_refuse_function
from paxos.sqlite._language.schema import Schema
from paxos.sqlite._language.search import SEARCH_FUNCTIONS
from paxos.sqlite._language.sql import calls_in, folded, unquoted, words_in


def warnings_about(before: Schema, after: Schema) -> list[str]:
    """Return a warning for each refused call that a migration has added."""
    return sorted(set(_warnings(after)) - set(_warnings(before)))


def _warnings(schema: Schema) -> Iterator[str]:
    for kind, name, _, sql in schema.definitions:
        if kind != "trigger" and not (kind == "table" and name in schema.tables):
            continue
        for function, arguments in _checked_calls(sql):
            if function in SEARCH_FUNCTIONS and schema.searches:
                continue
            reason = why_refuse_function(function)
            indexed = schema.indexed_calls.get(function, set())
            if reads_clock(function, arguments) and _writes_any(kind, name, sql, indexed):
                reason = why_ambiguous(function)
            if reason:
                yield f"the {kind} {name} can make commands fail: {reason}"


def _writes_any(kind: str, name: str, sql: str, tables: set[str]) -> bool:
    if kind == "table":
        return name in tables
    return not set(map(folded, tables)).isdisjoint(map(unquoted, words_in(sql)))


@lru_cache(maxsize=4096)
def _checked_calls(sql: str) -> list[tuple[str, list[object]]]:
    """Return each call of a checked function. An argument that is not literal text is None."""
    calls: list[tuple[str, list[object]]] = [(it, []) for it in words_in(sql) if it in CLOCKS]
    for call in calls_in(sql):
        if call.name in CHECKED_FUNCTIONS:
            tokens = [token[0] for token in call.arguments if token[0] != ","]
            calls.append((call.name, [unquoted(it) if it[0] == "'" else None for it in tokens]))
    return calls

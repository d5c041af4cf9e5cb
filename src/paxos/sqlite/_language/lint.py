"""Finds the defaults and triggers that would make later commands fail."""

from collections.abc import Iterator
from functools import lru_cache

from paxos.sqlite._language.clock import at_time, reads_clock, why_ambiguous
from paxos.sqlite._language.rules import CHECKED_FUNCTIONS, CLOCKS, why_refuse_call
from paxos.sqlite._language.schema import Schema
from paxos.sqlite._language.search import SEARCH_FUNCTIONS
from paxos.sqlite._language.sql import calls_in, folded, unquoted, words_in
from paxos.state_machine._declarations.effects import EPOCH


def warnings_about(before: Schema, after: Schema, *, has_clock: bool, runs_once: bool) -> list[str]:
    """Return a warning for each refused call that a migration has added."""
    known = set(_warnings(before, has_clock=has_clock, runs_once=runs_once))
    return sorted(set(_warnings(after, has_clock=has_clock, runs_once=runs_once)) - known)


def _warnings(schema: Schema, *, has_clock: bool, runs_once: bool) -> Iterator[str]:
    for kind, name, _, sql in schema.definitions:
        if kind != "trigger" and not (kind == "table" and name in schema.tables):
            continue
        for function, arguments in _checked_calls(sql):
            if function in SEARCH_FUNCTIONS and schema.searches:
                continue
            if not has_clock or not reads_clock(function, arguments):
                reason = why_refuse_call(function, arguments, is_replicated=not runs_once)
            elif _writes_any(kind, name, sql, schema.indexed_calls.get(function, set())):
                reason = why_ambiguous(function)
            else:
                reason = why_refuse_call(
                    *at_time(function, arguments, EPOCH), is_replicated=not runs_once
                )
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

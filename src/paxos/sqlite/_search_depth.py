"""Keeps a search that is nested too deeply away from FTS5. No I/O.

Later releases of SQLite refuse an expression that is more than 256 levels deep. Earlier ones run
it, or overflow the stack. No limit of a connection applies to a search but not to a document, and
FTS5 has no hook. So a statement passes each of its searches through the function `CHECK_SEARCH`.

The reasons are part of a command's result, so never reword one.
"""

import re
from collections.abc import Iterator
from functools import lru_cache
from itertools import accumulate
from typing import Final, NamedTuple

from paxos.errors import MisuseError
from paxos.sqlite._sql import (
    CACHED_STATEMENTS,
    all_names_in,
    find_tokens,
    folded,
    names_in,
    unquoted,
)

CHECK_SEARCH: Final = "_paxos_search"
"""A function that returns its argument, unless `why_refuse_search` objects."""

MAX_DEPTH: Final = 250
"""This leaves room for the few levels that `why_refuse_search` does not count."""

_TOO_DEEP: Final = (
    "the search is refused, because it has too many NOT operators or nested parentheses: write "
    "a NOT (b OR c) instead of a NOT b NOT c"
)

_USE_MATCH: Final = "a search with IN, or with the FTS5 table after =, is refused: use MATCH"

_SEARCH_TOKEN: Final = re.compile(rb'"[^"]*"|[()]|[\w\x1a\x80-\xff]+')

_CLOSERS: Final = {"(": ")", "case": "end"}

_CLAUSES: Final = frozenset(
    {";", "from", "group", "limit", "order", "returning", "select", "set", "values", "where"}
)

_BEFORE_UPDATED: Final = frozenset({"abort", "fail", "ignore", "replace", "rollback", "update"})

_BEFORE_TERM: Final = frozenset({"(", "and", "having", "on", "or", "where"})

_BEFORE_EXPRESSION: Final = frozenset({"all", "case", "distinct", "not", "select", "with"})

_AFTER_OPERAND: Final = _CLAUSES.union(
    {"!", ")", ",", "=", "and", "between", "glob", "in", "is", "isnull", "like", "match", "not"},
    {"notnull", "or", "regexp", "else", "end", "then", "when", "as", "do", "on"},
    {"cross", "full", "inner", "join", "left", "natural", "right"},
    {"except", "having", "intersect", "union", "window"},
)

_OPERATORS: Final = frozenset("%&*+-/<>|~")


class _Span(NamedTuple):
    """The offsets of a search in a statement."""

    start: int
    end: int


def why_refuse_search(search: object) -> str:
    """Return why FTS5 must not see this value, or ""."""
    if isinstance(search, str):
        search = search.encode(errors="replace")
    if not isinstance(search, bytes):
        return ""
    tokens = _SEARCH_TOKEN.findall(search)
    steps = (1 if token == b"(" else -1 for token in tokens if token in {b"(", b")"})
    nesting = max(accumulate(steps, initial=0))
    # Each NOT can add a level. A chain of AND or OR is flat, so parentheses can add two.
    depth = tokens.count(b"NOT") + 2 * nesting
    return _TOO_DEEP if depth > MAX_DEPTH else ""


@lru_cache(maxsize=CACHED_STATEMENTS)
def with_checked_searches(sql: str, tables: frozenset[str]) -> str:
    """Put `CHECK_SEARCH` around each search of these FTS5 tables, or raise `MisuseError`."""
    if names_in(sql)[:2] in (["create", "trigger"], ["create", "view"]):
        return sql  # see `why_refuse_stored_search`
    additions: list[tuple[int, str]] = []
    for span in _searches_in(sql, tables):
        additions += [(span.start, f" {CHECK_SEARCH}("), (span.end, ")")]
    for offset, text in sorted(additions, reverse=True):
        sql = sql[:offset] + text + sql[offset:]
    return sql


def why_refuse_stored_search(name: str, sql: str, tables: frozenset[str]) -> str:
    """Return why a view or trigger is refused, or "". Other programs lack `CHECK_SEARCH`."""
    try:
        searches = [sql[span.start : span.end] for span in _searches_in(sql, tables)]
    except MisuseError as error:
        return str(error)
    for search in searches:
        if not search.startswith("'") or len(find_tokens(search)) > 1:
            return f"{name} is refused, because its search is not a literal: search in a statement"
        if reason := why_refuse_search(unquoted(search)):
            return reason
    return ""


def _searches_in(sql: str, tables: frozenset[str]) -> Iterator[_Span]:
    if all_names_in(sql).isdisjoint({"match", *tables}):
        return
    tokens = find_tokens(sql)
    statement = _Statement([folded(token[0]) for token in tokens], tables)
    for first in statement.search_starts():
        after = statement.end_of_operand(first)
        if after > first:
            yield _Span(tokens[first].start(), tokens[after - 1].end())


class _Statement:
    """Finds the searches among the `folded` tokens of a statement."""

    def __init__(self, words: list[str], tables: frozenset[str]) -> None:
        self._words = words
        self._sources = [it for it in self._source_positions() if self._name(it) in tables]
        self._tables = {self._name(position) for position in self._sources}
        """Each also has a hidden column of its own name, which takes a search."""

        aliases = (it + 2 if self._word(it + 1) == "as" else it + 1 for it in self._sources)
        self._qualifiers = self._tables.union(map(self._name, aliases))

    def _word(self, position: int) -> str:
        """Return a token. One such as the limit in `:limit` is quoted, because it is no keyword."""
        if not 0 <= position < len(self._words):
            return ";"
        word = self._words[position]
        is_name = position > 0 and self._words[position - 1] in {".", ":", "@"} and word.isalpha()
        return f'"{word}"' if is_name else word

    def _name(self, position: int) -> str:
        return unquoted(self._word(position))

    def _before(self, position: int) -> str:
        """Return the word before a name and its qualifiers."""
        while self._word(position - 1) == ".":
            position -= 2
        return self._word(position - 1)

    def _source_positions(self) -> Iterator[int]:
        """Yield the position of each word that may name a table which is read."""
        clauses = [""]
        for position in range(len(self._words)):
            word = self._word(position)
            before = self._before(position)
            is_source = clauses[-1] == "from" and before in {"(", ",", "from", "join"}
            if word == "(":
                clauses.append("from" if is_source else "")
            elif word == ")":
                clauses = clauses[:-1] or [""]
            elif word in _CLAUSES:
                clauses[-1] = word
            elif is_source or before in _BEFORE_UPDATED:
                yield position

    def search_starts(self) -> Iterator[int]:
        """Yield the position of the first word of each search."""
        yield from (position + 2 for position in self._sources if self._word(position + 1) == "(")
        for position in range(len(self._words)):
            before = self._before(position)
            if before == "=" and self._is_hidden_column(position):
                raise MisuseError(_USE_MATCH)
            if before in _BEFORE_TERM and self._word(position) not in _BEFORE_EXPRESSION:
                yield from self._search_start_in_term(position)

    def _search_start_in_term(self, column: int) -> Iterator[int]:
        if self._name(column) == "match" and self._word(column + 1) == "(":
            yield column + 2  # the function behind the operator
        position = column + 1
        while self._word(position) == ")":
            position += 1
        operator = self._word(position)
        if operator == "match" and self._name(column) not in {"(", "rank"}:
            yield position + 1
        elif operator == "=" and self._is_hidden_column(column):
            yield position + 2 if self._word(position + 1) == "=" else position + 1
        elif operator == "in" and self._is_hidden_column(column):
            raise MisuseError(_USE_MATCH)

    def _is_hidden_column(self, position: int) -> bool:
        if self._name(position) not in self._tables or self._word(position + 1) in {"(", "."}:
            return False
        if self._word(position - 1) == ".":
            return self._name(position - 2) in self._qualifiers
        return self._word(position - 1) not in {":", "@"} and self._word(position)[0] != "'"

    def end_of_operand(self, first: int) -> int:
        """Return the position after the right operand of MATCH or =, or after an argument."""
        closers: list[str] = []
        for position in range(first, len(self._words)):
            word = self._word(position)
            needs_value = position == first or self._word(position - 1) in _OPERATORS
            if word in _CLOSERS:
                closers.append(_CLOSERS[word])
            elif needs_value and word.isalpha():
                continue  # a column may have a name such as "end"
            elif closers[-1:] == [word]:
                closers.pop()
            elif not closers and word in _AFTER_OPERAND:
                return position
        return len(self._words)

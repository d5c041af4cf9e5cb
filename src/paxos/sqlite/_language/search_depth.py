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
from paxos.sqlite._language.sql import (
    CACHED_STATEMENTS,
    SCHEMA_VERBS,
    all_names_in,
    find_tokens,
    folded,
    names_in,
    special_verb,
    unquoted,
    words_in,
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

_SCOPE_STARTS: Final = frozenset({";", "select", "update"})

_BEFORE_TABLE: Final = frozenset({"abort", "fail", "ignore", "in", "replace", "rollback", "update"})
"""Outside of FROM."""

_BEFORE_TERM: Final = frozenset({"(", "and", "having", "on", "or", "where"})

_OPERATORS: Final = frozenset("%&*+-/<>|~")

_NOT_COLUMNS: Final = _OPERATORS.union(
    {"(", "all", "case", "distinct", "not", "select", "with"}, _BEFORE_TABLE
)
"""After these words, "match" is a name."""

_AFTER_OPERAND: Final = _CLAUSES.union(
    {"!", ")", ",", "=", "and", "between", "glob", "in", "is", "isnull", "like", "match", "not"},
    {"notnull", "or", "regexp", "else", "end", "then", "when", "as", "do", "on"},
    {"cross", "full", "inner", "join", "left", "natural", "right"},
    {"except", "having", "intersect", "union", "window"},
)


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
    if _is_stored(sql):
        return sql  # see `why_refuse_stored_search`
    additions: list[tuple[int, str]] = []
    for span in _searches_in(sql, tables):
        additions += [(span.start, f" {CHECK_SEARCH}("), (span.end, ")")]
    for offset, text in sorted(additions, reverse=True):
        sql = sql[:offset] + text + sql[offset:]
    return sql


def _is_stored(sql: str) -> bool:
    """Whether the text of a statement may become part of the schema."""
    if special_verb(sql) not in SCHEMA_VERBS:
        return False
    is_table_from_select = names_in(sql)[1:2] == ["table"] and "select" in words_in(sql)
    return not is_table_from_select


def why_refuse_stored_search(name: str, sql: str, tables: frozenset[str]) -> str:
    """Return why a view or trigger is refused, or "". Other programs lack `CHECK_SEARCH`."""
    try:
        span = next(_searches_in(sql, tables), None)
    except MisuseError as error:
        return str(error)
    if span is None:
        return ""
    if _is_literal(sql[span.start : span.end]):
        return _TOO_DEEP
    return (
        f"{name} is refused, because its search is not a literal: find the rows by rowid, or "
        "search in a command or query"
    )


def _is_literal(expression: str) -> bool:
    return expression.startswith("'") and len(find_tokens(expression)) == 1


def _searches_in(sql: str, tables: frozenset[str]) -> Iterator[_Span]:
    """Yield each search, except for the literals that are safe."""
    if all_names_in(sql).isdisjoint({"match", *tables}):
        return
    tokens = find_tokens(sql)
    statement = _Statement([folded(token[0]) for token in tokens], tables)
    for first in statement.search_starts():
        after = statement.end_of_operand(first)
        if after == first:
            continue  # SQLite reports it
        span = _Span(tokens[first].start(), tokens[after - 1].end())
        search = sql[span.start : span.end]
        if not _is_literal(search) or why_refuse_search(unquoted(search)):
            yield span


class _Statement:
    """Finds the searches among the `folded` tokens of a statement."""

    def __init__(self, words: list[str], tables: frozenset[str]) -> None:
        self._words = words
        self._scopes = list(self._scope_of_each_word())
        self._sources = [it for it in self._source_positions() if self._name(it) in tables]
        """The positions of the FTS5 tables."""

    def _word(self, position: int) -> str:
        """Return a token. One such as the limit in `:limit` is quoted, because it is no keyword."""
        if not 0 <= position < len(self._words):
            return ";"
        word = self._words[position]
        is_name = position > 0 and self._words[position - 1] in {".", ":", "@"} and word.isalpha()
        return f'"{word}"' if is_name else word

    def _name(self, position: int) -> str:
        return unquoted(self._word(position))

    def _start_of_name(self, position: int) -> int:
        """Return the position of a name's first qualifier, or else its own."""
        while self._word(position - 1) == ".":
            position -= 2
        return position

    def _before(self, position: int) -> str:
        """Return the word before a name and its qualifiers."""
        return self._word(self._start_of_name(position) - 1)

    def _scope_of_each_word(self) -> Iterator[int]:
        """Yield the position at which the innermost SELECT or other statement starts."""
        scopes = [0]
        for position in range(len(self._words)):
            word = self._word(position)
            if word == "(":
                scopes.append(scopes[-1])
            elif word == ")":
                scopes = scopes[:-1] or [0]
            elif word in _SCOPE_STARTS:
                scopes[-1] = position
            yield scopes[-1]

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
            elif is_source or before in _BEFORE_TABLE:
                yield position

    def search_starts(self) -> Iterator[int]:
        """Yield the position of the first word of each search."""
        yield from (position + 2 for position in self._sources if self._word(position + 1) == "(")
        for position in range(len(self._words)):
            before = self._before(position)
            if before == "=" and self._is_hidden_column(position):
                raise MisuseError(_USE_MATCH)
            if before in _BEFORE_TERM and self._word(position) not in _NOT_COLUMNS:
                yield from self._search_start_in_term(position)

    def _search_start_in_term(self, column: int) -> Iterator[int]:
        if self._name(column) == "match" and self._word(column + 1) == "(":
            yield column + 2  # the function behind the operator
        start = self._start_of_name(column)
        position = column + 1
        while self._word(start - 1) == "(" and self._word(position) == ")":
            start -= 1
            position += 1
        if self._word(start - 1) not in _BEFORE_TERM:
            return  # an argument, as in bm25(notes)
        operator = self._word(position)
        if operator == "match" and self._name(column) != "rank":
            yield position + 1
        elif operator == "=" and self._is_hidden_column(column):
            yield position + 2 if self._word(position + 1) == "=" else position + 1
        elif operator == "in" and self._is_hidden_column(column):
            raise MisuseError(_USE_MATCH)

    def _is_hidden_column(self, position: int) -> bool:
        """Whether this is the column that has its FTS5 table's name, and takes a search."""
        if self._word(position + 1) in {"(", "."} or self._word(position).startswith("'"):
            return False
        return any(self._is_column_of(source, position) for source in self._sources)

    def _is_column_of(self, source: int, column: int) -> bool:
        table = self._name(source)
        if self._name(column) != table or self._scopes[column] != self._scopes[source]:
            return False
        if self._word(column - 1) != ".":
            return True
        alias = source + 2 if self._word(source + 1) == "as" else source + 1
        return self._name(column - 2) in {table, self._name(alias)}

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

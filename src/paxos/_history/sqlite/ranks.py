"""Keeps FTS5 from sorting by rank in an old call, which could not survive a stale index."""

import re
from collections.abc import Iterator
from functools import cached_property, lru_cache
from itertools import pairwise
from typing import Final, override

from paxos.sqlite._language.schema import Schema
from paxos.sqlite._language.sql import (
    CACHED_STATEMENTS,
    all_names_in,
    find_tokens,
    folded,
    list_at,
    tokens_in,
    unquoted,
)

SORTED_BY_INDEX: Final = (
    "If all nodes stop at this command, the files are intact, but a full-text index does not match "
    "its content. Write +rank for rank in the command, start the nodes once with "
    "accept_changed_replay = true under [divergence], and 'rebuild' the index"
)

_RANK_ALONE: Final = (
    "rank is refused as the only column of DISTINCT, UNION, EXCEPT or INTERSECT, or with a RANGE "
    "of values: write +rank"
)

_BEFORE_BY: Final = frozenset({"group", "order", "partition"})

_AFTER_TERMS: Final = frozenset(
    {";", "except", "groups", "having", "intersect", "limit", "on", "order", "range"}
    | {"returning", "rows", "union", "window"}
)

_COLUMN: Final = re.compile(r"(\( )*(w \. )*w( \)| collate w)*( asc| desc)?( nulls w)?")
"""The `_shape` of a term that may be the rank: a name or a position. FTS5 sorts by no other."""

_IN_SHAPE: Final = frozenset({"asc", "collate", "desc", "nulls"})


class ClassicSchema(Schema):
    """Also knows where a rank can be read."""

    def may_read_rank(self, statement: str) -> bool:
        """Whether a statement may read the rank of an FTS5 table, also through a view."""
        if not self.searches:
            return False
        names = self._names_reached_by(statement)
        return "rank" in names and not names.isdisjoint(self.searches)

    def names_of_rank(self, statement: str) -> frozenset[str]:
        """Return the names under which a statement may read that rank."""
        return names_of_rank(statement) | self._ranks_in_views

    @cached_property
    def _ranks_in_views(self) -> frozenset[str]:
        return frozenset[str]().union(*map(names_of_rank, self._views.values()))

    @override
    def _why_refuse_stored(self, name: str, sql: str) -> str:
        return self._why_refuse_sort(name, sql) or super()._why_refuse_stored(name, sql)

    def _why_refuse_sort(self, name: str, sql: str) -> str:
        """The guard has not rewritten a definition that is older than its FTS5 table."""
        names = all_names_in(sql)
        if "rank" not in names or names.isdisjoint(self.searches):
            return ""
        ranks = names_of_rank(sql)
        if sorted_outside_of_index(sql, ranks) != sql:
            return f"{name} is refused, because it may sort by rank: create it after the FTS5 table"
        return why_refuse_sort(sql, ranks)


@lru_cache(maxsize=CACHED_STATEMENTS)
def names_of_rank(sql: str) -> frozenset[str]:
    """Return "rank", and each word that may be an alias of it."""
    words = [
        folded(unquoted(token)) for token in tokens_in(sql) if folded(token) not in {")", "as"}
    ]
    return frozenset({"rank", *(after for word, after in pairwise(words) if word == "rank")})


@lru_cache(maxsize=CACHED_STATEMENTS)
def sorted_outside_of_index(sql: str, ranks: frozenset[str]) -> str:
    """Make SQLite sort instead of FTS5, given the `names_of_rank`. No row changes.

    If FTS5 sorts by rank, it reports an index that does not match its content as a corrupt file.
    SQLite then refuses to commit the transaction, which has the earlier commands too. FTS5 sorts
    only by a single column. So this repeats a term after BY, and puts a + into `min` and `max`.

    That misses some forms. Never extend this or `why_refuse_sort`, because that would change the
    results of chosen commands.
    """
    found = find_tokens(sql)
    words = [folded(token[0]) for token in found]
    additions: dict[int, str] = {}
    for first, after in _sole_terms(words):
        if not _has_distance(words[after:]):
            end = found[after - 1].end()
            additions[end] = f", {sql[found[first].start() : end]}"
    for position, (name, word) in enumerate(pairwise(words), start=1):
        if word == "(" and name in {"max", "min"}:
            arguments, _ = list_at(words, position)
            if len(arguments) == 1 and _is_rank(arguments[0], ranks):
                skipped = 1 if arguments[0][0] in {"all", "distinct"} else 0
                additions[found[position + 1 + skipped].start()] = "+"
    for offset in sorted(additions, reverse=True):
        sql = sql[:offset] + additions[offset] + sql[offset:]
    return sql


@lru_cache(maxsize=CACHED_STATEMENTS)
def why_refuse_sort(sql: str, ranks: frozenset[str]) -> str:
    """Return why FTS5 may sort by rank even after `sorted_outside_of_index`, or ""."""
    words = [folded(token) for token in tokens_in(sql)]
    spans = _sole_terms(words)
    terms = [words[first:after] for first, after in spans if _has_distance(words[after:])]
    is_compound = _compares_rows(words)
    for position, (word, after) in enumerate(pairwise(words)):
        if word == "select" and (is_compound or after == "distinct"):
            columns, _ = list_at(words, position, ends={"from"})
            if len(columns) == 1:
                terms += columns
    return _RANK_ALONE if any(_is_rank(term, ranks) for term in terms) else ""


def _sole_terms(words: list[str]) -> Iterator[tuple[int, int]]:
    """Yield the start and end of each column that is alone after ORDER, GROUP or PARTITION BY."""
    for position, (before, word) in enumerate(pairwise(words), start=1):
        if word == "by" and before in _BEFORE_BY:
            ends = _AFTER_TERMS.difference(words[position + 1 : position + 2])  # as in BY rows
            (term, *others), _ = list_at(words, position, ends)
            if not others and _COLUMN.fullmatch(_shape(term)):
                yield position + 1, position + 1 + len(term)


def _shape(term: list[str]) -> str:
    """Join these words, with a w for each name or number."""
    return " ".join(word if word in _IN_SHAPE or _is_sign(word) else "w" for word in term)


def _is_sign(word: str) -> bool:
    return len(word) == 1 and not word.isalnum() and word != "_"


def _has_distance(frame: list[str]) -> bool:
    """Whether these words begin a frame such as RANGE 1 PRECEDING, which allows only one term."""
    if frame[:1] != ["range"]:
        return False
    (bounds, *_), _ = list_at(frame, 0)
    return any(
        word in {"following", "preceding"} and before != "unbounded"
        for before, word in pairwise(bounds)
    )


def _compares_rows(words: list[str]) -> bool:
    """Whether a compound SELECT removes duplicates, for which some releases sort each part."""
    compounds = {"except", "intersect", "union"}
    return any(word in compounds and after != "all" for word, after in pairwise(words))


def _is_rank(term: list[str], ranks: frozenset[str]) -> bool:
    names = [word for word in term if word not in {"(", ")", "all", "distinct"}]
    while names[1:2] == ["."]:
        del names[:2]
    return bool(names) and unquoted(names[0]) in ranks and not any(map(_is_sign, names))

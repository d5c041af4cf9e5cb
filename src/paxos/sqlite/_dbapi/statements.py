"""Finds the statements that a connection handles itself, or before which it opens a transaction."""

from enum import Enum, auto
from functools import lru_cache
from typing import Final

from paxos.sqlite._language.sql import CACHED_STATEMENTS, names_in, words_in

_SETTINGS: Final = {
    "busy_timeout": "0",
    "cache_size": "0",
    "foreign_keys": "1",
    "journal_mode": "'wal'",
    "journal_size_limit": "0",
    "legacy_alter_table": "0",
    "mmap_size": "0",
    "read_uncommitted": "0",
    "synchronous": "0",
    "temp_store": "0",
    "wal_autocheckpoint": "0",
}
"""The pragmas that programs set when they connect, and what they read as. The library decides."""

_READS: Final = frozenset({"explain", "pragma", "select", "values"})


class Kind(Enum):
    """What a statement means for the transaction of its connection."""

    READ = auto()
    WRITE = auto()
    BEGIN = auto()
    COMMIT = auto()
    ROLLBACK = auto()
    SAVEPOINT = auto()
    """Also `RELEASE` and `ROLLBACK TO`."""

    SETTING = auto()


@lru_cache(maxsize=CACHED_STATEMENTS)
def kind_of(sql: str) -> Kind:
    """Classify a statement. Anything unknown is a write, which the guard then judges."""
    match names_in(sql):
        case ["begin"] | ["begin", _] | ["begin", _, "transaction"]:
            return Kind.BEGIN
        case ["commit" | "end"] | ["commit" | "end", "transaction"]:
            return Kind.COMMIT
        case ["rollback"] | ["rollback", "transaction"]:
            return Kind.ROLLBACK
        case ["savepoint" | "release" | "rollback", *_]:
            return Kind.SAVEPOINT
        case ["pragma", name, *_] if name in _SETTINGS:
            return Kind.SETTING
        case ["with", *_]:
            is_read = {"delete", "into", "update"}.isdisjoint(words_in(sql))
            return Kind.READ if is_read else Kind.WRITE
        case [verb, *_] if verb not in _READS:
            return Kind.WRITE
        case _:
            return Kind.READ


def in_place_of_setting(sql: str) -> str:
    """Return the statement that answers a `SETTING`, or "" if that assigns a value."""
    _, name, *value = names_in(sql)
    return "" if value else f"select {_SETTINGS[name]} as {name}"

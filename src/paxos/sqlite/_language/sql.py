"""Splits, inspects and rewrites the text of SQL statements, without parsing it."""

import re
import sqlite3
from collections.abc import Container, Iterator
from functools import lru_cache
from itertools import count, islice, pairwise
from string import ascii_lowercase, ascii_uppercase
from typing import Final, NamedTuple

from paxos.errors import MisuseError

ROWID_NAMES: Final = ("rowid", "_rowid_", "oid")

_TOKEN: Final = re.compile(
    r"""
      (?P<comment> --[^\n]* | /\*.*?(?:\*/|\Z) )
    | '[^']*' | "[^"]*" | `[^`]*` | \[[^\]]*\]
    | [\w$\x80-\U0010ffff]+
    | \S
    """,
    re.VERBOSE | re.DOTALL,
)

CACHED_STATEMENTS: Final = 128
"""As many as a connection of `sqlite3` keeps compiled."""

_VERB: Final = re.compile(
    r"(?: [\s;\ufeff] | --[^\n]* | /\*.*?\*/ )*+ (create|alter|drop|savepoint|release|rollback)",
    re.VERBOSE | re.DOTALL | re.IGNORECASE,
)

_BLANK: Final = re.compile(
    r"(?: [\s;\ufeff] | --[^\n]* | /\*.*?(?:\*/|\Z) )*+", re.VERBOSE | re.DOTALL
)

_LEAD: Final = re.compile(
    r"\A(?: [ \t\n\f\r;\ufeff] | --[^\n\0]* | /\*[^\0]*?(?:\*/|\Z) )++", re.VERBOSE
)

_blank_numbers: Final = count()

SCHEMA_VERBS: Final = frozenset({"alter", "create", "drop"})

_ROW_VERBS: Final = frozenset({"delete", "insert", "replace", "update"})

_COUNT: Final = re.compile(r"count\s*\([\s*]*\)", re.IGNORECASE)

_BEFORE_COLUMN: Final = {"add", "column", "drop", "rename", "to"}

_BEFORE_ROLLBACK: Final = {("insert", "or"), ("update", "or"), ("on", "conflict"), ("raise", "(")}

_BEFORE_TABLE: Final = {"exists", "into", "references", "table"}

_NAME: Final = re.compile(
    r"""(?:'[^']*')+ | (?:"[^"]*")+ | (?:`[^`]*`)+ | """ + _TOKEN.pattern, _TOKEN.flags
)
"""Like `_TOKEN`, but a doubled quote does not end a token."""

_LOWERCASE: Final = str.maketrans(ascii_uppercase, ascii_lowercase)

_MAX_NAMES: Final = 12


class FunctionCall(NamedTuple):
    """A word that is followed by parentheses, such as a function."""

    name: str
    enclosing: list[str]
    """The names of the calls around it."""

    arguments: list[re.Match[str]]
    """The tokens between its parentheses, except for those in further parentheses."""


def _tokens(sql: str) -> Iterator[re.Match[str]]:
    return (token for token in _TOKEN.finditer(sql) if token["comment"] is None)


def words_in(sql: str) -> list[str]:
    """Return the tokens in lowercase, without comments. A quoted one keeps its quotes."""
    return [token[0].lower().lstrip("\ufeff") for token in _tokens(sql)]


def find_tokens(sql: str) -> list[re.Match[str]]:
    """Find the tokens, without comments. A quoted one includes its doubled quotes."""
    return [it for it in _NAME.finditer(sql) if it["comment"] is None and it[0] != "\ufeff"]


def tokens_in(sql: str) -> list[str]:
    """Return the tokens as they are written."""
    return [token[0].lstrip("\ufeff") for token in find_tokens(sql)]


@lru_cache(maxsize=CACHED_STATEMENTS)
def all_names_in(sql: str) -> frozenset[str]:
    """Return all tokens, `folded` and without quotes."""
    return frozenset(folded(unquoted(token)) for token in tokens_in(sql))


def list_at(
    tokens: list[str], start: int, ends: Container[str] = ()
) -> tuple[list[list[str]], int]:
    """Split the tokens after `start` at their commas, up to a closing parenthesis or one of `ends`.

    Return the items, and the position after the end.
    """
    items: list[list[str]] = [[]]
    depth = 0
    for position in range(start + 1, len(tokens)):
        token = tokens[position]
        if depth == 0 and (token == ")" or folded(token) in ends):  # noqa: S105 - not a password
            return items, position + 1
        if depth == 0 and token == ",":  # noqa: S105 - not a password
            items.append([])
            continue
        items[-1].append(token)
        if token == "(":  # noqa: S105 - as above
            depth += 1
        elif token == ")":  # noqa: S105 - as above
            depth -= 1
    return items, len(tokens)


def names_in(statement: str) -> list[str]:
    """Return the first few tokens, `folded` and without quotes, `main.` or the semicolon."""
    tokens = (it[0].lstrip("\ufeff") for it in _NAME.finditer(statement) if it["comment"] is None)
    names: list[str] = []
    for token in islice(tokens, _MAX_NAMES):
        if token == "." and names[-1:] == ["main"]:  # noqa: S105 - not a password
            names.pop()
        elif token not in {"", ";"}:
            names.append(folded(unquoted(token)))
    return names


def calls_in(sql: str) -> Iterator[FunctionCall]:
    """Yield the calls in a statement, the inner ones first."""
    unclosed: list[FunctionCall] = []
    previous = ("", "")
    for token in _tokens(sql):
        word = token[0].lower().lstrip("\ufeff")
        if word == ")" and unclosed:
            yield unclosed.pop()
        elif unclosed:
            unclosed[-1].arguments.append(token)
        if word == "(":
            name = "" if previous[0] in _BEFORE_TABLE else unquoted(previous[1])
            unclosed.append(FunctionCall(name, [call.name for call in unclosed], []))
        if word:
            previous = (previous[1], word)


@lru_cache(maxsize=CACHED_STATEMENTS)
def confined(sql: str, *, is_revised: bool, may_defer: bool = False) -> str:
    """Return a statement that cannot affect the earlier commands in the same transaction.

    `ROLLBACK` as a conflict resolution becomes `ABORT`. Unless it `may_defer`, a deferred
    constraint becomes immediate. Before the revised rules, that raises `MisuseError`.
    """
    lowercase = sql.lower()
    if "rollback" not in lowercase and "deferred" not in lowercase:
        return sql
    parts: list[str] = []
    copied_to = 0
    previous = ("", "")
    for token in _tokens(sql):
        word = token[0].lower()
        if is_revised:
            word = word.lstrip("\ufeff")  # SQLite takes it for a space
        if word == "rollback" and previous in _BEFORE_ROLLBACK:
            parts += [sql[copied_to : token.start()], "ABORT"]
            copied_to = token.end()
        if word == "deferred" and previous[1] == "initially" and not may_defer:
            if not is_revised:
                raise MisuseError(
                    "INITIALLY DEFERRED is refused, because many commands share one commit: remove "
                    "it, and write the parent row first"
                )
            parts += [sql[copied_to : token.start()], "IMMEDIATE"]
            copied_to = token.end()
        if word:
            previous = (previous[1], word)
    return "".join([*parts, sql[copied_to:]])


@lru_cache(maxsize=CACHED_STATEMENTS)
def special_verb(sql: str) -> str:
    """Return the first word of a statement that changes the schema or uses a savepoint, or ""."""
    found = _VERB.match(sql)
    return found[1].lower() if found else ""


@lru_cache(maxsize=CACHED_STATEMENTS)
def changes_rows(sql: str) -> bool:
    """Whether this is an INSERT, REPLACE, UPDATE or DELETE."""
    verb = names_in(sql)[:1]
    if verb != ["with"]:
        return not _ROW_VERBS.isdisjoint(verb)
    words = words_in(sql)
    return any(
        word in _ROW_VERBS and before not in {":", "@"} and (word != "replace" or after == "into")
        for before, word, after in zip(words, words[1:], words[2:], strict=False)
    )


@lru_cache(maxsize=CACHED_STATEMENTS)
def inserts_rows(sql: str) -> bool:
    """Whether a statement that `changes_rows` is an INSERT or REPLACE."""
    return "into" in words_in(sql)


@lru_cache(maxsize=CACHED_STATEMENTS)
def is_explanation(sql: str) -> bool:
    """Whether a statement begins with EXPLAIN."""
    return names_in(sql)[:1] == ["explain"]


@lru_cache(maxsize=CACHED_STATEMENTS)
def without_lead(sql: str) -> str:
    """Remove the spaces, comments and semicolons before a statement, which SQLite skips."""
    return _LEAD.sub("", sql)


@lru_cache(maxsize=CACHED_STATEMENTS)
def routines_in(sql: str) -> frozenset[str]:
    """Return the functions that SQL may call, and "collate NAME" for each of its collations."""
    words = ["", "", *map(folded, tokens_in(sql)), ""]
    is_index = "index" in words[3:5]
    found = set[str]()
    for before, word, after in zip(words[1:], words[2:], words[3:], strict=False):
        is_table = before in _BEFORE_TABLE or (is_index and before == "on")
        if before in {"collate", "reindex"}:
            found.add(f"collate {unquoted(word)}")
        elif word == "regexp" or (after == "(" and not is_table):
            found.add(unquoted(word))
    return frozenset(found)


@lru_cache(maxsize=CACHED_STATEMENTS)
def reads_history(sql: str) -> bool:
    """Whether SQL may depend on the connection's previous statement."""
    return not routines_in(sql).isdisjoint({"changes", "last_insert_rowid"})


def alters_rowid_name(sql: str) -> bool:
    """Whether a statement adds, drops or renames a column that has one of the `ROWID_NAMES`."""
    words = words_in(sql)
    return "alter" in words and any(
        previous in _BEFORE_COLUMN and word.strip("'\"`[]") in ROWID_NAMES
        for previous, word in pairwise(words)
    )


def may_count_table(sql: str) -> bool:
    """Whether a statement may run `count(*)` on a whole table."""
    if _COUNT.search(sql) is None:
        return False
    words = words_in(sql)
    return "where" not in words or words.count("select") > 1


def statements_in(script: str) -> Iterator[str]:
    """Yield the statements of a script. A trigger contains semicolons, but is one statement."""
    start = 0
    for token in _tokens(script):
        if token[0] == ";" and sqlite3.complete_statement(script[start : token.end()]):
            yield script[start : token.end()]
            start = token.end()
    if script[start:].strip():
        yield script[start:]


def quoted(name: str) -> str:
    """Return a name as an SQL identifier."""
    escaped = name.replace('"', '""')
    return f'"{escaped}"'


def unquoted(word: str) -> str:
    """Return the name or the text that a token stands for."""
    quote = word[:1]
    if quote in {"'", '"', "`"}:
        return word[1:-1].replace(2 * quote, quote)
    return word[1:-1] if quote == "[" else word


def folded(name: str) -> str:
    """Return a name as SQLite compares it, which ignores the case only of ASCII letters."""
    return name.translate(_LOWERCASE)


def uncached_if_blank(sql: str) -> str:
    """Make SQL without a statement unique, so that `sqlite3` does not take it from its cache.

    It would then raise the connection's last error again, but only on nodes that have it cached.
    """
    if _BLANK.fullmatch(sql):
        return f"/* {next(_blank_numbers)} */{sql}"
    return sql

"""Each warning and error that a node can log states its own remedy, or the runbook explains it.

Quote a part of a new message that never changes, with … for what does. If the message states its
cause and remedy, add the quote to self-explanatory-messages.txt. Otherwise, put it between
backticks into the first column of a row in docs/reference/messages.md, or in
docs/operate/troubleshoot.md if the node exits or does not start.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from functools import cache

from docs.pages import ROOT, SELF_EXPLANATORY, code_in, tables
from paxos.durable import errors as storage
from paxos.durable.errors import StorageError

SPEAKING = (
    "_engine/access/authentication _engine/access/client_gate _engine/calls/requests "
    "_engine/cluster/bootstrap _engine/cluster/identity _engine/cluster/rollback_detection "
    "_engine/peers/cluster_guard _engine/peers/gate _engine/peers/rules _engine/peers/standing "
    "_engine/replication/catch_up _engine/storage/disk_procedures _engine/storage/snapshot_taking "
    "_wire/handshakes _wire/protocol runtime/_bootstrap/first_start "
    "runtime/_bootstrap/from_backup runtime/_config/tls runtime/_data_dir/create "
    "runtime/_decision/server runtime/_driver/alarms runtime/_driver/disk_thread "
    "runtime/_driver/loop runtime/_metrics/health runtime/_net/access_control "
    "runtime/_net/connection runtime/_net/inbound runtime/_net/outbound runtime/_peers/log_peers "
    "runtime/_recovery/recover runtime/_server/log_server runtime/_sockets/listen "
    "state_machine/_classes/collisions state_machine/_once/edits"
)
"""The modules whose errors end in a node's log, or end the node. Others may warn, too."""

ROOMS = (
    "sqlite/_disk/index_origin.py",
    "sqlite/_writing/migrations.py",
    "sqlite/_node/storage.py",
    "runtime/**/*.py",
    "_engine/**/*.py",
    "_wire/*.py",
    "_history/*.py",
    "state_machine/**/*.py",
    "objects/**/*.py",
    "cli/_shell/logs.py",
)
LOGGING = {"warning", "error", "critical", "_warn", "for_log"}
FEWEST_WORDS = 3
"""Shorter texts are parts of others, unless they are logged."""

FOR_PROGRAMS = (
    "this node runs in another event loop",
    "the node has failed: …",
    "the node was stopped, so it has no more events",
    "the node stopped before",
    "the node has stopped",
    "the node is starting",
)
"""Errors that go to the program that runs a node, or to its health checks."""


def text_of(node: ast.expr | None) -> str:
    """The text of an expression, with … for what is only known when a node runs."""
    match node:
        case ast.Constant(str(value)):
            return re.sub(r"%[.\d]*[a-z]", "…", value)
        case ast.JoinedStr(values):
            return "".join(map(text_of, values))
        case ast.BinOp(left, ast.Add(), right):
            return text_of(left) + text_of(right)
        case ast.Tuple([first, *_]):
            return text_of(first)
        case _:
            return "…"


def noted_through_variables(function: ast.FunctionDef) -> Iterator[str]:
    """The texts that this function assigns to a variable, and passes to `Note` or `for_log`."""
    noted: set[str] = set()
    assignments: list[tuple[str, ast.expr]] = []
    for node in ast.walk(function):
        match node:
            case ast.Call(ast.Name("Note" | "for_log"), [ast.Name(variable), _, *_]):
                noted.add(variable)
            case ast.Assign([ast.Name(variable)], value):
                assignments.append((variable, value))
            case _:
                pass
    for variable, value in assignments:
        if variable in noted:
            yield text_of(value)


def logged_in(node: ast.AST) -> Iterator[str]:
    """What this piece of code logs."""
    match node:
        case ast.FunctionDef():
            yield from noted_through_variables(node)
        case ast.Call(ast.Attribute(attr="_list_mistake"), [*_, text]):
            yield text_of(text)
        case ast.Assign([ast.Attribute(attr="_failure")], ast.Call(_, [text, *_])):
            yield text_of(text)
        case ast.Call(ast.Attribute(attr=name) | ast.Name(name), [text, *others]):
            if name in LOGGING or (name == "Note" and others):
                yield text_of(text)
        case _:
            pass


def said_in(node: ast.AST) -> Iterator[str]:
    """What it says by an error, or returns to be logged."""
    match node:
        case ast.Call(ast.Attribute(attr=name) | ast.Name(name), arguments):
            if name.endswith("Error") or name == "__init__":
                yield from map(text_of, arguments)
        case ast.Yield(value) | ast.Return(value) | ast.Lambda(_, value):
            yield text_of(value)
        case ast.Assign([ast.Attribute(attr="_problem")], value):
            yield text_of(value)
        case _:
            pass


def count_words(text: str) -> int:
    return len(re.findall(r"[a-z]+", text))


def said_by_nodes() -> set[str]:
    found: set[str] = set()
    for path in (path for room in ROOMS for path in (ROOT / "src/paxos").glob(room)):
        is_speaking = any(path.as_posix().endswith(f"/{module}.py") for module in SPEAKING.split())
        for node in ast.walk(ast.parse(path.read_text())):
            found.update(filter(count_words, logged_in(node)))
            if is_speaking:
                found.update(t for t in said_in(node) if count_words(t) >= FEWEST_WORDS)
    for kind in vars(storage).values():
        if isinstance(kind, type) and issubclass(kind, StorageError) and kind is not StorageError:
            found.add(kind.advice)
    return {text for text in found if not text.startswith(FOR_PROGRAMS)}


def explained() -> list[str]:
    """The quoted parts of messages, from the first column of each table."""
    pages = "operate/troubleshoot.md", "reference/messages.md"
    rows = [row for page in pages for found in tables(page).values() for row in found]
    return [quoted for first, *_ in rows for quoted in code_in(first) if " " in quoted]


@cache
def pattern_of(quoted: str) -> re.Pattern[str]:
    pieces = [re.escape(piece) for piece in re.split(r"\s*…\s*", quoted.strip("…"))]
    return re.compile(".*".join(pieces))


def quotes(quoted: str, text: str) -> bool:
    """Whether the text has these pieces, in this order."""
    return pattern_of(quoted).search(text) is not None


def test_each_message_has_a_row_and_each_row_a_message() -> None:
    said = said_by_nodes()
    rows = explained() + SELF_EXPLANATORY.read_text().splitlines()
    missing = [text for text in said if not any(quotes(quoted, text) for quoted in rows)]
    assert not missing, "see the docstring of this file"
    outdated = [quoted for quoted in rows if not any(quotes(quoted, text) for text in said)]
    assert not outdated, "no node says this any longer"

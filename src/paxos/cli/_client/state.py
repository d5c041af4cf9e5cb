"""`paxos state` and `paxos sql`: look at the state of the user's class, and correct it."""

import argparse
import asyncio
import json
import re
import sys
from collections.abc import AsyncGenerator, Callable, Iterable
from contextlib import asynccontextmanager
from itertools import batched
from pathlib import Path
from tempfile import gettempdir
from typing import Any, Final

import msgspec

from paxos._printable import CONTROL
from paxos.cli._cluster.requests import read_log_cluster, run_request
from paxos.cli._shell.output import OK, Answer, Output, plural, write_line
from paxos.cli._shell.terminal import discard_output
from paxos.cli._shell.values import utf8
from paxos.codec._decision import UNREADABLE
from paxos.codec._decoders import json_decoder, msgpack_decoder
from paxos.errors import MisuseError
from paxos.runtime import LogClient
from paxos.state_machine._errors import UnknownCommandError
from paxos.state_machine._operator import calls
from paxos.state_machine._operator.listing import Attribute, pages_of
from paxos.state_machine._operator.statements import rows_of
lazy from paxos.cli._cluster.stored_state import state_in
lazy from paxos.runtime._backup.create import create_backup
lazy from paxos.runtime._backup.scratch import scratch_dir

_NOT_ASCII: Final = re.compile(r"[^\x00-\x7f]")

_ROWS_PER_WRITE: Final = 100

_NO_STATE: Final = (
    "this needs a class whose commands run on the leader only, and nodes newer than 0.12.0: check "
    "both with `paxos status`. For shared objects, use `paxos objects`"
)


class _NoReaderError(Exception):
    """Standard output was closed, as by `head`."""


def state(options: argparse.Namespace, out: Output) -> Answer:
    """List the attributes, or print or correct one value."""
    words = [utf8("the path", word) for word in options.path]
    if options.set is not None or options.delete:
        return _edit(options, words, out)
    if options.dry_run or options.all:
        raise MisuseError("--dry-run and --all belong to a correction: add --set or --delete")
    if not words:
        pages: list[str] = []
        _read(options, words, pages.append)
        return _list(json_decoder(list[Attribute]).decode("".join(pages)), out)
    printer = _Printer(prefix='{"result": ' if options.json else "")
    try:
        _read(options, words, printer.write)
        printer.write(', "ok": true}\n' if options.json else "\n")
    except _NoReaderError:
        discard_output()
    return OK, None


def sql(options: argparse.Namespace, out: Output) -> Answer:
    """Print the rows of a statement as lines of JSON, or run one that writes."""
    statement = calls.Statement(utf8("the statement", options.statement))
    if not statement.sql.strip():
        raise MisuseError("the statement is empty: write it in quotes")
    if options.write:
        return _write(options, statement, out)
    if options.dry_run:
        raise MisuseError("--dry-run belongs to a correction: add --write")
    try:
        _select(options, statement)
    except _NoReaderError:
        discard_output()
    return OK, None


# Looking.


def _read(options: argparse.Namespace, words: list[str], on_page: Callable[[str], None]) -> None:
    if options.source is None:
        asyncio.run(_read_cluster(options, words, on_page))
        return
    with state_in(options.source) as recorded:
        if recorded.receipts is not None:
            raise MisuseError(calls.HAS_DATABASE)
        for page in pages_of(recorded.tree.root, words):
            on_page(page)


async def _read_cluster(
    options: argparse.Namespace, words: list[str], on_page: Callable[[str], None]
) -> None:
    read = calls.ReadPage(words)
    async with _connected(options) as client:
        while True:
            # The first page has fixed the state, so the others need no quorum.
            payload = calls.encode_call(calls.READ, read)
            answer = await client.query(payload, stale=read.page > 0, timeout=options.timeout)
            page = _decoded(answer, calls.Page)
            await asyncio.to_thread(on_page, page.text)  # a slow reader must not block the client
            if not page.reading:
                return
            read = calls.ReadPage(words, page.reading, read.page + 1)


def _list(attributes: list[Attribute], out: Output) -> Answer:
    if not attributes:
        out.print("There are no attributes. For shared objects, use `paxos objects`")
        return OK, {"attributes": []}
    rows = [("ATTRIBUTE", "TYPE", "ITEMS", "BYTES")]
    for each in attributes:
        items = "" if each.items is None else f"{each.items:,}"
        rows.append((each.name, each.type, items, f"{each.bytes:,}"))
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    formats = [f"{alignment}{width}" for alignment, width in zip("<<>>", widths, strict=True)]
    if not out.quiet:
        for row in rows:
            write_line("  ".join(map(format, row, formats)))
    return OK, {"attributes": msgspec.to_builtins(attributes)}


def _select(options: argparse.Namespace, statement: calls.Statement) -> None:
    if options.source is not None:
        _select_stored(options.source, statement)
        return
    selected = asyncio.run(_select_in_cluster(options, statement))
    if selected.has_all_rows:
        _print_rows(selected.rows)
        return
    notice = "the result is too large for one reply, so it is read from a temporary backup"
    Output(stderr=True).print(f"paxos: {notice}")
    with scratch_dir(Path(gettempdir())) as scratch:
        asyncio.run(create_backup(read_log_cluster(options), scratch / "backup"))
        _select_stored(scratch / "backup", statement)


async def _select_in_cluster(
    options: argparse.Namespace, statement: calls.Statement
) -> calls.Selected:
    async with _connected(options) as client:
        payload = calls.encode_call(calls.SELECT, statement)
        return _decoded(await client.query(payload, timeout=options.timeout), calls.Selected)


def _select_stored(source: Path, statement: calls.Statement) -> None:
    def print_rows(machine: Any) -> None:
        _print_rows(rows_of(machine, statement.sql))

    with state_in(source) as recorded:
        recorded.evaluator.read(recorded.tree.root, print_rows, recorded.context())


def _print_rows(rows: Iterable[str]) -> None:
    printer = _Printer()
    for batch in batched(rows, _ROWS_PER_WRITE, strict=False):
        printer.write("\n".join(batch) + "\n")


class _Printer:
    """Writes JSON in pieces, and escapes what a terminal would obey or cannot show."""

    def __init__(self, prefix: str = "") -> None:
        """The prefix waits for the first piece, so that an early error stands alone."""
        self._prefix = prefix

    def write(self, text: str) -> None:
        """Raise `_NoReaderError` if nobody reads any more."""
        if sys.stdout is None:
            raise _NoReaderError
        try:
            sys.stdout.write(self._prefix + _escaped(text))
            sys.stdout.flush()
        except BrokenPipeError:
            raise _NoReaderError from None
        self._prefix = ""


def _escaped(text: str) -> str:
    """In JSON, these characters are all inside strings, apart from line breaks."""
    text = CONTROL.sub(lambda found: "\n" if found[0] == "\n" else f"\\u{ord(found[0]):04x}", text)
    try:
        text.encode(getattr(sys.stdout, "encoding", None) or "utf-8")
    except UnicodeEncodeError:
        return _NOT_ASCII.sub(lambda found: json.dumps(found[0]).strip('"'), text)
    return text


# Correcting.


def _edit(options: argparse.Namespace, words: list[str], out: Output) -> Answer:
    if not words:
        raise MisuseError("a correction needs a path: name an attribute, and any keys")
    name = calls.DELETE if options.delete else calls.SET
    edit = calls.Edit(words, utf8("the value", options.set or ""), options.all)
    edited = _decoded(run_request(_correct(options, name, edit)), calls.Edited)
    values = {"old": edited.old, "new": edited.new}
    if not out.quiet:
        write_line(edited.path)
        for label, value in values.items():
            write_line(f"  {label}: {'(absent)' if value is None else _escaped(value)}")
    _mention_dry_run(options, out)
    present = {label: json.loads(value) for label, value in values.items() if value is not None}
    return OK, {"path": edited.path, **present, "dry_run": options.dry_run}


def _write(options: argparse.Namespace, statement: calls.Statement, out: Output) -> Answer:
    written = _decoded(run_request(_correct(options, calls.WRITE, statement)), calls.Selected)
    if not out.quiet:
        for row in written.rows:
            write_line(_escaped(row))
    if not written.has_all_rows:
        out.print("(more rows are not shown)")
    verb = "would change" if options.dry_run else "changed"
    subject = "The schema" if written.changes_schema else plural(written.changed, "row")
    out.print(f"{subject} {verb}")
    _mention_dry_run(options, out)
    return OK, {
        "changed": written.changed,
        "changes_schema": written.changes_schema,
        "rows": [json.loads(row) for row in written.rows],
        "has_all_rows": written.has_all_rows,
        "dry_run": options.dry_run,
    }


def _mention_dry_run(options: argparse.Namespace, out: Output) -> None:
    if options.dry_run:
        out.print("This was a dry run: nothing has changed")


async def _correct(
    options: argparse.Namespace, name: str, arguments: calls.Edit | calls.Statement
) -> bytes:
    if options.source is not None:
        raise MisuseError("only a running cluster can be corrected: omit --from")
    if options.dry_run:
        name += calls.DRY_RUN
    async with _connected(options) as client:
        # A machine on bytes could take the correction for one of its own commands.
        if isinstance(arguments, calls.Edit):
            probe = calls.encode_call(calls.READ, calls.ReadPage([]))
            _decoded(await client.query(probe, timeout=options.timeout), calls.Page)
        else:
            probe = calls.encode_call(calls.SELECT, calls.Statement("select 1"))
            _decoded(await client.query(probe, timeout=options.timeout), calls.Selected)
        return await client.command(calls.encode_call(name, arguments), timeout=options.timeout)


# The cluster.


@asynccontextmanager
async def _connected(options: argparse.Namespace) -> AsyncGenerator[LogClient]:
    async with LogClient(read_log_cluster(options)) as client:
        try:
            yield client
        except UnknownCommandError as error:
            raise MisuseError(_NO_STATE) from error


def _decoded[T](answer: bytes, kind: type[T]) -> T:
    try:
        return msgpack_decoder(kind).decode(answer)
    except UNREADABLE as error:  # a machine on bytes has answered
        raise MisuseError(_NO_STATE) from error

"""Command output, exit codes, and output files."""

import os
import signal
import sys
import textwrap
from collections.abc import Iterable
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import IO, Any, TypeAlias
lazy import json

lazy import msgspec
lazy from rich.live import Live
lazy from rich.text import Text

from paxos._printable import CONTROL, one_line, printable
from paxos.cli._shell.terminal import discard_output
from paxos.errors import FaultError, MisuseError
lazy from paxos.cli._shell.console import PlainConsole

OK = 0
FAILED = 1
MISUSED = 2
UNKNOWN = 3
"""Exit codes: success, failure, invalid arguments, unknown outcome."""

Answer: TypeAlias = tuple[int, dict[str, Any] | list[Any] | None]
"""A command's result: its exit code, and what `--json` prints (nothing, for None). A dict gains an
`ok` field, and its "error" also goes to standard error, with or without `--json`.
"""


class InconclusiveError(FaultError):
    """The command's outcome is unknown. It exits with `UNKNOWN`."""


class Output:
    """Prints a command's text. Many commands print none, so the console is created on first use."""

    def __init__(
        self, *, stderr: bool = False, quiet: bool = False, keeps_newlines: bool = True
    ) -> None:
        """Without `keeps_newlines`, each string is printed on one line, whatever it quotes."""
        self.quiet = quiet
        self._stderr = stderr
        self._keeps_newlines = keeps_newlines

    @cached_property
    def console(self) -> PlainConsole:
        """The console that prints."""
        return PlainConsole(stderr=self._stderr, quiet=self.quiet)

    def print(self, *objects: Any, **options: Any) -> None:
        """Print these objects."""
        if self.quiet:
            return
        if not self._keeps_newlines:
            objects = tuple(one_line(each) if isinstance(each, str) else each for each in objects)
        self.console.print(*objects, **options)

    def print_wrapped(self, text: str, label: str = "", style: str = "") -> None:
        """Print text wrapped to the screen's width, after a label in the given style."""
        wrapped = textwrap.fill(
            text,
            max(self.console.width, len(label) + 20),
            initial_indent=label,
            subsequent_indent=" " * len(label),
            break_long_words=False,
            break_on_hyphens=False,
        )
        styled_label = (wrapped[: len(label)], style)
        self.print(Text.assemble(styled_label, wrapped[len(label) :]))

    def print_table(self, rows: Iterable[tuple[str, str]], indent: int = 0) -> None:
        """Print rows of a name and a text. Long texts wrap within their column."""
        rows = list(rows)
        width = max((len(name) for name, _ in rows), default=0)
        for name, text in rows:
            label = " " * indent + name.ljust(width + 2)
            self.print_wrapped(text, label)


class LineOutput(Output):
    """Prints single lines without the console, which is slow to import."""

    def print(self, *objects: Any, **_: Any) -> None:
        """Print these objects as one line."""
        stream = sys.stderr if self._stderr else sys.stdout
        if self.quiet or stream is None:  # it was closed
            return
        text = " ".join(map(str, objects))
        escaped = printable(text) if self._keeps_newlines else one_line(text)
        with suppress(BrokenPipeError):
            stream.write(f"{escaped}\n")
            stream.flush()


def stop_if_killed(live: Live) -> None:
    """Stop a live display before a signal kills the process, so that the cursor is restored."""

    def on_signal(number: int, _: object) -> None:
        signal.signal(number, signal.SIG_DFL)
        if os.getpid() == owner:
            live.stop()
        signal.raise_signal(number)

    owner = os.getpid()  # forked children inherit the handler
    for name in ("SIGTERM", "SIGHUP"):  # Windows has no SIGHUP
        number = getattr(signal, name, None)
        if number is not None and signal.getsignal(number) is signal.SIG_DFL:  # not under nohup
            signal.signal(number, on_signal)


def write_line(text: str, keep: str = "") -> bool:
    """Write a line to standard output. Return False if it is closed or has no reader.

    A pipe or file gets the exact text. On a terminal, control characters not in `keep` are escaped.
    """
    if getattr(sys, "stdout", None) is None:  # it was closed
        return False
    if sys.stdout.isatty():
        text = printable(text, keep)
    try:
        print(text, flush=True)
    except BrokenPipeError:
        discard_output()
        return False
    return True


def encode_json(result: object) -> str:
    """Encode a result as JSON, escaping the characters that standard output cannot show."""
    try:
        text = msgspec.json.encode(result).decode()
        if sys.stdout is not None:  # None if standard output is closed
            text.encode(sys.stdout.encoding or "utf-8")
    except UnicodeEncodeError:  # another encoding, or a file name that is not UTF-8
        return json.dumps(msgspec.to_builtins(result, str_keys=True))
    return CONTROL.sub(lambda found: f"\\u{ord(found[0]):04x}", text)


def json_value(value: bytes) -> str | dict[str, str]:
    """Convert a value for JSON: a string if it is valid UTF-8, otherwise `{"hex": ...}`."""
    try:
        return value.decode()
    except UnicodeDecodeError:
        return {"hex": value.hex()}


def plural(number: int, noun: str) -> str:
    """Format a count with its noun: "1 node", "3 nodes"."""
    return f"{number:,} {noun}{'' if number == 1 else 's'}"


# Files.


def create_directory(path: Path, *, exist_ok: bool = False) -> Path:
    """Create a directory and its parents. Raises `MisuseError` on failure."""
    try:
        path.mkdir(parents=True, exist_ok=exist_ok)
    except OSError as error:
        raise MisuseError(
            f"cannot create {path}: {error.strerror}. Choose another directory"
        ) from error
    return path


def name_of_file(file: Path | IO[bytes]) -> str:
    """Return the name to show in messages: the path, or "-" for a standard stream."""
    return str(file) if isinstance(file, Path) else "-"


def print_transcript(text: str, out: Output) -> None:
    """Print a scenario transcript, or a diff of one, in color."""
    colors = {"#": "dim", "-": "red", "+": "green", "@": "cyan"}
    for line in text.splitlines():
        style = "bold red" if "BROKEN" in line else colors.get(line[:1], "")
        out.print(Text(line, style))

"""The output of commands, their exit codes, and the files that they write."""

from __future__ import annotations

import argparse
import json
import os
import signal
import sys
import textwrap
from collections.abc import Iterable
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, TypeAlias

import msgspec
from rich.console import Console, ConsoleOptions, RenderableType
from rich.live import Live
from rich.segment import Segment
from rich.text import Text

from paxos.cli.terminal import CONTROL, printable
from paxos.errors import FaultError, MisuseError

if TYPE_CHECKING:
    from paxos.proof.scenario.cluster import ClusterModel
    from paxos.proof.scenario.happenings import TraceEvent

OK, FAILED, MISUSED, UNKNOWN = 0, 1, 2, 3
"""Exit codes: the claim of the command holds, does not hold, was not tested, is undecided."""

Answer: TypeAlias = tuple[int, dict[str, Any] | list[Any] | None]
"""An exit code, and what `--json` prints: an object, to which `ok` is added, or a list as it is. An
"error" in an object goes to standard error in any case. None prints nothing more."""


WIDTH_IN_A_PIPE = 80
"""Columns for tables and prose that go to no terminal."""


class InconclusiveError(FaultError):
    """The command cannot tell whether its claim holds. It exits with `UNKNOWN`."""


class Output(Console):
    """A console without markup, emoji codes or highlighting. It escapes control characters."""

    def __init__(self, *, stderr: bool = False, quiet: bool = False) -> None:
        super().__init__(
            stderr=stderr, quiet=quiet, soft_wrap=True, highlight=False, markup=False, emoji=False
        )
        if not self.is_terminal:
            self.width = WIDTH_IN_A_PIPE

    def render(
        self, renderable: RenderableType, options: ConsoleOptions | None = None
    ) -> Iterable[Segment]:
        """See `Console`. Everything that is printed passes through here."""
        for segment in super().render(renderable, options):
            yield segment if segment.control else Segment(printable(segment.text), segment.style)

    def on_broken_pipe(self) -> None:
        """Go on in silence: a node must not stop because nobody reads its output."""
        discard_output()
        self.quiet = True

    def print_wrapped(self, text: str, label: str = "", style: str = "") -> None:
        """Print prose that fits the screen's width, beside a label in this style."""
        wrapped = textwrap.fill(
            text,
            max(self.width, len(label) + 20),
            initial_indent=label,
            subsequent_indent=" " * len(label),
            break_long_words=False,
            break_on_hyphens=False,
        )
        self.print(Text.assemble((wrapped[: len(label)], style), wrapped[len(label) :]))

    def print_table(self, rows: Iterable[tuple[str, str]], indent: int = 0) -> None:
        """Print a name and a text in each row. Long texts wrap beside their names."""
        rows = list(rows)
        width = max((len(name) for name, _ in rows), default=0)
        for name, text in rows:
            self.print_wrapped(text, f"{'':{indent}}{name:<{width}}  ")


def stop_if_killed(live: Live) -> None:
    """Stop a live display before a signal ends this process. Otherwise the cursor stays hidden."""

    def end(number: int, _: object) -> None:
        signal.signal(number, signal.SIG_DFL)
        if os.getpid() == owner:
            live.stop()
        signal.raise_signal(number)

    owner = os.getpid()  # processes that it forks inherit the handler
    for name in ("SIGTERM", "SIGHUP"):  # Windows has no SIGHUP
        number = getattr(signal, name, None)
        if number is not None and signal.getsignal(number) is signal.SIG_DFL:  # not under nohup
            signal.signal(number, end)


def discard_output() -> None:
    """Discard all further standard output, because nobody reads it."""
    if getattr(sys, "stdout", None) is None:  # it was closed
        return
    nowhere = os.open(os.devnull, os.O_WRONLY)
    os.dup2(nowhere, sys.stdout.fileno())
    os.close(nowhere)


def write_line(text: str, keep: str = "") -> bool:
    """Write a line to standard output. Return whether anybody reads it.

    A pipe or a file gets the exact text. A terminal gets no control characters but those in `keep`.
    """
    if getattr(sys, "stdout", None) is None:  # it was closed
        return False
    try:
        print(printable(text, keep) if sys.stdout.isatty() else text, flush=True)
    except BrokenPipeError:
        discard_output()
        return False
    return True


def encode_json(answer: object) -> str:
    """Encode an answer, with escapes for characters that standard output cannot show."""
    try:
        text = msgspec.json.encode(answer).decode()
        if sys.stdout is not None:  # it is if standard output was closed
            text.encode(sys.stdout.encoding or "utf-8")
    except UnicodeEncodeError:  # another encoding, or a file name that is not UTF-8
        return json.dumps(msgspec.to_builtins(answer, str_keys=True))
    return CONTROL.sub(lambda found: f"\\u{ord(found[0]):04x}", text)


def json_value(value: bytes) -> str | dict[str, str]:
    """A value for programs: a string if it is text, else an object with its hexadecimal form."""
    try:
        return value.decode()
    except UnicodeDecodeError:
        return {"hex": value.hex()}


def plural(number: int, noun: str) -> str:
    """A number with its noun: "1 node", "3 nodes"."""
    return f"{number:,} {noun}{'' if number == 1 else 's'}"


# Files.


def create_folder(data_dir: Path, *, exist_ok: bool = False) -> Path:
    """Create a folder and those above it. Raises `MisuseError` with the system's reason."""
    try:
        data_dir.mkdir(parents=True, exist_ok=exist_ok)
    except OSError as error:
        raise MisuseError(
            f"cannot create {data_dir}: {error.strerror}. Name another folder"
        ) from error
    return data_dir


def name_of_file(file: Path | IO[bytes]) -> str:
    """Name a file or a standard stream in a message."""
    return str(file) if isinstance(file, Path) else "-"


def write_text(path: Path | IO[bytes], text: str, out: Console) -> None:
    """Write a file, and report it. Raises `MisuseError` with the system's reason."""
    if not isinstance(path, Path):
        path.write((printable(text) if path.isatty() else text).encode())
        path.flush()
        return
    try:
        path.write_text(text, encoding="utf-8")
    except OSError as error:
        raise MisuseError(f"cannot write {path}: {error.strerror}. Name another file") from error
    out.print(f"Wrote {path}")


def print_transcript(text: str, out: Console) -> None:
    """Print the text of a scenario, or its differences from a file, in colours."""
    colours = {"#": "dim", "-": "red", "+": "green", "@": "cyan"}
    for line in text.splitlines():
        out.print(Text(line, "bold red" if "BROKEN" in line else colours.get(line[:1], "")))


def write_diagrams(
    options: argparse.Namespace,
    out: Console,
    cluster: ClusterModel,
    happenings: Iterable[TraceEvent],
    title: str,
) -> None:
    """Draw a run into the files given by `--svg` and `--mermaid`."""
    from paxos.proof.scenario import diagram  # noqa: PLC0415 - needs the proving code

    if (options.svg or options.mermaid) and not hasattr(cluster, "kind"):
        raise MisuseError("diagrams show one decision, not a log: omit --svg and --mermaid")
    run = list(happenings)
    if options.svg is not None:
        write_text(options.svg, diagram.svg(cluster, run, title), out)
    if options.mermaid is not None:
        write_text(options.mermaid, diagram.mermaid(cluster, run, title), out)

"""Parses the numbers, durations, sizes and names of all commands.

argparse prints the message of an `ArgumentTypeError`. Nothing heavy is imported here, so that
`--help` is fast.
"""

# ruff: noqa: PTH110, PTH112, PTH116 - `Path` raises for a path that is not accessible

import argparse
import math
import os
import re
import stat
import sys
from collections.abc import Callable, Collection
from contextlib import suppress
from pathlib import Path
from typing import IO, Final
lazy import difflib
lazy from datetime import UTC, datetime, timedelta

from paxos.errors import MisuseError

MAX_SUGGESTED = 5
"""The maximum number of names that an error suggests."""

DECIMAL: Final = r"[0-9]{1,8}(?:\.[0-9]+)?|\.[0-9]+"

SECONDS_IN: Final = {"ms": 0.001, "s": 1, "m": 60, "h": 3600, "d": 86_400, "w": 604_800}
"""The units of a duration. They are lowercase, because M could be a minute or a month."""

BYTES_IN: Final = {"MB": 10**6, "GB": 10**9, "MiB": 1 << 20, "GiB": 1 << 30}
"""The units of a size. Tools disagree on what a plain M or G means."""


def whole_number(minimum: int) -> Callable[[str], int]:
    """Return an argument type for integers of at least `minimum`."""

    def parse(argument: str) -> int:
        if not re.fullmatch(r"[0-9]{1,18}", argument) or int(argument) < minimum:
            raise argparse.ArgumentTypeError(f"{argument!r} is not an integer >= {minimum}")
        return int(argument)

    return parse


def _number(argument: str) -> float | None:
    """Parse a finite number without a unit."""
    try:
        number = float(argument)
    except ValueError:
        return None
    return number if math.isfinite(number) else None


def positive_number(argument: str) -> float:
    """Parse a finite, positive number."""
    number = _number(argument)
    if number is None or number <= 0:
        raise argparse.ArgumentTypeError(f"{argument!r} is not a number above 0, such as 0.5 or 60")
    return number


def _seconds(argument: str) -> float:
    """Parse a number of seconds, or a duration with units such as 500ms or 1h30m."""
    number = _number(argument)
    if number is not None:
        return number
    term = f"({DECIMAL})({'|'.join(SECONDS_IN)})"
    if not re.fullmatch(f"(?:{term})+", argument):
        raise argparse.ArgumentTypeError(
            f"{argument!r} is not a duration{_comma_in(argument)}: write a number of seconds, or "
            f"use the units {', '.join(SECONDS_IN)}, as in 0.5, 30s or 1h30m"
        )
    return sum(float(count) * SECONDS_IN[unit] for count, unit in re.findall(term, argument))


def _comma_in(argument: str) -> str:
    return " (a comma is ambiguous)" if "," in argument else ""


def duration(minimum: float, maximum: float = math.inf) -> Callable[[str], float]:
    """Return an argument type for a duration within these bounds, in seconds."""

    def parse(argument: str) -> float:
        seconds = _seconds(argument)
        if seconds < minimum:
            raise argparse.ArgumentTypeError(f"{argument!r} is not {minimum:g}s or more")
        if seconds > maximum:
            raise argparse.ArgumentTypeError(f"{argument!r} is not {maximum:g}s or less")
        return seconds

    return parse


def positive_duration(argument: str) -> float:
    """Parse a duration above 0, in seconds."""
    seconds = _seconds(argument)
    if seconds <= 0:
        raise argparse.ArgumentTypeError(f"{argument!r} is not a number above 0, such as 0.5 or 60")
    return seconds


def moment(argument: str) -> datetime:
    """Parse a duration before now, or a time in ISO 8601, which is local by default."""
    with suppress(argparse.ArgumentTypeError, OverflowError, ValueError):
        if argument[-1:] in "Z0123456789":
            return datetime.fromisoformat(argument).astimezone()
        return datetime.now(UTC) - timedelta(seconds=_seconds(argument))
    raise argparse.ArgumentTypeError(
        f"{argument!r} is not a time: write one such as '2027-01-09 18:00', or 10m for ten "
        "minutes ago"
    )


def gibibytes(argument: str) -> float:
    """Parse a size above 0, in GiB. It may have a unit, as in 512MiB."""
    match = re.fullmatch(f"({DECIMAL}) ?([A-Za-z]+)", argument)
    if match is not None:
        count, unit = match.groups()
        if unit in BYTES_IN:
            return positive_number(count) * BYTES_IN[unit] / BYTES_IN["GiB"]
    if _number(argument) is None:
        raise argparse.ArgumentTypeError(
            f"{argument!r} is not a size{_comma_in(argument)}: write a number of GiB, or use one "
            f"of the units {', '.join(BYTES_IN)}"
        )
    return positive_number(argument)


def file_name(argument: str) -> Path:
    """Parse a path. Reject an empty one: an unset shell variable must not mean "."."""
    if not argument:
        raise argparse.ArgumentTypeError("the name is empty")
    if argument == "-":
        raise argparse.ArgumentTypeError(
            "- (a standard stream) is not allowed here: name a path, or ./-"
        )
    return Path(argument)


def url_or_file(argument: str) -> str | Path:
    """Parse a cluster's URL, or the name of its file."""
    return argument if "://" in argument else file_name(argument)


def file_to_read(argument: str) -> Path | IO[bytes]:
    """Parse the name of an input file that is read once. `-` is standard input."""
    return _standard_stream("stdin") if argument == "-" else file_name(argument)


def file_to_write(argument: str) -> Path | IO[bytes]:
    """Parse the name of an output file, and check that it is writable. `-` is standard output."""
    if argument in {"-", "/dev/stdout", "/dev/fd/1", "/proc/self/fd/1"} or _is_stdout(argument):
        return _standard_stream("stdout")
    path = file_name(argument)
    if os.path.isdir(path):
        raise argparse.ArgumentTypeError(f"{path} is a directory: name a file in it")
    if not os.path.isdir(path.parent):
        raise argparse.ArgumentTypeError(f"there is no directory {path.parent}: create it first")
    existing = path if os.path.exists(path) else path.parent
    return _writable(path, existing)


def _is_stdout(path: str) -> bool:
    """Whether this is another name for standard output, such as a link to /dev/stdout."""
    try:
        found = os.stat(path)
        is_device = stat.S_ISCHR(found.st_mode)  # any number of files may go to /dev/null
        return os.path.samestat(found, os.fstat(1)) and not is_device
    except OSError, ValueError:
        return False


def _standard_stream(name: str) -> IO[bytes]:
    if getattr(sys, name) is None:
        raise argparse.ArgumentTypeError(f"{name} is closed: name a file")
    stream: IO[bytes] = getattr(sys, name).buffer
    return stream


def files_on_stdout(options: argparse.Namespace) -> int:
    """Count the output files that are directed to standard output."""
    stdout = getattr(sys.stdout, "buffer", object())
    files = [value for value in vars(options).values() if value is stdout]
    return len(files)


def directory_to_write(argument: str) -> Path:
    """Parse the name of an output directory, and check that it is writable or can be created."""
    path = file_name(argument)
    ancestors = [path, *path.absolute().parents]
    existing = next(ancestor for ancestor in ancestors if os.path.exists(ancestor))
    if not existing.is_dir():
        raise argparse.ArgumentTypeError(f"{existing} is not a directory: choose another path")
    return _writable(path, existing)


def _writable(path: Path, existing: Path) -> Path:
    if not os.access(existing, os.W_OK):
        raise argparse.ArgumentTypeError(f"cannot write to {existing}: choose another path")
    return path


def node_range(argument: str) -> tuple[int, int]:
    """Parse a number of nodes, or a range such as 3..5."""
    found = re.fullmatch(r"([0-9]{1,3})(?:\.\.([0-9]{1,3}))?", argument)
    if found is None:
        raise argparse.ArgumentTypeError(f"{argument!r} is not a number of nodes: write 3 or 3..5")
    fewest = int(found[1])
    most = int(found[2]) if found[2] else fewest
    return fewest, most


def number_list(argument: str) -> tuple[int, ...]:
    """Parse numbers that are separated by commas, or `none`."""
    if argument == "none":
        return ()
    if re.fullmatch(r"[0-9]{1,6}(,[0-9]{1,6})*", argument) is None:
        raise argparse.ArgumentTypeError(f"{argument!r} is not a list: write none, or 1,4,9")
    return tuple(map(int, argument.split(",")))


def name_in(known: Collection[str], query: str, noun: str, listing: str) -> str:
    """Resolve a name, ignoring case and separators. A unique number or substring also matches.

    Raises `MisuseError` if no single name matches. `listing` is the command that lists the names.
    """
    fragment = re.sub(r"[\s_]+", "-", query.lower())
    if fragment.isdecimal():  # numbered names start like "03-"
        fragment = f"{int(fragment):02}-"
    if fragment in known:
        return fragment
    matches = [name for name in known if fragment and fragment in name]
    if len(matches) == 1:
        return matches[0]
    if not matches or len(matches) > MAX_SUGGESTED:
        matches = difflib.get_close_matches(fragment, known, n=1, cutoff=0.4)
    hint = f" Did you mean {' or '.join(matches)}?" if matches else ""
    raise MisuseError(f"there is no {noun} {query!r}.{hint} `paxos {listing}` lists them")


def is_stream(file: Path) -> bool:
    """Whether a file is a pipe or a descriptor, like /dev/stdin, so that nothing is beside it."""
    descriptor_dirs = Path("/dev"), Path("/dev/fd"), Path("/proc/self/fd")
    return not file.is_file() or file.parent in descriptor_dirs

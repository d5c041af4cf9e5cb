"""Writes the output files of commands, without losing an unrelated file of the same name."""

import argparse
import re
from collections.abc import Iterable
from pathlib import Path
from typing import IO, Final

from paxos._printable import printable
from paxos.cli._shell.output import Output
from paxos.errors import MisuseError
lazy from paxos.proof.scenario import diagram
lazy from paxos.proof.scenario.cluster import ClusterModel
lazy from paxos.proof.scenario.trace import TraceEvent
lazy from paxos.proof.sim.failure_report import AnyCluster

_KIND: Final = re.compile(r"(?:#.*\n|\s)*+(<svg [^>]*class=\S+|\w+ *=?)")
"""How a file begins, apart from comments. The sign tells a cluster file from a scenario."""


def write_text(path: Path | IO[bytes], text: str, out: Output) -> None:
    """Write a file and print its name. Raises `MisuseError` on failure."""
    if not isinstance(path, Path):
        if path.isatty():
            text = printable(text)
        path.write(text.encode())
        path.flush()
        return
    try:
        if path.is_file() and not _looks_like(path, text):
            keep_aside(path)
        path.write_text(text, encoding="utf-8")
    except OSError as error:
        raise MisuseError(f"cannot write {path}: {error.strerror}. Choose another file") from error
    out.print(f"Wrote {path}")


def keep_aside(path: Path) -> None:
    """Rename a file that an empty or unrelated one would replace, and say so. Raises `OSError`."""
    kept = path.with_name(f"{path.name}.kept")
    number = 1
    while kept.exists():
        number += 1
        kept = path.with_name(f"{path.name}.kept-{number}")
    path.rename(kept)
    Output(stderr=True).print(f"paxos: {path} held something else, which is now in {kept}")


def _looks_like(path: Path, text: str) -> bool:
    """Whether a file is empty, or begins as this scenario or diagram does, apart from comments."""
    with path.open(encoding="utf-8-sig", errors="replace") as file:
        old_text = file.read(1 << 16)
    old = _KIND.match(old_text)
    new = _KIND.match(text)
    if old is None or new is None:
        return not old_text.strip()
    return old[1] == new[1]


def write_diagrams(
    options: argparse.Namespace,
    out: Output,
    cluster: AnyCluster,
    happenings: Iterable[TraceEvent],
    title: str,
) -> None:
    """Write diagrams of a run to the files given by `--svg` and `--mermaid`."""
    if options.svg is None and options.mermaid is None:
        return
    if not isinstance(cluster, ClusterModel):
        raise MisuseError("diagrams show one decision, not a log: omit --svg and --mermaid")
    run = list(happenings)
    if options.svg is not None:
        write_text(options.svg, diagram.svg(cluster, run, title), out)
    if options.mermaid is not None:
        write_text(options.mermaid, diagram.mermaid(cluster, run, title), out)

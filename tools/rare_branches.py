"""List the branches that few or no seeds of the log's simulator take. Bugs can hide there.

    python tools/rare_branches.py [--first 0] [--seeds 200] [--most 2] [PATTERN ...]

Each row has the number of seeds that took a branch, its function, and its two lines. A function
that is rarely called gets a single row.
"""

import argparse
import gc
import json
import linecache
import sys
import tempfile
from collections import Counter, defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple, TypeAlias

from coverage import Coverage

import paxos
from paxos.proof.sim.log.plan import LogSimOptions
from paxos.proof.sim.outcome import simulate

SOURCE = Path(paxos.__file__).parent
PATTERNS = (
    "log/*.py",
    "store/*.py",
    "state_machine/_calls/sessions.py",
    "_engine/client/caller.py",
)

ArcCounts: TypeAlias = dict[str, Counter[tuple[int, int]]]
"""For each file, how many seeds went from one line to another."""


class Gap(NamedTuple):
    """A branch, an exception handler or a whole function that did not run."""

    path: Path
    line: int
    function: str
    text: str


def new_coverage(files: list[str]) -> Coverage:
    """Return an in-memory measurement of the branches of these files."""
    return Coverage(data_file=None, config_file=False, branch=True, include=files)


def count_arcs(seeds: range, files: list[str]) -> ArcCounts:
    """Run the seeds. Exit if one fails, because it would stop early."""
    counts: ArcCounts = defaultdict(Counter)
    for seed in seeds:
        coverage = new_coverage(files)
        with coverage.collect():
            broken = simulate(seed, LogSimOptions()).broken
        if broken is not None:
            sys.exit(f"seed {seed} fails: run `paxos sim --kind log --seed {seed}`")
        data = coverage.get_data()
        for file in files:
            counts[file].update(data.arcs(file) or ())
    return counts


def gaps(counts: ArcCounts, most: int) -> Iterator[Gap]:
    """Yield the code that at most `most` seeds ran."""
    coverage = new_coverage(list(counts))
    for file, arcs in counts.items():
        common = [arc for arc, seeds in arcs.items() if seeds > most]
        coverage.get_data().add_arcs({file: common})
    with tempfile.TemporaryDirectory() as directory:
        report = Path(directory, "report.json")
        coverage.json_report(list(counts), outfile=str(report))
        files = json.loads(report.read_text())["files"]
    for file, measured in files.items():
        for function, region in measured["functions"].items():
            if function:  # the rest of a module runs on import
                yield from gaps_in(Path(file).resolve(), function, region)


def gaps_in(path: Path, function: str, region: dict[str, Any]) -> Iterator[Gap]:
    """Yield the gaps in coverage.py's report of one function, except those inside other gaps."""

    def source(line: int) -> str:
        return "(return)" if line < 0 else linecache.getline(str(path), line).strip()

    missing = region["missing_lines"]
    if missing and not region["executed_lines"]:
        yield Gap(path, missing[0], function, "(the whole function)")
        return
    for start, end in region["missing_branches"]:
        if start not in missing:
            yield Gap(path, start, function, f"{source(start)} -> {source(end)}")
    for line in missing:
        if source(line).startswith("except"):
            yield Gap(path, line, function, source(line))


def main() -> None:
    """Run the seeds, and print the rare branches."""
    parser = argparse.ArgumentParser(description="List the branches that few seeds take.")
    parser.add_argument("patterns", nargs="*", default=PATTERNS, help="files in src/paxos")
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--seeds", type=int, default=200, help="the number of seeds")
    parser.add_argument("--most", type=int, default=2, help="the maximum seeds per branch")
    options = parser.parse_args()
    files = [str(path) for pattern in options.patterns for path in SOURCE.glob(pattern)]
    if not files:
        parser.error(f"no file in {SOURCE} matches")

    gc.set_threshold(100_000)  # as in the workers of `paxos sim`
    counts = count_arcs(range(options.first, options.first + options.seeds), files)
    seeds_by_gap: dict[Gap, int] = {}
    for most in range(options.most + 1):
        for gap in gaps(counts, most):
            seeds_by_gap.setdefault(gap, most)
    for gap, seeds in sorted(seeds_by_gap.items()):
        print(f"{seeds} {gap.path.relative_to(SOURCE)}:{gap.line} {gap.function}: {gap.text}")


if __name__ == "__main__":
    main()

"""Test a random sample of mutants of the layers above the log, which have too many to test all.

    python tools/sample_mutants.py [--count 100] [--seed N] [--tests PATH ...] [PACKAGE ...]

The mutations are those of mutmut, except that the text of a string is never changed. mutmut itself
cannot run here, because it skips decorated methods, such as the commands of a state machine.

The quick tests first run once under coverage, and each mutant then runs only the tests that reach
its statement. Survivors are printed as diffs. Read them: some may be equivalent to the original.
"""

import argparse
import difflib
import os
import random
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

import libcst as cst
from coverage import CoverageData
from libcst.metadata import MetadataWrapper, ParentNodeProvider, PositionProvider
from mutmut.mutation.mutators import mutation_operators

SOURCE = Path("src").resolve()
PACKAGES = ("_engine", "state_machine", "objects", "runtime/_backup", "runtime/_try_deploy")
PYTEST = (sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-m", "not long")

TEST_TIMEOUT = 30
"""Seconds after which a test counts as hung, and therefore as failed."""


class Mutant(NamedTuple):
    """One changed node in the syntax tree of a source file."""

    path: Path
    module: cst.Module
    original: cst.CSTNode
    replacement: cst.CSTNode
    line: int
    """The first line of the statement that contains the node."""

    def source(self) -> str:
        """Return the whole mutated file."""
        mutated = self.module.deep_replace(self.original, self.replacement)
        return cst.ensure_type(mutated, cst.Module).code

    def diff(self) -> str:
        """Return the mutation as a unified diff."""
        before = self.module.code.splitlines(keepends=True)
        after = self.source().splitlines(keepends=True)
        name = str(self.path.relative_to(SOURCE))
        return "".join(difflib.unified_diff(before, after, name, name, n=2))


def mutants_of(path: Path) -> Iterator[Mutant]:
    """Yield every mutant of the function bodies in a file."""
    wrapper = MetadataWrapper(cst.parse_module(path.read_text()))
    parents = wrapper.resolve(ParentNodeProvider)
    positions = wrapper.resolve(PositionProvider)
    for node in positions:
        ancestors = [node]
        while ancestors[-1] in parents:
            ancestors.append(parents[ancestors[-1]])
        if not _runs_in_a_function(ancestors):
            continue
        statement = next(each for each in ancestors if isinstance(each, cst.BaseStatement))
        line = positions[statement].start.line
        for kind, name, operator in mutation_operators:
            if isinstance(node, kind) and not name.startswith("string."):
                for replacement in operator(node):
                    yield Mutant(path, wrapper.module, node, replacement, line)


def _runs_in_a_function(ancestors: Sequence[cst.CSTNode]) -> bool:
    if any(isinstance(node, cst.Annotation) for node in ancestors):
        return False
    bodies = [node.body for node in ancestors if isinstance(node, cst.FunctionDef)]
    return any(body in ancestors for body in bodies)


def measure_coverage(tests: Sequence[str], packages: Sequence[str], file: Path) -> CoverageData:
    """Run the tests, and return which of them reach each line."""
    options = [f"--cov={SOURCE / 'paxos' / package}" for package in packages]
    options += ["--cov-context=test", "--cov-report=", "--cov-config=/dev/null", "-n", "logical"]
    environment = os.environ | {"COVERAGE_FILE": str(file)}
    subprocess.run([*PYTEST, *options, *tests], env=environment, check=True)  # noqa: S603 - our tests
    coverage = CoverageData(str(file))
    coverage.read()
    return coverage


def tests_that_reach(mutant: Mutant, coverage: CoverageData) -> list[str]:
    """Return the test functions that run a mutant's statement, those of its own package first."""
    contexts = coverage.contexts_by_lineno(str(mutant.path)).get(mutant.line, [])
    # A context is "file::function[parameters]|phase". Parameters may differ between runs.
    functions = {context.partition("[")[0].partition("|")[0] for context in contexts if context}
    package = mutant.path.relative_to(SOURCE / "paxos").parts[0]
    return sorted(functions, key=lambda name: (not name.startswith(f"tests/{package}/"), name))


def is_killed(mutant: Mutant, tests: Sequence[str]) -> bool:
    """Return whether one of these tests fails with the mutant, and passes without it."""
    if not tests:
        return False
    run = _run_tests(mutant.path, mutant.source(), tests)
    if run.returncode == 0:
        return False
    if "ERROR: not found" in run.stderr and "\nE   " not in run.stdout:
        raise SystemExit(f"pytest did not run:\n{run.stderr}")
    # The last test to start has failed or hung. If the mutant breaks an import, none starts.
    started = re.findall(r"^\S+?\.py::\w+", run.stdout, re.MULTILINE)
    failed = started[-1] if started else tests[0]
    control = _run_tests(mutant.path, mutant.module.code, [failed])
    if control.returncode == 0:
        return True
    print(f"ignoring {failed}, which fails without the mutant too", flush=True)
    others = [test for test in tests if test != failed]
    if len(others) == len(tests):
        raise SystemExit(f"pytest did not run:\n{control.stdout}{control.stderr}")
    return is_killed(mutant, others)


def _run_tests(path: Path, source: str, tests: Sequence[str]) -> subprocess.CompletedProcess[str]:
    """Run tests on a copy of the package in which one file has this source."""
    with tempfile.TemporaryDirectory() as name:
        copy = Path(name) / "src"
        shutil.copytree(SOURCE, copy)
        (copy / path.relative_to(SOURCE)).write_text(source)
        selection = Path(name) / "tests.txt"
        selection.write_text("\n".join(tests))
        # The default method raises an exception, which an event loop that spins may swallow.
        timeout = (f"--timeout={TEST_TIMEOUT}", "--timeout-method=thread")
        return subprocess.run(  # noqa: S603 - our tests
            [*PYTEST, "-vv", "--exitfirst", *timeout, f"@{selection}"],
            env=os.environ | {"PYTHONPATH": str(copy)},
            capture_output=True,
            text=True,
            check=False,
        )


def main() -> int:
    """Print the survivors of a sample, and return the exit status."""
    parser = argparse.ArgumentParser(description="Test a random sample of mutants.")
    parser.add_argument("packages", nargs="*", default=PACKAGES, metavar="PACKAGE")
    parser.add_argument("--count", type=int, default=100)
    parser.add_argument("--seed", type=int, default=random.SystemRandom().randrange(1_000_000))
    parser.add_argument("--tests", nargs="+", default=["tests"], metavar="PATH")
    options = parser.parse_args()

    mutants: list[Mutant] = []
    for package in options.packages:
        for path in sorted((SOURCE / "paxos" / package).rglob("*.py")):
            mutants += mutants_of(path)
    sample = random.Random(options.seed).sample(mutants, options.count)  # noqa: S311 - not a secret
    print(f"seed {options.seed}: {len(sample)} of {len(mutants)} mutants", flush=True)

    with tempfile.TemporaryDirectory() as name:
        coverage = measure_coverage(options.tests, options.packages, Path(name) / "coverage")
        selections = [tests_that_reach(mutant, coverage) for mutant in sample]
    survivors = 0
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        results = pool.map(is_killed, sample, selections)
        for mutant, tests, was_killed in zip(sample, selections, results, strict=True):
            if not was_killed:
                survivors += 1
                print(f"survived {len(tests)} test functions:\n{mutant.diff()}", flush=True)
    print(f"the tests killed {len(sample) - survivors} of {len(sample)} mutants")
    return 1 if survivors else 0


if __name__ == "__main__":
    sys.exit(main())

"""Run stages of the tests in parallel processes, which are balanced by recorded CPU times.

    python tools/run_tests.py fixed            # the tests of `make test`
    python tools/run_tests.py --list changed   # show the files, and run nothing

`tests/levels.toml` describes the stages. `PAXOS_SEED` selects the seeds and the rotation. By
default, it is a hash of the source code, so the same code gets the same run on every host.
"""

import argparse
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path
from typing import NamedTuple

import msgspec

from levels import Batch, Kind, Rules, Stage, Times, plan, seed_of

ROOT = Path(__file__).parents[1]
RULES = ROOT / "tests/levels.toml"
TIMES = ROOT / "tests/times.json"
NEW_TIMES = ROOT / ".pytest_cache/times.json"
"""What the runs in this directory have measured. It affects no plan until it is recorded."""

SOURCES = ("src", "apps/etcd/src")
TEST_FILES = (
    "tests/**/test_*.py",
    "apps/etcd/tests/**/test_*.py",
    "benchmarks/**/test_*.py",
    "docs/*/*.md",
    "README.md",
)

DEFAULT_SECONDS = {Kind.QUICK: 0.5, Kind.SAMPLE: 3.0, Kind.LONG: 15.0}
"""The estimate for a file without a recorded time."""

MARKS_LONG = re.compile(r"mark\.long|first_quick")
HUNG_SECONDS = 2400
MEMORY = Path("/dev/shm")  # noqa: S108 - pytest makes a private directory in it
MIN_FREE_BYTES = 8 << 30
NO_TESTS_COLLECTED = 5


class Report(msgspec.Struct):
    """What `tests/support/batches.py` writes."""

    seconds: dict[str, float] = {}
    failed: list[str] = []
    unfinished: list[str] = []


class Result(NamedTuple):
    """How a batch has ended."""

    batch: Batch
    passed: bool
    output: str
    report: Report


def source_seed() -> int:
    """Return the hash of the source code. Tests and docs can change without changing it."""
    files = [file for directory in SOURCES for file in (ROOT / directory).rglob("*.py")]
    return seed_of({file.relative_to(ROOT).as_posix(): file.read_bytes() for file in files})


def find_test_files() -> list[str]:
    """Return each file that pytest would collect."""
    paths = [path for pattern in TEST_FILES for path in ROOT.glob(pattern)]
    return sorted(path.relative_to(ROOT).as_posix() for path in paths)


def read_times(path: Path) -> dict[Kind, dict[str, float]]:
    """Return the times in a file, which need not exist."""
    if not path.exists():
        return {kind: {} for kind in Kind}
    return msgspec.json.decode(path.read_bytes(), type=dict[Kind, dict[str, float]])


def update_times(path: Path, new: Times) -> None:
    """Merge times into a file, and drop those of deleted tests."""
    times = read_times(path)
    for kind in Kind:
        merged = {**times[kind], **new[kind]}
        times[kind] = {file: merged[file] for file in sorted(merged) if (ROOT / file).exists()}
    path.parent.mkdir(exist_ok=True)
    draft = path.with_suffix(f".{os.getpid()}")
    draft.write_bytes(msgspec.json.format(msgspec.json.encode(times), indent=1) + b"\n")
    draft.replace(path)


def estimated_times() -> Times:
    """Return the times of each file. No test is left out of all stages because one is wrong."""
    recorded = read_times(TIMES)
    times: dict[Kind, dict[str, float]] = {kind: {} for kind in Kind}
    for file in find_test_files():
        for kind in Kind:
            times[kind][file] = recorded[kind].get(file, DEFAULT_SECONDS[kind])
        if file not in recorded[Kind.LONG] and not _marks_long(ROOT / file):
            times[Kind.LONG][file] = 0
    return times


def _marks_long(file: Path) -> bool:
    paths = [path for path in (file, file.with_name("conftest.py")) if path.exists()]
    return any(MARKS_LONG.search(path.read_text(encoding="utf-8")) for path in paths)


def git(*arguments: str) -> str:
    """Return the output, or nothing if there is no git or no repository."""
    command = ["git", *arguments]
    try:
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True)  # noqa: S603 - fixed arguments
    except (OSError, subprocess.CalledProcessError):
        return ""
    return done.stdout


def recent_changes(commits: int) -> list[list[str]]:
    """Return the uncommitted files, and then those of each recent commit to code or tests."""
    edited = git("diff", "--name-only", "HEAD").splitlines()
    added = git("ls-files", "--others", "--exclude-standard").splitlines()
    # The oldest commit of a shallow clone would seem to add every file.
    options = ["-c", "log.showRoot=false", "log", f"-{commits}", "--name-only", "--format=%x00"]
    history = git(*options, "--", "*.py").split("\0")
    return [[*edited, *added], *(commit.split() for commit in history)]


def environment_for(kind: Kind, seed: int) -> dict[str, str]:
    """Quick tests use the real disk. Long ones write tens of GB, which is cheaper in memory."""
    environment = {**os.environ, "PAXOS_SEED": str(seed)}
    environment.pop("PYTHONDONTWRITEBYTECODE", None)  # each child process would start slower
    if kind is not Kind.QUICK and _can_use_memory():
        environment.setdefault("TMPDIR", str(MEMORY))
    return environment


def _can_use_memory() -> bool:
    if sys.platform == "linux" and os.access(MEMORY, os.W_OK):
        allows_programs = not os.statvfs(MEMORY).f_flag & os.ST_NOEXEC
        return allows_programs and shutil.disk_usage(MEMORY).free > MIN_FREE_BYTES
    return False


def pytest_arguments(batch: Batch) -> list[str]:
    """Return the arguments that select the tests of a batch."""
    return ["-m", "not long" if batch.kind is Kind.QUICK else "long", *batch.files]


def run_batch(batch: Batch, seed: int, deadline: float | None) -> Result:
    """Run one pytest process."""
    options = ["-q", "-p", "support.batches"]
    if batch.kind is Kind.SAMPLE:
        options.append("--sample")
    if deadline is not None and batch.stage.is_optional:
        if time.time() > deadline:
            return Result(batch, True, "not started", Report(unfinished=batch.files))
        options.append(f"--skip-after={deadline}")
    with tempfile.TemporaryDirectory() as directory:
        report_path = Path(directory, "report.json")
        output_path = Path(directory, "output.txt")
        options.append(f"--batch-report={report_path}")
        command = [sys.executable, "-m", "pytest", *options, *pytest_arguments(batch)]
        passed = _call(command, environment_for(batch.kind, seed), output_path)
        report = Report()
        if report_path.exists():
            report = msgspec.json.decode(report_path.read_bytes(), type=Report)
        return Result(batch, passed, output_path.read_text(errors="replace"), report)


def _call(command: Sequence[str], environment: Mapping[str, str], output_path: Path) -> bool:
    """Write the output to a file. A process that a test has leaked would hold a pipe open."""
    with output_path.open("a") as output:
        try:
            status = subprocess.call(  # noqa: S603 - our own tests
                command,
                cwd=ROOT,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                timeout=HUNG_SECONDS,
            )
        except subprocess.TimeoutExpired:
            output.write(f"\nkilled after {HUNG_SECONDS} seconds\n")
            return False
    return status in (0, NO_TESTS_COLLECTED)


def run_all(batches: Sequence[Batch], seed: int, deadline: float | None, jobs: int) -> list[Result]:
    """Run the batches, and print a line for each, or its whole output if it fails."""
    results: list[Result] = []
    pool = ThreadPoolExecutor(jobs)
    try:
        futures = [pool.submit(run_batch, batch, seed, deadline) for batch in batches]
        for future in as_completed(futures):
            result = future.result()
            results.append(result)
            if not result.passed:
                print(result.output)
            last_line = result.output.strip().rpartition("\n")[2]
            title = _title(result.batch)
            print(f"[{len(results)}/{len(batches)}] {title}: {last_line}", flush=True)
    finally:
        pool.shutdown(cancel_futures=True)
    return results


def _title(batch: Batch) -> str:
    first, *others = batch.files
    more = f" and {len(others)} more" if others else ""
    return f"{batch.stage}, {first}{more}"


def summary(results: Sequence[Result], seed: int) -> list[str]:
    """Return what was left out, and a command that repeats each failure."""
    lines: list[str] = []
    if unfinished := sorted(file for result in results for file in result.report.unfinished):
        lines.append(f"OUT OF TIME, so these did not run to their end: {' '.join(unfinished)}")
    for result in results:
        if result.passed:
            continue
        selections = [[node_id] for node_id in result.report.failed]
        if not selections:  # the process has died, or could not collect the tests
            selections = [pytest_arguments(result.batch)]
        command = f"PAXOS_SEED={seed} .venv/bin/pytest"
        lines += [f"FAILED: {command} {shlex.join(arguments)}" for arguments in selections]
    return lines


def parse_arguments() -> argparse.Namespace:
    """Read the command line."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("stages", nargs="*", type=Stage, help=f"{', '.join(Stage)} (default: all)")
    parser.add_argument("--kind", type=Kind, choices=list(Kind), help="run only these tests")
    parser.add_argument("--list", action="store_true", help="show the files and their CPU seconds")
    parser.add_argument("--seed", action="store_true", help="only print the seed")
    parser.add_argument("--record", action="store_true", help="only save the latest runs' times")
    parser.add_argument(
        "--deadline", type=float, help="the Unix time at which `changed` and `rotation` stop"
    )
    # Many tests wait for processes, so one more worker keeps the cores busy.
    parser.add_argument("--jobs", type=int, default=(os.cpu_count() or 1) + 1)
    options = parser.parse_args()
    if not re.fullmatch(r"[0-9]*", os.environ.get("PAXOS_SEED", "")):
        parser.error(f"PAXOS_SEED must be a whole number, not {os.environ['PAXOS_SEED']!r}")
    return options


def print_plan(batches: Sequence[Batch], times: Times) -> None:
    """Show each file that has tests, and the sum of each stage."""
    for stage in Stage:
        own = [batch for batch in batches if batch.stage is stage]
        if own:
            print(f"{stage}: {sum(batch.seconds for batch in own):.0f} CPU seconds")
        for kind, file in sorted((batch.kind, file) for batch in own for file in batch.files):
            if times[kind][file]:
                print(f"{times[kind][file]:8.1f} {kind:6} {file}")


def main() -> int:
    """Return the exit status."""
    options = parse_arguments()
    seed = int(os.environ.get("PAXOS_SEED") or source_seed())
    if options.seed:
        print(seed)
        return 0
    if options.record:
        update_times(TIMES, read_times(NEW_TIMES))
        return 0
    rules = msgspec.toml.decode(RULES.read_bytes(), type=Rules)
    times = estimated_times()
    batches = plan(rules, times, recent_changes(rules.recent_commits), seed)
    batches = [batch for batch in batches if batch.stage in (options.stages or list(Stage))]
    batches = [batch for batch in batches if options.kind in (None, batch.kind)]
    if options.list:
        print_plan(batches, times)
        return 0
    print(f"running {len(batches)} batches of tests with PAXOS_SEED={seed}", flush=True)
    results = run_all(batches, seed, options.deadline, options.jobs)
    measured: dict[Kind, dict[str, float]] = {kind: {} for kind in Kind}
    for result in results:
        measured[result.batch.kind].update(result.report.seconds)
    update_times(NEW_TIMES, measured)
    for line in summary(results, seed):
        print(line)
    print(f"To repeat this run: PAXOS_SEED={seed} .venv/bin/python {shlex.join(sys.argv)}")
    return 0 if all(result.passed for result in results) else 1


if __name__ == "__main__":
    sys.exit(main())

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
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Generator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple, NoReturn

import msgspec

from levels import Batch, Kind, Rules, Stage, Times, left_out, plan, seed_of

ROOT = Path(__file__).parents[1]
RULES = ROOT / "tests/levels.toml"
TIMES = ROOT / "tests/times.json"
NEW_TIMES = ROOT / ".pytest_cache/times.json"
"""What the runs in this directory have measured. It affects no plan until it is recorded."""

SOURCES = ("src", "apps/etcd/src")
TEST_DIRECTORIES = ("tests", "apps/etcd/tests", "benchmarks", "docs")
TEST_NAMES = ("test_*.py", "*_test.py", "README.md")
PAGES = ("README.md", "docs/*/*.md")

DEFAULT_SECONDS = {Kind.QUICK: 0.5, Kind.LONG: 15.0}
"""The estimate for a file without a recorded time."""

MARKS_LONG = re.compile(r"mark\.long|first_quick")
HUNG_SECONDS = 2400
MEMORY = Path("/dev/shm")  # noqa: S108 - each batch gets its own directory in it
MIN_FREE_BYTES = 8 << 30
NO_TESTS_COLLECTED = 5

running: set[subprocess.Popen[bytes]] = set()


class Report(msgspec.Struct):
    """What `tests/support/batches.py` writes."""

    seconds: dict[str, float] = {}
    failed: list[str] = []
    unfinished: list[str] = []
    skip_reasons: list[str] = []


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
    patterns = [f"{directory}/**/{name}" for directory in TEST_DIRECTORIES for name in TEST_NAMES]
    paths = {path for pattern in (*patterns, *PAGES) for path in ROOT.glob(pattern)}
    return sorted(path.relative_to(ROOT).as_posix() for path in paths)


def read_times(path: Path) -> dict[Kind, dict[str, float]]:
    """Return the times in a file, which need not exist."""
    if not path.exists():
        return {kind: {} for kind in Kind}
    stored = msgspec.json.decode(path.read_bytes(), type=dict[str, dict[str, float]])
    return {kind: stored.get(kind, {}) for kind in Kind}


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
    except OSError, subprocess.CalledProcessError:
        return ""
    return done.stdout


def recent_changes(rules: Rules) -> list[list[str]]:
    """Return the uncommitted files, and then those of each recent commit to code or to an area."""
    edited = git("diff", "--name-only", "HEAD").splitlines()
    added = git("ls-files", "--others", "--exclude-standard").splitlines()
    # The oldest commit of a shallow clone would seem to add every file.
    log = ["-c", "log.showRoot=false", "log", f"-{rules.recent_commits}"]
    sources = [pattern for area in rules.areas for pattern in area.sources]
    history = git(*log, "--name-only", "--format=%x00", "--", "*.py", *sources).split("\0")
    return [[*edited, *added], *(commit.split() for commit in history)]


def environment_for(seed: int, temporary: Path) -> dict[str, str]:
    """Return the environment of a batch."""
    environment = {**os.environ, "PAXOS_SEED": str(seed), "TMPDIR": str(temporary)}
    environment.pop("PYTHONDONTWRITEBYTECODE", None)  # each child process would start slower
    return environment


@contextmanager
def temporary_directory(kind: Kind) -> Generator[Path]:
    """Hold the files of a batch, so that none are left behind by the processes that tests kill.

    Quick tests use the real disk. Long ones write tens of GB, which is cheaper in memory.
    """
    in_memory = kind is not Kind.QUICK and "TMPDIR" not in os.environ and _can_use_memory()
    parent = MEMORY if in_memory else None
    with tempfile.TemporaryDirectory(dir=parent, ignore_cleanup_errors=True) as name:
        directory = Path(name)
        directory.chmod(0o1777)  # like /tmp, since some tests run programs as another user
        yield directory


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
    if deadline is not None and batch.stage.is_optional:
        if time.time() > deadline:
            return Result(batch, True, "not started", Report(unfinished=batch.files))
        options.append(f"--skip-after={deadline}")
    with tempfile.TemporaryDirectory() as directory, temporary_directory(batch.kind) as temporary:
        report_path = Path(directory, "report.json")
        output_path = Path(directory, "output.txt")
        options.append(f"--batch-report={report_path}")
        options.append(f"--basetemp={temporary / 'pytest'}")  # the path of a socket must be short
        command = [sys.executable, "-m", "pytest", *options, *pytest_arguments(batch)]
        passed = _call(command, environment_for(seed, temporary), output_path)
        output = output_path.read_text(errors="replace")
        if not report_path.exists():  # a test can exit with any status
            return Result(batch, False, f"{output}\npytest ended without a report", Report())
        report = msgspec.json.decode(report_path.read_bytes(), type=Report)
        return Result(batch, passed, output, report)


def _call(command: Sequence[str], environment: Mapping[str, str], output_path: Path) -> bool:
    """Write the output to a file. A process that a test has leaked would hold a pipe open."""
    with output_path.open("a") as output:
        process = subprocess.Popen(  # noqa: S603 - our own tests
            command,
            cwd=ROOT,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
        )
        running.add(process)
        try:
            process.wait(HUNG_SECONDS)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
            output.write(f"\nkilled after {HUNG_SECONDS} seconds\n")
        running.remove(process)
    return process.returncode in (0, NO_TESTS_COLLECTED)


def interrupt_batches(number: int, _frame: object) -> NoReturn:
    """Exit as after Ctrl-C, so that the tests stop their processes, and their files are removed."""
    for process in running.copy():
        process.send_signal(signal.SIGINT)
    sys.exit(128 + number)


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
    reasons = {reason for result in results for reason in result.report.skip_reasons}
    lines = [f"SKIPPED: {reason}" for reason in sorted(reasons)]
    if unfinished := sorted(file for result in results for file in result.report.unfinished):
        lines.append(f"OUT OF TIME, so these did not run to their end: {' '.join(unfinished)}")
    for result in results:
        if result.passed:
            continue
        targets = {_with_prerequisites(node_id) for node_id in result.report.failed}
        selections = [[target] for target in sorted(targets)]
        if not selections:  # the process has died, or could not collect the tests
            selections = [pytest_arguments(result.batch)]
        command = f"PAXOS_SEED={seed} .venv/bin/pytest"
        lines += [f"FAILED: {command} {shlex.join(arguments)}" for arguments in selections]
    return lines


def _with_prerequisites(node_id: str) -> str:
    """Select the whole page for an example, because it builds on the earlier ones."""
    file = node_id.partition("::")[0]
    return file if file.endswith(".md") else node_id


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
    changes = recent_changes(rules)
    stages = options.stages or list(Stage)
    planned = plan(rules, times, changes, seed)
    batches = [batch for batch in planned if batch.stage in stages]
    batches = [batch for batch in batches if options.kind in (None, batch.kind)]
    if options.list:
        print_plan(batches, times)
        return 0
    print(f"running {len(batches)} batches of tests with PAXOS_SEED={seed}", flush=True)
    signal.signal(signal.SIGTERM, interrupt_batches)
    results = run_all(batches, seed, options.deadline, options.jobs)
    measured: dict[Kind, dict[str, float]] = {kind: {} for kind in Kind}
    for result in results:
        measured[result.batch.kind].update(result.report.seconds)
    update_times(NEW_TIMES, measured)
    dropped = left_out(rules, times, changes, planned)
    if dropped and Stage.CHANGED in stages and Stage.REST not in stages:
        print(f"LEFT OUT, although earlier commits concern them: {' '.join(dropped)}")
    for line in summary(results, seed):
        print(line)
    print(f"To repeat this run: PAXOS_SEED={seed} .venv/bin/python {shlex.join(sys.argv)}")
    return 0 if all(result.passed for result in results) else 1


if __name__ == "__main__":
    sys.exit(main())

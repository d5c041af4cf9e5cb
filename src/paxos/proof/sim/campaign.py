"""Runs thousands of seeds on any `concurrent.futures.Executor`, and aggregates the results.

Workers receive and return JSON strings, so only a function name is pickled. The same seeds give the
same summary, regardless of which worker ran them.
"""

import gc
import importlib
import multiprocessing
import os
import signal
from collections import Counter
from collections.abc import Callable, Generator, Iterator
from concurrent import futures
from concurrent.futures import Executor, Future
from contextlib import contextmanager, suppress
from itertools import islice
from threading import Event, Thread
from typing import Any

import msgspec

from paxos.codec._decoders import json_decoder
from paxos.errors import FaultError, MisuseError, PaxosError
from paxos.proof.rules.own_code import PARTS, WITH_HEARTBEATS, adopt
from paxos.proof.sim.faults import format_faults, parse_faults
from paxos.proof.sim.log.plan import LogSimOptions
from paxos.proof.sim.outcome import simulate
from paxos.proof.sim.plan import SimOptions

VERSION = 5
"""The version of the worker request and reply formats below."""

CHUNK = 25
"""The number of seeds per worker request: about half a second of work, for smooth progress."""

LOG_CHUNK = 1
"""`CHUNK` for a log, whose runs take much longer."""

MAX_FAILURES = 1000
"""The maximum number of failures that a summary keeps."""

DASK_TIMEOUT = 10.0
"""How many seconds to wait for a Dask scheduler, and then for its first worker."""

MAX_SENTENCE = 500
"""The maximum length of a failure's description, in characters."""


def make_options(
    fewest: int,
    most: int,
    faults: str,
    kind: str | None,
    rule: str | None,
    own: str | None = None,
    plan: str | None = None,
) -> SimOptions:
    """Build simulation options from command-line values. Raises `MisuseError` for invalid ones.

    `own` names user classes that replace the library's, such as `my.py:MyAcceptor`.
    """
    wanted = parse_faults(faults, kind)
    breaks = rule if own is None else adopt(own, PARTS.get(kind, WITH_HEARTBEATS))
    if kind == "log":
        return LogSimOptions(fewest, most, wanted, kind, breaks, own, plan=plan or "mixed")
    if plan is not None:
        raise MisuseError("only a log has several kinds of plans: add --kind log")
    return SimOptions(fewest, most, wanted, kind, breaks, own)


class WorkerRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """A worker's task: the arguments of `make_options`, and the seeds to run."""

    version: int
    first: int
    count: int
    fewest: int
    most: int
    faults: str
    kind: str | None
    breaks: str | None
    own: str | None = None
    plan: str | None = None


class Failure(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A seed whose run violated an invariant."""

    seed: int
    invariant: str
    sentence: str
    effects: int


class Tally(msgspec.Struct, forbid_unknown_fields=True):
    """Aggregate counts over a set of runs. Workers return them as JSON."""

    version: int = VERSION
    runs: int = 0
    effects: int = 0
    busiest: int = 0
    """The number of effects (inputs and I/O operations) in the longest run."""

    slowest: dict[str, float] = msgspec.field(default_factory=dict[str, float])
    """For each liveness goal, the longest time to reach it after healing, in election timeouts."""

    failures: list[Failure] = msgspec.field(default_factory=list[Failure])
    """The failing runs, sorted by seed."""

    reached: dict[str, int] = msgspec.field(default_factory=Counter[str])
    """How many runs exercised each invariant."""

    happened: dict[str, int] = msgspec.field(default_factory=Counter[str])
    """How many runs had each kind of fault."""

    situations: dict[str, int] = msgspec.field(default_factory=Counter[str])
    """How many runs reached each situation."""

    goals: dict[str, int] = msgspec.field(default_factory=Counter[str])
    """How many runs reached each liveness goal."""

    def add(self, other: Tally) -> None:
        """Add the counts of other runs."""
        self.runs += other.runs
        self.effects += other.effects
        self.busiest = max(self.busiest, other.busiest)
        for name, windows in other.slowest.items():
            self.slowest[name] = max(windows, self.slowest.get(name, 0.0))
        failures = sorted([*self.failures, *other.failures], key=lambda failure: failure.seed)
        self.failures = failures[:MAX_FAILURES]
        self.reached = Counter(self.reached) + Counter(other.reached)
        self.happened = Counter(self.happened) + Counter(other.happened)
        self.situations = Counter(self.situations) + Counter(other.situations)
        self.goals = Counter(self.goals) + Counter(other.goals)


class Summary(Tally, kw_only=True):
    """The results so far of simulating a range of seeds."""

    options: SimOptions
    interrupted: bool = False
    lost: str | None = None
    """The reason, if the workers were lost before the campaign finished."""

    @property
    def never_reached(self) -> list[str]:
        """The invariants that no run has exercised."""
        return [claim.id for claim in self.options.claims if not self.reached[claim.id]]

    @property
    def never_happened(self) -> list[str]:
        """The requested kinds of faults that occurred in no run."""
        return [fault.label for fault in self.options.faults if not self.happened[fault.label]]


def run_campaign(
    options: SimOptions,
    seeds: range,
    executor: Executor,
    *,
    parallel: int,
    until_failure: bool = False,
    progress: Callable[[Summary], None] = lambda _: None,
) -> Summary:
    """Run the seeds, and return a summary.

    After a `KeyboardInterrupt` or the death of a worker, the summary covers the runs so far.

    Args:
        options: The options that all runs share.
        seeds: The seeds to run.
        executor: Runs chunks of seeds.
        parallel: The executor's number of workers.
        until_failure: Stop at the first failing seed.
        progress: Called with the summary so far after each chunk.

    Raises:
        FaultError: The workers were lost before any run finished.
    """
    summary = Summary(options=options)
    requests = _requests(options, seeds)
    try:
        max_in_flight = 2 * parallel  # so that each worker has its next chunk waiting
        for tally in _results(requests, executor, max_in_flight):
            summary.add(tally)
            progress(summary)
            if until_failure and summary.failures:
                # Submit no more chunks, but let those in flight finish: they may contain a lower
                # failing seed.
                requests.close()
    except KeyboardInterrupt:
        summary.interrupted = True
    except FaultError as error:
        if not summary.runs:
            raise
        summary.interrupted = True
        summary.lost = str(error)  # why the workers were lost
    if until_failure:
        del summary.failures[1:]  # keep only the first failure
    return summary


def _results(requests: Iterator[str], executor: Executor, most: int) -> Generator[Tally]:
    """Submit all requests with limited concurrency, and yield each result as it arrives."""
    pending: set[Future[str]] = set()
    try:
        while True:
            for request in islice(requests, most - len(pending)):
                pending.add(executor.submit(answer, request))
            if not pending:
                return
            done, pending = futures.wait(pending, return_when=futures.FIRST_COMPLETED)
            yield from map(_result, done)
    finally:
        for future in pending:
            future.cancel()


@contextmanager
def local_workers(count: int | None = None) -> Generator[tuple[Executor, int]]:
    """Start worker processes, by default one per core. Yield an executor and the worker count."""
    workers = count or os.cpu_count() or 1
    # Spawn fresh interpreters, because forking a multithreaded process is unsafe.
    context = multiprocessing.get_context("spawn")
    executor = futures.ProcessPoolExecutor(workers, context, initializer=_start_worker)
    try:
        yield executor, workers
    finally:
        executor.shutdown(cancel_futures=True)


@contextmanager
def dask_workers(address: str) -> Generator[tuple[Executor, int]]:
    """Connect to a Dask scheduler. Yield an executor and its number of threads.

    Raises `MisuseError` if Dask is not installed, and `FaultError` if the scheduler is unreachable
    or has no workers.
    """
    try:
        distributed = importlib.import_module("distributed")  # optional, and slow to import
    except ImportError as error:
        remedy = "pip install 'plain-paxos[dask]', on the workers too"
        raise MisuseError(f"Dask is not installed: {remedy}") from error
    try:
        client = distributed.Client(address, timeout=DASK_TIMEOUT, set_as_default=False)
    except (OSError, TimeoutError, ValueError) as error:
        raise FaultError(f"cannot reach a Dask scheduler at {address}: {error}") from error
    with client:
        try:
            client.wait_for_workers(1, timeout=DASK_TIMEOUT)
        except TimeoutError as error:
            remedy = f"start one with `dask worker {address}`"
            raise FaultError(f"the scheduler at {address} has no workers: {remedy}") from error
        campaign_ended = Event()
        # Close the client if all workers disappear, so that the campaign does not wait forever.
        Thread(target=_close_without_workers, args=[client, campaign_ended], daemon=True).start()
        try:
            # With `pure=False`, Dask runs every task instead of reusing an identical one's result.
            yield client.get_executor(pure=False), sum(client.nthreads().values())
        finally:
            campaign_ended.set()


def _close_without_workers(client: Any, ended: Event) -> None:
    """Close a Dask client once no worker is left, because Dask would wait forever for new ones."""
    with suppress(OSError, RuntimeError):  # the scheduler has exited too
        while not ended.wait(DASK_TIMEOUT):
            if not client.nthreads():
                client.close()
                return


def _start_worker() -> None:
    """Ignore Ctrl-C in a worker, because the parent process handles it."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    gc.set_threshold(100_000)  # a run creates little cyclic garbage until it ends
    gc.freeze()  # so that the collection after each request skips the loaded modules


def answer(request: str) -> str:
    """Run the seeds of one request, and return their tally.

    Workers look this function up by name, so renaming it would defeat the version check.
    """
    task = json_decoder(WorkerRequest).decode(request)
    if task.version != VERSION:
        raise MisuseError(
            f"this worker supports campaign format version {VERSION}, but got version "
            f"{task.version}: install the same version of plain-paxos on all hosts"
        )
    options = make_options(
        fewest=task.fewest,  # the range of cluster sizes
        most=task.most,
        faults=task.faults,
        kind=task.kind,
        rule=task.breaks,  # the rule to break on purpose, if any
        own=task.own,  # the user's replacements for library classes, if any
        plan=task.plan,
    )
    tally = Tally()
    for seed in range(task.first, task.first + task.count):
        outcome = simulate(seed, options)
        run_tally = Tally(
            runs=1,
            effects=outcome.effects,
            busiest=outcome.effects,  # the most effects in any one run
            slowest=outcome.took,  # the time to reach each liveness goal
        )
        # A tally counts runs, so each invariant or fault counts at most once per run.
        run_tally.reached = dict.fromkeys(outcome.reached, 1)
        run_tally.situations = dict.fromkeys(outcome.situations, 1)
        run_tally.goals = dict.fromkeys(outcome.took, 1)
        run_tally.happened = {fault.label: 1 for fault, times in outcome.happened.items() if times}
        violation = outcome.broken
        if violation is not None:
            sentence = violation.sentence[:MAX_SENTENCE]
            run_tally.failures = [Failure(seed, violation.invariant, sentence, outcome.effects)]
        tally.add(run_tally)
    gc.collect()  # a run leaves large buffers in cycles, but too few objects for automatic GC
    return msgspec.json.encode(tally).decode()


def _requests(options: SimOptions, seeds: range) -> Generator[str]:
    faults = format_faults(options.faults, options.kind)
    arguments = options.fewest, options.most, faults, options.kind, options.breaks, options.own
    plan = options.plan if isinstance(options, LogSimOptions) else None
    chunk = LOG_CHUNK if isinstance(options, LogSimOptions) else CHUNK
    for first in seeds[::chunk]:
        request = WorkerRequest(VERSION, first, min(chunk, seeds.stop - first), *arguments, plan)
        yield msgspec.json.encode(request).decode()


def _result(future: Future[str]) -> Tally:
    """Return a worker's tally. Raises `FaultError` if the worker was lost."""
    try:
        return json_decoder(Tally).decode(future.result())
    except PaxosError:
        raise
    except msgspec.DecodeError as error:
        raise FaultError(f"cannot decode a worker's reply: {error}") from error
    except futures.CancelledError as error:
        raise FaultError("the Dask cluster has lost its scheduler or all workers") from error
    except Exception as error:
        raise FaultError(f"a worker has died: {error}. Is there enough memory?") from error

"""Runs thousands of seeds on any `concurrent.futures.Executor`, and sums up the results.

Workers get a JSON string and return one, so only the name of a function is pickled. The same seeds
give the same summary, whichever worker ran them.
"""

from __future__ import annotations

import gc
import importlib
import multiprocessing
import os
import signal
from collections import Counter
from collections.abc import Callable, Generator, Iterator
from concurrent.futures import (
    FIRST_COMPLETED,
    CancelledError,
    Executor,
    Future,
    ProcessPoolExecutor,
    wait,
)
from contextlib import contextmanager, suppress
from itertools import islice
from threading import Event, Thread
from typing import Any

import msgspec

from paxos.errors import FaultError, MisuseError, PaxosError
from paxos.proof.rules.own_code import PARTS, WITH_HEARTBEATS, adopt
from paxos.proof.scenario.invariants import INVARIANTS
from paxos.proof.sim.claims import OF_A_LOG, OF_ONE_DECISION
from paxos.proof.sim.faults import ALL_FAULTS, LOG_FAULTS, Fault, format_faults, parse_faults
from paxos.proof.sim.log.plan import LogWish
from paxos.proof.sim.outcome import RunOutcome, simulate
from paxos.proof.sim.swarm import SimOptions

VERSION = 3
"""The version of the questions and answers below."""

CHUNK = 25
"""How many seeds a worker gets at once: half a second of work, so that progress shows."""

MAX_FAILURES = 1000
"""How many failures are kept. With more, nobody would read on."""

DASK_TIMEOUT = 10.0
"""How many seconds to wait for a Dask scheduler, and then for its first worker."""

LONGEST_SENTENCE = 500
"""The longest sentence in characters."""


def sometimes_of(wish: SimOptions) -> tuple[tuple[str, str], ...]:
    """Return the "sometimes" of each invariant, with its ID."""
    claims = OF_A_LOG if isinstance(wish, LogWish) else (*INVARIANTS, *OF_ONE_DECISION)
    return tuple((claim.id, claim.sometimes) for claim in claims)


def known_faults(kind: str | None) -> tuple[Fault, ...]:
    """Return the faults that nodes of this kind may have."""
    return LOG_FAULTS if kind == "log" else ALL_FAULTS


def wish_for(
    fewest: int,
    most: int,
    faults: str,
    kind: str | None,
    breaks: str | None,
    own: str | None = None,
) -> SimOptions:
    """Make a wish of these options. Raises `MisuseError` for an unknown one.

    `own` names classes to run in place of ours, as `my.py:MyAcceptor`.
    """
    wanted = parse_faults(faults, known_faults(kind))
    if own is not None:
        breaks = adopt(own, PARTS.get(kind, WITH_HEARTBEATS))
    if kind == "log":
        return LogWish(fewest, most, wanted, breaks=breaks, own=own)
    return SimOptions(fewest, most, wanted, kind, breaks, own)


class WorkerQuestion(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The task of a worker: the arguments of `wish_for`, and which seeds to run."""

    version: int
    first: int
    count: int
    fewest: int
    most: int
    faults: str
    kind: str | None
    breaks: str | None
    own: str | None = None


class Failure(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A seed whose run broke an invariant."""

    seed: int
    invariant: str
    sentence: str
    effects: int


class Tally(msgspec.Struct, forbid_unknown_fields=True):
    """The counts of some runs. Workers send them as JSON."""

    version: int = VERSION
    runs: int = 0
    effects: int = 0
    busiest: int = 0
    """The effects of the longest run."""

    slowest: dict[str, float] = msgspec.field(default_factory=dict[str, float])
    """The most liveness windows that it took to meet each demand after the last fault."""

    failures: list[Failure] = msgspec.field(default_factory=list[Failure])
    """Sorted by seed."""

    reached: dict[str, int] = msgspec.field(default_factory=Counter[str])
    """How many runs have tested each invariant."""

    happened: dict[str, int] = msgspec.field(default_factory=Counter[str])
    """How many runs had each kind of fault."""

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


class Summary(Tally, kw_only=True):
    """The results of a campaign so far."""

    wish: SimOptions
    interrupted: bool = False
    lost: str | None = None
    """Why the workers were lost before the end."""

    @property
    def never_reached(self) -> list[str]:
        """The invariants that no run has tested."""
        return [each for each, _ in sometimes_of(self.wish) if not self.reached[each]]

    @property
    def never_happened(self) -> list[str]:
        """The requested kinds of faults that no run had."""
        return [fault.label for fault in self.wish.faults if not self.happened[fault.label]]


def run_campaign(
    wish: SimOptions,
    seeds: range,
    executor: Executor,
    *,
    parallel: int,
    until_failure: bool = False,
    progress: Callable[[Summary], None] = lambda _: None,
) -> Summary:
    """Run these seeds, or those up to the first failure; return a summary.

    `parallel` is the executor's number of workers; `progress` is called with the results so far. An
    interruption (KeyboardInterrupt) ends the campaign early, and the results so far are returned.
    So they are if a worker dies. Raises `FaultError` if there are none.
    """
    summary = Summary(wish=wish)
    questions = _questions(wish, seeds)
    try:
        for tally in _answers(questions, executor, 2 * parallel):
            summary.add(tally)
            progress(summary)
            if until_failure and summary.failures:
                # Seeds under way were requested earlier, so they may be lower.
                questions.close()
    except KeyboardInterrupt:
        summary.interrupted = True
    except FaultError as error:
        if not summary.runs:
            raise
        summary.interrupted, summary.lost = True, str(error)
    if until_failure:
        del summary.failures[1:]
    return summary


def _answers(questions: Iterator[str], executor: Executor, most: int) -> Generator[Tally]:
    """Ask all questions, at most so many at once; yield each answer when it comes."""
    pending: set[Future[str]] = set()
    try:
        while True:
            for question in islice(questions, most - len(pending)):
                pending.add(executor.submit(answer, question))
            if not pending:
                return
            done, pending = wait(pending, return_when=FIRST_COMPLETED)
            yield from map(_result, done)
    finally:
        for future in pending:
            future.cancel()


@contextmanager
def local_workers(count: int | None = None) -> Generator[tuple[Executor, int]]:
    """Start processes, by default one for each core; yield an executor and their number."""
    workers = count or os.cpu_count() or 1
    # A fresh interpreter for each, because forking a process with threads is dangerous.
    context = multiprocessing.get_context("spawn")
    executor = ProcessPoolExecutor(workers, context, initializer=_start_worker)
    try:
        yield executor, workers
    finally:
        executor.shutdown(cancel_futures=True)


@contextmanager
def dask_workers(address: str) -> Generator[tuple[Executor, int]]:
    """Connect to the Dask scheduler at this address; yield an executor and its number of threads.

    Raises `MisuseError` if Dask is not installed, `FaultError` if no scheduler or worker answers.
    """
    try:
        distributed = importlib.import_module("distributed")  # an extra, and slow to import
    except ImportError as error:
        raise MisuseError(
            "Dask is not installed: pip install 'plain-paxos[dask]', on the workers too"
        ) from error
    try:
        client = distributed.Client(address, timeout=DASK_TIMEOUT, set_as_default=False)
    except (OSError, TimeoutError, ValueError) as error:
        raise FaultError(f"no Dask scheduler answers at {address}: {error}") from error
    with client:
        try:
            client.wait_for_workers(1, timeout=DASK_TIMEOUT)
        except TimeoutError as error:
            raise FaultError(
                f"the scheduler at {address} has no workers: start some by `dask worker {address}`"
            ) from error
        ended = Event()
        Thread(target=_close_without_workers, args=[client, ended], daemon=True).start()
        try:
            yield client.get_executor(pure=False), sum(client.nthreads().values())
        finally:
            ended.set()


def _close_without_workers(client: Any, ended: Event) -> None:
    """Close a Dask client when no worker is left, because Dask would wait for new ones for ever."""
    with suppress(OSError, RuntimeError):  # the scheduler has gone, too
        while not ended.wait(DASK_TIMEOUT):
            if not client.nthreads():
                client.close()
                return


def _start_worker() -> None:
    """Ignore Ctrl-C, which reaches all processes of a terminal: the first one ends the campaign."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    gc.set_threshold(100_000)  # a run has little cyclic garbage until it ends


def answer(question: str) -> str:
    """Run the seeds of one question. Workers call this."""
    asked = msgspec.json.decode(question, type=WorkerQuestion)
    if asked.version != VERSION:
        raise MisuseError(
            f"this worker knows version {VERSION} of campaigns, and was asked in version "
            f"{asked.version}: let all machines have the same version of plain-paxos"
        )
    wish = wish_for(asked.fewest, asked.most, asked.faults, asked.kind, asked.breaks, asked.own)
    tally = Tally()
    for seed in range(asked.first, asked.first + asked.count):
        tally.add(_counts(seed, simulate(seed, wish)))
    return msgspec.json.encode(tally).decode()


def _counts(seed: int, outcome: RunOutcome) -> Tally:
    broken, effects = outcome.broken, outcome.effects
    failures = list[Failure]()
    if broken is not None:
        sentence = broken.sentence[:LONGEST_SENTENCE]
        failures.append(Failure(seed, broken.invariant, sentence, effects))
    return Tally(
        runs=1,
        effects=effects,
        busiest=effects,
        slowest=outcome.took,
        failures=failures,
        reached=dict.fromkeys(outcome.reached, 1),
        happened={fault.label: 1 for fault, times in outcome.happened.items() if times},
    )


def _questions(wish: SimOptions, seeds: range) -> Generator[str]:
    for first in seeds[::CHUNK]:
        count = min(CHUNK, seeds.stop - first)
        question = WorkerQuestion(
            version=VERSION,
            first=first,
            count=count,
            fewest=wish.fewest,
            most=wish.most,
            faults=format_faults(wish.faults, known_faults(wish.kind)),
            kind=wish.kind,
            breaks=wish.breaks,
            own=wish.own,
        )
        yield msgspec.json.encode(question).decode()


def _result(future: Future[str]) -> Tally:
    """Return the answer of a worker. Raises `FaultError` if there is none."""
    try:
        return _read(future.result())
    except PaxosError:
        raise
    except CancelledError as error:
        raise FaultError("the Dask cluster has lost its scheduler or all workers") from error
    except Exception as error:
        raise FaultError(f"a worker has died: {error}. Is there enough memory?") from error


def _read(text: str) -> Tally:
    try:
        return msgspec.json.decode(text, type=Tally)
    except msgspec.DecodeError as error:
        raise FaultError(f"a worker's answer cannot be read: {error}") from error

"""A thread for the user's commands or queries, so that a slow one does not block the event loop.

Most jobs take microseconds, and waking the event loop afterward would cost more than they do. So
the event loop blocks for a moment first.
"""

import asyncio
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from queue import SimpleQueue
from time import perf_counter
from typing import Final, NamedTuple, TypeAlias

from paxos._engine.events import Abandon, CodeJob
from paxos.runtime._driver.interrupts import raise_in_thread
from paxos.state_machine._errors import MachineError

MAX_ABANDONED: Final = 100
"""A node stops if this many abandoned threads are still stuck, each in a call into C."""

INTERRUPT_INTERVAL: Final = 0.5
"""Seconds between two interrupts of an abandoned thread, whose code may catch them."""

SHORT_SWITCH_INTERVAL: Final = 0.0002
"""After each system call, the event loop waits this many seconds for a computing job's GIL.
Python's default is 25 times as long."""

WhenDone: TypeAlias = Callable[[CodeJob, BaseException | None], object]


class Pacing(NamedTuple):
    """How an event loop shares its time with a job, in seconds."""

    patience: float = 0.002
    """How long the event loop blocks."""

    turn: float = 0.02
    """When a job should end early, so that its first results do not wait for the rest."""


class Abandoned(BaseException):
    """Ends code that has run out of time. It passes through `except Exception`."""


class _SwitchInterval:
    """Shortens the interpreter's switch interval while any job of this process is slow."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._slow_jobs = 0
        self._usual = 0.0

    def shorten(self) -> None:
        with self._lock:
            if not self._slow_jobs:
                self._usual = sys.getswitchinterval()
                sys.setswitchinterval(min(self._usual, SHORT_SWITCH_INTERVAL))
            self._slow_jobs += 1

    def restore(self) -> None:
        with self._lock:
            self._slow_jobs -= 1
            if not self._slow_jobs:
                sys.setswitchinterval(self._usual)


_switch_interval: Final = _SwitchInterval()


class _Worker(threading.Thread):
    """Runs one job at a time, until it is closed."""

    def __init__(self, name: str, turn: float) -> None:
        super().__init__(name=name, daemon=True)  # or an endless command would block the exit
        self.jobs = SimpleQueue[CodeJob | None]()
        self.error: BaseException | None = None
        """What the latest job has raised."""

        self._turn = turn
        self._turn_ends = 0.0
        self._is_closed = False
        self._ended = threading.Lock()
        self._ended.acquire()
        self._handoff = threading.Lock()
        self._wake: Callable[[], object] | None = None

    def run(self) -> None:
        with suppress(Abandoned):
            while (job := self.jobs.get()) is not None:
                self._perform(job)
                del job  # it refers to a state, which may be replaced before the next job
                self._report_end()

    def _perform(self, job: CodeJob) -> None:
        self.error = None
        self._turn_ends = perf_counter() + self._turn
        try:
            job.perform(self._must_stop)
        except BaseException as error:  # noqa: BLE001 - the event loop handles it
            self.error = error

    def _must_stop(self) -> bool:
        return self._is_closed or perf_counter() >= self._turn_ends

    def _report_end(self) -> None:
        with self._handoff:
            wake = self._wake
            self._wake = None
            if wake is None:
                self._ended.release()
        if wake is not None:
            with suppress(RuntimeError):  # the event loop is closed
                wake()

    def wait(self, seconds: float, wake: Callable[[], object]) -> bool:
        """Return whether the job has ended in time. If not, this thread calls `wake` later."""
        if self._ended.acquire(timeout=seconds):
            return True
        with self._handoff:
            has_ended = self._ended.acquire(blocking=False)
            self._wake = None if has_ended else wake
        return has_ended

    def close(self) -> None:
        self._is_closed = True
        self.jobs.put(None)


class CodeThread:
    """Runs jobs one after the other. It belongs to one event loop, and starts on first use."""

    def __init__(self, name: str, pacing: Pacing, done: WhenDone) -> None:
        """`done` gets each job that is not abandoned, with the error that it has raised."""
        self._name = name
        self._pacing = pacing
        self._done = done
        self._loop = asyncio.get_running_loop()
        self._worker: _Worker | None = None
        self._slow_job: CodeJob | None = None
        """The job for which the event loop has stopped waiting."""

        self._abandoned: list[_Worker] = []
        self._next_interrupt: asyncio.TimerHandle | None = None

    def start(self, job: CodeJob) -> None:
        """Run a job, while no other one runs. `done` may be called before this returns."""
        if self._worker is None:
            self._worker = _Worker(self._name, self._pacing.turn)
            self._worker.start()
        worker = self._worker

        def wake() -> None:
            self._loop.call_soon_threadsafe(self._end_slow_job, worker, job)

        worker.jobs.put(job)
        if worker.wait(self._pacing.patience, wake):
            self._done(job, worker.error)
        else:
            self._slow_job = job
            _switch_interval.shorten()

    def _end_slow_job(self, worker: _Worker, job: CodeJob) -> None:
        if job is self._slow_job:
            self._slow_job = None
            _switch_interval.restore()
            self._done(job, worker.error)

    def abandon(self, job: CodeJob) -> None:
        """Interrupt a job, and give up its thread. Raises `MachineError` at the limit."""
        if job is not self._slow_job:
            return
        self._retire_worker()
        if len(self._abandoned) >= MAX_ABANDONED:
            raise MachineError(
                f"{MAX_ABANDONED} commands or queries have run out of time, and are still blocked: "
                "give their I/O a timeout, and restart the node"
            )

    def close(self) -> None:
        """End the thread, and interrupt its job."""
        self._retire_worker()
        if self._next_interrupt is not None:
            self._next_interrupt.cancel()

    def _retire_worker(self) -> None:
        worker = self._worker
        if worker is None:
            return
        self._worker = None
        worker.close()
        if self._slow_job is not None:
            self._slow_job = None
            _switch_interval.restore()
            self._abandoned.append(worker)
            self._interrupt()

    def _interrupt(self) -> None:
        if self._next_interrupt is not None:
            self._next_interrupt.cancel()
        self._abandoned = [worker for worker in self._abandoned if worker.is_alive()]
        for worker in self._abandoned:
            raise_in_thread(worker, Abandoned)
        if self._abandoned:
            self._next_interrupt = self._loop.call_later(INTERRUPT_INTERVAL, self._interrupt)


class CodeThreads:
    """The two threads of a node, so that commands and queries do not wait for each other."""

    def __init__(self, pacing: Pacing, done: WhenDone) -> None:
        self._commands = CodeThread("paxos commands", pacing, done)
        self._queries = CodeThread("paxos queries", pacing, done)

    def work(self, task: CodeJob | Abandon) -> None:
        """Start or abandon a job."""
        if isinstance(task, Abandon):
            self._thread_for(task.job).abandon(task.job)
        else:
            self._thread_for(task).start(task)

    def _thread_for(self, job: CodeJob) -> CodeThread:
        return self._queries if job.is_query else self._commands

    def close(self) -> None:
        """End both threads."""
        self._commands.close()
        self._queries.close()

"""A thread for the user's commands or queries, so that a slow one does not block the event loop.

Most jobs take microseconds, and waking the event loop afterward would cost more than they do. So
the event loop blocks for a moment first. It blocks longer for a batch of quick commands, which it
would otherwise slow down by competing for the GIL.
"""

import _thread
import asyncio
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import inf
from time import perf_counter
from typing import Final, NamedTuple, TypeAlias

from paxos._engine.events import Abandon, CodeJob
from paxos._forks import call_in_children
from paxos.runtime._capacity.allocator import release_free_memory
from paxos.runtime._driver.abandoning import Abandoned, abandon_thread, forget_thread
from paxos.runtime._driver.debuggers import is_in_debugger
from paxos.runtime._driver.memory_watch import MemoryWatch
from paxos.runtime._process.native_threads import is_patched, stop_hub, unpatched
from paxos.state_machine._errors import MachineError
from paxos.state_machine._evaluation.handled_errors import LISTENER
from paxos.state_machine._evaluation.limits import release_memory

MAX_ABANDONED: Final = 100
"""A node stops if this many abandoned threads are still stuck, each in a call into C."""

INTERRUPT_INTERVAL: Final = 0.5
"""Seconds between two interrupts of an abandoned thread, whose code may catch them."""

EXIT_TIMEOUT: Final = 0.1
"""Seconds for which a stopping node waits for each thread to end."""

SHORT_SWITCH_INTERVAL: Final = 0.0002
"""After each system call, the event loop waits this many seconds for a computing job's GIL.
Python's default is 25 times as long."""

QUICK_CALL: Final = 0.001
"""Each call that a job has finished earns it this many seconds of the `batch_wait`."""

DEBUGGER_INTERVAL: Final = 0.05
"""Seconds between two looks for a debugger, during an `extra_wait`."""

WhenDone: TypeAlias = Callable[[CodeJob, BaseException | None], object]
WhenLow: TypeAlias = Callable[[CodeJob], object]


class Pacing(NamedTuple):
    """How an event loop shares its time with a job, in seconds."""

    wait: float = 0.002
    """How long the event loop blocks."""

    turn: float = 0.02
    """When a job should end early, so that its first results do not wait for the rest."""

    extra_wait: float = 0.0
    """How much longer the event loop blocks. The time at a breakpoint does not count."""

    batch_wait: float = 0.0
    """How long it blocks in all, while the job keeps finishing quick calls. It is then free for as
    long as it has blocked, so that a series of jobs does not starve it."""


class _SwitchInterval:
    """Shortens the interpreter's switch interval while any job of this process is slow."""

    def __init__(self) -> None:
        self._lock = _thread.RLock()  # gevent does not patch this kind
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
            if not self._slow_jobs:  # the job was that of the parent process
                return
            self._slow_jobs -= 1
            if not self._slow_jobs:
                sys.setswitchinterval(self._usual)

    def reset_in_child(self) -> None:
        self._lock = _thread.RLock()
        if self._slow_jobs:
            sys.setswitchinterval(self._usual)
        self._slow_jobs = 0


_switch_interval: Final = _SwitchInterval()
call_in_children(_switch_interval.reset_in_child)


def _held_lock() -> _thread.LockType:
    """Return a lock that one thread waits for, and another one releases."""
    lock: _thread.LockType = unpatched("allocate_lock")()
    lock.acquire()
    return lock


class _Worker:
    """An OS thread that runs one job at a time, until it is closed."""

    def __init__(self, name: str, turn: float) -> None:
        self.error: BaseException | None = None
        """What the latest job has raised."""

        self.is_alive = True
        self._turn = turn
        self._turn_ends = 0.0
        self._finished_calls = 0
        self._free_until = -inf
        """No job that begins before this gets the `batch_wait`."""

        self._is_closed = False
        self._was_interrupted = False
        self._job: CodeJob | None = None
        self._ident: int | None = None
        """The ID of the thread, while it may be interrupted."""

        self._has_work = _held_lock()
        self._ended = _held_lock()
        self._exited = _held_lock()
        self._handoff: _thread.LockType = unpatched("allocate_lock")()
        self._wake: Callable[[], object] | None = None
        self._thread: threading.Thread | None = None
        if is_patched():  # `threading` would start a greenlet, which shares the loop's thread
            unpatched("start_new_thread")(self._run, ())
        else:  # a daemon, or an endless command would block the exit
            self._thread = threading.Thread(target=self._run, name=name, daemon=True)
            self._thread.start()

    def _run(self) -> None:
        try:
            with suppress(Abandoned), LISTENER.kept():
                self._serve()
        finally:
            forget_thread()
            if self._was_interrupted:  # so that a `MemoryWatch` sees the next job grow
                release_free_memory()
            if self._thread is None:
                stop_hub()
            self.is_alive = False
            self._exited.release()

    def _serve(self) -> None:
        ident: int = unpatched("get_ident")()
        while self._has_work.acquire():
            with self._handoff:
                if self._is_closed:
                    return
                self._ident = ident
            try:
                self._perform()
            finally:
                with self._handoff:
                    self._ident = None
            self._report_end()

    def _perform(self) -> None:
        self.error = None
        self._turn_ends = perf_counter() + self._turn
        job = self._job
        self._job = None  # it refers to a state, which may be replaced before the next job
        try:
            if job is not None:
                job.perform(self._must_stop)
        except BaseException as error:  # noqa: BLE001 - the event loop handles it
            release_memory(error)
            self.error = error

    def _must_stop(self) -> bool:
        """A job asks this after each call."""
        self._finished_calls += 1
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

    def begin(self, job: CodeJob) -> None:
        self._job = job
        self._finished_calls = 0
        self._has_work.release()

    def wait(self, pacing: Pacing, wake: Callable[[], object]) -> bool:
        """Return whether the job has ended in time. If not, this thread calls `wake` later."""
        if self._ended.acquire(timeout=pacing.wait) or self._wait_longer(pacing.extra_wait):
            return True
        if self._wait_for_batch(pacing):
            return True
        with self._handoff:
            has_ended = self._ended.acquire(blocking=False)
            self._wake = None if has_ended else wake
        return has_ended

    def _wait_longer(self, seconds: float) -> bool:
        """Count the waits instead of reading a clock, as a debugger may stop this thread too."""
        while seconds > 0:
            if self._ended.acquire(timeout=min(seconds, DEBUGGER_INTERVAL)):
                return True
            ident = self._ident
            if ident is None or not is_in_debugger(ident):
                seconds -= DEBUGGER_INTERVAL
        return False

    def _wait_for_batch(self, pacing: Pacing) -> bool:
        """Go on waiting, for as long as the calls that the job has finished pay for it."""
        now = perf_counter()
        began = now - pacing.wait
        if began < self._free_until:
            return False
        has_ended = False
        while not has_ended:
            earned = pacing.wait + self._finished_calls * QUICK_CALL
            seconds = began + min(earned, pacing.batch_wait) - now
            if seconds <= 0:
                break
            has_ended = self._ended.acquire(timeout=seconds)
            now = perf_counter()
        self._free_until = now + (now - began)
        return has_ended

    def close(self) -> None:
        self._is_closed = True
        with suppress(RuntimeError):  # it has yet to take its job
            self._has_work.release()

    def interrupt(self) -> None:
        """Raise `Abandoned` in the job, if it is still running."""
        with self._handoff:
            if self._ident is not None and self.is_alive:
                self._was_interrupted = True
                abandon_thread(self._ident)

    def join(self) -> None:
        if self._thread is None:
            self._exited.acquire(timeout=EXIT_TIMEOUT)
        else:
            self._thread.join(EXIT_TIMEOUT)


class CodeThread:
    """Runs jobs one after the other. It belongs to one event loop, and starts on first use."""

    def __init__(self, name: str, pacing: Pacing, done: WhenDone, low_on_memory: WhenLow) -> None:
        """`done` gets each job that is not abandoned, with the error that it has raised.

        `low_on_memory` gets a running job that is about to use up the memory.
        """
        self._name = name
        self._pacing = pacing
        self._done = done
        self._low_on_memory = low_on_memory
        self._loop = asyncio.get_running_loop()
        self._worker: _Worker | None = None
        self._slow_job: CodeJob | None = None
        """The job for which the event loop has stopped waiting."""

        self._memory_watch: MemoryWatch | None = None
        self._abandoned: list[_Worker] = []
        self._next_interrupt: asyncio.TimerHandle | None = None

    def start(self, job: CodeJob) -> None:
        """Run a job, while no other one runs. `done` may be called before this returns."""
        if self._worker is None:
            self._worker = _Worker(self._name, self._pacing.turn)
        worker = self._worker

        def wake() -> None:
            self._loop.call_soon_threadsafe(self._end_slow_job, worker, job)

        pacing = self._pacing
        if pacing.extra_wait and job.time_limit:
            pacing = pacing._replace(extra_wait=job.time_limit)
        worker.begin(job)
        if worker.wait(pacing, wake):
            self._done(job, worker.error)
        else:
            self._slow_job = job
            self._memory_watch = MemoryWatch(partial(self._low_on_memory, job))
            _switch_interval.shorten()

    def _forget_slow_job(self) -> None:
        if self._memory_watch is not None:
            self._memory_watch.stop()
        self._memory_watch = None
        self._slow_job = None
        _switch_interval.restore()

    def _end_slow_job(self, worker: _Worker, job: CodeJob) -> None:
        if job is self._slow_job:
            self._forget_slow_job()
            self._done(job, worker.error)

    def abandon(self, job: CodeJob) -> None:
        """Interrupt a job, and give up its thread. Raises `MachineError` at the limit."""
        if job is not self._slow_job:
            return
        self._retire_worker()
        self._keep_interrupting()
        if len(self._abandoned) >= MAX_ABANDONED:
            raise MachineError(
                f"{MAX_ABANDONED} commands or queries have run out of time, and are still blocked: "
                "give their I/O a timeout, and restart the node"
            )

    def close(self) -> None:
        """End the thread, and interrupt its job."""
        worker = self._worker
        self._retire_worker()
        if self._next_interrupt is not None:
            self._next_interrupt.cancel()
        self._interrupt()
        if worker is not None:
            worker.join()

    def _retire_worker(self) -> None:
        worker = self._worker
        if worker is None:
            return
        self._worker = None
        worker.close()
        if self._slow_job is not None:
            self._forget_slow_job()
        self._abandoned.append(worker)

    def _interrupt(self) -> None:
        self._abandoned = [worker for worker in self._abandoned if worker.is_alive]
        for worker in self._abandoned:
            worker.interrupt()

    def _keep_interrupting(self) -> None:
        if self._next_interrupt is not None:
            self._next_interrupt.cancel()
        self._interrupt()
        if self._abandoned:
            later = self._loop.call_later(INTERRUPT_INTERVAL, self._keep_interrupting)
            self._next_interrupt = later


class CodeThreads:
    """The two threads of a node, so that commands and queries do not wait for each other."""

    def __init__(
        self, commands: Pacing, queries: Pacing, done: WhenDone, low_on_memory: WhenLow
    ) -> None:
        self._commands = CodeThread("paxos commands", commands, done, low_on_memory)
        self._queries = CodeThread("paxos queries", queries, done, low_on_memory)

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

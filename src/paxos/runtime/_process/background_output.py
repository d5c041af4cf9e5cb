"""Standard output and standard error that a slow or absent reader cannot block."""

import atexit
import io
import logging
import os
import select
import sys
import threading
import time
from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING, Final, TextIO

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

MAX_QUEUED_BYTES: Final = 1 << 20
"""Beyond this, the oldest lines are dropped. The newest may say why the process has ended."""

ATOMIC_BYTES: Final[int] = getattr(select, "PIPE_BUF", 512)

MAX_WAIT: Final = 0.05
WAIT_SHARE: Final = 0.1
"""Writes wait for the thread at most this many seconds in a row, and this share of the time."""

EXIT_TIMEOUT: Final = 5.0
"""Seconds that an exiting process waits for a reader."""


class BackgroundWriter(io.RawIOBase):
    """Writes to a descriptor on a thread of its own, from a bounded queue."""

    def __init__(self, descriptor: int, formatter: logging.Formatter) -> None:
        self.name = descriptor
        self.dropped = 0
        """The number of lines that were lost."""

        self._reported = 0
        self._formatter = formatter
        self._queue = deque[bytes]()
        self._queued_bytes = 0
        self._is_writing = False
        self._changed = threading.Condition()
        self._budget = MAX_WAIT
        self._waited_at = time.monotonic()
        self._has_thread = False
        self._pid = os.getpid()
        """A forked child lacks the thread, so it writes directly."""

        self.is_finishing = False
        """Whether `finish` was called. From then on, an idle writer needs no thread."""

    @property
    def _is_idle(self) -> bool:
        return not (self._queue or self._is_writing)

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return self.name

    def isatty(self) -> bool:
        return os.isatty(self.name)

    def write(self, buffer: ReadableBuffer, /) -> int:
        """Queue the data. If the reader has room for it, let the thread write it first."""
        data = bytes(buffer)
        is_finished = self.is_finishing and self._is_idle
        if is_finished or self._pid != os.getpid() or not self._start_thread():
            self._write_all(data)
            return len(data)
        with self._changed:
            was_idle = self._is_idle
            while self._queue and self._queued_bytes + len(data) > MAX_QUEUED_BYTES:
                self.dropped += self._pop().count(b"\n")
            self._queue.append(data)
            self._queued_bytes += len(data)
            self._changed.notify_all()
            if was_idle and self._has_room():
                self._wait_for_thread()
        return len(data)

    def _has_room(self) -> bool:
        try:
            _, writable, _ = select.select([], [self.name], [], 0)
        except OSError, ValueError:
            return False
        return bool(writable)

    def _wait_for_thread(self) -> None:
        """Keep a crash from losing a line. The write may still block, so waits have a budget."""
        started = time.monotonic()
        earned = WAIT_SHARE * (started - self._waited_at)
        budget = min(self._budget + earned, MAX_WAIT)
        self._changed.wait_for(lambda: self._is_idle, budget)
        self._waited_at = time.monotonic()
        self._budget = max(budget - (self._waited_at - started), 0.0)

    def finish(self, timeout: float) -> None:
        """Wait for the queue to empty. Only the first call does."""
        if self.is_finishing or self._pid != os.getpid():
            return
        with self._changed:
            self._changed.wait_for(lambda: self._is_idle, timeout)
        self.is_finishing = True

    def _start_thread(self) -> bool:
        with self._changed, suppress(RuntimeError):  # the thread limit is reached
            if not self._has_thread:
                threading.Thread(target=self._run, name="paxos output", daemon=True).start()
                self._has_thread = True
        return self._has_thread

    def _pop(self) -> bytes:
        data = self._queue.popleft()
        self._queued_bytes -= len(data)
        return data

    def _run(self) -> None:
        while True:
            with self._changed:
                self._is_writing = False
                self._changed.notify_all()
                self._changed.wait_for(lambda: self._queue)
                self._is_writing = True
                data = self._take_batch()
                unreported = self.dropped - self._reported
            if unreported and self._warn(f"{unreported} lines of output were dropped here"):
                self._reported += unreported
            if not self._write_all(data):
                with self._changed:
                    self.dropped += data.count(b"\n")

    def _take_batch(self) -> bytes:
        """Take as many lines as a pipe keeps in one piece, because other processes may share it."""
        batch = self._pop()
        while self._queue and len(batch) + len(self._queue[0]) <= ATOMIC_BYTES:
            batch += self._pop()
        return batch

    def _warn(self, text: str) -> bool:
        record = logging.LogRecord("paxos.runtime", logging.WARNING, __file__, 0, text, (), None)
        return self._write_all(f"{self._formatter.format(record)}\n".encode())

    def _write_all(self, data: bytes) -> bool:
        """Return False if the write fails, as on a closed pipe or a full disk."""
        while data:
            try:
                written = os.write(self.name, data)
            except BlockingIOError:  # another process has made the pipe non-blocking
                select.select([], [self.name], [])
            except OSError:
                return False
            else:
                data = data[written:]
        return True


_writers: list[BackgroundWriter] = []


def write_output_in_background(formatter: logging.Formatter | None = None) -> None:
    """Keep `sys.stdout` and `sys.stderr` from stalling this process, as `paxos node` does.

    Call it before you configure logging. A thread writes the output. If its reader falls 1 MiB
    behind, the oldest lines are dropped and counted. At exit, the process waits up to 5 seconds for
    the rest. A stream that was already replaced is left alone.

    While the reader has room, a write waits up to 50 ms for the thread, so that a crash does not
    lose it. These waits take at most a tenth of the time.

    Args:
        formatter: Formats the warning that takes the place of dropped lines.
    """
    formatter = formatter or logging.Formatter()
    for writer in _writers:
        writer.is_finishing = False
    if sys.__stderr__ is not None and sys.stderr is sys.__stderr__:
        sys.stderr = _in_background(sys.__stderr__, formatter)
    if sys.__stdout__ is not None and sys.stdout is sys.__stdout__:
        sys.stdout = _in_background(sys.__stdout__, formatter)


def _in_background(stream: TextIO, formatter: logging.Formatter) -> TextIO:
    stream.flush()
    writer = _writer_for(stream.fileno(), formatter)
    return io.TextIOWrapper(writer, stream.encoding, stream.errors, line_buffering=True)


def _writer_for(descriptor: int, formatter: logging.Formatter) -> BackgroundWriter:
    """Return one writer for each destination, so that the lines of both streams stay in order."""
    for writer in _writers:
        if os.path.sameopenfile(descriptor, writer.fileno()):
            return writer
    if not _writers:
        atexit.register(finish_output)
    writer = BackgroundWriter(descriptor, formatter)
    _writers.append(writer)
    return writer


def finish_output() -> None:
    """Wait up to `EXIT_TIMEOUT` for the queued output. Call this before `os._exit`."""
    deadline = time.monotonic() + EXIT_TIMEOUT
    for writer in _writers:
        writer.finish(deadline - time.monotonic())


def dropped_lines() -> int:
    """Return how many lines of output this process has lost."""
    return sum(writer.dropped for writer in _writers)

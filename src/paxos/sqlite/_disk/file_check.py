"""Finds out, off the event loop, whether the file is to blame for a search that has failed.

SQLite can report an index that does not match its content exactly as it reports a damaged page.
The first is the same on all nodes, and must stop none. The second must stop its node.
"""

import _thread
import sqlite3
import time
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Final

from paxos.sqlite._disk.failures import is_damage
from paxos.sqlite._disk.fork_delay import ForkDelay
from paxos.sqlite._disk.timer import NativeTimer
from paxos.sqlite._language.sql import quoted
from paxos.state_machine._errors import MachineError

MIN_PAUSE: Final = 1.0
PAUSE_FACTOR: Final = 20
"""The next check waits for this many times the duration of the last, and at least `MIN_PAUSE`."""

_INCONCLUSIVE: Final = (sqlite3.Error, MachineError, MemoryError, ReferenceError)
"""Why a check may be unable to run. The next search that fails asks for another."""

_DAMAGE: Final = ("*** in database", "database disk image is malformed")
"""How a finding about a page or a record begins.

The others are about values, which can be the same on all nodes. For example, some releases let a
generated column of a STRICT table have the wrong type, and then report that.
"""

_SELECT_TABLES: Final = "select name from sqlite_master where type = 'table' and rootpage > 0"


class FileCheck:
    """Runs `quick_check` on request, on a short-lived thread."""

    def __init__(self, open_reader: Callable[[], sqlite3.Connection]) -> None:
        self.damage: sqlite3.Error | None = None
        """What a check has found."""

        self.is_pending = False
        """Whether a check is scheduled or running."""

        self._open_reader = open_reader
        self._lock = _thread.RLock()  # gevent does not patch this kind
        self._is_requested = False
        self._is_closed = False
        self._not_before = 0.0
        self._reader: sqlite3.Connection | None = None

    def request(self) -> None:
        """Make sure that a check begins after this call."""
        with self._lock:
            self._is_requested = True
            if not self.is_pending:
                self._schedule()
                self.is_pending = True

    def close(self) -> None:
        """Prevent new checks, and interrupt a running one without waiting for it."""
        with self._lock:
            self._is_closed = True
            if self._reader is not None:
                with suppress(sqlite3.ProgrammingError):  # it has just been closed
                    self._reader.interrupt()

    def _schedule(self) -> None:
        NativeTimer(self._not_before - time.monotonic(), self._run)

    def _run(self) -> None:
        started = time.monotonic()
        self._is_requested = False
        with suppress(*_INCONCLUSIVE), ForkDelay() as delay:
            self.damage = self.damage or self._check(delay)
        ended = time.monotonic()
        with self._lock:
            self._reader = None
            self._not_before = ended + max(PAUSE_FACTOR * (ended - started), MIN_PAUSE)
            self.is_pending = False
            if self._is_requested and not self._is_closed:
                self.request()

    def _check(self, delay: ForkDelay) -> sqlite3.Error | None:
        with self._lock:
            if self._is_closed:
                return None
            reader = self._open_reader()
            self._reader = reader
        with closing(reader), delay.pausing_in(reader):
            return damage_in(reader, lambda: self._is_closed)


def damage_in(reader: sqlite3.Connection, is_cancelled: Callable[[], bool]) -> sqlite3.Error | None:
    """Check the pages of each table and of its indexes.

    Since 3.44, a check of the whole database would also report a stale full-text index.
    """
    reader.execute("pragma ignore_check_constraints = on")
    reader.execute("begin")
    try:
        for (table,) in reader.execute(_SELECT_TABLES).fetchall():
            if is_cancelled():
                break
            for (finding,) in reader.execute(f"pragma quick_check({quoted(table)})").fetchall():
                if finding.startswith(_DAMAGE):
                    return _as_error(finding)
    except sqlite3.Error as error:
        if is_damage(error):
            return error
        raise
    return None


def _as_error(finding: str) -> sqlite3.Error:
    summary = " ".join(finding.splitlines()[:2])
    error = sqlite3.DatabaseError(f"database disk image is malformed: {summary}")
    error.sqlite_errorcode = sqlite3.SQLITE_CORRUPT
    return error

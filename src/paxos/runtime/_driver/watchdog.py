"""Detects a blocked event loop, and logs the line where it is stuck.

Without this, a state machine command that never returns would stop every node with no explanation.
"""

import asyncio
import logging
import threading
import traceback
from contextlib import suppress
from pathlib import Path
from time import monotonic

import paxos
from paxos._async_exceptions import current_frames

CHECK_INTERVAL = 5.0
"""The most seconds between checks, which run on another thread."""

LIBRARY_PATHS = (str(Path(paxos.__file__).parent), str(Path(traceback.__file__).parent))
"""The directories of this package and of the standard library."""

log = logging.getLogger("paxos.runtime")


class Watchdog:
    """Watches the event loop in which it is created."""

    def __init__(self, data_dir: Path) -> None:
        """`data_dir` names the node in the warning."""
        self._data_dir = data_dir
        self._loop = asyncio.get_running_loop()
        self._thread = threading.get_ident()
        self._pinged_at: float | None = None
        self._has_warned = False

    def check(self) -> None:
        """Warn once if the loop has not run for `CHECK_INTERVAL`. Called from another thread."""
        if self._pinged_at is None:
            self._pinged_at = monotonic()
            with suppress(RuntimeError):  # the loop has been closed
                self._loop.call_soon_threadsafe(self._pong)
        elif not self._has_warned and monotonic() - self._pinged_at >= CHECK_INTERVAL:
            self._has_warned = True
            log.warning(
                "event loop of %s blocked for %.0f s%s; the node cannot serve requests. A "
                "command that never returns blocks every node: see the troubleshooting page",
                self._data_dir,
                monotonic() - self._pinged_at,
                self._location(),
            )

    def _pong(self) -> None:
        self._pinged_at = None
        self._has_warned = False

    def _location(self) -> str:
        """Describe the innermost frame of application code on the event loop's thread."""
        frame = current_frames().get(self._thread)
        if frame is None:
            return ""
        stack = traceback.extract_stack(frame)
        application = [entry for entry in stack if not entry.filename.startswith(LIBRARY_PATHS)]
        innermost = application[-1] if application else stack[-1]
        return f" in {innermost.name} ({innermost.filename}, line {innermost.lineno})"

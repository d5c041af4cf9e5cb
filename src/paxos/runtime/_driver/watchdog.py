"""Notices while an event loop stands still, and names the line that it does not get past.

A command of a state machine that never ends stops all nodes, and none of them could say why.
"""

from __future__ import annotations

import asyncio
import logging
import sys
import threading
import traceback
from contextlib import suppress
from pathlib import Path
from sysconfig import get_path
from time import monotonic

import paxos

LOOK_EVERY = 5.0
"""Seconds between two looks, which another thread takes."""

NOT_THE_PROGRAM = tuple(map(str, (Path(paxos.__file__).parent, get_path("stdlib"))))

log = logging.getLogger("paxos.runtime")


class Watchdog:
    """Watches the event loop in which it is made."""

    def __init__(self, data_dir: Path) -> None:
        """`data_dir` names the node in the warning."""
        self._data_dir = data_dir
        self._loop = asyncio.get_running_loop()
        self._thread = threading.get_ident()
        self._asked_at: float | None = None
        self._is_known = False

    def look(self) -> None:
        """Warn once if the loop has not turned since the last look. Called from another thread."""
        if self._asked_at is None:
            self._asked_at = monotonic()
            with suppress(RuntimeError):  # the loop has been closed
                self._loop.call_soon_threadsafe(self._answer)
        elif not self._is_known:
            self._is_known = True
            log.warning(
                "the node in %s has stood still for %.0f s%s. Until that ends, it answers nobody. "
                "If a command does not end, it stops all nodes: correct it, and start them again",
                self._data_dir,
                monotonic() - self._asked_at,
                self._place(),
            )

    def _answer(self) -> None:
        self._asked_at, self._is_known = None, False

    def _place(self) -> str:
        """Name the last line of the program that the loop's thread has come to."""
        frame = sys._current_frames().get(self._thread)  # pyright: ignore[reportPrivateUsage] - Python documents it
        steps = traceback.extract_stack(frame) if frame else traceback.StackSummary()
        own = [step for step in steps if not step.filename.startswith(NOT_THE_PROGRAM)]
        return "".join(f" in {s.name} ({s.filename}, line {s.lineno})" for s in (own or steps)[-1:])

"""Warnings of what will soon hurt a node: each is logged once, with the remedy.

`tls.watch_certificates` warns of certificates, and a replica of slow commands.
"""

from __future__ import annotations

import asyncio
import logging
import shutil
from collections import deque
from contextlib import suppress
from math import ceil
from pathlib import Path
from time import thread_time
from typing import Never

from paxos.runtime._driver.disk_thread import DiskThread

TIMES = 3
"""How often a disk or a machine must be slow before a node warns. A single time may be chance."""

SPAN = 300.0
"""Within how many seconds."""

ROOM = 100 << 20
"""The bytes that any node needs on its disk. One with a state needs as much again as it has."""

LOOK_EVERY = 60.0
"""Seconds between two looks at the free space."""

log = logging.getLogger("paxos.runtime")


class RepeatDetector:
    """Notices once what has happened `TIMES` times within `SPAN` seconds."""

    def __init__(self) -> None:
        self._instants = deque[float](maxlen=TIMES)
        self._is_known = False

    def is_new(self, now: float) -> bool:
        """Count one more time. Return whether it has become frequent for the first time."""
        self._instants.append(now)
        if self._is_known or len(self._instants) < TIMES or now - self._instants[0] > SPAN:
            return False
        self._is_known = True
        return True


def longer_window(seconds: float) -> float:
    """Return a liveness window for disks or machines that are this slow: a round number."""
    return ceil(2 * seconds) if seconds > 1 else ceil(20 * seconds) / 10


class EarlyWarnings:
    """The warnings of one node."""

    def __init__(self, node_id: str, window: float) -> None:
        """`window` is the liveness window in seconds."""
        self._node_id = node_id
        self.window = window
        self._slow_saves, self._late_wakes = RepeatDetector(), RepeatDetector()
        self._worked_until = 0.0

    def saved_slowly(self, seconds: float, now: float) -> None:
        """Warn if saves often take longer than a liveness window, as this one did."""
        if self._slow_saves.is_new(now):
            log.warning(
                "%s: its disk took %.1f s for a save, and the liveness window is %g s. So writes "
                "are slow, and an election takes long. Use a quicker disk, or put window = %g "
                "into [timing] of all cluster files, and restart all nodes",
                self._node_id,
                seconds,
                self.window,
                longer_window(seconds),
            )

    def woke(self, late: float, now: float) -> None:
        """Warn if this node often wakes up late (seconds) without having worked itself.

        Either the machine is busy, or the program around the node blocks the event loop. A single
        time is only noted, if another node may have taken over meanwhile.
        """
        began, self._worked_until = self._worked_until, thread_time()
        own_work = self._worked_until - began
        is_held_up = late >= self.window / 2 and own_work <= late / 2
        if not is_held_up:
            return
        if self._late_wakes.is_new(now):
            log.warning(
                "%s: this node stood still for %.1f s. After %g s, another one takes over. If your "
                "program blocks its event loop, as time.sleep does, move that code into a thread, "
                "or use paxos.blocking. If the machine is so busy, give it more processor time, or "
                "put window = %g into [timing] of all cluster files, and restart all nodes",
                self._node_id,
                late,
                self.window,
                longer_window(max(late, self.window)),
            )
        elif late >= self.window:
            log.info("%s: this node stood still for %.1f s", self._node_id, late)

    async def watch_space(self, disk: DiskThread) -> Never:
        """Warn each time when the disk becomes nearly full."""
        is_low = False
        while True:
            with suppress(RuntimeError):  # no thread is free at the moment: look again later
                free, wanted = await disk.run_blocking(
                    lambda: space_of(disk.data_dir), lambda _: None
                )
                if free < wanted and not is_low:
                    log.warning(
                        "%s: its disk is nearly full: %d MB are free, and the node may need %d MB. "
                        "Free some space, or stop the node and move its folder to a larger disk",
                        self._node_id,
                        free >> 20,
                        wanted >> 20,
                    )
                is_low = free < (1.2 * wanted if is_low else wanted)
            await asyncio.sleep(LOOK_EVERY)


def space_of(data_dir: Path) -> tuple[int, int]:
    """Return how many bytes are free on the disk of a node's folder, and how many it may need.

    Where the system does not tell, nothing is needed.
    """
    try:
        used = sum(file.stat().st_size for file in data_dir.iterdir())
        return shutil.disk_usage(data_dir).free, ROOM + used
    except OSError:  # a file may vanish meanwhile
        return 0, 0

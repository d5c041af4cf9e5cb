"""Progress display for long commands, and the resource limits of a search."""

import argparse
import os
import time
from collections.abc import Callable
from typing import Self

from rich.console import Console
from rich.live import Live
from rich.text import Text

from paxos.cli._shell.output import stop_if_killed
lazy from paxos.proof.verify import Progress

SECONDS_A_LINE = 10.0

GIB = 1 << 30

MEMORY_FRACTION = 0.8
"""The fraction of physical memory that a search may use without causing swapping."""


class ProgressLine:
    """A status line for a long command.

    On a terminal, it is updated in place until the `with` block exits. Otherwise it is printed
    every ten seconds.
    """

    def __init__(self, out: Console, clock: Callable[[], float] = time.monotonic) -> None:
        """`clock` is a monotonic clock, in seconds."""
        self._out = out
        self._clock = clock
        self._started = clock()
        self._printed = self._started
        self._line: Callable[[], str] = lambda: ""
        self._live = Live(
            get_renderable=lambda: Text(f"{self.seconds:,.0f} s: {self._line()}"),
            console=out,
            refresh_per_second=4,
            transient=True,
        )

    @property
    def seconds(self) -> float:
        """The elapsed time in seconds."""
        return self._clock() - self._started

    def __enter__(self) -> Self:
        if self._out.is_terminal and not self._out.quiet:
            self._live.start()
            stop_if_killed(self._live)
        return self

    def __exit__(self, *error: object) -> None:
        self._live.stop()

    def update(self, line: Callable[[], str]) -> None:
        """Set the function that renders the line. It is called only when the line is displayed."""
        self._line = line
        if not self._out.is_terminal and self._clock() - self._printed >= SECONDS_A_LINE:
            self._printed = self._clock()
            self._out.print(f"{self.seconds:,.0f} s: {line()}")


def usable_memory() -> float | None:
    """Return how many GiB of memory a search may use, or None if that is unknown."""
    if not hasattr(os, "sysconf"):
        return None
    physical_bytes = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    return MEMORY_FRACTION * physical_bytes / GIB


def watch_search(
    options: argparse.Namespace, line: ProgressLine
) -> Callable[[Progress], str | None]:
    """Return a callback that shows a search's progress, and reports when it reaches a limit.

    The limits are `--max-states`, `--seconds` and `--memory`.
    """
    limit_gib = usable_memory() if options.memory is None else options.memory

    def watch(progress: Progress) -> str | None:
        seconds = line.seconds
        used_gib = progress.bytes / GIB
        rate = progress.states / max(seconds, 0.001)
        done = f"{progress.states:,} states, {rate:,.0f} per second"
        ahead = f"frontier {progress.frontier:,}, depth {progress.depth}"
        line.update(lambda: f"{done}, {ahead}, {used_gib:.2f} GiB")
        if options.max_states is not None and progress.states >= options.max_states:
            return f"the limit of {options.max_states:,} states was reached"
        if options.seconds is not None and seconds >= options.seconds:
            return f"the limit of {options.seconds:g} seconds was reached"
        if limit_gib is not None and used_gib >= limit_gib:
            return f"the limit of {limit_gib:.1f} GiB of memory was reached"
        return None

    return watch

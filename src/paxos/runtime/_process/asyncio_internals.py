"""The only code that uses private attributes of asyncio, where it has no public API.

Each function still works, with less information, on a loop such as uvloop's that lacks them.
tests/runtime/process/test_asyncio_internals.py fails if a release of Python changes them.
"""

import asyncio
from functools import partial

LOOP_FILES = ("_selector", "_ssock", "_csock")
"""The attributes of a loop that hold its epoll instance, and both ends of its wakeup socket."""


def descriptors_of(loop: asyncio.AbstractEventLoop) -> list[int]:
    """Return the epoll and wakeup descriptors of an open loop."""
    if loop.is_closed():
        return []
    descriptors: list[int] = []
    for name in LOOP_FILES:
        file = getattr(loop, name, None)
        if file is None or not hasattr(file, "fileno"):
            continue
        try:
            descriptor = file.fileno()
        except ValueError:  # another thread was closing the loop at the fork
            return []
        if descriptor >= 0:
            descriptors.append(descriptor)
    return descriptors


def use_exact_timers(loop: asyncio.BaseEventLoop) -> None:
    """Keep timers from firing early by the resolution of the real clock: 16 ms on Windows."""
    vars(loop)["_clock_resolution"] = 1e-9


def interrupt_count(handler: object) -> int | None:
    """Return how often the SIGINT handler of `asyncio.run` was called, or None for any other."""
    if not isinstance(handler, partial):
        return None
    runner = getattr(handler.func, "__self__", None)
    return getattr(runner, "_interrupt_count", None)

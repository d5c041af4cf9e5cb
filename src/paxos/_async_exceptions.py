"""Raises an exception in another thread, which Python offers only to code in C."""

import sys
from collections.abc import Iterable
from itertools import compress
from operator import call, is_, itemgetter
from types import FrameType
from typing import Final
lazy import ctypes

current_frames: Final = sys._current_frames  # pyright: ignore[reportPrivateUsage] - Python documents it


def raise_in_thread(
    thread: int, error: type[BaseException], *, if_in: FrameType | None = None
) -> None:
    """Raise an error at a thread's next call or loop. A call into C must return first.

    With `if_in`, do nothing unless that is still the thread's innermost frame.
    """
    threads: Iterable[ctypes.c_ulong] = [ctypes.c_ulong(thread)]
    if if_in is not None:
        # These iterators are lazy, and run in C under the GIL. So the thread cannot move on between
        # the look at its frame and the interrupt.
        frames = map(itemgetter(thread), map(call, [current_frames]))
        threads = compress(threads, map(is_, frames, [if_in]))
    list(map(ctypes.pythonapi.PyThreadState_SetAsyncExc, threads, [ctypes.py_object(error)]))

"""Notices that a thread waits at a breakpoint."""

from typing import Final

from paxos._async_exceptions import current_frames

_MODULES: Final = ("bdb", "pydevd")
"""pdb, ipdb and PuDB are built on the first, and those of PyCharm and VS Code on the second."""


def is_in_debugger(thread: int) -> bool:
    """Whether a debugger has stopped this thread."""
    frame = current_frames().get(thread)
    while frame is not None:
        if frame.f_globals.get("__name__") in _MODULES:
            return True
        frame = frame.f_back
    return False

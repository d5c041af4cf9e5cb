"""Interrupts a query that is running on another thread."""

from pathlib import Path
from types import FrameType
from typing import Final

import paxos
from paxos._async_exceptions import current_frames, raise_in_thread

_PACKAGE: Final = Path(paxos.__file__).parent

_CALLERS_OF_QUERIES: Final = frozenset(
    {"Executor._run_query", "MachineWithObjects.query", "ClassicMethod._invoke"}
)
"""The library's functions that call a user's query, and so expect any exception."""

_READERS: Final = frozenset(
    {
        "NestedDict.__getitem__",
        "NestedDict.get",
        "NestedList.__add__",
        "NestedList.__getitem__",
        "NestedList.__mul__",
        "NestedList.__radd__",
        "NestedList.copy",
        "StateList.sort",
        "_Items.__reversed__.<locals>.<genexpr>",
        "_Items.__repr__",
        "Logged._read",
        "_Values.__repr__",
        "StateDict._in_order.<locals>.run",
    }
)
"""The containers' functions in which a scan spends nearly all its time. They may end anywhere."""


class QueryTimeout(BaseException):
    """Ends a query. Like `KeyboardInterrupt`, it passes through `except Exception`."""

    def __str__(self) -> str:
        return "it was interrupted, because it has blocked the node for too long"


def interrupt_query(thread: int) -> None:
    """Raise `QueryTimeout` in a thread, if it is in a user's query right now.

    The rest of the library is never interrupted: it may be halfway through a change or an undo.
    """
    frame = current_frames()[thread]
    if _is_in_query(frame):
        raise_in_thread(thread, QueryTimeout, if_in=frame)


def _is_in_query(innermost: FrameType) -> bool:
    frame: FrameType | None = innermost
    while frame is not None:
        name = frame.f_code.co_qualname
        if name not in _READERS and Path(frame.f_code.co_filename).is_relative_to(_PACKAGE):
            return frame is not innermost and name in _CALLERS_OF_QUERIES
        frame = frame.f_back
    return False

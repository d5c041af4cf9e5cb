"""Ends the user's code on a thread that was given up, even if it catches every exception.

One exception is not enough for a retry loop with a bare `except`. So from then on, each jump back
to the start of a loop raises it again. That jump is outside of the loop's `try` blocks.
"""

import _thread
import sys
from contextlib import suppress
from types import CodeType, FrameType
from typing import Final

from paxos._async_exceptions import raise_in_thread
from paxos.runtime._process.native_threads import unpatched

TOOL: Final = 4
"""An ID of `sys.monitoring` that Python has not reserved for a kind of tool."""

TOOL_NAME: Final = "paxos"

_JUMP: Final = sys.monitoring.events.JUMP

_lock: Final = _thread.RLock()  # gevent does not patch this kind
_codes_by_thread: Final[dict[int, set[CodeType]]] = {}
"""The functions whose loops end on each abandoned thread."""


class Abandoned(BaseException):
    """Ends code that has run out of time. It passes through `except Exception`."""

    def __init__(self) -> None:
        """Python calls this on the interrupted thread."""
        super().__init__("the node has abandoned this call")
        frame = sys._getframe(1)  # pyright: ignore[reportPrivateUsage] - Python documents it
        _end_loops(frame)


def abandon_thread(ident: int) -> None:
    """Raise `Abandoned` in a thread, wherever it is. A call into C must return first.

    The thread must call `forget_thread` before it ends.
    """
    raise_in_thread(ident, Abandoned)


def forget_thread() -> None:
    """Let the functions that this thread was interrupted in run at full speed again."""
    with _lock:
        codes = _codes_by_thread.pop(unpatched("get_ident")(), None)
        if codes is None:
            return
        for code in codes.difference(*_codes_by_thread.values()):
            sys.monitoring.set_local_events(TOOL, code, 0)
        if not _codes_by_thread:
            sys.monitoring.free_tool_id(TOOL)


def _end_loops(frame: FrameType | None) -> None:
    with _lock:
        with suppress(ValueError):  # it is in use
            sys.monitoring.use_tool_id(TOOL, TOOL_NAME)
        if sys.monitoring.get_tool(TOOL) != TOOL_NAME:
            return
        sys.monitoring.register_callback(TOOL, _JUMP, _on_jump)
        codes = _codes_by_thread.setdefault(unpatched("get_ident")(), set())
        while frame is not None:
            if frame.f_globals is not globals():
                codes.add(frame.f_code)
                sys.monitoring.set_local_events(TOOL, frame.f_code, _JUMP)
            frame = frame.f_back


def _on_jump(_code: CodeType, source: int, target: int) -> None:
    if target <= source and unpatched("get_ident")() in _codes_by_thread:
        raise Abandoned

"""Notices that code has refused a view, even if the user's code then handles the `TypeError`.

Otherwise, an `except Exception` would take its branch only once a container has grown. Python
reports each exception here. That instruments no instruction, so other code runs at full speed.
"""

import sys
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from types import CodeType, FrameType
from typing import Any, Final

from paxos.state_machine._evaluation.refusals import suspects

_TOOLS: Final = (5, 3, 2)
"""IDs of `sys.monitoring`, least used first, because the listener keeps its ID.

Hypothesis needs 3, cProfile 2, the runtime 4, and debuggers and coverage tools 0 and 1.
"""


@cache
def watch_type_errors(run: Callable[..., Any]) -> None:
    """Watch all code that `run` calls from now on. Its variable `call` is the `Execution`."""
    run_code = run.__code__
    get_frame = sys._getframe  # pyright: ignore[reportPrivateUsage] - Python documents it

    def on_raise(_code: CodeType, _offset: int, error: BaseException) -> None:
        if type(error) is TypeError:
            _note(error, get_frame(1), run_code)

    for tool in _TOOLS:
        with suppress(ValueError):  # it is in use
            sys.monitoring.use_tool_id(tool, "paxos views")
            sys.monitoring.register_callback(tool, sys.monitoring.events.RAISE, on_raise)
            sys.monitoring.set_events(tool, sys.monitoring.events.RAISE)
            return


def _note(error: TypeError, raising: FrameType, run_code: CodeType) -> None:
    if str(raising.f_globals.get("__name__")).startswith("paxos.state_machine."):
        return  # if the library does not handle it, it is reported again for the user's frame
    frame: FrameType | None = raising
    while frame is not None and frame.f_code is not run_code:
        frame = frame.f_back
    call = None if frame is None else frame.f_locals.get("call")
    if call is not None and not call.refused:
        call.refused = suspects(error, call)

"""Notices that C code has refused a view, even if no error reaches the evaluator.

Otherwise, an `except Exception` would take its branch only once a container has grown. So Python
reports each exception here, from the first view of a call until no such call or node is left.
"""

import sys
from _thread import RLock, get_ident
from collections.abc import Generator
from contextlib import contextmanager
from json import JSONEncoder
from sys import _getframe  # pyright: ignore[reportPrivateUsage] - Python documents it
from types import CodeType
from typing import Any, Final

from paxos.state_machine._evaluation.costs import is_in_library
from paxos.state_machine._evaluation.refusals import suspect
from paxos.state_machine._evaluation.views import BaseView, Reader
from paxos.state_machine._evaluation.without_views import views_in

_TOOLS: Final = (5, 3, 2)
"""IDs of `sys.monitoring`, least used first.

Hypothesis needs 3, cProfile 2, the runtime 4, and debuggers and coverage tools 0 and 1.
"""

_JSON: Final = JSONEncoder.iterencode.__code__


class _Listener:
    """Any thread may use it. A call adds and removes itself, which saves it two calls."""

    def __init__(self) -> None:
        self.calls: dict[Reader, int] = {}
        """The running calls that have views, and the thread that has opened the latest."""

        self.nodes: set[object] = set()
        self.tool: int | None = None
        self._lock = RLock()

    @contextmanager
    def kept(self) -> Generator[None]:
        """Do not stop between calls, because starting again takes several microseconds."""
        node = object()
        try:
            self.nodes.add(node)
            yield
        finally:
            self.nodes.discard(node)
            self.stop_if_unused()

    def start(self) -> None:
        """Call this after adding a call, unless there is a `tool`."""
        monitoring = sys.monitoring
        with self._lock:
            free = [tool for tool in _TOOLS if monitoring.get_tool(tool) is None]
            if self.tool is not None or not free:
                return
            tool = free[0]
            monitoring.use_tool_id(tool, "paxos views")
            monitoring.register_callback(tool, monitoring.events.RAISE, self._on_raise)
            monitoring.register_callback(tool, monitoring.events.PY_START, self._on_json)
            monitoring.set_events(tool, monitoring.events.RAISE)
            monitoring.set_local_events(tool, _JSON, monitoring.events.PY_START)
            self.tool = tool

    def stop_if_unused(self) -> None:
        """Call this after removing a call, unless there are `nodes`."""
        with self._lock:
            tool = self.tool
            self.tool = None  # first, so that a call that is added from now on waits for the lock
            if self.calls or self.nodes:
                self.tool = tool
            elif tool is not None:
                sys.monitoring.set_local_events(tool, _JSON, 0)
                sys.monitoring.free_tool_id(tool)

    def _on_raise(self, _code: CodeType, _offset: int, error: BaseException) -> None:
        if not self.calls or not isinstance(error, TypeError | ValueError | AttributeError):
            return
        if is_in_library(_getframe(1)):
            return  # if the library does not handle it, it is reported again for the user's frame
        for call, thread in self.calls.copy().items():
            view = None if call.refused else suspect(error, call, is_own=thread == get_ident())
            if view is not None:
                view._notice(_getframe(1))  # pyright: ignore[reportPrivateUsage] - hidden from users

    def _on_json(self, _code: CodeType, _offset: int) -> None:
        """Unlike other serializers, `json` passes an object to `default` without a look at it."""
        if not self.calls:
            return
        frame = _getframe(1)
        encoder, value = (frame.f_locals[name] for name in _JSON.co_varnames[:2])
        if getattr(encoder.default, "__func__", None) is JSONEncoder.default:
            return  # it raises `TypeError`
        views: list[Any] = [view for view in views_in(value) if isinstance(view, BaseView)]
        for view in views:
            view._fall_back()
        if any(view._call in self.calls for view in views):  # or else it would return wrong text
            raise TypeError("a large container is not JSON serializable until the call runs again")


LISTENER: Final = _Listener()

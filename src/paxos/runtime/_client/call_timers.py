"""The timeouts of a client's calls.

Creating and cancelling an event loop timer is costly, and nearly all calls end long before it
fires. So recent calls share one, and only those that outlast it get their own.
"""

import asyncio
from collections.abc import Callable
from contextvars import Context
from typing import Final

from paxos.timing import NEVER

MAX_SHARING: Final = 512
"""How many calls may share the timer. This limits the work when it fires."""


class CallTimers[C]:
    """Runs `on_timeout` in `context` for each call that reaches its deadline."""

    def __init__(self, on_timeout: Callable[[C], None], context: Context) -> None:
        self._on_timeout = on_timeout
        self._context = context
        self._sharing: dict[C, float] = {}
        """The deadlines of the calls that share the timer, all at or after `_shared_at`."""

        self._shared: asyncio.TimerHandle | None = None
        self._shared_at = NEVER
        self._own: dict[C, asyncio.TimerHandle] = {}

    def start(self, call: C, deadline: float) -> None:
        """Set a deadline in the event loop's time, for a call that has none."""
        if len(self._sharing) >= MAX_SHARING:
            self._start_own(call, deadline)
            return
        self._sharing[call] = deadline
        if deadline < self._shared_at:
            self._cancel_shared()
            loop = asyncio.get_running_loop()
            self._shared = loop.call_at(deadline, self._on_shared, context=self._context)
            self._shared_at = deadline

    def cancel(self, call: C) -> None:
        """Remove a call's deadline, if it has one."""
        if call in self._own:
            self._own.pop(call).cancel()
        else:
            self._sharing.pop(call, None)

    def close(self) -> None:
        """Remove all deadlines."""
        self._cancel_shared()
        for call in [*self._sharing, *self._own]:
            self.cancel(call)

    def _cancel_shared(self) -> None:
        if self._shared is not None:
            self._shared.cancel()
        self._shared = None
        self._shared_at = NEVER

    def _on_shared(self) -> None:
        # A timer may fire slightly early, or very late.
        now = max(self._shared_at, asyncio.get_running_loop().time())
        deadlines = self._sharing
        self._sharing = {}
        self._cancel_shared()
        for call, deadline in deadlines.items():
            if deadline <= now:
                self._on_timeout(call)
            else:
                self._start_own(call, deadline)

    def _start_own(self, call: C, deadline: float) -> None:
        loop = asyncio.get_running_loop()
        self._own[call] = loop.call_at(deadline, self._on_own, call, context=self._context)

    def _on_own(self, call: C) -> None:
        del self._own[call]
        self._on_timeout(call)

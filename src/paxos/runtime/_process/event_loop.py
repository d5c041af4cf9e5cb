"""The event loop for a process that mainly runs a node."""

import asyncio
from importlib.util import find_spec
from typing import Any

lazy import uvloop


def new_event_loop() -> asyncio.AbstractEventLoop:
    """Create an event loop. Prefer uvloop if it is installed, because it uses less CPU time.

    Use it as `asyncio.Runner(loop_factory=new_event_loop)`. Unlike `uvloop.run`, it logs no error
    for a TLS connection that fails while it is being canceled.
    """
    if find_spec("uvloop") is None:  # as on Windows
        return asyncio.new_event_loop()
    loop = uvloop.new_event_loop()
    loop.set_exception_handler(_log_unhandled)
    return loop


def _log_unhandled(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Log an error, unless it is from a TLS handshake that nobody waits for anymore.

    If a connect is canceled just as the peer hangs up, uvloop abandons the handshake's future.
    """
    future = context.get("future")
    is_plain_future = future is not None and not isinstance(future, asyncio.Task)
    if is_plain_future and isinstance(context.get("exception"), ConnectionError):
        return
    loop.default_exception_handler(context)

"""The deadline of the current gRPC call, for a handler whose timeout the client must hear about."""

import asyncio
import re
from contextvars import ContextVar

UNITS = {b"H": 3600.0, b"M": 60.0, b"S": 1.0, b"m": 1e-3, b"u": 1e-6, b"n": 1e-9}

USABLE_SHARE = 0.9
"""The rest of the client's time is left for the reply to reach it."""

_timeout = ContextVar[tuple[float, bytes]]("timeout", default=(0.0, b""))


def begin_call(grpc_timeout: bytes) -> None:
    """Record the header of the call that this task serves."""
    _timeout.set((asyncio.get_running_loop().time(), grpc_timeout))


def reply_deadline() -> float | None:
    """Return the event loop's time by which to reply, or None if the client has set no limit."""
    started, header = _timeout.get()
    match = re.fullmatch(rb"([0-9]{1,8})([HMSmun])", header)
    if match is None:
        return None
    return started + USABLE_SHARE * int(match[1]) * UNITS[match[2]]

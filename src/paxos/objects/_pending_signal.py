"""Tells any thread that SIGTERM has arrived, even while its Python handler cannot run.

That handler waits until the main thread returns from a C function. With `SA_RESETHAND`, the kernel
restores the default action on delivery, and keeps the flag, which any thread can see. Whoever
installs a handler clears the flag, so a signal that was meant for another handler never counts.

This needs Linux and `ctypes`. Elsewhere, these functions do nothing.
"""

import signal
import sys
from collections.abc import Callable
from functools import cache
from typing import Any, Final, NamedTuple

SA_ONSTACK: Final = 0x08000000
SA_RESETHAND: Final = 0x80000000


class _Binding(NamedTuple):
    new_action: Callable[[], Any]
    sigaction: Callable[[int, Any, Any], int]


def track_sigterm() -> None:
    """Track the next SIGTERM. Call this in the main thread, after each `signal.signal`."""
    libc = _bind()
    if libc is None:
        return
    action = _current_action(libc)
    if action.flags & SA_ONSTACK:  # Python sets it, so the layout is right
        action.flags |= SA_RESETHAND
        libc.sigaction(signal.SIGTERM, action, None)


def has_sigterm_arrived() -> bool:
    """Whether the tracked signal has arrived. Another one then ends the process at once."""
    libc = _bind()
    if libc is None:
        return False
    action = _current_action(libc)
    return action.handler is None and bool(action.flags & SA_RESETHAND)


def _current_action(libc: _Binding) -> Any:
    action = libc.new_action()
    libc.sigaction(signal.SIGTERM, None, action)
    return action


@cache
def _bind() -> _Binding | None:
    if sys.platform != "linux":
        return None
    try:
        import ctypes  # noqa: PLC0415 - rarely needed, and some builds lack it

        sigaction = ctypes.PyDLL(None).sigaction
    except (ImportError, OSError, AttributeError):
        return None

    class Action(ctypes.Structure):
        _fields_ = (
            ("handler", ctypes.c_void_p),
            ("mask", ctypes.c_ubyte * 128),
            ("flags", ctypes.c_uint),
            ("restorer", ctypes.c_void_p),
        )

    sigaction.argtypes = ctypes.c_int, ctypes.POINTER(Action), ctypes.POINTER(Action)
    return _Binding(Action, sigaction)

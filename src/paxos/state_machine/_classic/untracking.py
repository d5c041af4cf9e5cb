"""Hides the containers of a large state from Python's cycle collector.

A full collection visits every container, which takes a second for a million shared objects, and
stops all threads. `gc.freeze` would also keep the application's garbage. An untracked container is
still freed by its reference count, so it must never be left in a reference cycle.
"""

from collections.abc import Callable
from functools import cache


def stay_tracked(_container: object) -> None:
    """Leave a container to the collector."""


@cache
def untracker() -> Callable[[object], None]:
    """Return the function that untracks a dict, list or tuple, as msgspec's `gc=False` does."""
    try:
        import ctypes  # noqa: PLC0415 - some builds lack it

        signature = ctypes.PYFUNCTYPE(None, ctypes.py_object)
        return signature(("PyObject_GC_UnTrack", ctypes.pythonapi))
    except ImportError, AttributeError:
        return stay_tracked

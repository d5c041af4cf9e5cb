"""The memory that glibc's allocator keeps for reuse. Elsewhere, these functions do nothing."""

from functools import cache
from typing import Any, Final
lazy import ctypes

_M_ARENA_MAX: Final = -8
"""A parameter of mallopt(3)."""


@cache
def _function(name: str) -> Any:
    """Return a function of the C library, or None."""
    try:
        return getattr(ctypes.CDLL(None), name)
    except ImportError, OSError, TypeError, AttributeError:
        return None


def use_one_arena() -> None:
    """Let all future threads allocate from the main arena, so that they reuse each other's memory.

    Otherwise each has its own, and the free memory of all of them counts toward a `ulimit`.
    """
    mallopt = _function("mallopt")
    if mallopt is not None:
        mallopt(_M_ARENA_MAX, 1)


def release_free_memory() -> None:
    """Return the allocator's free pages to the OS. Their addresses stay allocated."""
    malloc_trim = _function("malloc_trim")
    if malloc_trim is not None:
        malloc_trim(0)


def free_bytes() -> int:
    """Return how much the allocator can hand out without asking the OS for more addresses."""
    mallinfo2 = _function("mallinfo2")
    if mallinfo2 is None:
        return 0

    class Totals(ctypes.Structure):
        _fields_ = (
            ("others", ctypes.c_size_t * 8),
            ("fordblks", ctypes.c_size_t),
            ("keepcost", ctypes.c_size_t),
        )

    mallinfo2.restype = Totals
    return int(mallinfo2().fordblks)

"""Prevents forked children from sharing the descriptors of the library's own event loops."""

from asyncio import AbstractEventLoop
from weakref import WeakSet

from paxos.durable.forks import keep_from_children

private_loops: WeakSet[AbstractEventLoop] = WeakSet()
"""The event loops on the library's own threads, which never run in a forked child."""


def _handles() -> list[int]:
    """Return the epoll and wakeup descriptors of running loops. asyncio has no API for this."""
    names = "_selector", "_ssock", "_csock"
    parts = [getattr(it, name, None) for it in private_loops if it.is_running() for name in names]
    return [part.fileno() for part in parts if part is not None and hasattr(part, "fileno")]


keep_from_children(_handles)

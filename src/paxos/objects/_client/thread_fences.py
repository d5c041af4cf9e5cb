"""Passes the fences of a block on to the threads that it starts, and to its work in thread pools.

Python copies no context to either, and has no hook for that. So the first block of a process wraps
two methods of the standard library. Outside a block, they behave as before. Only the fences are
passed on, and no other context variable.
"""

import sys
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import cache, partial, wraps
from threading import Thread
from typing import Any

from paxos.objects._client.fences import (
    SCOPES,
    Scope,
    context_with_fences,
    current_scopes,
    unfenced,
)


@cache
def pass_fences_to_threads() -> None:
    """Wrap `Thread.start` and `ThreadPoolExecutor.submit`, once."""
    if not sys.flags.thread_inherit_context:
        Thread.start = _fencing_start(Thread.start)  # type: ignore[method-assign] # see above
    ThreadPoolExecutor.submit = _fencing_submit(ThreadPoolExecutor.submit)  # type: ignore[method-assign] # see above


def _fencing_start(start: Callable[[Thread], None]) -> Any:
    @wraps(start)
    def fencing_start(thread: Thread) -> None:
        # `_context` holds the argument `context`, whose default `start` fills in.
        if current_scopes() and vars(thread).get("_context") is None:
            vars(thread)["_context"] = context_with_fences()
        start(thread)

    return fencing_start


def _fencing_submit(submit: Callable[..., Future[Any]]) -> Any:
    @wraps(submit)
    def fencing_submit(
        pool: ThreadPoolExecutor, work: Callable[..., object], /, *args: object, **kwargs: object
    ) -> Future[Any]:
        scopes = current_scopes()
        if not scopes:
            return submit(pool, work, *args, **kwargs)
        if _shares_memory(pool):
            work = partial(_run_in, scopes, work)
        with unfenced():  # this may start a thread, which will also run the work of others
            return submit(pool, work, *args, **kwargs)

    return fencing_submit


def _shares_memory(pool: ThreadPoolExecutor) -> bool:
    module = sys.modules.get("concurrent.futures.interpreter")  # importing it is slow
    return module is None or not isinstance(pool, module.InterpreterPoolExecutor)


def _run_in(
    scopes: tuple[Scope, ...], work: Callable[..., object], /, *args: object, **kwargs: object
) -> object:
    token = SCOPES.set(scopes)
    try:
        return work(*args, **kwargs)
    finally:
        SCOPES.reset(token)

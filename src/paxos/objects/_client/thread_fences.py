"""Passes the fences of a block on to the threads that it starts, and to its work in pools.

Python copies no context to either, and has no hook for that. So the first lock of a process wraps
some methods of the standard library. Outside a block, they behave as before. Only the fences are
passed on, and no other context variable.

The threads of a pool also serve other callers. So they get no fence, and each job gets its own.
"""

import sys
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from functools import cache, partial, wraps
from inspect import signature
from itertools import chain, repeat, starmap
from threading import Thread
from typing import Any, Final

from paxos.objects._client.fences import SCOPES, Scope, context_with_fences, current_scopes

_POOL_MODULES: Final = (
    "concurrent.futures.thread",
    "concurrent.futures.process",
    "multiprocessing.pool",
)

_WITH_CALLBACKS: Final = ("apply_async", "map_async", "starmap_async")
_WITH_LAZY_INPUT: Final = ("imap", "imap_unordered")
_WITH_JOBS: Final = (*_WITH_CALLBACKS, *_WITH_LAZY_INPUT, "map", "starmap")
"""The methods of `multiprocessing.pool.Pool`. `apply` calls `apply_async`."""


@cache
def pass_fences_to_threads() -> None:
    """Wrap the methods, once."""
    Thread.start = _fencing_start(Thread.start)  # type: ignore[method-assign] # see above
    ThreadPoolExecutor.submit = _fencing_submit(ThreadPoolExecutor.submit)  # type: ignore[method-assign] # see above
    _pass_fences_to(Future, "add_done_callback", fn=_fenced_function)
    _wrap_pools_if_imported()


def _fencing_start(start: Callable[[Thread], None]) -> Any:
    @wraps(start)
    def fencing_start(thread: Thread) -> None:
        if _belongs_to_pool(thread):
            _wrap_pools_if_imported()
            _run_in((), start, thread)
            return
        # `_context` holds the argument `context`, whose default `start` fills in.
        has_context = sys.flags.thread_inherit_context or vars(thread).get("_context") is not None
        if current_scopes() and not has_context:
            vars(thread)["_context"] = context_with_fences()
        start(thread)

    return fencing_start


def _belongs_to_pool(thread: Thread) -> bool:
    code = vars(thread).get("_target") or type(thread)
    is_method = not isinstance(getattr(code, "__self__", type), type)  # as in `target=pool.map`
    return getattr(code, "__module__", None) in _POOL_MODULES and not is_method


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
        return _run_in((), submit, pool, work, *args, **kwargs)  # a subclass may start any thread

    return fencing_submit


def _shares_memory(pool: ThreadPoolExecutor) -> bool:
    module = sys.modules.get("concurrent.futures.interpreter")  # importing it is slow
    return module is None or not isinstance(pool, module.InterpreterPoolExecutor)


def _wrap_pools_if_imported() -> None:
    module: Any = sys.modules.get("multiprocessing.pool")  # importing it is slow
    if hasattr(module, "ThreadPool"):
        _wrap_pools(module.Pool, module.ThreadPool)


@cache
def _wrap_pools(any_pool: type, thread_pool: type) -> None:
    for method in _WITH_CALLBACKS:
        _pass_fences_to(
            any_pool, method, callback=_fenced_function, error_callback=_fenced_function
        )
    for method in _WITH_LAZY_INPUT:
        _pass_fences_to(any_pool, method, iterable=_fenced_iterable)
    for method in _WITH_JOBS:
        _pass_fences_to(thread_pool, method, func=_fenced_function)


def _pass_fences_to(owner: type, name: str, **parameters: Callable[..., object]) -> None:
    """Wrap a method, so that the code in these parameters runs with its caller's fences."""
    method = getattr(owner, name)
    bind = signature(method).bind

    @wraps(method)
    def fencing_method(*args: object, **kwargs: object) -> object:
        scopes = current_scopes()
        if not scopes:
            return method(*args, **kwargs)
        call = bind(*args, **kwargs)
        for parameter, fenced in parameters.items():
            argument = call.arguments.get(parameter)
            if argument is not None:
                call.arguments[parameter] = fenced(scopes, argument)
        return method(*call.args, **call.kwargs)

    setattr(owner, name, fencing_method)


def _fenced_function[R](scopes: tuple[Scope, ...], function: Callable[..., R]) -> Callable[..., R]:
    return partial(_run_in, scopes, function)


def _fenced_iterable[T](scopes: tuple[Scope, ...], items: Iterable[T]) -> Iterator[T]:
    """A thread of the pool computes the items, which may write, as `iter(queue.pop, None)` does."""
    take_next = _fenced_function(scopes, chain(items).__next__)
    return starmap(take_next, repeat(()))


def _run_in[R](
    scopes: tuple[Scope, ...], work: Callable[..., R], /, *args: object, **kwargs: object
) -> R:
    token = SCOPES.set(scopes)
    try:
        return work(*args, **kwargs)
    finally:
        SCOPES.reset(token)

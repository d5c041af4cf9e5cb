"""All fork hooks of the library. They keep a child from using or holding what is its parent's."""

import _thread
import os
import signal
import threading
from collections.abc import Callable, Iterable

CAN_FORK = hasattr(os, "register_at_fork")

fork_lock = _thread.RLock()
"""A fork waits for this lock. Hold it between opening a descriptor and recording it.

gevent does not patch this kind of lock, so it works between native threads.
"""

decoder_lock = _thread.RLock()
"""Held while msgspec analyzes a type. A fork waits, so a child inherits no half-built decoder."""

_forking_thread = threading.local()
"""Has the attribute `signal_mask`, the mask to restore, while a fork has SIGTERM blocked."""


class ParentOnlyHandler:
    """The base class of SIGTERM handlers that a forked child replaces by the default action."""


def call_in_children(function: Callable[[], object]) -> None:
    """Call a function in each forked child, before the fork returns."""
    if CAN_FORK:
        os.register_at_fork(after_in_child=function)


def keep_from_children(
    handles: Callable[[], Iterable[int]], forget: Callable[[], None] = lambda: None
) -> None:
    """Redirect these handles to /dev/null in each forked child.

    Otherwise a worker that outlives its node would keep the node's lock and port. The descriptor
    numbers stay in use, so that a child that uses a store cannot write to an unrelated file.

    Args:
        handles: Returns the descriptors that the library has open in this process.
        forget: Empties the records that `handles` reads. A child may close what it has inherited,
            and reuse the numbers for files of its own, which its own children must get unchanged.
    """

    def redirect() -> None:
        inherited = list(handles())
        forget()
        for handle in inherited:
            null = os.open(os.devnull, os.O_RDONLY)
            os.dup2(null, handle, inheritable=False)
            os.close(null)

    call_in_children(redirect)


def _has_parent_only_handler() -> bool:
    return isinstance(signal.getsignal(signal.SIGTERM), ParentOnlyHandler)


def _block_sigterm() -> None:
    """Python would discard a SIGTERM that reaches the child before `_reset_sigterm` has run."""
    if _has_parent_only_handler():
        _forking_thread.signal_mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])


def _unblock_sigterm() -> None:
    if hasattr(_forking_thread, "signal_mask"):
        mask = _forking_thread.signal_mask
        del _forking_thread.signal_mask
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _reset_sigterm() -> None:
    if _has_parent_only_handler():
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
    _unblock_sigterm()


if CAN_FORK:
    # A lock's own methods are the hooks, because a signal handler cannot interrupt them.
    for _lock in (fork_lock, decoder_lock):
        os.register_at_fork(
            before=_lock.acquire, after_in_parent=_lock.release, after_in_child=_lock.release
        )
    os.register_at_fork(
        before=_block_sigterm, after_in_parent=_unblock_sigterm, after_in_child=_reset_sigterm
    )

"""Protects the library's own threads and event loops from forks."""

import sys
from asyncio import AbstractEventLoop
from weakref import WeakSet

from paxos._forks import keep_from_children
from paxos.runtime._process.asyncio_internals import descriptors_of

private_loops: WeakSet[AbstractEventLoop] = WeakSet()
"""The event loops on the library's own threads, which never run in a forked child."""

UWSGI_HOOKS = "py-call-uwsgi-fork-hooks"
"""The option with which uWSGI forks as `os.fork` does, provided that threads are enabled."""


def _private_descriptors() -> list[int]:
    descriptors: list[int] = []
    for loop in private_loops:
        descriptors += descriptors_of(loop)
    return descriptors


keep_from_children(_private_descriptors, private_loops.clear)


def expects_unsafe_forks() -> bool:
    """Whether this is a uWSGI process that will fork workers without telling Python.

    A worker that is forked while another thread holds the GIL, or waits for it, hangs forever.
    """
    uwsgi = sys.modules.get("uwsgi")
    if uwsgi is None or not hasattr(uwsgi, "worker_id"):
        return False
    if uwsgi.worker_id() or uwsgi.mule_id():  # it has been forked already
        return False
    will_fork = uwsgi.masterpid() or uwsgi.numproc > 1
    has_hooks = uwsgi.has_threads and _is_enabled(uwsgi.opt.get(UWSGI_HOOKS))
    return bool(will_fork) and not has_hooks


def _is_enabled(option: object) -> bool:
    """Interpret the value of a uWSGI flag."""
    if isinstance(option, bytes):
        return option.lower() not in {b"false", b"off", b"no", b"n", b"0"}
    return bool(option)

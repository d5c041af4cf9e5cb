"""Keeps SIGHUP from killing a node.

Operators and log rotation send it to make a daemon reload, often on all hosts at once.
"""

import asyncio
import errno
import logging
import os
import signal
from contextlib import suppress

log = logging.getLogger("paxos.node")


def survive_hangups() -> None:
    """Log SIGHUP and continue. If the node's terminal was closed, stop as for SIGTERM instead."""

    def on_hangup(_number: int, _frame: object) -> None:
        if had_terminal and not _has_terminal():
            os.kill(os.getpid(), signal.SIGTERM)
        else:
            _warn_soon()

    had_terminal = _has_terminal()
    number = getattr(signal, "SIGHUP", None)  # Windows has none
    if number is not None and signal.getsignal(number) is signal.SIG_DFL:  # not under nohup
        signal.signal(number, on_hangup)


def _has_terminal() -> bool:
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY))
    except OSError as error:
        return error.errno in {errno.EMFILE, errno.ENFILE}  # these say nothing about the terminal
    return True


def _warn_soon() -> None:
    """Log from the event loop, if one runs: the interrupted code may hold the output's lock."""
    with suppress(RuntimeError):
        asyncio.get_running_loop().call_soon_threadsafe(_warn)


def _warn() -> None:
    log.warning("SIGHUP is ignored: to apply a changed cluster file, restart one node at a time")

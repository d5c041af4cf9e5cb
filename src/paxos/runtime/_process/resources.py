"""Detects why this process cannot open files or sockets."""

import asyncio
import errno
import os
from collections.abc import Callable
from contextlib import ExitStack
from typing import Final, Never

from paxos.durable.errors import LostError
from paxos.state_machine._errors import causes_of

REMEDIES: Final[dict[int | None, str]] = {
    errno.EMFILE: "Look for a leak of file descriptors, or raise `ulimit -n`",
    errno.ENFILE: "Look for a leak of file descriptors in any process of this host",
    errno.ENOBUFS: "Give the host more memory",
    errno.ENOMEM: "Give the host more memory",
}

CHECK_INTERVAL: Final = 1.0
"""Seconds between two attempts to open a file."""


def shortage_in(error: BaseException) -> str:
    """Describe the shortage that has caused an error. Return an empty string if there is none."""
    for cause in causes_of(error):
        if isinstance(cause, OSError) and cause.errno in REMEDIES:
            return f"{cause.strerror}. {REMEDIES[cause.errno]}"
    return ""


def is_from_deletion(error: BaseException) -> bool:
    """Whether the error was caused by a deleted file."""
    return any(isinstance(cause, LostError) for cause in causes_of(error))


def lacks_descriptors(count: int) -> bool:
    """Whether this process cannot open that many more files."""
    with ExitStack() as opened:
        try:
            for _ in range(count):
                opened.callback(os.close, os.open(os.devnull, os.O_RDONLY))
        except OSError as error:
            return error.errno in REMEDIES
    return False


async def watch_descriptors(on_error: Callable[[OSError], object]) -> Never:
    """Keep trying to open a file. An idle follower would otherwise find out only as the leader."""
    while True:
        await asyncio.sleep(CHECK_INTERVAL)
        try:
            os.close(os.open(os.devnull, os.O_RDONLY))
        except OSError as error:
            on_error(error)

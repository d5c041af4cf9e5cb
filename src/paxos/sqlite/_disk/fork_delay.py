"""Keeps a fork from happening while another thread is inside SQLite.

SQLite takes a process-wide mutex for each allocation, without the GIL. A child that inherits it in
its locked state hangs in its first call of `sqlite3`. So all of a node's SQL runs in a block of
`delaying_forks`. A fork waits for only two seconds, so longer work must let it in now and then.
"""

import sqlite3
from collections.abc import Generator, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Final, Self

from paxos._forks import delaying_forks

PAUSE_STEPS: Final = 100_000
"""How many steps of SQLite's virtual machine a long statement takes between two pauses."""


class ForkDelay:
    """A block of `delaying_forks` that can pause for a waiting fork."""

    def __init__(self) -> None:
        self._block = ExitStack()

    def __enter__(self) -> Self:
        self._block.enter_context(delaying_forks())
        return self

    def __exit__(self, *_: object) -> None:
        self._block.close()

    def _pause(self) -> None:
        self._block.close()
        self._block.enter_context(delaying_forks())

    def pausing_between(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        """Yield these chunks, and pause before each."""
        for chunk in chunks:
            self._pause()
            yield chunk

    @contextmanager
    def pausing_in(self, connection: sqlite3.Connection) -> Generator[None]:
        """Pause within the statements of a connection that has no other progress handler."""
        connection.set_progress_handler(self._pause, PAUSE_STEPS)
        try:
            yield
        finally:
            with suppress(sqlite3.ProgrammingError):  # it is closed
                connection.set_progress_handler(None, 0)


def delaying_forks_in(chunks: Generator[bytes]) -> Iterator[bytes]:
    """Yield the chunks of a generator that runs SQL, and delay forks only while it runs."""
    try:
        while True:
            with delaying_forks():
                chunk = next(chunks, None)
            if chunk is None:
                return
            yield chunk
    finally:
        with delaying_forks():
            chunks.close()

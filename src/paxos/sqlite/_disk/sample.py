"""The rows that nodes compare at the boundary. A log stores their digest, so never change this."""

import sqlite3
from collections import deque
from collections.abc import Iterator
from typing import Final

from paxos.sqlite._disk.rows import newest_first

SAMPLE_BYTES: Final = 8 << 20
"""No more rows are read once this many bytes are. That takes a fraction of a second."""


def sample_of(connection: sqlite3.Connection) -> Iterator[bytes]:
    """Yield the schema, and then the last rows of each table in turn, in small chunks."""
    definitions, tables = newest_first(connection)
    yield from definitions
    turns = deque(tables)
    size = 0
    while turns and size < SAMPLE_BYTES:
        table = turns.popleft()
        if (chunk := next(table, None)) is not None:
            turns.append(table)
            size += len(chunk)
            yield chunk

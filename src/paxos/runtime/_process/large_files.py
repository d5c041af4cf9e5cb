"""Writes a large file without stalling the other users of its disk."""

from collections.abc import Callable, Iterable, Iterator
from typing import Final

SYNC_BYTES: Final = 8 << 20
"""Syncing gigabytes at once can delay a node's votes for longer than its election timeout."""


def sync_periodically(chunks: Iterable[bytes], sync: Callable[[], object]) -> Iterator[bytes]:
    """Yield the chunks to write, and call `sync` after every `SYNC_BYTES`."""
    unsynced = 0
    for chunk in chunks:
        yield chunk
        unsynced += len(chunk)
        if unsynced >= SYNC_BYTES:
            sync()
            unsynced = 0

"""Writes or removes a large file without stalling the other users of its disk."""

import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from paxos.durable.disk import PosixDisk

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


def remove_gradually(path: Path) -> None:
    """Unlink a file if it exists. The space of a large one is freed later, in steps."""
    with suppress(FileNotFoundError):
        if os.name == "posix":
            PosixDisk().remove_file(path)
        else:  # Windows cannot unlink an open file
            path.unlink()

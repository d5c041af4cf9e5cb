"""The optional end of a backup that was saved by `etcdctl snapshot save`.

etcdctl requires a multiple of 512 bytes, followed by their SHA-256. So such a backup continues with
the byte 0x80, zeros up to that multiple, and the hash.
"""

import hashlib
from typing import Final

SECTOR_BYTES: Final = 512
HASH_BYTES: Final = 32


class Padding:
    """Follows a file as it is read, to recognize padding at its end."""

    def __init__(self, head: bytes) -> None:
        self._hash = hashlib.sha256()
        self._hashed = 0
        self._tail = head

    def add(self, piece: bytes) -> None:
        """Take the next bytes of the file."""
        pending = self._tail + piece
        body = pending[:-HASH_BYTES]
        self._hash.update(body)
        self._hashed += len(body)
        self._tail = pending[-HASH_BYTES:]

    def strip(self, end: bytes) -> bytes:
        """Return the last bytes of the file without the padding, if there is any."""
        if self._hashed % SECTOR_BYTES or self._tail != self._hash.digest():
            return end
        without_hash = end[:-HASH_BYTES]
        return without_hash.rstrip(b"\0").removesuffix(b"\x80")

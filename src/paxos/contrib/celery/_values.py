"""The size limit of a value, and storage in chunks for what may exceed it."""

from typing import Final

from paxos import MisuseError, blocking

MAX_BYTES: Final = 256 * 1024
"""The size of the largest value that a cluster stores."""

_CHUNK_BYTES: Final = 60_000
"""The size of every chunk but the last, which is shorter. This is part of the stored format."""


def check_size(what: str, size: int) -> None:
    """Raise `MisuseError` if a value is too large."""
    if size > MAX_BYTES:
        raise MisuseError(
            f"{what} takes {size} bytes when encoded, but the limit is {MAX_BYTES}: store large "
            "data elsewhere, and pass a reference to it"
        )


class LargeValues:
    """Values of any size, in one dict. A key is written once."""

    def __init__(self, chunks: blocking.Dict[str, bytes]) -> None:
        self.chunks = chunks

    def set(self, key: str, data: bytes) -> None:
        """Store a value."""
        for start in range(0, len(data) + 1, _CHUNK_BYTES):
            self.chunks.set(f"{key}:{start}", data[start : start + _CHUNK_BYTES])

    def get(self, key: str) -> bytes | None:
        """Return a value, or None if it is missing or incomplete."""
        chunks = list(self._read(key).values())
        if not chunks or len(chunks[-1]) == _CHUNK_BYTES:
            return None
        return b"".join(chunks)

    def delete(self, key: str) -> None:
        """Remove a value from its end, so that a repeated call finds what is left."""
        for chunk_key in reversed(self._read(key)):
            self.chunks.pop(chunk_key)

    def _read(self, key: str) -> dict[str, bytes]:
        found: dict[str, bytes] = {}
        while True:
            chunk_key = f"{key}:{len(found) * _CHUNK_BYTES}"
            chunk = self.chunks.get(chunk_key)
            if chunk is None:
                return found
            found[chunk_key] = chunk
            if len(chunk) < _CHUNK_BYTES:
                return found

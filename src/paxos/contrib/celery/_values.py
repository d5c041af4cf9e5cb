"""The size limit of a value, and storage in chunks for what may exceed it."""

from collections.abc import Generator
from contextlib import contextmanager, suppress
from typing import Final
from uuid import uuid4

from paxos import FaultError, MisuseError, blocking
from paxos.objects._integrations import capacity_of

MAX_BYTES: Final = 256 * 1024
"""The size of the largest value that a cluster stores."""

_CHUNK_BYTES: Final = 60_000
"""The size of every chunk but the last, which is shorter. This is part of the stored format."""

UPLOAD_TTL: Final = 600.0
"""Seconds in which a writer must store a large value, and the reference to it."""


def check_size(what: str, size: int, limit: int) -> None:
    """Raise `MisuseError` if a message or a result is too large."""
    if size > limit:
        raise MisuseError(
            f"{what} takes {size} bytes when encoded, but the limit is {limit}: store large "
            "data elsewhere and pass a reference to it, or raise the transport option `max_bytes`"
        )


def check_capacity(cluster: blocking.ObjectCluster, size: int) -> None:
    """Raise `ClusterFullError` if a value can never fit. A worker would wait for room forever."""
    capacity = cluster.run_on_loop(capacity_of(cluster.async_cluster))
    if 0 < capacity < size:
        raise blocking.ClusterFullError(
            f"this message or result takes {size} bytes, but the whole cluster has room for "
            f"{capacity}: store large data elsewhere, and pass a reference to it"
        )


class Uploads:
    """Lists large values with their owners, so that orphans are found without reading a chunk."""

    def __init__(self, cluster: blocking.ObjectCluster, name: str) -> None:
        self.running = cluster.dict[str, bool](name)
        """The keys of the values whose owners may not refer to them yet."""

        self._owners = cluster.dict[str, tuple[str, str]](f"{name}:owners")

    @contextmanager
    def uploading(self, owner: tuple[str, str], values: LargeValues) -> Generator[str]:
        """Yield a new key. The block must store it in `values`, and then the reference to it."""
        key = uuid4().hex
        self.running.set(key, True, ttl=UPLOAD_TTL)
        try:
            self._owners.set(key, owner)
            yield key
        except blocking.ClusterFullError:  # this proves that the reference was not stored
            with suppress(FaultError):  # a worker will delete the rest as orphans
                self.running.pop(key)
                values.delete(key)
                self.forget(key)
            raise
        if self.running.pop(key) is None:  # some chunks may have been deleted as orphans
            self._owners.set(key, owner)  # so that the others are deleted too
            raise FaultError(f"a large message took over {UPLOAD_TTL:g} seconds: send it again")

    def ended(self) -> dict[str, tuple[str, str]]:
        """Return the owner of each upload that has finished or expired, by key."""
        owners = self._owners.copy()  # first, because an upload is running before it has an owner
        if not owners:
            return {}
        running = self.running.copy()
        return {key: owner for key, owner in owners.items() if key not in running}

    def forget(self, key: str) -> None:
        """Stop listing a value that has been deleted."""
        self._owners.pop(key)


class LargeValues:
    """Values of any size, in one dict. A key is written once."""

    def __init__(self, chunks: blocking.Dict[str, bytes]) -> None:
        self.chunks = chunks

    def set(self, key: str, data: bytes, ttl: float | None = None) -> None:
        """Store a value."""
        for start in range(0, len(data) + 1, _CHUNK_BYTES):
            self.chunks.set(f"{key}:{start}", data[start : start + _CHUNK_BYTES], ttl=ttl)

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

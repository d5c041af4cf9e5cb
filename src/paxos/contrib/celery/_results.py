"""Results that exceed the size of a value. A reference to their parts takes their place."""

from collections import defaultdict
from collections.abc import Generator
from contextlib import contextmanager, suppress
from typing import Final

from paxos import FaultError, blocking
from paxos.contrib.celery._values import MAX_BYTES, UPLOAD_TTL, LargeValues, Uploads, check_capacity
from paxos.objects._integrations import unfenced

_REFERENCE: Final = b"\xc1paxos-parts:1:"
"""The prefix of a reference, with the version of its format.

Its first byte is invalid in UTF-8, MessagePack and pickle, so no result starts with it.
"""


class LargeResults:
    """The parts of the large results of one application, including those that chords collect."""

    def __init__(self, cluster: blocking.ObjectCluster, prefix: str) -> None:
        self._cluster = cluster
        self._values = LargeValues(cluster.dict[str, bytes](f"{prefix}:result-parts"))
        self._uploads = Uploads(cluster, f"{prefix}:result-uploads")
        """The owner of each value is the name of a dict, and a key in it."""

    @contextmanager
    def storing(
        self, owner: blocking.Dict[str, bytes], key: str, data: bytes, ttl: float | None = None
    ) -> Generator[bytes]:
        """Yield what the block should write to a key: the data, or a reference to it."""
        if len(data) <= MAX_BYTES:
            yield data
            return
        check_capacity(self._cluster, len(data))
        with self._uploads.uploading((owner.name, key), self._values) as upload:
            self._values.set(upload, data, None if ttl is None else ttl + UPLOAD_TTL)
            yield _REFERENCE + upload.encode()

    def load(
        self, owner: blocking.Dict[str, bytes], key: str, stored: bytes | None
    ) -> bytes | None:
        """Resolve a stored value, which may be a reference. Return None if its data is gone."""
        while upload := _upload_of(stored):
            data = self._values.get(upload)
            if data is not None:
                return data
            latest = owner.get(key)  # a later state may have replaced this one
            if latest == stored:
                return None
            stored = latest
        return stored

    def discard(self, stored: bytes | None) -> None:
        """Delete the parts, if any, of a value that was replaced or removed."""
        if upload := _upload_of(stored):
            with suppress(FaultError), unfenced():  # a worker will delete them as orphans
                self._delete(upload)

    def delete_orphans(self) -> None:
        """Delete unreferenced parts."""
        keys_by_dict: dict[str, dict[str, str]] = defaultdict(dict)
        for upload, (name, key) in self._uploads.ended().items():
            keys_by_dict[name][upload] = key
        for name, keys in keys_by_dict.items():
            stored = self._cluster.dict[str, bytes](name).get_many(keys.values())
            for upload, key in keys.items():
                if _upload_of(stored.get(key)) != upload:
                    self._delete(upload)

    def _delete(self, upload: str) -> None:
        self._values.delete(upload)
        self._uploads.forget(upload)


def _upload_of(stored: bytes | None) -> str | None:
    if stored is None or not stored.startswith(_REFERENCE):
        return None
    return stored.removeprefix(_REFERENCE).decode()

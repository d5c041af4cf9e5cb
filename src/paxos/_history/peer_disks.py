"""The first form of the file `peer-disks`, which has no lineage.

Releases up to 0.3.0 always wrote it, and those up to 0.11.0 wrote it in a stale directory.
"""

from msgspec import Raw, msgpack

_MAP_HEADERS = (*range(0x80, 0x90), 0xDE, 0xDF)


def in_current_form(data: bytes) -> bytes:
    """Return the file's contents as an array of the records and a lineage."""
    if data and data[0] in _MAP_HEADERS:
        return msgpack.encode((Raw(data), ()))
    return data

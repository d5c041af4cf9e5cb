"""Long polls in the scenarios of releases up to 0.11.0, which spell a poll as one hex string."""

from typing import Final

_PREFIX: Final = b"\0when changed"
_EXTENDED_PREFIX: Final = _PREFIX + b"\xff" * 16
_TIMEOUT_BYTES: Final = 2
_DIGEST_BYTES: Final = 16


def split_poll(data: bytes) -> tuple[bytes, bytes, float]:
    """Return a poll's query, the digest of its known result, and its timeout in seconds."""
    milliseconds = 0
    if data.startswith(_EXTENDED_PREFIX):
        data = data.removeprefix(_EXTENDED_PREFIX)
        milliseconds = int.from_bytes(data[:_TIMEOUT_BYTES])
        data = data[_TIMEOUT_BYTES:]
    else:
        data = data.removeprefix(_PREFIX)
    return data[_DIGEST_BYTES:], data[:_DIGEST_BYTES], milliseconds / 1000

"""The limits of what a client stores. Data beyond them can still be read and deleted."""

from typing import Final

from paxos.errors import MisuseError
from paxos.state_machine._types import encoded

MAX_VALUE_BYTES: Final = 256 << 10
"""The size of a key, a value or a job, without its MessagePack header."""

HEADER_BYTES: Final = 5
"""The most that MessagePack adds to a list or to bytes."""

MAX_DEPTH: Final = 1000
"""How deeply containers may be nested. A reader with a small stack may not decode more."""

MAX_NAME_LENGTH: Final = 16_384
"""The characters of the name of an object or a lock. Web servers accept URLs of half as many."""

_CONTAINER_HEADERS: Final = bytes([*range(0x80, 0xA0), *range(0xDC, 0xE0)])
"""The first bytes of maps and arrays."""


def check_stored(data: bytes, what: str) -> None:
    """Raise `MisuseError` if an encoded key or value is too large, or nested too deeply."""
    size = len(data) - HEADER_BYTES
    if size > MAX_VALUE_BYTES:
        raise MisuseError(
            f"this {what} takes {size} bytes, but the cluster allows {MAX_VALUE_BYTES}: store "
            "large data elsewhere, and keep a reference to it"
        )
    if _is_too_deep(data):
        raise MisuseError(f"this {what} is nested more than {MAX_DEPTH} levels deep: flatten it")


def check_name(name: str) -> None:
    """Raise `MisuseError` if a name is too long to store anything under it."""
    if len(name) > MAX_NAME_LENGTH:
        raise MisuseError(
            f"the name {name!r:.60}... has {len(name)} characters, but the cluster allows "
            f"{MAX_NAME_LENGTH}: shorten it, or use its hash"
        )


def _is_too_deep(data: bytes) -> bool:
    """Each level takes at least a byte, so only long parts are taken apart."""
    if len(data) - len(data.translate(None, _CONTAINER_HEADERS)) <= MAX_DEPTH:
        return False
    parts = [data]
    for levels_left in reversed(range(MAX_DEPTH)):
        inner = (item for part in parts for item in _items_of(part))
        parts = [item for item in inner if len(item) > levels_left]
        if not parts:
            return False
    return any(encoded.is_array(part) or encoded.is_map(part) for part in parts)


def _items_of(data: bytes) -> list[bytes]:
    if encoded.is_map(data):
        return [item for entry in encoded.entries_of(data) for item in entry]
    return encoded.items_of(data) if encoded.is_array(data) else []

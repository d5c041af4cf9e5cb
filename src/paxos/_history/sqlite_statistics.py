"""The tables of ANALYZE, which release 0.8.0 included in its copies of a database."""

from collections.abc import Iterable, Iterator
from typing import Final

from msgspec.msgpack import encode

_TABLES: Final = ("sqlite_stat1", "sqlite_stat2", "sqlite_stat3", "sqlite_stat4")

# A chunk ends with a list, whose header is the last byte here.
_ROWS_HEAD: Final = encode(["rows", []])[:-1]
_TABLE_HEADS: Final = tuple(encode(["table", name, []])[:-1] for name in _TABLES)


def without_statistics(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Omit the chunks of those tables."""
    is_omitted = False
    for chunk in chunks:
        if not chunk.startswith(_ROWS_HEAD):
            is_omitted = chunk.startswith(_TABLE_HEADS)
        if not is_omitted:
            yield chunk

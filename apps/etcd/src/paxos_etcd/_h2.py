"""The server side of `h2`, without the work that it would repeat for every call.

HPACK (RFC 7541) replaces a header that it has seen before with its index in a table. So most calls
have the same few header blocks, whose meaning stays the same until the table changes.
"""

from collections.abc import Iterable, Sized
from typing import Any

from h2.config import H2Configuration
from h2.connection import H2Connection
from hpack import Decoder, Encoder, HeaderTuple


class ServerConnection(H2Connection):
    """An HTTP/2 connection that leaves it to the caller to limit the number of streams."""

    def __init__(self) -> None:
        # Only a few request headers are read, and response headers are constants.
        configuration = H2Configuration(
            client_side=False,
            validate_inbound_headers=False,
            normalize_inbound_headers=False,
            validate_outbound_headers=False,
            normalize_outbound_headers=False,
        )
        super().__init__(configuration)
        self.encoder = CachingEncoder()
        self.decoder = CachingDecoder(self.DEFAULT_MAX_HEADER_LIST_SIZE)
        self._last_count = 0

    @property
    def open_inbound_streams(self) -> int:
        """An upper bound, which `h2` reads for each new stream.

        An exact count visits all streams, and frees the closed ones. So count only when their
        number has doubled.
        """
        if len(self.streams) > 2 * self._last_count:
            self._last_count = super().open_inbound_streams
        return len(self.streams)


class CachingEncoder(Encoder):
    """Caches the blocks that contain only indexes. The size of the table limits their number."""

    def __init__(self) -> None:
        super().__init__()
        self._blocks: dict[tuple[Any, ...], bytes] = {}

    def encode(self, headers: Iterable[Any], huffman: bool = True) -> bytes:
        """Return the block for these name-value pairs."""
        headers = tuple(headers)
        if headers in self._blocks and not self.header_table.resized:
            return self._blocks[headers]
        block = super().encode(headers, huffman)
        if _has_only_indexes(block, headers):
            self._blocks[headers] = block
        else:
            self._blocks.clear()
        return block


class CachingDecoder(Decoder):
    """Caches only the last block, because a client could send any number of different ones."""

    def __init__(self, max_header_list_size: int) -> None:
        super().__init__(max_header_list_size)
        self._block = b""
        self._headers: tuple[HeaderTuple, ...] = ()

    def decode(self, data: bytes, raw: bool = False) -> Iterable[HeaderTuple]:
        """Return the headers in a block. `raw` must be the same in all calls."""
        if data == self._block:
            return self._headers
        headers = tuple(super().decode(data, raw))
        if _has_only_indexes(data, headers):
            self._block = data
            self._headers = headers
        else:
            self._block = b""
            self._headers = ()
        return headers


def _has_only_indexes(block: bytes, headers: Sized) -> bool:
    """Whether each header takes one byte, as only an index can. Indexes never change the table."""
    return len(block) == len(headers)

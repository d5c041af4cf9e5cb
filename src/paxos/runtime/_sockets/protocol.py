"""The wire protocol: framing, handshakes, and the messages of a single-decision cluster.

A frame consists of a length (4 bytes, big-endian), the protocol number (1 byte), and a body whose
size the reader limits. That header never changes, so any two releases can name both numbers.

The first frame of a connection is a handshake. After `PeerHandshake`, envelopes flow in one
direction only: a node sends over the connections that it opened (see
`paxos._engine.replication.link`). After `ClientHandshake`, the client sends one request and
receives one reply, or many for `Watch`.

The handshake is not authenticated. If untrusted hosts can reach the port, use mutual TLS (`[tls]`
in the cluster file).
"""

import asyncio
import struct
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final, TypeAlias

from msgspec import Struct
from msgspec.msgpack import Decoder, Encoder

from paxos._wire.handshakes import ClientHandshake, PeerHandshake
from paxos._wire.protocol import (
    PROTOCOL,
    ProtocolMismatchError,
    describe_mismatch,
    refusal_for,
)
from paxos.codec._decision import ENVELOPE_OVERHEAD, MalformedError
from paxos.codec._decision import decoded as _decoded
from paxos.codec._decoders import msgpack_decoder
from paxos.errors import FaultError

FRAME = struct.Struct(">IB")
_HEADER_BYTES: Final = FRAME.size  # saves attribute lookups for every frame

HANDSHAKE_BYTES: Final = 32 << 10
"""The maximum size of a handshake in bytes. That of a peer lists the members that it knows of."""


class ConnectionClosedError(FaultError):
    """The other side closed the connection, or it broke."""


class OtherProtocolError(MalformedError):
    """The other side speaks another recognized protocol, such as HTTP or TLS."""

    def __init__(self, name: str) -> None:
        super().__init__(
            f"the other side uses {name}, not the Paxos protocol: check the address and "
            "cluster.toml"
        )
        self.name = name


FIRST_BYTES: Final = {
    "HTTP": (
        b"GET ",
        b"HEAD ",
        b"POST ",
        b"PUT ",
        b"DELET",
        b"OPTIO",
        b"PATCH",
        b"CONNE",
        b"PRI *",
        b"HTTP/",
    ),
    "TLS": (b"\x16\x03", b"\x15\x03"),
}
"""Prefixes of other protocols. Operators may try curl on a node's port, or forget `[tls]`."""


Handshake: TypeAlias = PeerHandshake | ClientHandshake

_encode = Encoder().encode


def text(value: bytes) -> str:
    """Format a value for display: quoted if it is UTF-8, otherwise in hexadecimal."""
    try:
        return repr(value.decode())
    except UnicodeDecodeError:
        return f"0x{value.hex()}"


def frame(body: bytes) -> bytes:
    """Return the body as a frame."""
    return FRAME.pack(len(body), PROTOCOL) + body


def encode(struct: Struct) -> bytes:
    """Encode a handshake, request or reply as a frame."""
    body = _encode(struct)
    return FRAME.pack(len(body), PROTOCOL) + body


def encode_refusal(error: Exception) -> bytes:
    """Encode the frame that tells the other side about this error."""
    if isinstance(error, ProtocolMismatchError) and error.other == 1:
        # A node of protocol 1 logs a refusal only if it has that number and format.
        body = _encode(("refused", describe_mismatch(own=1, other=PROTOCOL)))
        return FRAME.pack(len(body), 1) + body
    return encode(refusal_for(error))


def decoder(kind: Any) -> Callable[[bytes], Any]:
    """Return a function that decodes a frame body as this type, or raises `MalformedError`."""
    return partial(_decoded, msgpack_decoder(kind).decode)


def decoded[T](decoder: Decoder[T], body: bytes) -> T:
    """Decode a frame body with your own decoder. Raises only `MalformedError`."""
    return _decoded(decoder.decode, body)


decode_handshake: Callable[[bytes], Handshake] = decoder(Handshake)


def expected[T](kind: type[T], reply: object, node: str = "a node") -> T:
    """Return `reply`, or raise `FaultError` if it is not of the expected type."""
    if isinstance(reply, kind):
        return reply
    raise FaultError(f"{node} sent an unexpected {type(reply).__name__}")


def largest_frame(value_bytes: int) -> int:
    """Return the maximum frame body size for a cluster with this value limit."""
    return value_bytes + 2 * ENVELOPE_OVERHEAD


def length_of(data: bytes, max_bytes: int, at: int = 0) -> int:
    """Return the body length of the frame that starts at offset `at`.

    Raises `ProtocolMismatchError` for another protocol number, `OtherProtocolError` for HTTP or
    TLS, and `MalformedError` for a body larger than `max_bytes`.
    """
    header: tuple[int, int] = FRAME.unpack_from(data, at)
    length, version = header
    if version == PROTOCOL and length <= max_bytes:
        return length
    for name, prefixes in FIRST_BYTES.items():  # their fifth byte may happen to be `PROTOCOL`
        if data.startswith(prefixes, at):
            raise OtherProtocolError(name)
    if version == PROTOCOL:
        raise MalformedError(f"the frame has {length} bytes, but at most {max_bytes} are allowed")
    if length > HANDSHAKE_BYTES:  # another release starts with a handshake or a refusal
        raise MalformedError("the other side does not use the Paxos protocol: check the address")
    raise ProtocolMismatchError(version)


class Frames:
    """Splits a byte stream into frame bodies."""

    def __init__(self, max_bytes: int) -> None:
        """Accept frames of at most `max_bytes`. The limit may be changed between frames."""
        self.max_bytes = max_bytes
        self._rest: bytes = b""
        self._pieces: list[bytes] = []
        self._missing = 0

    @property
    def is_incomplete(self) -> bool:
        """Whether the body of a frame has arrived only in part."""
        return self._missing > 0

    def only(self, data: bytes) -> bytes | None:
        """Return the body if the data is exactly one frame. This is the usual case, and fast."""
        if self._missing or self._rest or len(data) < _HEADER_BYTES:
            return None
        length, version = FRAME.unpack_from(data)
        if length + _HEADER_BYTES != len(data) or version != PROTOCOL:
            return None
        return data[_HEADER_BYTES:] if length <= self.max_bytes else None

    def cut(self, data: bytes) -> Iterator[bytes]:
        """Yield each complete frame; keep the rest. Raises the errors of `length_of`."""
        # An earlier call may have left an incomplete frame: in `_pieces`, with `_missing` bytes
        # still to come, or in `_rest` if even its header was incomplete.
        if self._missing:  # join a large frame once, not with each of its pieces
            self._pieces.append(data)
            self._missing -= len(data)
            if self._missing > 0:
                return
            data = b"".join(self._pieces)
            self._pieces = []
            self._missing = 0
        elif self._rest:
            data = self._rest + data
            self._rest = b""
        start = 0
        size = len(data)
        while (body_start := start + _HEADER_BYTES) <= size:
            length, version = FRAME.unpack_from(data, start)
            if version != PROTOCOL or length > self.max_bytes:
                length_of(data, self.max_bytes, start)  # raises the right error
            end = body_start + length
            if end > size:
                self._pieces = [data[start:]]
                self._missing = end - size
                return
            yield data[body_start:end]
            start = end
        self._rest = data[start:]


async def read_frame(reader: asyncio.StreamReader, max_bytes: int) -> bytes:
    """Return the body of the next frame.

    Raises `ConnectionClosedError` at the end of the stream, and the errors of `length_of`.
    """
    try:
        header = await reader.readexactly(_HEADER_BYTES)
        return await reader.readexactly(length_of(header, max_bytes))
    except (asyncio.IncompleteReadError, OSError) as error:
        reason = f"the connection ended: {error}. Check the other side's log for the reason"
        raise ConnectionClosedError(reason) from error

"""The format of the messages that a `MessageNetwork` sends. All integers are big-endian.

    CRC-32 of the rest (4 bytes) | version (1) | kind (1) | source (8) | destination (8)
    | number (8) | consumed (8) | payload

The checksum and the version keep their places in all versions.
"""

import struct
from enum import IntEnum
from typing import Final, NamedTuple
from zlib import crc32

from paxos.codec._decision import MalformedError

VERSION: Final = 1

_CHECKSUM: Final = struct.Struct(">I")
_FIELDS: Final = struct.Struct(">BBQQQQ")

HEADER_BYTES: Final = _CHECKSUM.size + _FIELDS.size
MAX_PACKET_BYTES: Final = 64 << 10


class PacketKind(IntEnum):
    """What a packet asks of its recipient."""

    OPEN = 1
    """Asks a node for a connection. It has no destination yet."""

    ACCEPT = 2
    """Answers `OPEN` with the node's half of the connection's ID."""

    DATA = 3
    """Carries the next bytes of the stream."""

    PROBE = 4
    """Asks for a `REPORT`."""

    REPORT = 5
    """Lists the missing packets. Each byte of the payload is an offset from `consumed`."""

    CLOSE = 6
    """Says that the connection has ended, or is unknown."""


_KINDS: Final = {kind.value: kind for kind in PacketKind}


class Packet(NamedTuple):
    """One message on the network."""

    kind: PacketKind
    source: int
    """The sender's half of the connection's ID."""

    destination: int
    """The recipient's half."""

    number: int = 0
    """How many distinct `DATA` packets precede this packet."""

    consumed: int = 0
    """How many `DATA` packets the sender has read. It acknowledges them, and makes room."""

    payload: bytes = b""


def encode_packet(packet: Packet) -> bytes:
    """Return the bytes to send."""
    kind, source, destination, number, consumed, payload = packet
    body = _FIELDS.pack(VERSION, kind, source, destination, number, consumed) + payload
    return _CHECKSUM.pack(crc32(body)) + body


def decode_packet(data: bytes) -> Packet:
    """Return the packet in a message. Raises `MalformedError`."""
    if not HEADER_BYTES <= len(data) <= MAX_PACKET_BYTES:
        raise MalformedError(f"no message of this library has {len(data)} bytes")
    (checksum,) = _CHECKSUM.unpack_from(data)
    body = memoryview(data)[_CHECKSUM.size :]
    if crc32(body) != checksum:
        raise MalformedError("its checksum is wrong")
    version, kind, source, destination, number, consumed = _FIELDS.unpack_from(body)
    if version != VERSION:
        raise MalformedError(f"its format has version {version}, but this release reads {VERSION}")
    if kind not in _KINDS:
        raise MalformedError(f"its kind, {kind}, is unknown")
    return Packet(_KINDS[kind], source, destination, number, consumed, data[HEADER_BYTES:])

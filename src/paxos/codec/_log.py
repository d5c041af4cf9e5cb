"""Formats for the replicated log: envelopes for the network, and write-ahead log records.

As in `paxos.codec._decision`, commands are bytes here, and decoding returns a well-formed object or
raises `MalformedError`. The classes of `paxos.log.messages` and `paxos.log.entries` define the
format.
"""

import struct
from collections.abc import Iterator
from itertools import pairwise
from typing import Annotated, Any, Final, TypeAlias

import msgspec
from msgspec import Meta

from paxos.codec._decision import (
    MalformedError,
    WireEnvelope,
    decoded,
    encoded,
    require_real,
    require_real_ids,
    wire_envelope,
)
from paxos.codec._decoders import msgpack_decoder
from paxos.codec._log_limits import MAX_ENTRY_BYTES, MAX_MESSAGE_BYTES
from paxos.errors import MisuseError
from paxos.log.entries import Change, Commands, Entry
from paxos.log.messages import AcceptIn, Decisions, LogMessage, PromiseFrom
from paxos.log.slots import PromiseRecord, Record, VoteRecord
from paxos.messages import MAX_NUMBER, Envelope, Proposal, ProposalID

Command = Annotated[bytes, Meta(max_length=MAX_ENTRY_BYTES)]

_encode = msgspec.msgpack.Encoder().encode
_to_envelope = msgpack_decoder(WireEnvelope[LogMessage[Command]]).decode
_to_proposal = msgpack_decoder(Proposal[Entry[Command]]).decode
_to_id = msgpack_decoder(ProposalID).decode


class Encoder:
    """Encodes envelopes, proposals and records."""

    def proposal(self, proposal: Proposal[Entry[bytes]]) -> bytes:
        """Encode a proposal. Raises `MisuseError` if it is invalid."""
        return encoded(proposal, decode_proposal)

    def envelope(self, envelope: Envelope[LogMessage[bytes]]) -> bytes:
        """Encode an envelope. Raises `MisuseError` if it is invalid."""
        return encode_log_envelope(envelope)

    def record(self, record: Record[bytes]) -> bytes:
        """Encode a record, with its header. Raises `MisuseError` for an invalid one."""
        match record:
            case VoteRecord():
                is_change = isinstance(record.proposal.value, Change)
                kind = VOTE_OF_CHANGE if is_change else VOTE
                number = record.slot
                body = self.proposal(record.proposal)
            case PromiseRecord(ballot, promised):
                kind = PROMISE
                number = ballot
                body = encoded(promised, decode_promised)  # decodes it again, as a check
            case _:  # a `ChosenRecord`
                kind = CHOSEN
                number = record.below
                body = b""
        if not 0 <= number <= MAX_NUMBER:
            raise MisuseError(f"{number} is out of bounds: 0 to {MAX_NUMBER} are allowed")
        return _HEADER.pack(kind, len(body), number) + body


def encode_log_envelope(envelope: Envelope[LogMessage[bytes]]) -> bytes:
    """Encode an envelope of a log whose commands are bytes. The result has at most 4 MiB.

    Raises:
        MisuseError: The envelope is invalid or too large, or a command is not bytes.
    """
    return encoded(wire_envelope(envelope, envelope.message), decode_envelope)


def decode_log_envelope(data: bytes) -> Envelope[LogMessage[bytes]]:
    """Decode the result of `encode_log_envelope`.

    Raises:
        MalformedError: The data is invalid, or exceeds a size limit.
    """
    return decode_envelope(data)


def encode_unchecked(envelope: Envelope[LogMessage[bytes]]) -> bytes:
    """Encode an envelope without validation, because the node built it from valid commands."""
    return _encode(wire_envelope(envelope, envelope.message))


def decode_envelope(
    data: bytes, *, envelope_type: type[Envelope[Any]] = Envelope
) -> Envelope[LogMessage[bytes]]:
    """Decode and validate an envelope. Raises only `MalformedError`."""
    if len(data) > MAX_MESSAGE_BYTES:
        raise MalformedError(
            f"the message has {len(data)} bytes, but at most {MAX_MESSAGE_BYTES} are allowed"
        )
    wire = decoded(_to_envelope, data)
    message = wire.message
    require_real_ids(message)
    match message:
        case AcceptIn(_, proposal):
            _check_proposal(proposal)
        case PromiseFrom(accepted=accepted):
            slots = [slot for slot, _ in accepted]
            if any(earlier >= later for earlier, later in pairwise(slots)):
                raise MalformedError("a promise must list each slot once, in increasing order")
            for _, proposal in accepted:
                _check_proposal(proposal)
        case Decisions(_, proposals):
            for proposal in proposals:
                _check_proposal(proposal)
        case _:
            pass
    return wire.opened(message, envelope_type)


def decode_proposal(data: bytes) -> Proposal[Entry[bytes]]:
    """Decode a proposal. Raises only `MalformedError`."""
    proposal = decoded(_to_proposal, data)
    _check_proposal(proposal)
    return proposal


def _check_proposal(proposal: Proposal[Entry[bytes]]) -> None:
    require_real(proposal.id)
    entry = proposal.value
    if isinstance(entry, Commands):
        size = sum(map(len, entry.commands))
        if size > MAX_ENTRY_BYTES:
            raise MalformedError(
                f"the commands in one entry have {size} bytes, but at most {MAX_ENTRY_BYTES} are "
                "allowed"
            )


# Records

PROMISE: Final = 1
VOTE: Final = 2
VOTE_OF_CHANGE: Final = 3
CHOSEN: Final = 4

_HEADER = struct.Struct(">BIQ")
"""The kind, the size of the body in bytes, and a number: see `RecordHeader`."""

RECORD_HEADER_BYTES: Final = _HEADER.size

RecordHeader: TypeAlias = tuple[int, int, int, int]
"""A record's kind, its number, and the offset and length of its body in the batch. The number is
the slot of a vote, the ballot of a promise, or the slot below which everything is chosen.
"""


def record_headers(batch: bytes) -> Iterator[RecordHeader]:
    """Yield the headers of the records in a batch. Raises `MalformedError`."""
    offset = 0
    end = len(batch)
    while offset < end:
        if end - offset < RECORD_HEADER_BYTES:
            raise MalformedError("a record header is truncated")
        kind, length, number = _HEADER.unpack_from(batch, offset)
        offset += RECORD_HEADER_BYTES
        is_known_kind = PROMISE <= kind <= CHOSEN
        if not is_known_kind or offset + length > end or number > MAX_NUMBER:
            raise MalformedError(
                f"invalid record header: kind {kind}, length {length}, number {number}"
            )
        yield kind, number, offset, length
        offset += length


def decode_promised(body: bytes) -> ProposalID:
    """Decode the ID in the body of a promise. Raises `MalformedError`."""
    promised = decoded(_to_id, body)
    require_real(promised, may_be_none=True)
    return promised

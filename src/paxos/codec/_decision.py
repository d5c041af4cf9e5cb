"""Formats for single-decree Paxos: envelopes for the network, and durable states for the disk.

Values are bytes here. Every format has a version and a size limit. Decoding validates the schema:
for any input, it returns a well-formed object or raises `MalformedError`. Pickle is never used.

The encoding is MessagePack, through msgspec. Each class of `paxos.messages` is encoded as an array
of its fields, so those fields must not change within a version.
"""

from collections.abc import Callable
from dataclasses import fields
from functools import cache
from typing import Annotated, Any, TypeAlias

import msgspec
from msgspec import Meta, Struct

from paxos.codec._decoders import json_decoder, msgpack_decoder
from paxos.errors import FaultError, MisuseError
from paxos.immutable import Immutable
from paxos.messages import (
    NO_PROPOSAL,
    NOTHING_ACCEPTED,
    Accept,
    Accepted,
    Chosen,
    Envelope,
    Heartbeat,
    HeartbeatAnswer,
    Identity,
    IDOrNone,
    Message,
    Nack,
    Name,
    NothingAccepted,
    Number,
    Prepare,
    Promise,
    Proposal,
    ProposalID,
    Request,
)
from paxos.node import DurableState

MAX_VALUE_BYTES = 1 << 20
"""The largest value size that a cluster can allow. Every save and every vote includes the value."""

STATE_VERSION = 1
"""The version of the durable state's format."""

ENVELOPE_OVERHEAD = 2048
"""The maximum size of an envelope without its value: six names and a few numbers."""

STATE_OVERHEAD = 768
"""The maximum size of a durable state without its value: two names and a few numbers."""


UNREADABLE = (msgspec.MsgspecError, ValueError, RecursionError)
"""The errors that msgspec raises for invalid input. `ValueError` covers invalid UTF-8."""


class MalformedError(FaultError):
    """The data does not match the expected format, or exceeds a size limit."""


Value = Annotated[bytes, Meta(max_length=MAX_VALUE_BYTES)]


class Wire(Struct, array_like=True, forbid_unknown_fields=True, frozen=True, gc=False):
    """The base class of structs that are used only for encoding."""


class _Promise(Wire, tag="promise", frozen=True):
    """The wire form of a `Promise`, in which null means that nothing was accepted."""

    id: ProposalID
    accepted: Proposal[Value] | None


class WireEnvelope[M](Wire, frozen=True):
    """An `Envelope` as one array, with the sender's identity flattened into it."""

    version: Number
    cluster: Name
    sender: Name
    incarnation: Name
    epoch: Number
    recipient: Name
    message: M

    def opened[T](self, message: T, envelope_type: type[Envelope[Any]] = Envelope) -> Envelope[T]:
        """Return the envelope with this message."""
        sender = Identity(self.cluster, self.sender, self.incarnation, self.epoch)
        return envelope_type(sender, self.recipient, message, self.version)


def wire_envelope[M](envelope: Envelope[object], message: M) -> WireEnvelope[M]:
    """Return the encodable form of an envelope, with this message."""
    sender = envelope.sender
    return WireEnvelope(
        envelope.version,
        sender.cluster,
        sender.node_id,
        sender.incarnation,
        sender.epoch,
        envelope.recipient,
        message,
    )


_WireMessage: TypeAlias = (
    Prepare
    | _Promise
    | Accept[Value]
    | Accepted[Value]
    | Nack
    | Chosen[Value]
    | Request[Value]
    | Heartbeat
    | HeartbeatAnswer
)


class _State(Wire, frozen=True):
    version: Number
    ballot: Number
    promised: IDOrNone
    accepted: Proposal[Value] | None


_encode = msgspec.msgpack.Encoder().encode
_to_envelope = msgpack_decoder(WireEnvelope[_WireMessage]).decode
_to_state = msgpack_decoder(_State).decode
_to_json = msgspec.json.Encoder().encode
_from_json = json_decoder(WireEnvelope[_WireMessage]).decode


def encode_envelope(envelope: Envelope[Message[bytes]]) -> bytes:
    """Encode an envelope. Raises `MisuseError` if it is invalid."""
    return encoded(_to_wire(envelope), decode_envelope)


def decode_envelope(data: bytes, *, value_bytes: int = MAX_VALUE_BYTES) -> Envelope[Message[bytes]]:
    """Decode an envelope.

    Raises:
        MalformedError: The data is invalid, or contains a value larger than `value_bytes`.
    """
    return _envelope_of(decoded(_to_envelope, data), value_bytes)


def envelope_to_json(envelope: Envelope[Message[bytes]]) -> bytes:
    """Encode an envelope as JSON, with its value in base64, for text-based transports.

    Raises:
        MisuseError: The envelope is invalid.
    """
    return encoded(_to_wire(envelope), envelope_from_json, _to_json)


def envelope_from_json(
    data: bytes, *, value_bytes: int = MAX_VALUE_BYTES
) -> Envelope[Message[bytes]]:
    """Decode the result of `envelope_to_json`.

    Raises:
        MalformedError: The data is invalid, or contains a value larger than `value_bytes`.
    """
    return _envelope_of(decoded(_from_json, data), value_bytes)


def encode_state(state: DurableState[bytes]) -> bytes:
    """Encode a durable state. Raises `MisuseError` if it is invalid."""
    accepted = None if state.accepted is NOTHING_ACCEPTED else state.accepted
    wire = _State(STATE_VERSION, state.ballot, state.promised, accepted)
    return encoded(wire, decode_state)


def decode_state(data: bytes) -> DurableState[bytes]:
    """Decode a durable state. Raises only `MalformedError`."""
    wire = decoded(_to_state, data)
    if wire.version != STATE_VERSION:
        raise MalformedError(
            f"unsupported durable state version {wire.version}: "
            f"this library reads version {STATE_VERSION}"
        )
    require_real(wire.promised, may_be_none=True)
    if wire.accepted is not None:
        require_real(wire.accepted.id)
    return DurableState(wire.ballot, wire.promised, _accepted_of(wire.accepted))


def _to_wire(envelope: Envelope[Message[bytes]]) -> Wire:
    match envelope.message:
        case Promise(id, accepted):
            wire = _Promise(id, None if accepted is NOTHING_ACCEPTED else accepted)
            return wire_envelope(envelope, wire)
        case message:
            return wire_envelope(envelope, message)


def _envelope_of(
    wire: WireEnvelope[_WireMessage], max_value_bytes: int
) -> Envelope[Message[bytes]]:
    """Validate a decoded envelope, and convert it from its wire form."""
    message: Message[bytes]
    if isinstance(wire.message, _Promise):
        message = Promise(wire.message.id, _accepted_of(wire.message.accepted))
    else:
        message = wire.message
    require_real_ids(message)

    match message:
        case Accept(vote) | Accepted(vote) | Chosen(vote) | Promise(_, Proposal() as vote):
            require_real(vote.id)
            size = len(vote.value)
        case Request(value):
            size = len(value)
        case _:
            size = 0
    if size > max_value_bytes:
        raise MalformedError(
            f"the value has {size} bytes, but at most {max_value_bytes} are allowed"
        )
    return wire.opened(message)


def _accepted_of(proposal: Proposal[bytes] | None) -> Proposal[bytes] | NothingAccepted:
    return NOTHING_ACCEPTED if proposal is None else proposal


# Helpers shared with `paxos.codec._log`.


def encoded(
    wire: object,
    decode: Callable[[bytes], object],
    encode: Callable[[object], bytes] = _encode,
) -> bytes:
    """Encode an object, then decode it, so that nothing is sent that a receiver would reject."""
    try:
        data = encode(wire)
        decode(data)
    except (MalformedError, TypeError, ValueError, OverflowError) as error:
        raise MisuseError(f"this cannot be encoded: {error}") from error
    return data


def decoded[T](decode: Callable[[bytes], T], data: bytes) -> T:
    """Decode, and raise only `MalformedError`."""
    try:
        return decode(data)
    except (MisuseError, *UNREADABLE) as error:
        raise MalformedError(f"cannot decode {len(data)} bytes: {error}") from error


def require_real_ids(message: Immutable) -> None:
    """Raise `MalformedError` if a field of the message has an invalid proposal ID."""
    for name, may_be_none in _fields_with_ids(message.__class__):
        require_real(getattr(message, name), may_be_none=may_be_none)


def require_real(id: ProposalID, *, may_be_none: bool = False) -> None:
    """Raise `MalformedError` for an ID without a number or a node.

    `may_be_none` allows `NO_PROPOSAL`.
    """
    if id.number and id.node_id:
        return
    if may_be_none and id == NO_PROPOSAL:
        return
    raise MalformedError(f"{tuple(id)} is not a proposal ID")


@cache
def _fields_with_ids(kind: type[Immutable]) -> list[tuple[str, bool]]:
    """Return the fields that hold a proposal ID, and whether it may be `NO_PROPOSAL`."""
    found: list[tuple[str, bool]] = []
    for field in fields(kind):
        annotation: object = field.type
        if annotation in (ProposalID, IDOrNone):
            may_be_none = annotation is IDOrNone
            found.append((field.name, may_be_none))
    return found

"""Versioned, size-limited formats for everything that nodes send and store."""

from typing import TYPE_CHECKING

from paxos._lazy import lazy_exports
from paxos.codec.decision import (
    ENVELOPE_OVERHEAD,
    MAX_NAME_LENGTH,
    MAX_NUMBER,
    MAX_VALUE_BYTES,
    STATE_OVERHEAD,
    STATE_VERSION,
    MalformedError,
    Name,
    Number,
    Value,
    Wire,
    decode_envelope,
    decode_state,
    encode_envelope,
    encode_state,
    envelope_from_json,
    envelope_to_json,
)
from paxos.codec.decision import UNREADABLE as UNREADABLE

if TYPE_CHECKING:
    from paxos.codec.log import decode_log_envelope, encode_log_envelope
    from paxos.codec.recovery import NodeMachine, recover_machine
else:  # clients do not need these
    __getattr__ = lazy_exports(__name__, "log", "recovery")

__all__ = [
    "ENVELOPE_OVERHEAD",
    "MAX_NAME_LENGTH",
    "MAX_NUMBER",
    "MAX_VALUE_BYTES",
    "STATE_OVERHEAD",
    "STATE_VERSION",
    "MalformedError",
    "Name",
    "NodeMachine",
    "Number",
    "Value",
    "Wire",
    "decode_envelope",
    "decode_log_envelope",
    "decode_state",
    "encode_envelope",
    "encode_log_envelope",
    "encode_state",
    "envelope_from_json",
    "envelope_to_json",
    "recover_machine",
]

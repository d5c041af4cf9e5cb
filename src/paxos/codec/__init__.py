"""Versioned, size-limited formats for everything that nodes send and store."""

# Clients do not need these. The lab imports this file, so it cannot say `lazy`.
__lazy_modules__ = ["paxos.codec._log", "paxos.codec._recovery"]

from paxos.codec._decision import (
    STATE_OVERHEAD,
    MalformedError,
    decode_envelope,
    encode_envelope,
    encode_state,
    envelope_from_json,
    envelope_to_json,
)
from paxos.codec._log import decode_log_envelope, encode_log_envelope
from paxos.codec._recovery import recover_machine

__all__ = [
    "STATE_OVERHEAD",
    "MalformedError",
    "decode_envelope",
    "decode_log_envelope",
    "encode_envelope",
    "encode_log_envelope",
    "encode_state",
    "envelope_from_json",
    "envelope_to_json",
    "recover_machine",
]

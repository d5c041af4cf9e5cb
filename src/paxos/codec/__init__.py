"""Versioned, size-limited formats for everything that nodes send and store."""

from typing import TYPE_CHECKING

from paxos._lazy import lazy_exports
from paxos.codec._decision import (
    STATE_OVERHEAD,
    MalformedError,
    decode_envelope,
    encode_envelope,
    encode_state,
    envelope_from_json,
    envelope_to_json,
)

if TYPE_CHECKING:
    from paxos.codec._log import decode_log_envelope, encode_log_envelope
    from paxos.codec._recovery import recover_machine
else:  # clients do not need these
    __getattr__ = lazy_exports(__name__, "_log", "_recovery")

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

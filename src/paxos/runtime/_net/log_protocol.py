"""The wire protocol of a replicated log. It uses the framing of `paxos.runtime.protocol`.

After `LogPeerHandshake`, every frame is an envelope, a snapshot message, a fragment or a probe,
distinguished by its first byte: see `paxos.engine.link`. After `LogClientHandshake`, a client sends
any number of requests. Each reply carries the number of its request, and replies may arrive in any
order.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from typing import Final, Self, TypeAlias

from msgspec.msgpack import Encoder

from paxos.codec.decision import Name, Number, Wire
from paxos.codec.log_limits import MAX_MESSAGE_BYTES
from paxos.engine import link, rpc
from paxos.engine.access import Grant
from paxos.log.entries import MAX_MEMBERS
from paxos.runtime import protocol
from paxos.runtime.protocol import Refused, decoder, frame
from paxos.state_machine.sessions import REQUEST_OVERHEAD, SessionLimits

ENVELOPE: Final = link.ENVELOPE
PIECE: Final = link.PART
"""The first byte of a peer frame, which marks it as an envelope or a snapshot message."""

CALL_OVERHEAD: Final = REQUEST_OVERHEAD + 64
"""The maximum size of a request, excluding its command or query."""

MEMBERS_BYTES: Final = 2 * MAX_MEMBERS * 400
"""The maximum size of a membership change request, in bytes.

It lists the current and new members, each with two 64-byte names and a 255-byte address.
"""

LARGEST_PEER_FRAME: Final = MAX_MESSAGE_BYTES + 1


class SharedSettings(Wire, frozen=True):
    """Settings that must match on all nodes, because they affect the meaning of messages."""

    machine: Name
    """The name of the state machine: see `paxos.state_machine.application.name_of`."""

    window: Number
    """The pipeline window: the number of slots after which a membership change takes effect."""

    sessions: Number
    """This field and the following ones mirror `SessionLimits`."""

    session_window: Number
    answer_bytes: Number
    kept_bytes: Number

    @classmethod
    def of(cls, machine: str, window: int, limits: SessionLimits) -> Self:
        """Collect the settings of a node."""
        return cls(machine, window, *dataclasses.astuple(limits))

    def differs_from(self, other: SharedSettings) -> str:
        """List the settings that differ, with both values. Empty if all match."""
        differences: list[str] = []
        for name in self.__struct_fields__:
            own_value = getattr(self, name)
            other_value = getattr(other, name)
            if own_value != other_value:
                differences.append(f"{name} {own_value} and {other_value}")
        return ", ".join(differences)


class LogPeerHandshake(Wire, tag="log peer", frozen=True):
    """The handshake of a node that will send log messages to `recipient`."""

    cluster: Name
    node_id: Name
    incarnation: Name
    address: rpc.Address
    """The sender's address. A joining node may not be in the recipient's cluster file yet."""

    recipient: Name
    """The node that the sender expects to reach. The address may have been reassigned."""

    common: SharedSettings
    version: Number
    """The highest command version that the sender's code supports."""


class LogClientHandshake(Wire, tag="log client", frozen=True):
    """The handshake of a client."""

    cluster: Name


class LogGuestHandshake(Wire, tag="log guest", frozen=True):
    """The handshake of a client that cannot reach the leader and asks this node to relay."""

    cluster: Name


class LogRelayHandshake(LogClientHandshake, tag="log relay", frozen=True):
    """The handshake of a node that relays a client with a token. It gives up its own rights."""

    grant: Grant


LogHandshake: TypeAlias = (
    LogPeerHandshake | LogClientHandshake | LogGuestHandshake | LogRelayHandshake
)

_encode = Encoder().encode

HANDSHAKE_BYTES = protocol.HANDSHAKE_BYTES
Frames = protocol.Frames
LogStatus = rpc.LogStatus
encode = protocol.encode
"""The parts of this protocol that other modules define."""


def part_body(part: rpc.Part) -> bytes:
    """Encode a snapshot message as the body of a peer frame."""
    return PIECE + _encode(part)


def encode_part(part: rpc.Part) -> bytes:
    """Encode a snapshot message as a peer frame."""
    return frame(part_body(part))


# Each decodes the body of a frame, and raises only `MalformedError`.
decode_handshake: Callable[[bytes], LogHandshake] = decoder(LogHandshake)
decode_call: Callable[[bytes], rpc.LogCall] = decoder(rpc.LogCall)
decode_reply: Callable[[bytes], rpc.LogReply | Refused] = decoder(rpc.LogReply | Refused)
decode_part: Callable[[bytes], rpc.Part] = decoder(rpc.Part)

"""The protocol of a log's connections. Frames are those of `paxos.runtime.protocol`.

After `LogPeerGreeting`, every frame is an envelope or a message about a snapshot; its first byte
tells which. After `LogClientGreeting`, a client sends any number of calls. Each has a number, which
its answer repeats. Answers may come in any order.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from functools import partial
from typing import Final, Self, TypeAlias

from msgspec.msgpack import Decoder, Encoder
from msgspec.structs import astuple

from paxos.codec.decision import Name, Number, Wire
from paxos.codec.log import MAX_MEMBERS, MAX_MESSAGE_BYTES
from paxos.engine import rpc as calls
from paxos.runtime import protocol
from paxos.runtime.protocol import Refused, decoded, frame
from paxos.state_machine.sessions import REQUEST_OVERHEAD, SessionLimits

ENVELOPE: Final = b"\0"
PIECE: Final = b"\1"
"""The first byte of a peer's frame: for an envelope, or for a message about a snapshot."""

CALL_OVERHEAD: Final = REQUEST_OVERHEAD + 64
"""How many bytes a call has at most in addition to its command or query."""

MEMBERS_BYTES: Final = 2 * MAX_MEMBERS * 400
"""The size of the largest call for a change of members, in bytes. It lists the present and the new
members, each with two names of 64 letters and an address of 255."""

LARGEST_PEER_FRAME: Final = MAX_MESSAGE_BYTES + 1


class SharedSettings(Wire, frozen=True):
    """Settings that all nodes of a log must share, because they give messages their meaning."""

    machine: Name
    """The name of the state machine: see `paxos.state_machine.application.name_of`."""

    window: Number
    """The log's window: how many slots later a change of members takes effect."""

    sessions: Number
    """This field and the next ones are those of `SessionLimits`."""

    session_window: Number
    answer_bytes: Number
    kept_bytes: Number

    @classmethod
    def of(cls, machine: str, window: int, limits: SessionLimits) -> Self:
        """Collect the settings of a node."""
        return cls(machine, window, *dataclasses.astuple(limits))

    def differs_from(self, other: SharedSettings) -> str:
        """Name the settings that differ, with both values; or return an empty text."""
        pairs = zip(self.__struct_fields__, astuple(self), astuple(other), strict=True)
        return ", ".join(f"{name} {one} and {two}" for name, one, two in pairs if one != two)


class LogPeerGreeting(Wire, tag="log peer", frozen=True):
    """A node of a log introduces itself, and will send messages to `recipient`."""

    cluster: Name
    node_id: Name
    incarnation: Name
    address: calls.Address
    """The sender's address, because a node that joins is in no cluster file yet."""

    recipient: Name
    """The node that the sender expects, because another one may listen there now."""

    common: SharedSettings
    version: Number
    """The newest version of the commands that the sender's code knows."""


class LogClientGreeting(Wire, tag="log client", frozen=True):
    """A client of a log introduces itself."""

    cluster: Name


class LogGuestGreeting(Wire, tag="log guest", frozen=True):
    """A client that cannot reach the leader asks this node to relay between the two."""

    cluster: Name


LogGreeting: TypeAlias = LogPeerGreeting | LogClientGreeting | LogGuestGreeting

_encode = Encoder().encode
_greetings: Decoder[LogGreeting] = Decoder(LogGreeting)
_calls: Decoder[calls.LogCall] = Decoder(calls.LogCall)
_replies: Decoder[calls.LogReply | Refused] = Decoder(calls.LogReply | Refused)
_parts: Decoder[calls.Part] = Decoder(calls.Part)

GREETING_BYTES = protocol.GREETING_BYTES
Frames = protocol.Frames
LogStatus = calls.LogStatus
encode = protocol.encode
"""The places of these names in version 0.1.0."""


def encode_part(part: calls.Part) -> bytes:
    """Encode a message about a snapshot as a frame for a peer."""
    return frame(PIECE + _encode(part))


# Each decodes the body of a frame, and raises only `MalformedError`.
decode_greeting: Callable[[bytes], LogGreeting] = partial(decoded, _greetings)
decode_call: Callable[[bytes], calls.LogCall] = partial(decoded, _calls)
decode_reply: Callable[[bytes], calls.LogReply | Refused] = partial(decoded, _replies)
decode_part: Callable[[bytes], calls.Part] = partial(decoded, _parts)

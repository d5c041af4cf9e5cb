"""The wire protocol of a replicated log. It uses the framing of `paxos.runtime._sockets.protocol`.

After `LogPeerHandshake`, every frame is an envelope, another message, a fragment or a probe,
distinguished by its first byte: see `paxos._engine.replication.link`. After `LogClientHandshake`, a
client sends any number of requests. Each reply carries the number of its request, and replies may
arrive in any order.
"""

from collections.abc import Callable
from typing import Final

from msgspec.msgpack import Encoder

from paxos._wire import rpc
from paxos._wire.handshakes import (
    LogHandshake,
)
from paxos._wire.peers import Part, PeerReport
from paxos._wire.protocol import Refused
from paxos.codec._log_limits import MAX_MESSAGE_BYTES
from paxos.log.entries import MAX_MEMBERS
from paxos.runtime._sockets.protocol import decoder, frame
from paxos.state_machine._calls.sessions import REQUEST_OVERHEAD
lazy from paxos._engine.replication import link

CALL_OVERHEAD: Final = REQUEST_OVERHEAD + 64
"""The maximum size of a request, excluding its command or query."""

MEMBERS_BYTES: Final = 2 * MAX_MEMBERS * 400
"""The maximum size of a membership change request, in bytes.

It lists the current and new members, each with two 64-byte names and a 255-byte address.
"""

LARGEST_PEER_FRAME: Final = MAX_MESSAGE_BYTES + 1


_encode = Encoder().encode


def part_body(part: Part | PeerReport) -> bytes:
    """Encode a message that is not an envelope as the body of a peer frame."""
    return link.PART + _encode(part)


def encode_part(part: Part | PeerReport) -> bytes:
    """Encode a message that is not an envelope as a peer frame."""
    return frame(part_body(part))


# Each decodes the body of a frame, and raises only `MalformedError`.
decode_handshake: Callable[[bytes], LogHandshake] = decoder(LogHandshake)
decode_call: Callable[[bytes], rpc.LogCall] = decoder(rpc.LogCall)
decode_reply: Callable[[bytes], rpc.LogReply | Refused] = decoder(rpc.LogReply | Refused)
decode_part: Callable[[bytes], Part | PeerReport] = decoder(Part | PeerReport)

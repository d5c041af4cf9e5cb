"""The hooks that distinguish a log server from a single-decision server."""

from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, TypeAlias

from paxos._engine.events import LinkEvent
from paxos._engine.replication.link import SendQueue
from paxos._wire import handshakes
from paxos._wire.protocol import RefusalKind
from paxos.messages import Envelope
from paxos.runtime._net.access_control import AccessControl
from paxos.store._disk_tasks import DiskTask

PeerHandshake: TypeAlias = handshakes.AnyPeerHandshake
Handshake: TypeAlias = handshakes.AnyHandshake
AnyEnvelope: TypeAlias = Envelope[Any]
"""An envelope of either protocol: replicated log or single decision."""


@dataclass(frozen=True, slots=True)
class ServerHooks[D: Hashable, E, C]:
    """The callbacks through which the transport and the driver call into a server.

    `D` is the durable state of its node, `E` the type of its events, and `C` a connection.

    Hooks that receive remote data raise `MalformedError` to close the connection.
    """

    save: Callable[[D], object]
    """Saves the durable state. Runs on the disk thread."""

    handshake_to: Callable[[str], bytes]
    """Encodes the handshake frame for a peer."""

    encode: Callable[[AnyEnvelope], bytes]
    """Encodes an envelope as the body of a frame."""

    new_send_queue: Callable[[float], SendQueue]
    """Returns the queue for a connection to a peer that starts at this time."""

    disk_report: Callable[[str], Sequence[bytes]]
    """Encodes the messages of the rollback detection report for a peer, if detection is on."""

    decode_handshake: Callable[[bytes], Handshake]
    hint: str
    """Describes this node, for the error sent in reply to an undecodable handshake."""

    admit: Callable[[Any], None]
    """Accepts or rejects a peer, given its handshake from `decode_handshake`."""

    on_frames: Callable[[Any, Iterable[bytes]], None]
    """Handles frames from the peer with this handshake."""

    on_call: Callable[[C, bytes], None]
    """Handles a client request. May also raise `MisuseError`."""

    lost: Callable[[C], None]
    """Called when a client disconnects, or when the last connection from a peer closes."""

    call_bytes: int
    """The maximum size of a client request."""

    peer_bytes: int
    """The maximum size of a peer message."""

    members: Callable[[], Mapping[str, str]]
    """Returns the peers to stay connected to, with their addresses if those can change."""

    lost_directory: Callable[[], object]
    """Called when a save has to wait, because the data directory is gone."""

    on_event: Callable[[E], None]
    """Called for each event that is not routine."""

    finish: Callable[[], None]
    """Called before the node stops, unless it has failed."""

    release: Callable[[], None] = lambda: None
    """Called after the node has stopped or failed, to cancel timers that would keep it alive."""

    work: Callable[[DiskTask], object] = lambda _task: None
    """Performs a task for the service. Runs on the disk thread."""

    performed: Callable[[], object] = lambda: None
    """Called after each round of effects."""

    step_down: Callable[[], object] = lambda: None
    """Transfers leadership, because new clients cannot connect to this node."""

    host_failed: Callable[[str], object] = lambda _reason: None
    """Called when this node's host could not accept a connection, dial, or open a file."""

    redirected: Callable[[str], object] = lambda _leader: None
    """Called with the leader's ID when a client is sent or relayed to it."""

    on_link_event: Callable[[LinkEvent], object] = lambda _event: None
    """Called with what a connection has found out about a peer."""

    refused: Callable[[str, RefusalKind], object] = lambda _node_id, _kind: None
    """Called with a peer's ID when that peer rejects this node."""

    access: AccessControl | None = None
    """The node's access control, if it accepts tokens."""

"""The differences between a node of a log and one that decides once."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Generic, TypeAlias, TypeVar

from paxos.messages import Envelope
from paxos.runtime import protocol
from paxos.runtime._net import log_protocol as wire
from paxos.store.jobs import Job

if TYPE_CHECKING:  # which import this module
    from paxos.runtime._net.inbound import Connection

PeerGreeting: TypeAlias = protocol.PeerGreeting | wire.LogPeerGreeting
Greeting: TypeAlias = protocol.Greeting | wire.LogGreeting
AnyEnvelope: TypeAlias = Envelope[Any]
"""An envelope of a log, or of one decision."""

D = TypeVar("D", bound=Hashable)
"""The durable state of a node."""

E = TypeVar("E")
"""The events of a node."""


@dataclass(frozen=True, slots=True)
class ServerHooks(Generic[D, E]):
    """The functions of a server that its links, connections and world call.

    Those that get data from others raise `MalformedError` to hang up.
    """

    save: Callable[[D], object]
    """Saves a state of the service, on the disk's thread."""

    greeting_to: Callable[[str], bytes]
    """Encodes the first frame for another node."""

    frame: Callable[[AnyEnvelope], bytes]
    """Encodes an envelope."""

    disk_report: Callable[[str], bytes]
    """Encodes the report on this node's disk for a peer. Empty if peers do not compare disks."""

    decode_greeting: Callable[[bytes], Greeting]
    hint: str
    """Tells those whose greeting cannot be decoded what this node is."""

    admit: Callable[[PeerGreeting], None]
    """Listens to another node from now on."""

    hear: Callable[[PeerGreeting, Iterable[bytes]], None]
    """Handles messages of another node."""

    hear_call: Callable[[Connection, bytes], None]
    """Handles a client's call, which may also raise `MisuseError`."""

    lost: Callable[[Connection], None]
    """Hears that a client, or the last connection of a node, is gone."""

    call_bytes: int
    """The size of the largest call."""

    peer_bytes: int
    """The size of the largest message of another node."""

    members: Callable[[], Mapping[str, str]]
    """Returns the nodes to keep links to, with their addresses if these may change."""

    told: Callable[[E], None]
    """Hears of each event that is not routine."""

    finish: Callable[[], None]
    """Does what must be done before the node stops, if it has not failed."""

    work: Callable[[Job], object] = lambda _job: None
    """Does a job of the service, on the disk's thread."""

    performed: Callable[[], object] = lambda: None
    """Called after each round of effects."""

    give_way: Callable[[], object] = lambda: None
    """Lets another node lead, because new clients cannot connect to this one."""

    refused: Callable[[str, str], object] = lambda _node_id, _reason: None
    """Hears that this node refuses to hear our own one, and why."""

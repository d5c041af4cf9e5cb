"""Cluster identity: distinguishes a cluster from an earlier one with the same name. No I/O.

The first leader of a new cluster writes an `Origin` into the log, before any command. A log that
has none derives its cluster ID from its name.
"""

# Clients do not need these. The lab imports this file, so it cannot say `lazy`.
__lazy_modules__ = ["paxos.log.events"]

from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from functools import partial
from hashlib import blake2b
from typing import TYPE_CHECKING, Any, Final

from paxos._engine.leadership.preface import (
    Preface,
    activation,
    first_mode,
    first_version,
    needs_first_entry,
    newest_objects,
)
from paxos._wire.reports import NodeInfo
from paxos._wire.rpc import Identify, LogCall
from paxos.codec._decision import MalformedError
from paxos.log.entries import MAX_MEMBERS, Commands, Entry
from paxos.log.events import Append
from paxos.state_machine._calls.sessions import (
    MAX_POSITION,
    ActivateVersion,
    KeepCalls,
    Origin,
    StartRecords,
    decode_request,
    encode_request,
    switch_request,
)
from paxos.state_machine._levels import LEVEL_2
from paxos.state_machine._types.versions import BOOTSTRAP, knows, parts_of, version_of

if TYPE_CHECKING:  # clients import this module, too
    from paxos._engine.cluster.upgrade import Upgrade
    from paxos.log.log_node import LogMachine
    from paxos.state_machine._replica.replica import Replica

SLOTS_A_SECOND: Final = 1 << 15
"""An upper bound on the slots and fencing tokens that a cluster uses per second.

A cluster that starts counting at its creation time therefore never repeats a number of an earlier
one.
"""

_MAX_OBJECTS_VERSION: Final = 15
"""An encoded origin has four bits for the version of shared objects."""

_SETTINGS: Final = {
    encode_request(StartRecords()),
    encode_request(KeepCalls()),
    switch_request(LEVEL_2),
}
"""What may follow the origin in an entry that has no command."""


def is_identify(call: LogCall) -> bool:
    """Whether this is the request that a client sends by itself, ahead of all others."""
    return isinstance(call, Identify) and not call.number


class ClusterPin:
    """Ties a client to the first cluster that it reaches. A `Caller` enforces it."""

    def __init__(self, name: str) -> None:
        """`name` is the name of the cluster, which its replacement would share."""
        self._name = name
        self.cluster_id = ""
        """Empty until a node has reported one."""

        self.node = NodeInfo()
        """The latest reply to `Identify`."""

        self.is_due = False
        """Whether the next calls on this connection need an `Identify` ahead of them."""

    def connected(self) -> None:
        """Record that the client has a new connection, whose node may be of any cluster."""
        self.is_due = True

    def with_identify(self, calls: list[LogCall]) -> list[LogCall]:
        """Put `Identify` ahead of these calls. Without a pinned ID, it stays due."""
        if self.cluster_id:
            self.is_due = False  # a node of another cluster ignores all later calls
        elif not calls:
            return calls
        return [Identify(0, self.cluster_id), *calls]

    def record(self, node: NodeInfo) -> None:
        """Record a reply to `Identify`, and pin the first cluster ID."""
        self.node = node
        if not self.cluster_id:
            self.cluster_id = node.cluster_id
        self.is_due = not self.cluster_id

    @property
    def is_unknown_to_node(self) -> bool:
        """Whether the node has ignored all calls, because it has yet to learn its cluster ID."""
        return bool(self.cluster_id and not self.node.cluster_id)

    def mismatch(self, address: str) -> str:
        """Return an error message if the node belongs to another cluster, or an empty string."""
        if self.node.cluster_id in ("", self.cluster_id):
            return ""
        return (
            f"cluster ID mismatch: {address} belongs to cluster {self.node.cluster_id}, but "
            f"this client was using {self.cluster_id}. A new cluster was bootstrapped as "
            f"{self._name}, without the earlier data and locks. Stop all its nodes, and use the "
            "original data directories, or restore a backup. Or restart this client to use the "
            "new cluster"
        )


def cluster_id_of(replica: Replica[Any], name: str) -> str:
    """Return the ID of the cluster with this name, or "" if the replica does not know it yet."""
    if replica.origin is not None:
        return f"{replica.origin.cluster_id:016x}"
    return "" if replica.is_blank else id_from_name(name)


def id_from_name(name: str) -> str:
    """Return the ID of a cluster whose log has no origin."""
    return f"{_hash(name):016x}"


def bootstrap_version(replica: Replica[Any]) -> int:
    """Return the version that includes the origin's shared objects, or 1 without them.

    This version can be activated even while some members are down.
    """
    version = version_of(replica.origin.objects if replica.origin else 0, 1)
    return version if knows(replica.machine.version, version) else 1


def _hash(text: str) -> int:
    return int.from_bytes(blake2b(text.encode(), digest_size=8).digest()) >> 2


def new_origin(incarnation: str, now: float) -> Origin:
    """Make an origin from a node's random incarnation and the Unix time."""
    return Origin(_hash(f"{incarnation} {now}"), int(now * SLOTS_A_SECOND) % MAX_POSITION)


def why_not_grow(in_file: Collection[str]) -> str:
    """Return why a single-node cluster with this file cannot safely grow, or an empty string."""
    own, *others = in_file
    if others:
        return ""
    return (
        f"the cluster file of {own} names no other node, so {own} would bootstrap a second cluster "
        "if it lost its data directory. Add the new nodes to that file, with joins = true"
    )


def is_only_origin(entry: Entry[bytes]) -> bool:
    """Whether an entry only starts a cluster, so that the log belongs to no state machine yet."""
    with suppress(MalformedError):
        if isinstance(entry, Commands) and _SETTINGS.issuperset(entry.commands[1:]):
            request = decode_request(entry.commands[0])
            return isinstance(request, ActivateVersion) and request.version >= BOOTSTRAP
    return False


class Disputes:
    """Detects that this node belongs to a second cluster, while a peer still has the first.

    That happens if a quorum of nodes lose their data directories and are initialized again.
    """

    def __init__(self, own: str) -> None:
        self._own = own
        self.until: dict[str, float] = {}
        """The peers that have refused this node, and when each refusal expires."""

    def record(self, peer: str, until: float) -> None:
        """Record that a peer knows another data directory of this node."""
        self.until[peer] = until
        if len(self.until) > MAX_MEMBERS:
            first_to_expire = min(self.until, key=lambda name: self.until[name])
            del self.until[first_to_expire]

    def reason(self, is_member: Callable[[str], bool], now: float) -> str:
        """Return why this node must not serve clients, or an empty string."""
        for peer, until in self.until.items():
            if now < until and is_member(peer):
                return (
                    f"{peer} knows another data directory of {self._own}, so this is a second "
                    "cluster without the data of the first. Stop all nodes. Use the original data "
                    f"directories, or back up that of {peer} and restore the backup"
                )
        return ""


class FirstEntry:
    """Proposes the first entry of a cluster, which records its origin and activates objects.

    The entry depends on the code of the members, so the leader waits for all of them, or for one
    election timeout if a client is waiting.
    """

    def __init__(
        self,
        origin: Origin | None,
        machine: LogMachine[bytes],
        connected: Mapping[str, int],
        preface: Preface | None = None,
        upgrade: Upgrade | None = None,
    ) -> None:
        """`connected` maps each connected node to the highest command version that it supports."""
        self._preface = preface or Preface()
        self._upgrade = upgrade
        self._origin = origin
        self._machine = machine
        self._connected = connected
        self.rest: tuple[bytes, ...] = ()
        """The commands that did not fit into the slot of the origin."""

    def propose(self, replica: Replica[Any], elected_at: float, now: float) -> bool:
        """Propose the first entry if it is due. Return whether clients must wait for it.

        Call this until the replica has applied a command. `elected_at` is when this node became the
        leader, or `NEVER` if no client is waiting.
        """
        origin = self._origin
        connected = self._connected
        node = self._machine.node
        if origin is None or not node.heartbeats.leads:
            return False
        are_all_connected = {node.node_id, *connected}.issuperset(node.log.voters)
        is_due = are_all_connected or now >= elected_at + node.heartbeats.timeout
        # An earlier leader may have left commands behind. Then it is too late for an origin.
        # This leader's own first entry may also still be queued, waiting for a disk sync.
        proposer = node.log.proposer
        is_idle = proposer.next_slot == replica.applied_below and not proposer.queue
        if is_due and is_idle and node.log.may_change_members:
            commands = self._commands(origin, replica, now)
            # Hold back the rest: a second slot could be chosen even if the origin's slot is not.
            limits = node.log.slots.limits
            count, _ = limits.first_batch(commands[: limits.queue])
            self.rest = commands[count:]
            self._machine.receive(Append(commands[:count]), now)
        return True

    def is_awaited_by(self, replica: Replica[Any]) -> bool:
        """Whether a follower should hold its queries. Its read point may precede this entry."""
        return replica.is_blank and self._origin is not None and needs_first_entry(replica)

    def propose_rest(self, replica: Replica[Any], now: float) -> None:
        """Once the first entry is applied, propose the commands that did not fit in it.

        A leader change loses them. Fencing tokens then skip to the origin's position only at the
        next activation, which also ends all leases. So a log with objects needs a `Limits.batch`
        of at least 2, which servers always have.
        """
        if replica.is_blank:
            return
        rest = self.rest
        self.rest = ()
        own = self._origin
        recorded = replica.origin
        is_own = own is not None and recorded is not None and own.cluster_id == recorded.cluster_id
        if is_own and self._machine.node.log.leads:
            self._machine.receive(Append(rest), now)

    def _commands(self, origin: Origin, replica: Replica[Any], now: float) -> tuple[bytes, ...]:
        """Return the commands that record the origin, with the objects that all nodes support."""
        switch = () if self._upgrade is None else self._upgrade.take_commands(now)
        own_version = replica.machine.version if switch else newest_objects(replica)
        objects = _MAX_OBJECTS_VERSION
        for version in (own_version, *self._connected.values()):
            supported, _ = parts_of(version)
            objects = min(objects, supported)
        packed = BOOTSTRAP + objects * MAX_POSITION + origin.position
        commands = [encode_request(ActivateVersion(packed, origin.cluster_id))]
        commands += map(encode_request, first_mode(replica))
        may_activate = partial(knows, version_of(objects, 1))
        if objects:
            commands += self._preface.commands(replica, may_activate)
        commands += switch
        if switch and objects and activation(replica, may_activate):  # those of the new level
            commands.append(encode_request(ActivateVersion(version_of(objects, 1), 0)))
        version = first_version(replica, self._connected.values())
        if version > 1:  # last, because a migration may read the time
            commands.append(encode_request(ActivateVersion(version, 0)))
        return tuple(commands)

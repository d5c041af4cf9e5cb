"""Recovers a single-decree machine from its node's store."""

from typing import TypeAlias

from paxos.codec._decision import decode_state
from paxos.durable import Store
from paxos.heartbeat import HeartbeatNode, Timing
from paxos.machine import Machine
from paxos.messages import Identity
from paxos.node import DurableState
from paxos.quorum import Quorums

NodeMachine: TypeAlias = Machine[HeartbeatNode[bytes], DurableState[bytes], bytes]
"""A `HeartbeatNode` whose values are bytes, in its `Machine`."""


def recover_machine(
    store: Store, quorums: Quorums, *, timing: Timing = Timing(), now: float
) -> NodeMachine:
    """Recreate a node from its store, with everything that it promised and accepted.

    Save each `persist` of the returned machine to the store, encoded with `encode_state`.

    Args:
        store: The node's open store.
        quorums: The quorum system of the cluster.
        timing: The heartbeat interval and timeouts.
        now: The current monotonic time in seconds.

    Raises:
        MalformedError: The store does not contain a node's state.
    """
    owner = store.owner
    identity = Identity(owner.cluster, owner.node_id, owner.incarnation)
    state = decode_state(store.state)
    node = HeartbeatNode[bytes].recover(identity, quorums, state, timing=timing, now=now)
    return Machine(node, now)

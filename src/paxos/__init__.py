"""Plain Paxos: consensus without a network, a disk or a clock.

This package exports single-decree Paxos: the roles, their messages, quorums, leader election, and
`Machine`, which orders effects. None of them does I/O or reads a clock.

To build a service, start with `paxos.objects`, or with `paxos.state_machine` and `paxos.runtime`.
"""

# Most programs need only some of these. The lab imports this file, so it cannot say `lazy`.
__lazy_modules__ = [
    "paxos.heartbeat",
    "paxos.machine",
    "paxos.messages",
    "paxos.node",
    "paxos.quorum",
    "paxos.timing",
]

from paxos.errors import ConflictError, FaultError, MisuseError, PaxosError
from paxos.heartbeat import HeartbeatNode
from paxos.machine import Machine, Propose, Ready, Snapshot, Step, Tick
from paxos.messages import (
    NO_PROPOSAL,
    NOTHING_ACCEPTED,
    NOTHING_CHOSEN,
    Accept,
    Accepted,
    BallotLost,
    Chosen,
    Envelope,
    EnvelopeRefused,
    Event,
    Identity,
    LeaderChanged,
    LeadershipAcquired,
    LeadershipLost,
    Message,
    Nack,
    Prepare,
    Promise,
    Proposal,
    ProposalID,
    Request,
    Stopped,
    ValueChosen,
)
from paxos.node import Acceptor, DurableState, Learner, Node, Phase, Proposer
from paxos.quorum import Quorums
from paxos.timing import Timing

__version__ = "0.12.0"

__all__ = [
    "NOTHING_ACCEPTED",
    "NOTHING_CHOSEN",
    "NO_PROPOSAL",
    "Accept",
    "Accepted",
    "Acceptor",
    "BallotLost",
    "Chosen",
    "ConflictError",
    "DurableState",
    "Envelope",
    "EnvelopeRefused",
    "Event",
    "FaultError",
    "HeartbeatNode",
    "Identity",
    "LeaderChanged",
    "LeadershipAcquired",
    "LeadershipLost",
    "Learner",
    "Machine",
    "Message",
    "MisuseError",
    "Nack",
    "Node",
    "PaxosError",
    "Phase",
    "Prepare",
    "Promise",
    "Proposal",
    "ProposalID",
    "Propose",
    "Proposer",
    "Quorums",
    "Ready",
    "Request",
    "Snapshot",
    "Step",
    "Stopped",
    "Tick",
    "Timing",
    "ValueChosen",
]

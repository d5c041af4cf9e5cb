"""A persist with large values may take longer than the election timeout."""

import pytest

from paxos.heartbeat import Heartbeats, Timing
from paxos.log.entries import Commands, Configuration, Configurations, Limits, Member
from paxos.log.log_node import LogMachine, LogNode
from paxos.log.messages import AcceptIn
from paxos.log.slots import LogState
from paxos.messages import Envelope, Heartbeat, Identity, Proposal, ProposalID
from paxos.quorum import Quorums
from paxos.timing import MAX_LAG, MIN_DISK_RATE, SMALL_PERSIST_BYTES

WINDOW = Timing().window


@pytest.mark.parametrize(
    ("sizes", "extra"),
    [
        ([SMALL_PERSIST_BYTES // 2], 0.0),
        ([SMALL_PERSIST_BYTES, MIN_DISK_RATE // 4], 0.25),
        ([MIN_DISK_RATE] * 5, MAX_LAG * WINDOW),
    ],
)
def test_the_deadline_of_a_persist_grows_with_its_size(sizes: list[int], extra: float) -> None:
    members = Configurations.fixed(Configuration((Member("A", "1"), Member("B", "1"))))
    own, leader = Identity("test", "A", "1"), Identity("test", "B", "1")
    state = LogState(configurations=members)
    node = LogNode[bytes].recover(own, state, limits=Limits(), timing=Timing(), now=0.0)
    machine = LogMachine[bytes](node, 0.0)
    for slot, size in enumerate(sizes, start=1):  # slot 0 has no vote
        proposal = Proposal(ProposalID(1, "B"), Commands((bytes(size),)))
        machine.receive(Envelope(leader, "A", AcceptIn(slot, proposal)), 0.0)
    assert machine.ready().persist is not None
    machine.receive(Envelope(leader, "A", Heartbeat(ProposalID(1, "B"), 0.0)), 0.05)
    assert machine.node.heartbeats.persist_due == pytest.approx(WINDOW + extra, abs=0.001)


def test_a_slow_persist_counts_as_slow_whatever_its_size() -> None:
    began = Heartbeats.begin("A", Quorums.majority("A"), Timing(), 0.0).persist_began(0.0)
    large = began.allow_for_size(MIN_DISK_RATE).persist_ended(0.5)
    assert large.disk_lag == pytest.approx(began.persist_ended(0.5).disk_lag)
    assert large.size_allowance == 0

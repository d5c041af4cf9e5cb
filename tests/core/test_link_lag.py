"""`SetLinkLag` extends the election timeout on a slow network."""

import pytest

from paxos import Identity, ProposalID, Quorums, Timing
from paxos.heartbeat import HeartbeatNode, Heartbeats, Stance
from paxos.log import Configuration, Configurations, Limits, LogNode, LogState, Member
from paxos.machine import SetLinkLag
from paxos.messages import NO_PROPOSAL, Heartbeat, HeartbeatAnswer

TIMING = Timing(interval=0.25, window=1.0)
QUORUMS = Quorums.majority("ABC")
IDENTITY = Identity("shop", "A", "of A")
STARTED = Heartbeats.begin("A", QUORUMS, TIMING, 0.0)


def test_both_node_types_accept_a_link_lag_input():
    members = Configurations.fixed(Configuration.of([Member("A", "of A")]))
    state = LogState(configurations=members)
    log = LogNode.recover(IDENTITY, state, limits=Limits(), timing=TIMING, now=0.0)
    decision = HeartbeatNode.recover(IDENTITY, QUORUMS, timing=TIMING, now=0.0)
    for node in log, decision:
        assert node.step(SetLinkLag(2.0), 0.0).node.heartbeats.timeout == 3.0


@pytest.mark.parametrize(("lag", "stance"), [(0.0, Stance.ASKING), (1.0, Stance.CHALLENGING)])
def test_a_late_reply_counts_within_the_extended_timeout(lag, stance):
    state = STARTED.ask(0.0).heartbeats.with_link_lag(lag)
    for sender in "AB":
        state = state.receive_answer(sender, HeartbeatAnswer(NO_PROPOSAL, 0.0), 1.5).heartbeats
    assert state.stance is stance


@pytest.mark.parametrize(("before", "after"), [(0.0, 2.0), (2.0, 0.0)])
def test_a_follower_applies_a_new_link_lag_to_its_current_timeout(before, after):
    def following(lag):
        heartbeat = Heartbeat(ProposalID(1, "B"), 0.0)
        return STARTED.with_link_lag(lag).receive_heartbeat(heartbeat, NO_PROPOSAL, 0.0).heartbeats

    changed = following(before).with_link_lag(after)
    assert changed.followed == following(after).followed
    assert changed.waits_until == pytest.approx(following(after).waits_until)

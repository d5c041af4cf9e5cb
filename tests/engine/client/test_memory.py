"""What a client asks a new node, while stale reads on that connection report later positions."""

import pytest

from paxos._engine.client.memory import Memory, RollbackError
from paxos._wire.reports import NodeInfo
from paxos._wire.rpc import AppliedBelow, AskAppliedBelow, Identify, Position, Recall, Recalled

NODE = NodeInfo("own", level=2, active_level=2)
EARLIER, SEEN, LATER = Position(5, b"5"), Position(10, b"10"), Position(20, b"20")


@pytest.fixture
def memory():
    """Has asked a node that lags for a linearizable read."""
    made = Memory()
    made.saw(SEEN)
    assert made.first_question(NODE) == Recall(0, 10)
    assert made.next_question(Recalled(1, EARLIER, b"")) == AskAppliedBelow(0)
    return made


def test_a_stale_read_may_overtake_the_linearizable_one(memory):
    memory.saw(LATER)
    assert memory.next_question(AppliedBelow(2, 15)) == Recall(0, 10)


def test_a_stale_read_may_overtake_the_digest(memory):
    memory.next_question(AppliedBelow(2, 15))
    memory.saw(LATER)
    assert memory.next_question(Recalled(3, LATER, SEEN.digest)) is None
    assert memory.first_question(NODE) == Recall(0, 20)


def test_a_stale_read_of_another_log_does_not_replace_what_the_client_saw(memory):
    memory.saw(LATER)
    assert memory.first_question(NODE) == Recall(0, 10)
    with pytest.raises(RollbackError, match="other entries below slot 10"):
        memory.next_question(Recalled(2, LATER, b"other"))


def test_a_client_does_not_expect_the_id_of_a_foreign_cluster_that_it_has_met(memory):
    assert memory.first_question(NodeInfo("foreign")) == Identify(0, "")

"""`Liveness`: when a client probes a silent node, and when it abandons it."""

import pytest

from paxos._engine.client.liveness import MAX_GROWTH, Liveness
from paxos.heartbeat import NEVER

TIMEOUT = 2.0


def waiting_since(now):
    liveness = Liveness(TIMEOUT)
    liveness.sent(now)
    return liveness


def timeout_of(liveness):
    """Return how long the node of a new connection may be silent."""
    liveness.connected()
    liveness.sent(100.0)
    return liveness.fails_at - 100.0


def test_a_silent_node_is_probed_halfway_through_the_timeout():
    liveness = waiting_since(10.0)
    assert (liveness.probe_at, liveness.fails_at) == (11.0, 12.0)


@pytest.mark.parametrize("now", [10.0, 11.0])
def test_further_requests_do_not_extend_the_timeout(now):
    liveness = waiting_since(10.0)
    liveness.sent(now)
    assert liveness.fails_at == 12.0


def test_a_node_that_owes_no_reply_is_neither_probed_nor_abandoned():
    liveness = waiting_since(10.0)
    liveness.progressed(11.0, owes_more=False)
    liveness.status_received(11.5, leads=True)
    assert (liveness.probe_at, liveness.fails_at) == (NEVER, NEVER)


def test_one_probe_is_outstanding_at_a_time():
    liveness = waiting_since(10.0)
    liveness.probed(11.0)
    assert liveness.probe_at == NEVER
    liveness.status_received(11.5, leads=True)
    assert (liveness.probe_at, liveness.fails_at) == (12.5, 13.5)


def test_a_follower_is_probed_again_only_after_it_has_replied_to_a_request():
    liveness = waiting_since(10.0)
    liveness.probed(11.0)
    liveness.status_received(11.0, leads=False)
    assert (liveness.probe_at, liveness.fails_at) == (NEVER, 12.0)
    liveness.progressed(11.5, owes_more=True)
    assert liveness.probe_at == 12.5


def test_a_probe_on_an_earlier_connection_is_forgotten():
    liveness = waiting_since(10.0)
    liveness.probed(11.0)
    liveness.connected()
    assert liveness.fails_at == NEVER
    liveness.sent(20.0)
    assert liveness.probe_at == 21.0


def test_the_timeout_doubles_with_each_silent_node_up_to_a_limit():
    liveness = Liveness(TIMEOUT)
    timeouts = []
    for _ in range(3):
        liveness.failed()
        timeouts.append(timeout_of(liveness))
    assert timeouts == [2 * TIMEOUT, 4 * TIMEOUT, MAX_GROWTH * TIMEOUT]


@pytest.mark.parametrize(("round_trip", "timeout"), [(0.5, TIMEOUT), (1.0, 3.0), (9.0, 8.0)])
def test_the_timeout_is_three_round_trips_of_a_probe_or_request(round_trip, timeout):
    probed = Liveness(TIMEOUT)
    probed.probed(10.0)
    probed.probed(10.25)
    probed.status_received(10.0 + round_trip, leads=True)
    served = Liveness(TIMEOUT)
    served.served(round_trip)
    assert timeout_of(probed) == timeout_of(served) == timeout


def test_fast_replies_let_the_timeout_fall_gradually():
    liveness = Liveness(TIMEOUT)
    liveness.failed()
    liveness.served(0.0)
    assert 1.5 * TIMEOUT < timeout_of(liveness) < 2 * TIMEOUT
    for _ in range(10):
        liveness.served(0.0)
    assert timeout_of(liveness) == TIMEOUT

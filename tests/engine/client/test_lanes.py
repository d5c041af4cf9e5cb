"""`Lane`: how much a client sends at a time, and what is too late to send."""

import pytest

from engine.client.test_client_flow_control import write
from paxos._engine.client.operations import (
    INITIAL_WINDOW,
    LATENCY_MARGIN,
    MAX_REFUSAL_MARGIN,
    MIN_REFUSAL_MARGIN,
    TARGET_DELAY,
    Lane,
)
from paxos._engine.pacing.delay_window import MAX_PIPELINED_LATENCY, REQUEST_COST

COST = 1024
BURST = INITIAL_WINDOW // COST


def fill(lane, now, cost=COST):
    """Send requests of this cost while the lane has room, and return them."""
    operations = []
    while lane.has_room(now):
        operations.append(write(bytes(cost - REQUEST_COST)))
        lane.sent(operations[-1], now)
        assert len(operations) <= 10 * BURST
    return operations


def serve(lane, sent_at, latency):
    operation = write()
    lane.sent(operation, sent_at)
    lane.answered(operation, sent_at + latency)


def refuse(lane, time_left):
    operation = write(deadline=10.0 + time_left)
    lane.sent(operation, 10.0)
    lane.overloaded(operation)


def needs_at_least(lane, seconds):
    """Whether this is the least time that an old request must have left to be sent."""
    with_less = write(deadline=100.0 + 0.99 * seconds, timeout=60.0)
    with_more = write(deadline=100.0 + 1.01 * seconds, timeout=60.0)
    return lane.is_too_late(with_less, 100.0) and not lane.is_too_late(with_more, 100.0)


def test_a_new_lane_sends_its_initial_window():
    assert len(fill(Lane(), 0.0)) == BURST


@pytest.mark.parametrize(("latency", "count"), [(0.1, 2), (MAX_PIPELINED_LATENCY, 1)])
def test_two_large_requests_overlap_unless_each_takes_long(latency, count):
    lane = Lane()
    serve(lane, 1.0, latency)
    assert len(fill(lane, 5.0, cost=2 * INITIAL_WINDOW)) == count


@pytest.mark.parametrize(("latency", "factor"), [(0.01, 2), (2 * TARGET_DELAY, 0.5)])
def test_the_next_burst_depends_on_how_long_the_last_one_took(latency, factor):
    lane = Lane()
    serve(lane, 0.0, 0.0)
    *earlier, last = fill(lane, 0.5)
    for operation in earlier:
        lane.answered(operation, 0.5)
    lane.answered(last, 0.5 + latency)
    assert len(fill(lane, 1.5)) == factor * BURST


def test_a_refused_burst_halves_the_next():
    lane = Lane()
    for operation in fill(lane, 0.0):
        lane.overloaded(operation)
    assert len(fill(lane, 0.1)) == BURST / 2


def test_a_broken_connection_halves_the_window_only_if_it_was_in_use():
    lane = Lane()
    lane.interrupted()
    operations = fill(lane, 0.0)
    lane.interrupted()
    for operation in operations:
        lane.remove_in_flight(operation)
    assert (len(operations), len(fill(lane, 0.1))) == (BURST, BURST / 2)


def test_a_request_needs_more_time_than_the_recent_latency():
    lane = Lane()
    serve(lane, 1.0, 0.75)
    assert needs_at_least(lane, LATENCY_MARGIN * 0.75)


def test_each_refusal_of_a_late_request_doubles_the_time_that_the_next_needs():
    lane = Lane()
    for doublings in range(1, 8):
        refuse(lane, time_left=1.5 * MIN_REFUSAL_MARGIN)
        assert needs_at_least(lane, min(MIN_REFUSAL_MARGIN * 2**doublings, MAX_REFUSAL_MARGIN))


def test_a_refusal_of_a_request_with_enough_time_does_not_make_others_too_late():
    lane = Lane()
    refuse(lane, time_left=2.5 * MIN_REFUSAL_MARGIN)
    assert not lane.is_too_late(write(deadline=10.001, timeout=60.0), 10.0)


def test_the_effect_of_a_refusal_fades_as_requests_are_served():
    lane = Lane()
    refuse(lane, time_left=0.0)
    late = write(deadline=100.0 + MIN_REFUSAL_MARGIN, timeout=60.0)
    verdicts = []
    for now in range(11, 21):
        serve(lane, now, 0.0)
        verdicts.append(lane.is_too_late(late, 100.0))
    assert (verdicts[0], verdicts[-1]) == (True, False)


@pytest.mark.parametrize(
    ("is_limited", "options", "is_too_late"),
    [
        (True, {"timeout": 2.1}, True),
        (True, {}, True),
        (True, {"timeout": 2.0}, False),
        (True, {"timeout": 2.1, "is_unclear": True}, False),
        (False, {"timeout": 2.1}, False),
    ],
    ids=["second half", "only a deadline", "first half", "unknown outcome", "no limit"],
)
def test_which_requests_expire_early_on_a_slow_cluster(is_limited, options, is_too_late):
    lane = Lane(is_limited=is_limited)
    serve(lane, 0.0, 5.0)
    assert lane.is_too_late(write(deadline=11.0, **options), 10.0) is is_too_late

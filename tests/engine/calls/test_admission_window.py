"""`Admission` in front of a log that commits each batch when the test says so."""

from itertools import count

import pytest

from paxos._engine.calls.admission import (
    INITIAL_WINDOW,
    LATENCY_MARGIN,
    MAX_SLOW_QUEUE_DELAY,
    SMALL_SHARE,
    TARGET_DELAY,
    URGENT_HEADROOM,
    USABLE_SHARE,
    Admission,
)
from paxos._engine.calls.fair_queue import MAX_QUEUE_DELAY
from paxos._engine.calls.long_poll import Query
from paxos._engine.calls.requests import REQUEST_BYTES, PendingRequests
from paxos._engine.events import Outputs
from paxos._engine.pacing.delay_window import MAX_PIPELINED_LATENCY, REQUEST_COST
from paxos._wire.rpc import Done, Overloaded, Submit
from paxos.heartbeat import NEVER
from paxos.state_machine._replica.replica import Replica
from support.ledger import Ledger

SMALL = 1024
LARGE = 4 * INITIAL_WINDOW
HUGE = 16 * INITIAL_WINDOW
PER_WINDOW = INITIAL_WINDOW // SMALL


class Leader:
    """Commands are described by their cost, and batches by the costs of their commands."""

    def __init__(self, max_pending=1000):
        self.now = 10.0
        self.out = Outputs()
        self.requests = PendingRequests(Replica(Ledger), self.out)
        self.admission = Admission(self.requests, Overloaded, batch_size=1, max_pending=max_pending)
        self.in_flight = []
        self.numbers = count(1)

    def offer(self, cost, client="busy", *, time_left=NEVER, is_urgent=False):
        number = next(self.numbers)
        request = number.to_bytes(cost - REQUEST_COST)
        call = Submit(number, request, time_left, is_urgent)
        return self.admission.offer(client, call, self.now)

    def offer_all(self, costs, client="busy"):
        for cost in costs:
            assert self.offer(cost, client)
        return self.propose()

    def propose(self):
        batches = [*self.admission.batches(self.now, in_flight=bool(self.in_flight))]
        self.in_flight += batches
        return [[len(request) + REQUEST_COST for request in batch] for batch in batches]

    def commit(self, after=0.0, batches=1, max_round_trip=NEVER):
        """Answer the oldest batches together, and return the batches that follow."""
        self.now += after
        answered = []
        for _ in range(batches):
            answered += self.in_flight.pop(0)
        self.requests.give_up(answered, Done)
        self.admission.applied(len(answered), self.now, max_round_trip=max_round_trip)
        return self.propose()


def full_leader(latency=0.0):
    """Return a leader whose window is full, and whose last commit took this long."""
    leader = Leader()
    leader.offer_all([SMALL])
    leader.commit(after=latency)
    leader.offer_all([SMALL] * PER_WINDOW)
    return leader


def test_a_leader_proposes_one_window_and_then_only_one_command_from_its_queue():
    assert Leader().offer_all([SMALL] * 100) == [[SMALL] * PER_WINDOW, [SMALL]]


def test_a_retry_that_an_inherited_entry_has_answered_is_not_proposed():
    leader = Leader()
    for cost in HUGE, 2 * HUGE, SMALL:
        leader.offer(cost)
    leader.requests.give_up([(1).to_bytes(HUGE - REQUEST_COST)], Done)  # it was admitted
    leader.requests.give_up([(2).to_bytes(2 * HUGE - REQUEST_COST)], Done)  # it was queued
    leader.admission.drop_answered()
    assert leader.propose() == [[SMALL]]


def test_a_fast_commit_doubles_the_window_and_a_batch_gets_half_of_it():
    leader = Leader()
    leader.offer_all([SMALL] * 100)
    assert [len(batch) for batch in leader.commit(after=0.001)] == [PER_WINDOW, PER_WINDOW - 1]


def test_a_slow_commit_shrinks_the_window():
    leader = full_leader()
    leader.commit(after=2 * TARGET_DELAY)
    assert len(leader.offer_all([SMALL] * 100)[0]) == PER_WINDOW / 2


def test_a_small_command_just_behind_a_slow_large_one_does_not_widen_the_window():
    leader = Leader()
    leader.offer_all([SMALL])
    leader.commit(after=0.01)
    leader.offer_all([LARGE])
    leader.now += 2.0
    assert leader.offer_all([SMALL], "quiet") == [[SMALL]]
    leader.commit(after=0.01)
    leader.commit(after=0.01)
    assert len(leader.offer_all([SMALL] * 100)[0]) <= PER_WINDOW


def test_a_small_command_that_shares_an_entry_with_a_slow_large_one_does_not_widen_the_window():
    leader = Leader()
    leader.offer_all([SMALL])
    leader.commit(after=0.01)
    leader.offer_all([SMALL])
    leader.offer_all([LARGE])
    leader.commit(after=2.0, batches=2)
    assert len(leader.offer_all([SMALL] * 100)[0]) <= PER_WINDOW


def test_batches_of_an_earlier_leadership_are_not_measured():
    leader = full_leader()
    leader.admission.interrupted()
    leader.commit(after=2 * TARGET_DELAY)
    assert len(leader.offer_all([SMALL] * 100)[0]) == PER_WINDOW


def test_urgent_commands_that_fill_the_window_do_not_starve_the_queue():
    leader = Leader()
    for _ in range(3):
        assert leader.offer(LARGE, is_urgent=True)
    assert leader.offer_all([LARGE]) == [[LARGE] * 3, [LARGE]]


@pytest.mark.parametrize(
    ("latency", "following"), [(0.3, [[LARGE]]), (2 * MAX_PIPELINED_LATENCY, [])]
)
def test_two_large_commands_overlap_unless_each_takes_long(latency, following):
    leader = full_leader()
    leader.commit(after=latency)
    assert leader.offer_all([LARGE] * 5) == [[LARGE], [LARGE]]
    assert leader.commit(after=2 * TARGET_DELAY) == following


def test_small_commands_follow_large_ones_ahead_of_their_turn_up_to_a_share():
    leader = Leader()
    for client in range(5):
        leader.offer(LARGE, client)
    leader.propose()
    share = int(SMALL_SHARE * LARGE / SMALL)
    assert leader.offer_all([SMALL] * 3, "quiet") == [[SMALL] * 3]
    assert leader.offer_all([SMALL] * 20, "quiet") == [[SMALL] * (share - 3)]


def test_small_commands_ahead_of_their_turn_leave_room_for_the_next_large_one():
    leader = full_leader()
    leader.commit()
    for client in range(3):
        leader.offer_all([LARGE], client)
    leader.offer_all([SMALL] * int(SMALL_SHARE * LARGE / SMALL), "quiet")
    assert leader.commit(after=2 * TARGET_DELAY) == [[LARGE]]


def test_a_large_command_is_proposed_in_the_same_step_as_the_small_ones_that_overtake_it():
    leader = Leader()
    leader.offer(LARGE)
    leader.offer(LARGE)
    assert leader.offer_all([SMALL], "quiet") == [[LARGE], [SMALL], [LARGE]]
    assert [leader.commit() for _ in range(3)] == [[], [], []]


@pytest.mark.parametrize(
    ("latency", "time_left", "wait"),
    [
        (0.0, NEVER, MAX_QUEUE_DELAY),
        (2.0, NEVER, 2.0),
        (60.0, NEVER, MAX_SLOW_QUEUE_DELAY),
        (0.2, 0.5, USABLE_SHARE * 0.5 - LATENCY_MARGIN * 0.2),
    ],
)
def test_how_long_a_command_may_wait_in_the_queue(latency, time_left, wait):
    leader = full_leader(latency)
    assert leader.admission.expires_at == NEVER
    assert leader.offer(SMALL, time_left=time_left)
    assert leader.admission.expires_at - leader.now == pytest.approx(wait)


@pytest.mark.parametrize(("latency", "time_left"), [(0.0, 0.0), (0.2, 0.25)])
def test_a_command_that_could_not_be_answered_in_time_is_not_queued(latency, time_left):
    assert not full_leader(latency).offer(SMALL, time_left=time_left)


def leader_with_a_large_command_in_flight(seconds_each, committed):
    """Return a leader whose last commit had `committed` large commands."""
    leader = full_leader()
    leader.commit()
    batches = leader.offer_all([LARGE] * committed)
    leader.commit(after=committed * seconds_each, batches=len(batches))
    leader.offer_all([LARGE])
    return leader


@pytest.mark.parametrize("committed", [1, 2])
@pytest.mark.parametrize("seconds_each", [0.3, 0.9, 1.5, 1.9])
@pytest.mark.parametrize(("commits_left", "is_queued"), [(1.9, False), (3, True)])
def test_a_large_command_follows_another_only_if_its_caller_will_wait_for_both(
    seconds_each, committed, commits_left, is_queued
):
    leader = leader_with_a_large_command_in_flight(seconds_each, committed)
    assert leader.offer(LARGE, time_left=commits_left * seconds_each) == is_queued


def test_a_large_command_that_is_not_proposed_yet_also_delays_the_next():
    leader = leader_with_a_large_command_in_flight(seconds_each=1.0, committed=1)
    leader.commit(after=1.0)
    assert [leader.offer(LARGE, time_left=1.9) for _ in range(2)] == [True, False]


@pytest.mark.parametrize(
    ("commits", "max_round_trip", "admitted"),
    [
        pytest.param([(HUGE, 2.2)], 0.3, 1, id="slow link"),
        pytest.param([(HUGE, 4.3), (HUGE, 2.3)], 0.3, 1, id="slow link with an earlier entry"),
        pytest.param([(SMALL, 3.0), (HUGE, 2.2)], 0.3, 1, id="slow link after a stall"),
        pytest.param([(HUGE, 2.2)], 3.0, 2, id="long round trip"),
        pytest.param([(SMALL, 2.1), (HUGE, 2.2)], 0.3, 2, id="small commands are slow too"),
        pytest.param([(20_000, 2.2)], 0.3, 2, id="slower than its size explains"),
    ],
)
def test_a_slow_commit_widens_the_window_unless_it_was_probably_spent_in_transfer(
    commits, max_round_trip, admitted
):
    leader = Leader()
    for cost, latency in commits:
        leader.offer_all([cost])
        leader.commit(after=latency, max_round_trip=max_round_trip)
    assert leader.offer_all([cost] * 3)[0] == [cost] * admitted


@pytest.mark.parametrize("make", [Leader, full_leader], ids=["admitted", "queued"])
def test_a_duplicate_is_proposed_once_and_answered_with_the_original(make):
    leader = make()
    for client in "ab":
        assert leader.admission.offer(client, Submit(7, b"tea"), leader.now)
    assert leader.admission.has_commands
    assert leader.propose() == [[len(b"tea") + REQUEST_COST]]
    assert not leader.admission.has_commands
    while leader.in_flight:
        leader.commit()
    assert leader.out.replies[-2:] == [("a", Done(7)), ("b", Done(7))]


def test_admitting_all_commands_keeps_their_order():
    leader = Leader()
    for cost in LARGE, SMALL, 2 * SMALL:
        leader.offer(cost)
    leader.admission.admit_all()
    assert leader.propose() == [[LARGE, SMALL, 2 * SMALL]]


@pytest.mark.parametrize(
    ("size", "is_urgent", "accepted"),
    [(1, False, 6), (REQUEST_BYTES, False, 3), (1, True, 6 * URGENT_HEADROOM)],
    ids=["small", "large", "urgent"],
)
def test_the_pending_limit_depends_on_size_and_urgency(size, is_urgent, accepted):
    leader = Leader(max_pending=6)
    offers = [leader.offer(size + REQUEST_COST, is_urgent=is_urgent) for _ in range(30)]
    assert offers.count(True) == accepted


def test_large_commands_do_not_crowd_out_small_ones():
    leader = Leader(max_pending=6)
    assert [leader.offer(cost) for cost in (LARGE, LARGE, SMALL)] == [True, False, True]


@pytest.mark.parametrize("is_committed", [False, True])
@pytest.mark.parametrize("urgent", [1, 6, 6 * URGENT_HEADROOM])
def test_urgent_commands_do_not_change_the_room_for_other_requests(urgent, is_committed):
    leader = Leader(max_pending=6)
    for _ in range(urgent):
        assert leader.offer(1 + REQUEST_COST, is_urgent=True)
    if is_committed:
        leader.propose()
        leader.commit()
    assert leader.requests.waiting_before(Query("reader", 1, b"query"), []) == 0
    assert sum(leader.offer(1 + REQUEST_COST) for _ in range(30)) == 6

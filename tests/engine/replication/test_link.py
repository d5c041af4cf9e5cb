"""`SendQueue` and `Reassembler`, without a connection between them."""

import math
import random

import pytest

from paxos import ProposalID, Timing
from paxos._engine.replication import link
from paxos._engine.replication.link import PROBE, Reassembler, SendQueue
from paxos._wire.peers import Piece, Want
from paxos.codec._decision import MalformedError
from paxos.heartbeat import NEVER
from paxos.log.entries import NO_OP, Commands
from paxos.log.messages import AcceptIn, ChosenBelow, Decisions, PromiseFrom
from paxos.messages import Accept, Heartbeat, Proposal
from paxos.timing import allowance_for_size

WINDOW = Timing().window
BALLOT = ProposalID(1, "A")
PROPOSAL = Proposal(BALLOT, NO_OP)
HEARTBEAT = Heartbeat(BALLOT, 0.0)
WITH_ENTRIES = [
    AcceptIn(0, PROPOSAL),
    Decisions(0, (PROPOSAL,), 1),
    PromiseFrom(BALLOT, 0, 1, 0),
    Piece(1, 0, b""),
    Accept(PROPOSAL),
]


def paced(round_trip=0.0):
    """Return a queue whose peer has acknowledged the first probe."""
    queue = SendQueue(Timing(), 0.0)
    assert queue.take(0.0) == [PROBE]
    queue.acknowledged(round_trip)
    return queue


def put(queue, message, body, now=0.0):
    queue.put(message, lambda: body, now)


def deliver_all(queue, now=0.0):
    """Return the messages that arrive over an infinitely fast link."""
    receiver = Reassembler(16 << 20)
    messages = []
    while bodies := queue.take(now):
        messages += receiver.messages(bodies)
        for _ in receiver.take_acknowledgments():
            queue.acknowledged(now)
    return messages


@pytest.mark.parametrize("message", WITH_ENTRIES, ids=lambda it: type(it).__name__)
def test_a_heartbeat_waits_behind_at_most_one_window_of_a_large_message(message):
    queue = paced()
    put(queue, message, bytes(1 << 20))
    in_pipe = queue.take(0.0) + queue.take(0.0)
    put(queue, HEARTBEAT, b"heartbeat")
    assert queue.take(0.0) == [b"heartbeat"]
    assert sum(map(len, in_pipe)) < 1.1 * link.INITIAL_WINDOW


@pytest.mark.parametrize("first_round_trip", [0.1, 0.5, 5.0])
def test_a_slow_first_probe_does_not_leave_an_idle_link_with_a_large_window(first_round_trip):
    queue = paced(first_round_trip)
    for _ in range(5):
        deliver_all(queue, queue.deadline)
    now = queue.deadline
    put(queue, AcceptIn(0, PROPOSAL), bytes(1 << 20), now)
    assert sum(map(len, queue.take(now))) < 1.1 * link.INITIAL_WINDOW


def test_entries_that_are_sent_one_by_one_do_not_enlarge_the_window():
    """A probe then covers bytes that have arrived long before, so its speed proves no rate."""
    queue = paced()
    for slot in range(200):
        put(queue, AcceptIn(slot, PROPOSAL), bytes(3000), slot / 20)
        deliver_all(queue, slot / 20)
    put(queue, AcceptIn(200, PROPOSAL), bytes(1 << 20), 10.0)
    assert sum(map(len, queue.take(10.0))) < 1.1 * link.INITIAL_WINDOW


@pytest.mark.parametrize("size", [1000, 2000, 3000, 5000, 7000])
def test_a_backlog_of_equal_entries_enlarges_the_window(size):
    """At some sizes, the window is full before a second probe is due."""
    round_trip = 0.05
    queue = paced(round_trip)
    for slot in range(1000):
        put(queue, AcceptIn(slot, PROPOSAL), bytes(size), round_trip)
    for trip in range(1, 21):
        probes = 0
        while bodies := queue.take(trip * round_trip):
            probes += bodies.count(PROBE)
        for _ in range(probes):
            queue.acknowledged((trip + 1) * round_trip)
    assert queue.is_empty


def test_the_window_shrinks_as_soon_as_the_round_trip_turns_out_shorter():
    queue = paced(round_trip=0.3)
    put(queue, AcceptIn(0, PROPOSAL), bytes(30_000), 0.3)
    assert queue.take(0.3).count(PROBE) == 1
    queue.acknowledged(0.6)
    now = queue.deadline
    deliver_all(queue, now)
    put(queue, AcceptIn(1, PROPOSAL), bytes(1 << 20), now)
    assert sum(map(len, queue.take(now))) < 1.1 * link.INITIAL_WINDOW


@pytest.mark.parametrize("seed", range(3))
def test_messages_of_any_size_arrive_whole_and_in_order(seed):
    rng = random.Random(seed)
    sizes = [0, 1, 4094, 4095, 4096, 8192, *(rng.randrange(300_000) for _ in range(6))]
    rng.shuffle(sizes)
    bodies = [link.ENVELOPE + rng.randbytes(size) for size in sizes]
    queue = paced()
    for slot, body in enumerate(bodies):
        put(queue, AcceptIn(slot, PROPOSAL), body)
    assert deliver_all(queue) == bodies


@pytest.mark.parametrize("message", WITH_ENTRIES, ids=lambda it: type(it).__name__)
def test_retransmissions_back_off(message):
    queue = paced()
    sent_at = []
    for tick in range(24):
        now = tick * (WINDOW + 1e-6)
        put(queue, message, b"entry", now)
        put(queue, message, b"entry", now)
        sent_at += [tick] * queue.take(now).count(b"entry")
    assert sent_at == [0, 1, 3, 7, 15, 23]


def test_a_retransmission_is_sent_at_once_after_the_peer_has_reconnected():
    queue = paced()
    for _ in range(2):
        put(queue, WITH_ENTRIES[0], b"entry")
        assert queue.take(0.0) == [b"entry"]
        queue.allow_repeats()


@pytest.mark.parametrize("message", WITH_ENTRIES, ids=lambda it: type(it).__name__)
def test_a_stall_of_the_peer_delays_no_retransmission_once_it_is_over(message):
    queue = paced(round_trip=12.0)
    put(queue, message, b"entry", 12.0)
    assert deliver_all(queue, 12.0) == [b"entry"]
    next_probe = queue.deadline
    deliver_all(queue, next_probe)
    put(queue, message, b"entry", next_probe)
    assert deliver_all(queue, next_probe) == [b"entry"]


@pytest.mark.parametrize("stall", [4, 5, 8, 12])
def test_a_stall_under_steady_writes_delays_no_retransmission_once_it_is_over(stall):
    """Several probes are in flight, so their round trips fall in small steps."""
    queue = paced()
    messages = [AcceptIn(slot, PROPOSAL) for slot in range(20 * stall)]
    for slot, message in enumerate(messages):
        put(queue, message, bytes(110), slot / 20)
        queue.take(slot / 20)
    while queue._probes:
        queue.acknowledged(stall)
        queue.take(stall)
    deliver_all(queue, queue.deadline)
    for message in messages:
        put(queue, message, b"again", stall + 5)
    assert len(deliver_all(queue, stall + 5)) == len(messages)


def test_only_the_newest_report_follows_the_entries_that_it_covers():
    queue = paced()
    put(queue, WITH_ENTRIES[0], b"entry")
    put(queue, ChosenBelow(BALLOT, 1), b"old report")
    put(queue, ChosenBelow(BALLOT, 2), b"new report")
    put(queue, HEARTBEAT, b"heartbeat")
    assert queue.take(0.0) == [b"heartbeat", b"entry", b"new report"]


def test_a_report_overtakes_the_entries_that_it_does_not_cover():
    queue = paced()
    for slot in range(3):
        put(queue, AcceptIn(slot, PROPOSAL), b"entry %d" % slot)
    put(queue, ChosenBelow(BALLOT, 1), b"report 1")
    put(queue, ChosenBelow(BALLOT, 2), b"report 2")
    assert queue.take(0.0) == [b"entry 0", b"report 1", b"entry 1", b"report 2", b"entry 2"]


@pytest.mark.parametrize(("chosen_below", "position"), [(5, 0), (6, 1)])
def test_a_report_waits_for_a_half_sent_entry_only_if_it_covers_it(chosen_below, position):
    queue = paced()
    put(queue, AcceptIn(5, PROPOSAL), bytes(1 << 20))
    for _ in range(queue.take(0.0).count(PROBE)):
        queue.acknowledged(0.0)
    put(queue, ChosenBelow(BALLOT, chosen_below), b"report")
    assert deliver_all(queue).index(b"report") == position


@pytest.mark.parametrize(
    ("entry_bytes", "slots_behind", "kept"),
    [(100, 4, 4), (50_000, 4, 2), (256 << 10, 4, 1), (256 << 10, link.VOTING_REACH, 4)],
)
def test_a_page_fits_the_link_if_its_recipient_can_vote(entry_bytes, slots_behind, kept):
    proposal = Proposal(BALLOT, Commands((bytes(entry_bytes),)))
    page = Decisions(0, (proposal,) * 4, chosen_below=slots_behind)
    assert paced().shortened(page, 0.0) == Decisions(0, (proposal,) * kept, slots_behind)


def test_catch_up_traffic_has_the_lowest_priority_and_a_small_queue():
    queue = paced()
    for offset in range(3):
        queue.put_catch_up(Piece(1, offset, b""), lambda it=offset: b"piece %d" % it, 0.0)
    put(queue, WITH_ENTRIES[0], b"entry")
    queue.put_catch_up(Want(1, 0), lambda: b"want", 0.0)
    assert queue.take(0.0) == [b"want", b"entry", b"piece 0", b"piece 1"]


def test_catch_up_overtakes_entries_that_have_waited_long():
    queue = paced()
    put(queue, WITH_ENTRIES[0], b"entry")
    queue.put_catch_up(Piece(1, 0, b""), lambda: b"piece", WINDOW)
    assert queue.take(WINDOW) == [b"piece", b"entry"]


def test_only_the_latest_promise_is_sent_and_it_overtakes_entries():
    queue = paced()
    put(queue, WITH_ENTRIES[0], b"entry")
    put(queue, PromiseFrom(BALLOT, 0, 1, 0), b"old promise")
    put(queue, PromiseFrom(ProposalID(2, "A"), 0, 1, 0), b"new promise")
    assert queue.take(0.0) == [b"new promise", b"entry"]


def test_a_full_queue_drops_its_oldest_entries_and_accepts_them_again():
    queue = paced()
    size = link.MAX_QUEUED_BYTES // 2
    for slot in (0, 1, 2, 0):
        put(queue, AcceptIn(slot, PROPOSAL), bytes([slot + 10]) * size)
    assert [body[0] - 10 for body in deliver_all(queue)] == [2, 0]


def test_a_new_link_sends_one_window_before_its_first_acknowledgment():
    queue = SendQueue(Timing(), 0.0)
    put(queue, AcceptIn(0, PROPOSAL), bytes(1 << 20))
    sent = sum(map(len, queue.take(0.0)))
    assert link.INITIAL_WINDOW <= sent < 2 * link.INITIAL_WINDOW
    assert queue.take(1000.0) == []


def test_an_idle_link_has_one_probe_outstanding():
    queue = paced()
    sent_at = queue.deadline
    assert queue.take(sent_at) == [PROBE]
    assert queue.take(1000.0) == []
    assert queue.acknowledged(1000.0) == sent_at


def test_both_sides_know_when_a_promise_is_in_transit():
    queue = paced()
    receiver = Reassembler(1 << 20)
    put(queue, PromiseFrom(BALLOT, 0, 1, 0), bytes(100_000))
    assert not [*receiver.messages(queue.take(0.0))]
    assert queue.is_sending_promise
    assert receiver.is_receiving_promise


def test_fragments_beyond_the_size_limit_are_malformed():
    with pytest.raises(MalformedError, match="has 12 bytes or more, but the limit is 10"):
        [*Reassembler(10).messages([link.FRAGMENT + bytes(6)] * 2)]


def test_an_acknowledgment_without_a_probe_is_malformed():
    with pytest.raises(MalformedError, match="a probe that was never sent"):
        paced().acknowledged(0.0)


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (AcceptIn(0, PROPOSAL), AcceptIn(0, Proposal(ProposalID(2, "A"), NO_OP))),
        (Decisions(0, (PROPOSAL,), 1), Decisions(1, (PROPOSAL,), 2)),
        (PromiseFrom(BALLOT, 0, 1, 0), PromiseFrom(BALLOT, 1, 2, 0)),
        (Piece(1, 0, b""), Piece(2, 0, b"")),
        (Accept(PROPOSAL), Accept(Proposal(ProposalID(2, "A"), NO_OP))),
    ],
    ids=lambda it: type(it).__name__,
)
def test_a_different_message_of_the_same_class_is_not_a_retransmission(first, second):
    queue = paced()
    for message in first, second:
        put(queue, message, b"entry")
        assert queue.take(0.0) == [b"entry"]


@pytest.mark.parametrize("method", ["put", "put_catch_up"])
@pytest.mark.parametrize(
    "message", [HEARTBEAT, *WITH_ENTRIES[1:3]], ids=["control", "page", "promise"]
)
def test_a_queue_is_empty_only_once_the_last_fragment_is_sent(message, method):
    queue = paced()
    assert queue.is_empty
    getattr(queue, method)(message, lambda: bytes(2 * link.INITIAL_WINDOW), 0.0)
    assert not queue.is_empty
    queue.take(0.0)
    assert queue.is_empty is (message is HEARTBEAT)


def test_catch_up_is_not_repeated_while_it_is_queued_or_was_just_sent():
    queue = paced()
    sent = []
    for now in (0.0, WINDOW / 2, WINDOW):
        for _ in range(2):
            queue.put_catch_up(Piece(1, 0, b""), lambda: b"piece", now)
        sent.append(queue.take(now))
    assert sent == [[b"piece"], [], [b"piece"]]


def test_a_retransmission_also_waits_for_two_round_trips():
    queue = paced(round_trip=0.125)
    sent = []
    for now in (0.125, 0.37 + WINDOW, 0.38 + WINDOW):
        put(queue, WITH_ENTRIES[0], b"entry", now)
        sent.append(queue.take(now))
    assert sent == [[b"entry"], [], [b"entry"]]


def test_a_large_entry_is_not_retransmitted_while_the_peer_may_still_be_saving_it():
    queue = paced()
    body = bytes(256 << 10)
    due = WINDOW + allowance_for_size(len(body), WINDOW)
    counts = []
    for now in (0.0, due - 0.01, due):
        put(queue, AcceptIn(0, PROPOSAL), body, now)
        counts.append(len(deliver_all(queue, now)))
    assert counts == [1, 0, 1]


def test_only_the_latest_messages_are_recognized_as_retransmissions(monkeypatch):
    monkeypatch.setattr(link, "MAX_REMEMBERED", 2)
    queue = paced()
    for _ in range(2):
        for slot in range(3):
            put(queue, AcceptIn(slot, PROPOSAL), b"slot %d" % slot)
        sent = queue.take(0.0)
    assert sent == [b"slot 0"]


def test_a_promise_that_was_replaced_before_it_was_sent_can_be_queued_again():
    queue = paced()
    for slot in (0, 1, 0):
        put(queue, PromiseFrom(BALLOT, slot, 2, 0), b"from %d" % slot)
    put(queue, PromiseFrom(BALLOT, 0, 2, 0), b"a retransmission")
    assert queue.is_sending_promise
    assert queue.take(0.0) == [b"from 0"]
    assert not queue.is_sending_promise


def test_a_large_entry_is_not_mistaken_for_a_promise():
    queue = paced()
    receiver = Reassembler(1 << 20)
    assert not receiver.is_receiving_promise
    put(queue, WITH_ENTRIES[0], bytes(100_000))
    assert not [*receiver.messages(queue.take(0.0))]
    assert not queue.is_sending_promise
    assert not receiver.is_receiving_promise


def test_a_stalled_connection_keeps_only_the_newest_control_messages():
    queue = paced()
    bodies = [b"%d" % number for number in range(link.MAX_CONTROL_MESSAGES + 1)]
    for body in bodies:
        queue.put_control(body)
    assert queue.take(0.0) == bodies[1:]


def test_only_waiting_messages_count_toward_the_limit_of_a_queue(monkeypatch):
    monkeypatch.setattr(link, "MAX_QUEUED_BYTES", len(b"first" + b"second" + b"report"))
    queue = paced()
    for slot in (0, 2):
        put(queue, AcceptIn(slot, PROPOSAL), b"first")
        put(queue, AcceptIn(slot + 1, PROPOSAL), b"second")
        for _ in range(3):
            put(queue, ChosenBelow(BALLOT, slot + 2), b"report")
        assert queue.take(0.0) == [b"first", b"second", b"report"]


def test_one_write_has_a_limited_size_however_fast_the_link_is():
    queue = paced()
    put(queue, WITH_ENTRIES[1], bytes(4 * link.MAX_WRITE_BYTES))
    deliver_all(queue)
    body = bytes(link.MAX_WRITE_BYTES // 4)
    for slot in range(10):
        put(queue, AcceptIn(slot, PROPOSAL), body)
    assert queue.take(0.0).count(body) == 4


@pytest.mark.parametrize("round_trip", [0.0, 0.25, 30.0])
def test_the_first_window_covers_the_round_trip_at_the_lowest_rate(round_trip):
    queue = paced(round_trip)
    for slot in range(200):
        put(queue, AcceptIn(slot, PROPOSAL), bytes(1000))
    window = link.INITIAL_WINDOW + link.MIN_RATE * min(round_trip, link.MAX_INITIAL_ROUND_TRIP)
    assert queue.take(round_trip).count(bytes(1000)) == math.ceil(window / 1000)


@pytest.mark.parametrize("rate", [200_000, 1_000_000])
def test_a_slow_link_stays_busy_with_a_short_queue(rate):
    queue = paced()
    receiver = Reassembler(1 << 20)
    put(queue, WITH_ENTRIES[0], bytes(rate))
    now = busy_until = longest_wait = 0.0
    acknowledgments = []
    while not queue.is_empty:
        for body in queue.take(now):
            busy_until = max(busy_until, now) + len(body) / rate
            if not [*receiver.messages([body])] and receiver.take_acknowledgments():
                acknowledgments.append(busy_until + 0.002)
        longest_wait = max(longest_wait, busy_until - now)
        now = acknowledgments.pop(0)
        queue.acknowledged(now)
    assert busy_until == pytest.approx(1.0, abs=0.01)
    assert WINDOW / 8 < longest_wait < WINDOW / 3


def test_an_acknowledgment_measures_the_round_trip_and_schedules_the_next_probe():
    queue = SendQueue(Timing(), 5.0)
    assert queue.deadline == NEVER
    assert queue.acknowledged(5.25) == 5.0
    assert (queue.round_trip, queue.deadline) == (0.25, 5.25 + link.PROBE_INTERVAL)


def test_a_fragmented_message_may_be_as_large_as_the_limit():
    fragments = [link.FRAGMENT + bytes(6), link.LAST_FRAGMENT + bytes(4)]
    assert [*Reassembler(10).messages(fragments)] == [bytes(10)]


def test_a_probe_follows_each_share_of_the_window_however_small_the_entries_are():
    queue = paced()
    body = bytes(link.INITIAL_WINDOW // link.PROBES_PER_WINDOW // 4)
    for slot in range(100):
        put(queue, AcceptIn(slot, PROPOSAL), body)
    assert queue.take(0.0) == ([body] * 4 + [PROBE]) * link.PROBES_PER_WINDOW


def test_a_link_whose_window_has_shrunk_probes_the_bytes_that_now_fill_it():
    queue = paced(round_trip=0.25)
    put(queue, WITH_ENTRIES[0], bytes(35_000))
    assert queue.take(0.25).count(PROBE) == 1
    queue.acknowledged(30.0)
    assert queue.take(30.0) == [PROBE]
    assert queue.acknowledged(31.0) == 30.0


@pytest.mark.parametrize("rate", [link.COLLAPSED_RATE, link.MIN_RATE, 10**7])
def test_a_link_that_slows_down_is_not_dead_while_it_makes_progress(rate):
    queue = paced()
    put(queue, AcceptIn(0, PROPOSAL), bytes(4 << 20))
    deliver_all(queue)  # this opens the window
    put(queue, AcceptIn(1, PROPOSAL), bytes(4 << 20))
    in_flight = []
    while bodies := queue.take(0.0):
        in_flight += bodies
    assert in_flight.count(PROBE) > 1
    now = 0.0
    for body in in_flight:
        now += len(body) / rate
        assert now < queue.dead_at()
        if body == PROBE:
            queue.acknowledged(now)


def test_an_idle_link_is_dead_once_its_probe_has_timed_out():
    queue = paced()
    assert queue.dead_at() == NEVER
    assert queue.take(link.PROBE_INTERVAL) == [PROBE]
    assert queue.dead_at() == link.PROBE_INTERVAL + link.PROBE_TIMEOUT

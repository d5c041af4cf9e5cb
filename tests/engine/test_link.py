"""`SendQueue` and `Reassembler`, without a connection between them."""

import random

import pytest

from paxos import Heartbeat, ProposalID, Timing
from paxos.codec.decision import MalformedError
from paxos.engine import link
from paxos.engine.link import FIRST_PROBE, PROBE, Reassembler, SendQueue
from paxos.engine.rpc import Piece, Want
from paxos.log.entries import NO_OP
from paxos.log.messages import AcceptIn, ChosenBelow, Decisions, PromiseFrom
from paxos.messages import Accept, Proposal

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


def paced():
    """Return a queue whose peer has acknowledged the first probe."""
    queue = SendQueue(Timing(), 0.0)
    assert queue.take(0.0) == [FIRST_PROBE]
    queue.acknowledged(0.0)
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
    queue = SendQueue(Timing(), 0.0, probes=False)
    sent_at = []
    for tick in range(24):
        now = tick * (WINDOW + 1e-6)
        put(queue, message, b"entry", now)
        put(queue, message, b"entry", now)
        sent_at += [tick] * len(queue.take(now))
    assert sent_at == [0, 1, 3, 7, 15, 23]


def test_a_retransmission_is_sent_at_once_after_the_peer_has_reconnected():
    queue = paced()
    for _ in range(2):
        put(queue, WITH_ENTRIES[0], b"entry")
        assert queue.take(0.0) == [b"entry"]
        queue.allow_repeats()


def test_only_the_newest_report_follows_the_entries_that_it_covers():
    queue = paced()
    put(queue, WITH_ENTRIES[0], b"entry")
    put(queue, ChosenBelow(BALLOT, 0), b"old report")
    put(queue, ChosenBelow(BALLOT, 1), b"new report")
    put(queue, HEARTBEAT, b"heartbeat")
    assert queue.take(0.0) == [b"heartbeat", b"entry", b"new report"]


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


def test_a_peer_of_an_earlier_release_gets_whole_messages_and_no_further_probe():
    queue = SendQueue(Timing(), 0.0)
    large = bytes(1 << 20)
    put(queue, AcceptIn(0, PROPOSAL), b"small")
    put(queue, AcceptIn(1, PROPOSAL), large)
    assert queue.take(0.0) == [FIRST_PROBE, b"small"]
    assert queue.take(queue.deadline) == [large]
    assert queue.take(1000.0) == []


def test_an_idle_link_has_one_probe_outstanding():
    queue = paced()
    assert queue.take(queue.deadline) == [PROBE]
    assert queue.take(1000.0) == []


def test_both_sides_know_when_a_promise_is_in_transit():
    queue = paced()
    receiver = Reassembler(1 << 20)
    put(queue, PromiseFrom(BALLOT, 0, 1, 0), bytes(100_000))
    assert not [*receiver.messages(queue.take(0.0))]
    assert queue.is_sending_promise
    assert receiver.is_receiving_promise


def test_fragments_beyond_the_size_limit_are_malformed():
    with pytest.raises(MalformedError, match="the limit is 10"):
        [*Reassembler(10).messages([link.FRAGMENT + bytes(6)] * 2)]


def test_an_acknowledgment_without_a_probe_is_malformed():
    with pytest.raises(MalformedError):
        paced().acknowledged(0.0)

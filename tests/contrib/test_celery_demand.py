"""Without an event loop, a consumer takes messages only while it waits, and needs no thread."""

import threading

import pytest
from kombu import Queue

from contrib.test_celery import TASKS, WAIT, connect, consume, get, get_all, publish

__all__ = ["connect"]

pytestmark = pytest.mark.long

REPLIES = Queue("replies", routing_key="replies", auto_delete=True)


@pytest.mark.parametrize("queue", [TASKS, REPLIES], ids=lambda queue: queue.name)
@pytest.mark.parametrize("options", [{}, {"no_ack": True, "prefetch_count": 10}], ids=str)
def test_a_drain_takes_one_message(paxos_cluster, connect, queue, options):
    reader = connect("reader")
    consume(reader, queue, **options)
    publish(reader, 1, 2, 3, queue=queue)
    reader.drain_events(timeout=WAIT)
    paxos_cluster.sleep(2)
    assert get_all(connect("other"), queue) == [2, 3]


def test_no_channel_takes_a_message_after_its_drain_has_timed_out(paxos_cluster, connect):
    reader, other = connect("reader"), connect("other")
    for queue in (TASKS, REPLIES):
        consume(reader.channel(), queue)
    with pytest.raises(TimeoutError):
        reader.drain_events(timeout=0.5)
    publish(other, "late")
    paxos_cluster.sleep(2)
    assert not get(other).delivery_info.get("redelivered")


def test_a_drain_starts_no_thread(connect):
    reader = connect("reader")
    publish(reader, 1)
    consume(reader, TASKS)
    before = set(threading.enumerate())
    reader.drain_events(timeout=WAIT)
    assert set(threading.enumerate()) <= before


def test_a_busy_channel_does_not_starve_another(connect):
    reader = connect("reader")
    busy, quiet = (consume(reader.channel(), queue)[1] for queue in (TASKS, REPLIES))
    publish(reader, 1, 2, 3)
    publish(reader, 4, queue=REPLIES)
    for _ in range(2):
        reader.drain_events(timeout=WAIT)
    assert (len(busy), len(quiet)) == (1, 1)


def test_a_drain_times_out_in_an_outage(paxos_cluster, connect):
    reader = connect("reader")
    consume(reader, TASKS)
    paxos_cluster.crash("A", "B", "C")
    start = paxos_cluster.now
    with pytest.raises(TimeoutError, match="no message arrived"):
        reader.drain_events(timeout=2)
    assert paxos_cluster.now - start < 5

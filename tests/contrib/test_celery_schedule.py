"""Scheduled tasks are messages of their queue, and their revocations are stored."""

import time
from types import SimpleNamespace

import pytest
from celery.contrib.testing.worker import start_worker
from celery.worker import state
from kombu import Queue

from contrib.test_celery import WAIT, app, connect, consume, get
from paxos.contrib.celery import _revocations
from paxos.contrib.celery._revocations import MIN_AGE, Revocations

__all__ = ["app", "connect"]

pytestmark = pytest.mark.long

QUEUE = Queue("celery")
YEAR = 365 * 86_400


def stats(cluster):
    return cluster.queue[str]("celery:queue:celery").stats()


def test_a_queue_counts_its_scheduled_tasks(app, connect):
    for priority in (0, 9):
        app.send_task("later", countdown=3600, priority=priority)
    assert QUEUE(connect("monitor")).queue_declare(passive=True).message_count == 2


def test_a_queue_with_a_scheduled_task_is_not_deleted_as_empty(app, connect):
    app.send_task("later", countdown=3600, priority=9)
    queue = QUEUE(connect("cleaner"))
    queue.delete(if_empty=True)
    assert queue.purge() == 1


@pytest.mark.parametrize("prefetch", [0, 2])
def test_a_consumer_that_is_not_a_worker_gets_scheduled_tasks(app, connect, prefetch):
    sent = {app.send_task("later", countdown=3600, priority=n % 10).id for n in range(5)}
    mover = connect("mover")
    _, messages = consume(mover, QUEUE, prefetch_count=prefetch)
    for _ in sent:
        mover.drain_events(timeout=0)
        messages[-1].ack()
    assert {message.headers["id"] for message in messages} == sent
    assert QUEUE(mover).purge() == 0


@pytest.mark.parametrize("end", ["requeue", "close"])
def test_a_scheduled_task_that_is_returned_waits_again(paxos_cluster, app, connect, end):
    app.send_task("later", countdown=3600)
    reader = connect("reader")
    message = get(reader, QUEUE)
    message.requeue() if end == "requeue" else reader.close()
    assert stats(paxos_cluster).delayed == 1


def as_worker(connection):
    """Consume as a worker does. Return the messages, and the IDs that it is told to discard."""
    revoked = []
    connection.default_channel.serve_worker(revoked.append)
    return consume(connection, QUEUE)[1], revoked


def test_a_worker_leaves_a_scheduled_task_in_the_cluster(paxos_cluster, app, connect):
    app.send_task("later", countdown=3600)
    worker = connect("worker")
    as_worker(worker)
    with pytest.raises(TimeoutError):
        worker.drain_events(timeout=2)
    assert stats(paxos_cluster).delayed == 1


def prune_later(monkeypatch, connection):
    clock = SimpleNamespace(time=lambda: time.time() + MIN_AGE + 1)
    monkeypatch.setattr(_revocations, "time", clock)
    revocations = Revocations(connection.default_channel.store)
    list(revocations.prune())
    return revocations


@pytest.mark.parametrize(
    "revoke",
    [
        lambda control: control.revoke("canceled"),
        lambda control: control.revoke([*map(str, range(300)), "canceled"]),
        lambda control: control.revoke_by_stamped_headers({"batch": "a"}),
        lambda control: control.revoke_by_stamped_headers(["batch=a"]),
    ],
    ids=["id", "ids", "stamp", "stamp from the command line"],
)
def test_a_revocation_lasts_as_long_as_its_task_waits(
    paxos_cluster, app, connect, monkeypatch, revoke
):
    for name, stamps in [("canceled", ["a", "b"]), ("wanted", "b" * 300_000)]:
        task = app.signature("later", task_id=name, countdown=YEAR)
        task.stamp(batch=stamps)
        task.apply_async()
    revoke(app.control)
    worker = connect("worker")
    prune_later(monkeypatch, worker)
    paxos_cluster.advance(YEAR)
    messages, revoked = as_worker(worker)
    for _ in range(2):
        worker.drain_events(timeout=WAIT)
    assert (len(messages), revoked) == (2, ["canceled"])


def test_only_an_old_revocation_without_a_task_is_pruned(app, connect, monkeypatch):
    waiting = app.send_task("waiting", queue="other")
    app.control.revoke([waiting.id, "unknown"])
    monkeypatch.setattr(_revocations, "time", SimpleNamespace(time=lambda: time.time() + 60))
    app.control.revoke("recent")
    assert prune_later(monkeypatch, connect("worker")).task_ids() == [waiting.id, "recent"]


def test_a_worker_that_starts_after_a_revocation_discards_the_task(app):
    @app.task(name="work", shared=False)
    def work():
        return "ran"

    canceled, wanted = work.delay(), work.delay()
    canceled.revoke()
    assert canceled.id not in state.revoked
    with start_worker(app, perform_ping_check=False):
        assert wanted.get(WAIT) == "ran"
    assert canceled.state == "REVOKED"

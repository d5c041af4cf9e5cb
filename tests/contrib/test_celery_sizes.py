"""Messages and results that are stored in parts, and the limit on their size."""

from itertools import product

import pytest
from celery import Task
from celery.app.trace import build_tracer
from kombu import Exchange, Queue
from kombu.exceptions import DecodeError

from contrib.test_celery import TASKS, WAIT, app, connect, consume, get, get_all, publish
from contrib.test_celery_backend import (
    callbacks,
    finish,
    interleave,
    leftovers,
    maintain_queue,
    parts,
    send_chord,
    take_requests,
)
from contrib.test_celery_broker import NEWS, connection_with
from paxos import MisuseError, blocking
from paxos.contrib.celery import _tasks
from paxos.contrib.celery._client import SharedClient
from paxos.contrib.celery._values import UPLOAD_TTL, LargeValues, Uploads

__all__ = ["app", "connect"]

pytestmark = pytest.mark.long

LARGE = "x" * 300_000
REPLIES = Queue(
    "me.reply.pidbox", Exchange("reply.pidbox", delivery_mode=1), "me", auto_delete=True
)
EVENTS = Queue("celeryev.me", Exchange("celeryev", "topic", delivery_mode=1), "a", auto_delete=True)

every_queue = pytest.mark.parametrize("queue", [TASKS, NEWS, REPLIES, EVENTS], ids=lambda q: q.name)


def bodies(cluster):
    return {info.name: info.size for info in cluster.list_objects() if ":bodies:" in info.name}


def maintain_results(app):
    list(app.backend._maintain())


def crash():
    raise blocking.ClosedError("crashed")


@every_queue
def test_a_large_message_keeps_its_place_and_leaves_no_parts(paxos_cluster, connect, queue):
    reader = connect("reader")
    queue(reader).declare()
    get_all(reader, queue)  # only a reader gets a broadcast
    publish(reader, 1, LARGE, 3, queue=queue)
    assert get_all(reader, queue) == [1, LARGE, 3]
    assert not any(bodies(paxos_cluster).values())


@every_queue
def test_a_message_beyond_the_limit_is_refused(paxos_cluster, connect, queue):
    reader = connect("reader")
    queue(reader).declare()
    get_all(reader, queue)  # only a reader gets a broadcast
    with (
        connection_with(paxos_cluster, max_bytes="300000") as sender,
        pytest.raises(MisuseError, match="max_bytes"),
    ):
        publish(sender, LARGE, queue=queue)


@pytest.mark.parametrize("limit", [0, -1, None, "16 MiB", float("inf")])
def test_an_invalid_limit_is_refused_by_name(app, limit):
    app.conf.result_backend_transport_options["max_bytes"] = limit
    with pytest.raises(MisuseError, match="max_bytes"):
        _ = app.backend


def test_a_message_with_later_steps_has_no_limit(app):
    app.conf.broker_transport_options["max_bytes"] = 1000
    (app.signature("first") | app.signature("second", [LARGE])).delay()
    assert len(take_requests(app)) == 1


def test_large_headers_are_stored_in_parts(connect):
    worker = connect("worker")
    publish(worker, "body", headers={"stamp": LARGE})
    message = get(worker)
    assert (message.payload, message.headers) == ("body", {"stamp": LARGE})


@pytest.mark.parametrize("queue", [NEWS, REPLIES, EVENTS], ids=lambda queue: queue.name)
@pytest.mark.parametrize("step", [(LargeValues, "set"), (blocking.Queue, "put")])
def test_nothing_remains_if_the_reader_leaves_during_an_upload(
    paxos_cluster, app, connect, monkeypatch, queue, step
):
    monkeypatch.setattr(SharedClient, "try_in_background", lambda _, call: call())
    reader = connect("reader")
    consume(reader, queue)
    interleave(monkeypatch, *step, reader.close)
    connect("sender").Producer(exchange=queue.exchange).publish(LARGE, queue.routing_key)
    for _ in range(2):  # the first round deletes the queue, and the second what it referred to
        maintain_queue(app)
    assert not leftovers(paxos_cluster)
    assert not bodies(paxos_cluster)


def test_an_orphan_is_deleted_from_a_queue_that_is_never_empty(paxos_cluster, app):
    app.send_task("kept", [LARGE], countdown=100)
    needed = bodies(paxos_cluster)
    app.send_task("canceled", [LARGE])
    paxos_cluster.queue[str]("celery:queue:celery").pop()
    maintain_queue(app)
    assert bodies(paxos_cluster) == needed
    paxos_cluster.advance(100)
    assert callbacks(app) == [LARGE]


def test_a_body_is_kept_although_listings_miss_its_message(app, monkeypatch):
    app.send_task("moving", [LARGE])
    monkeypatch.setattr(blocking.Queue, "jobs", lambda _: [])
    maintain_queue(app)
    assert callbacks(app) == [LARGE]


def test_a_state_of_any_size_replaces_one_of_any_size(paxos_cluster, app):
    for sizes in product([1, 261_000, 300_000], repeat=2):
        for state, size in zip(["PROGRESS", "SUCCESS"], sizes, strict=True):
            app.backend.store_result("id", "x" * size, state)
            assert app.AsyncResult("id").result == "x" * size
        app.backend.mark_as_done("id", LARGE + "again")
        assert app.AsyncResult("id").get(WAIT) == "x" * sizes[1]
        app.AsyncResult("id").forget()
        assert not leftovers(paxos_cluster), sizes


def test_a_wait_follows_states_that_do_not_fit_into_one_call(app):
    for task_id, size in [("a", 90_000), ("b", 250_000)]:
        app.backend.store_result(task_id, "x" * size, "PROGRESS")

    def on_message(meta):
        app.backend.mark_as_done(meta["task_id"], 1)

    assert len(list(app.backend.get_many("ab", interval=60, on_message=on_message))) == 2


def test_a_reader_gets_the_state_that_replaces_the_one_it_is_reading(app, monkeypatch):
    app.backend.store_result("id", LARGE, "PROGRESS")
    interleave(monkeypatch, LargeValues, "get", lambda: app.backend.mark_as_done("id", 7))
    assert app.AsyncResult("id").result == 7


@pytest.mark.parametrize("serializer", ["json", "msgpack", "pickle", "yaml"])
def test_a_reader_that_knows_no_parts_gets_an_error(paxos_cluster, app, serializer):
    app.conf.update(result_serializer=serializer, accept_content=[serializer])
    app.backend.mark_as_done("id", LARGE)
    (reference,) = paxos_cluster.dict[str, bytes]("celery:results").copy().values()
    with pytest.raises(DecodeError):
        app.backend.decode(reference)


def test_the_parts_of_a_result_expire_without_a_worker(paxos_cluster, app):
    app.conf.result_expires = 60
    app.backend.mark_as_done("id", LARGE)
    paxos_cluster.advance(UPLOAD_TTL + 70)
    assert "celery:result-parts" not in leftovers(paxos_cluster)


STEPS_OF_A_LARGE_RESULT = [
    (LargeValues, "set"),
    (blocking.Dict, "compare_and_set"),
    (blocking.Dict, "pop"),
    (LargeValues, "delete"),
    (Uploads, "forget"),
]


@pytest.mark.parametrize("step", STEPS_OF_A_LARGE_RESULT)
def test_a_crash_at_any_step_leaves_no_parts(paxos_cluster, app, monkeypatch, step):
    app.conf.result_expires = None
    app.backend.store_result("id", LARGE, "PROGRESS")
    interleave(monkeypatch, *step, crash)
    with pytest.raises(blocking.ClosedError):
        app.backend.mark_as_done("id", LARGE)
    app.AsyncResult("id").forget()
    paxos_cluster.advance(UPLOAD_TTL + 10)
    maintain_results(app)
    assert not leftovers(paxos_cluster)


@pytest.mark.parametrize("step", STEPS_OF_A_LARGE_RESULT)
def test_maintenance_at_any_step_keeps_the_parts_of_a_result(app, monkeypatch, step):
    app.backend.store_result("id", LARGE, "PROGRESS")
    interleave(monkeypatch, *step, lambda: maintain_results(app))
    app.backend.mark_as_done("id", LARGE)
    assert app.AsyncResult("id").result == LARGE


def test_a_chord_keeps_large_results_until_it_ends(paxos_cluster, app):
    app.conf.result_expires = 5
    _, requests = send_chord(app, parts(app, 2))
    for request in requests:
        finish(app, request, LARGE)
        paxos_cluster.advance(UPLOAD_TTL + 10)
        maintain_results(app)
    assert callbacks(app) == [[LARGE, LARGE]]
    assert not leftovers(paxos_cluster)


class Forwarding(Task):
    def __call__(self):
        return self.run()


class Shortening(Task):
    def __call__(self):
        return self.run()[:10]


@pytest.mark.parametrize("field", ["chain", "callbacks"])
@pytest.mark.parametrize(
    ("size", "options", "sent"),
    [
        (4990, {}, "later"),
        (4991, {}, "errback"),
        (4991, {"autoretry_for": [Exception]}, "errback"),
        (4991, {"base": Forwarding}, "errback"),
        (4991, {"base": Shortening}, "later"),
        (4991, {"ignore_result": True}, "later"),
    ],
)
def test_a_task_sends_either_its_later_step_or_its_errback(app, field, size, options, sent):
    app.conf.result_backend_transport_options["max_bytes"] = 5000

    @app.task(name="text", shared=False, lazy=False, **options)
    def text():
        return "x" * size

    _tasks.check_results_of(text)
    request = {
        "id": "id",
        field: [app.signature("later", immutable=True, task_id="later-id")],
        "errbacks": [app.signature("errback")],
        "delivery_info": {},
        "ignore_result": text.ignore_result,
    }
    build_tracer("text", text, app=app)("id", (), {}, request)
    assert [request.task for request in take_requests(app)] == [sent]

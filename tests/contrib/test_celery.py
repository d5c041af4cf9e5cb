"""The kombu transport and the result backend, in virtual time."""

from __future__ import annotations

import logging
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest
from celery import Celery
from kombu import Connection, Consumer, Exchange, Queue
from kombu.asynchronous import Hub

from paxos import FaultError, MisuseError
from paxos.blocking import LockLostError
from paxos.contrib.celery import PaxosBackend

WAIT = 60
"""Seconds for a message to arrive. Only a bug makes it matter."""

URL = "paxos://127.0.0.1:7001,127.0.0.1:7002/shop"
TASKS = Queue("tasks", Exchange("tasks"), "tasks")


@pytest.fixture
def connect(paxos_cluster):
    """Opens a kombu connection, as a client with this name and a session of 5 seconds."""
    with ExitStack() as stack:

        def open_connection(name):
            client = paxos_cluster.connect(name, session_ttl=5)
            connection = Connection("paxos://", transport_options={"cluster": client})
            return stack.enter_context(connection)

        yield open_connection


@pytest.fixture
def app(paxos_cluster):
    options = {"cluster": paxos_cluster}
    with Celery(broker="paxos://", backend="paxos://", set_as_current=False) as app:
        app.conf.broker_transport_options = options
        app.conf.result_backend_transport_options = options
        yield app
        app.pool.force_close_all()


def publish(connection, *bodies, queue=TASKS, **options):
    for body in bodies:
        connection.Producer().publish(
            body, exchange=queue.exchange, routing_key=queue.routing_key, declare=[queue], **options
        )


def get(connection, queue=TASKS):
    return queue(connection).get()


def get_all(connection, queue=TASKS):
    bodies = []
    while message := get(connection, queue):
        bodies.append(message.payload)
        message.ack()
    return bodies


def consume(connection, *queues, **options):
    """Return a consumer, and the list to which it appends its messages."""
    messages = []
    consumer = Consumer(connection, queues, on_message=messages.append, **options)
    consumer.consume()
    return consumer, messages


def _ignore(*_):
    pass


def start_receiving(connection):
    """Make a connection receive in the background, as in a worker. Its queues must be empty."""
    connection.register_with_event_loop(SimpleNamespace(add_reader=_ignore, remove=_ignore))
    with pytest.raises(TimeoutError):
        connection.drain_events(timeout=0)


@pytest.mark.long
def test_a_message_is_not_redelivered_while_its_session_lives(paxos_cluster, connect):
    worker, other = connect("worker"), connect("other")
    publish(worker, "slow")
    message = get(worker)
    paxos_cluster.crash(paxos_cluster.leader)
    paxos_cluster.sleep(30)
    assert get(other) is None
    message.ack()
    worker.close()
    assert get(other) is None


@pytest.mark.long
def test_a_message_is_redelivered_soon_after_its_session_expires(paxos_cluster, connect):
    worker, other = connect("worker"), connect("other")
    publish(worker, "task")
    message = get(worker)
    paxos_cluster.cut("worker")
    paxos_cluster.sleep(5 + 3)
    assert get_all(other) == ["task"]
    with pytest.raises(LockLostError):
        message.ack()


@pytest.mark.long
def test_a_consumer_gets_a_connection_error_once_its_messages_are_lost(paxos_cluster, connect):
    worker = connect("worker")
    publish(worker, "task")
    consume(worker, TASKS)
    worker.drain_events(timeout=WAIT)
    paxos_cluster.cut("worker")
    with pytest.raises(LockLostError) as raised:
        worker.drain_events(timeout=WAIT)
    assert isinstance(raised.value, worker.connection_errors)


@pytest.mark.long
def test_an_idle_consumer_logs_an_outage_and_waits_through_it(paxos_cluster, connect, caplog):
    worker = connect("worker")
    _, messages = consume(worker, TASKS)
    start_receiving(worker)
    paxos_cluster.crash("A", "B", "C")
    while "no answer about new tasks" not in caplog.text:
        paxos_cluster.sleep(1)
    paxos_cluster.sleep(15)
    assert caplog.text.count("no answer about new tasks") == 1
    paxos_cluster.start("A", "B", "C")
    publish(connect("sender"), "task")
    worker.drain_events(timeout=WAIT)
    assert [message.payload for message in messages] == ["task"]


@pytest.mark.long
def test_a_message_that_is_lost_before_its_delivery_is_received_again(paxos_cluster, connect):
    worker = connect("worker")
    _, messages = consume(worker, TASKS)
    start_receiving(worker)
    publish(worker, "task")
    queue = paxos_cluster.queue[str]("celery:queue:tasks")
    while not worker.transport._calls:
        paxos_cluster.sleep(0.1)
    paxos_cluster.cut("worker")
    paxos_cluster.sleep(10)
    paxos_cluster.heal()
    worker.drain_events(timeout=WAIT)
    messages[0].ack()
    assert queue.jobs() == []


@pytest.mark.long
def test_connecting_during_an_outage_is_a_connection_error(paxos_cluster, connect):
    connection = connect("worker")
    paxos_cluster.stop("A", "B")
    with pytest.raises(FaultError) as raised:
        connection.ensure_connection(max_retries=0, reraise_as_library_errors=False)
    assert isinstance(raised.value, connection.connection_errors)


@pytest.mark.long
def test_closing_returns_the_unacknowledged_messages_in_order(connect):
    worker = connect("worker")
    publish(worker, 1, 2, 3, 4, 5, 6)
    acknowledged, rejected, requeued, _, _ = (get(worker) for _ in range(5))
    acknowledged.ack()
    rejected.reject()
    worker.default_channel.basic_reject(requeued.delivery_tag, requeue=True)
    assert get(worker).payload == 3
    worker.close()
    assert get_all(connect("other")) == [4, 5, 3, 6]


@pytest.mark.long
def test_a_consumer_holds_no_more_than_its_prefetch_count_from_all_queues(connect):
    worker = connect("worker")
    mail = Queue("mail", Exchange("mail"), "mail")
    _, messages = consume(worker, TASKS, mail, prefetch_count=2)
    publish(worker, 1, 2)
    publish(worker, 3, 4, queue=mail)
    for _ in range(2):
        worker.drain_events(timeout=WAIT)
    with pytest.raises(TimeoutError):
        worker.drain_events(timeout=0.2)
    for done in range(2):
        messages[done].ack()
        worker.drain_events(timeout=WAIT)
    assert sorted(message.payload for message in messages) == [1, 2, 3, 4]


@pytest.mark.long
def test_a_consumer_that_cancels_itself_keeps_its_message_and_returns_the_rest(connect):
    worker, other = connect("worker"), connect("other")
    publish(worker, 1, 2)
    consumer = Consumer(worker, [TASKS], on_message=lambda _: consumer.cancel())
    consumer.consume()
    worker.drain_events(timeout=WAIT)
    assert get_all(other) == [2]


@pytest.mark.long
def test_two_channels_that_consume_one_queue_acknowledge_their_own_messages(connect):
    worker = connect("worker")
    publish(worker, 1, 2)
    first, second = (consume(worker.channel(), TASKS, prefetch_count=1)[1] for _ in range(2))
    for _ in range(2):
        worker.drain_events(timeout=WAIT)
    assert (len(first), len(second)) == (1, 1)
    for message in first + second:
        message.ack()
    worker.close()
    assert get(connect("other")) is None


@pytest.mark.long
def test_a_consumer_outlasts_another_of_the_same_queue(connect):
    worker = connect("worker")
    _, messages = consume(worker, TASKS)
    other, _ = consume(worker, TASKS)
    other.cancel()
    publish(worker, "task")
    worker.drain_events(timeout=WAIT)
    assert [message.payload for message in messages] == ["task"]


@pytest.mark.long
def test_a_consumer_of_several_queues_gets_the_messages_of_each_in_order(connect):
    worker = connect("worker")
    publish(worker, 1, 2, 3, 4)
    _, messages = consume(worker, TASKS, *(Queue(name) for name in "abc"))
    for _ in range(4):
        worker.drain_events(timeout=WAIT)
    assert [message.payload for message in messages] == [1, 2, 3, 4]


@pytest.mark.long
def test_an_event_loop_delivers_messages(connect):
    worker = connect("worker")
    publish(worker, 1, 2)
    _, messages = consume(worker, TASKS, no_ack=True)
    hub = Hub()
    worker.register_with_event_loop(hub)
    while len(messages) < 2:
        hub.run_once()
    worker.close()
    assert hub.readers == {}
    hub.close()
    assert get(connect("other")) is None


@pytest.mark.long
@pytest.mark.parametrize(
    ("kind", "bound_key", "matches"),
    [("direct", "a.b", 1), ("topic", "a.*", 2), ("fanout", "other", 3)],
)
def test_an_exchange_routes_to_the_queues_of_other_clients(connect, kind, bound_key, matches):
    worker, sender = connect("worker"), connect("sender")
    exchange = Exchange("news", kind)
    queues = [Queue(name, exchange, bound_key)(worker) for name in ("one", "two")]
    for queue in queues:
        queue.declare()
    queues[1].unbind_from(exchange, bound_key)
    keys = ["a.b", "a.c", "b.c"]
    for key in keys:
        sender.Producer(exchange=exchange).publish(key, routing_key=key)
    assert [get_all(worker, queue) for queue in queues] == [keys[:matches], []]


@pytest.mark.long
def test_a_binding_that_failed_can_be_declared_again(paxos_cluster, connect):
    worker = connect("worker")
    queue = TASKS(worker)
    queue.exchange.declare()
    paxos_cluster.cut("worker")
    with pytest.raises(FaultError):
        queue.queue_bind()
    paxos_cluster.heal()
    publish(worker, "task")
    assert get_all(worker) == ["task"]


@pytest.mark.long
def test_the_temporary_queue_of_a_dead_client_is_unbound_and_then_deleted(paxos_cluster, connect):
    exchange = Exchange("control", "fanout")

    def declare(name):
        queue = Queue(name, exchange, auto_delete=True)(connect(name))
        queue.declare()
        queue.get()  # only a reader gets a copy

    def queue_sizes():
        objects = paxos_cluster.list_objects()
        return {info.name.split("#")[0]: info.size for info in objects if info.type == "queue[str]"}

    declare("dead")
    declare("alive")
    producer = connect("sender").Producer(exchange=exchange)
    producer.publish("ping")
    paxos_cluster.cut("dead")
    paxos_cluster.sleep(10)
    producer.publish("ping")
    assert queue_sizes() == {"celery:queue:dead": 1, "celery:queue:alive": 2}
    declare("new")
    assert queue_sizes() == {"celery:queue:alive": 2}


@pytest.mark.long
@pytest.mark.parametrize(
    "item",
    [
        "{",
        "[]",
        "{}",
        '{"properties": 1}',
        '{"properties": {"body_encoding": "base64"}, "body": "x"}',
        '{"properties": {"body_encoding": "unknown"}, "body": "x"}',
    ],
)
def test_an_item_that_is_not_a_message_is_logged_and_discarded(
    paxos_cluster, connect, caplog, item
):
    paxos_cluster.queue[str]("celery:queue:tasks").put(item)
    worker = connect("worker")
    publish(worker, "task")
    _, messages = consume(worker, TASKS)
    worker.drain_events(timeout=WAIT)
    assert [message.payload for message in messages] == ["task"]
    (record,) = (record for record in caplog.records if record.levelno == logging.ERROR)
    assert f"{len(item)} characters" in record.getMessage()
    assert item not in record.getMessage()


@pytest.mark.long
def test_a_task_with_a_countdown_waits_in_the_cluster(paxos_cluster, app):
    app.send_task("later", countdown=3600)
    app.send_task("overdue", eta=datetime.now(UTC) - timedelta(hours=1))
    queue = paxos_cluster.queue[str]("celery:queue:celery")
    assert queue.size() == 1
    paxos_cluster.advance(3601)
    assert queue.size() == 2
    app.send_task("later", countdown=3600)
    assert app.control.purge() == 3
    assert queue.jobs() == []


@pytest.mark.long
def test_an_oversized_task_is_refused_at_the_sender(paxos_cluster, app):
    app.send_task("fits", ["x" * 190_000])
    with pytest.raises(MisuseError, match=r"'celery' takes 167\d{5} bytes .* limit is 16777216"):
        app.send_task("too large", ["x" * 2**24])
    assert paxos_cluster.queue[str]("celery:queue:celery").size() == 1


@pytest.mark.long
@pytest.mark.parametrize(("expires", "state"), [(60, "PENDING"), (0, "SUCCESS"), (None, "SUCCESS")])
def test_a_result_expires_after_the_configured_time(paxos_cluster, app, expires, state):
    app.conf.result_expires = expires
    app.backend.mark_as_done("id", 7)
    paxos_cluster.advance(58)
    assert app.AsyncResult("id").get() == 7
    paxos_cluster.advance(3)
    assert app.AsyncResult("id").state == state


@pytest.mark.long
def test_an_oversized_exception_still_fails_its_task(app):
    app.conf.broker_transport_options["max_bytes"] = 500_000
    app.backend.mark_as_failure("id", ValueError("x" * 300_000), traceback="x" * 300_000)
    with pytest.raises(MisuseError, match=r"this result takes 60\d{4} bytes"):
        app.AsyncResult("id").get(timeout=WAIT)


@pytest.mark.long
def test_a_forgotten_result_is_removed(paxos_cluster, app):
    app.backend.mark_as_done("id", 7)
    app.AsyncResult("id").forget()
    assert [info.size for info in paxos_cluster.list_objects()] == [0]


def test_a_url_may_list_several_hosts():
    app = Celery(broker=URL, backend=URL, set_as_current=False)
    assert app.connection().as_uri() == URL
    assert app.connection().clone().as_uri() == URL
    assert isinstance(app.backend, PaxosBackend)
    assert app.backend.as_uri() == URL
    app.backend.close()


SECRET = "paxos_token_" + "c2VjcmV0" * 175


@pytest.mark.parametrize(
    "url",
    [
        "paxos://127.0.0.1:7001",
        f"{URL};{URL}",
        f"paxos://:{SECRET}@127.0.0.1:7001/shop",
        f"{URL}?token={SECRET}",
    ],
    ids=["no name", "alternates", "token as password", "token in query"],
)
@pytest.mark.parametrize("show", [lambda app: app.connection().as_uri(), lambda app: app.backend])
def test_an_invalid_url_is_refused_without_showing_a_token(url, show):
    with pytest.raises(MisuseError) as raised:
        show(Celery(broker=url, backend=url, set_as_current=False))
    assert SECRET[:40] not in str(raised.value)

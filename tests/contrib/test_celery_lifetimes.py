"""When queues exist and end, and which names they may have."""

import gc
from contextlib import suppress

import pytest
from celery.app.trace import trace_task
from kombu import Connection, Exchange, Queue
from kombu.exceptions import ChannelError

from contrib.test_celery import TASKS, app, connect, consume, get, get_all, publish
from contrib.test_celery_broker import AS_TASK
from contrib.test_celery_workers import wait_until
from paxos import MisuseError
from paxos.blocking import LockLostError
from paxos.contrib.celery._client import SharedClient

__all__ = ["app", "connect"]

pytestmark = pytest.mark.long

ORDERS = Exchange("orders")
BILLING = Queue("billing", ORDERS, "paid", auto_delete=True)
EXPIRING = Queue("expiring", ORDERS, "paid", expires=60)


@pytest.fixture(autouse=True)
def _sweep_in_the_foreground(monkeypatch):
    monkeypatch.setattr(SharedClient, "try_in_background", lambda _, call: call())


def route(connection, body, **options):
    """Publish without declaring any queue."""
    connection.Producer(exchange=ORDERS).publish(body, routing_key="paid", **options)


def exists(connection, name):
    try:
        connection.default_channel.queue_declare(name, passive=True)
    except ChannelError:
        return False
    return True


def stored_queues(cluster):
    return [info.name for info in cluster.list_objects() if ":queue:" in info.name]


def sweep(connection):
    connection.default_channel.lifetimes.sweep()


def test_a_passive_declare_does_not_create_a_queue(connect):
    monitor = connect("monitor")
    assert [exists(monitor, "mial") for _ in range(2)] == [False, False]


@pytest.mark.parametrize("queue", [TASKS, BILLING, EXPIRING, Queue("unbound")], ids=repr)
def test_an_empty_queue_exists_until_any_connection_deletes_it(connect, queue):
    queue(connect("setup")).declare()
    monitor = connect("monitor")
    assert exists(monitor, queue.name)
    queue(connect("cleaner")).delete()
    assert not exists(monitor, queue.name)


def test_a_queue_that_was_only_sent_to_exists(connect):
    connect("sender").Producer().publish("hello", routing_key="undeclared", priority=9)
    assert exists(connect("monitor"), "undeclared")


def test_a_queue_that_another_connection_has_deleted_can_be_declared_again(connect):
    first = connect("first")
    TASKS(first).declare()
    TASKS(connect("cleaner")).delete()
    TASKS(first).declare()
    first.Producer(exchange=TASKS.exchange).publish("routed", routing_key="tasks")
    assert get_all(first) == ["routed"]


def test_an_auto_delete_queue_waits_for_its_first_consumer(paxos_cluster, connect):
    setup, sender = connect("setup"), connect("sender")
    BILLING(setup).declare()
    setup.close()
    paxos_cluster.advance(3600)
    route(sender, "first", delivery_mode=1)
    sweep(sender)
    assert get_all(sender, BILLING) == ["first"]


@pytest.mark.parametrize("end", ["cancel", "close", "crash"])
@pytest.mark.parametrize("declares", [True, False])
def test_an_auto_delete_queue_ends_with_its_last_consumer(paxos_cluster, connect, end, declares):
    sender, first, last = connect("sender"), connect("first"), connect("last")
    BILLING(sender).declare()
    consume(first, BILLING)
    consumer, _ = consume(last, BILLING, auto_declare=declares)
    first.close()
    publish(sender, "routed", queue=BILLING)
    assert get_all(sender, BILLING) == ["routed"]
    if end == "crash":
        paxos_cluster.cut("last")
        paxos_cluster.sleep(10)
    else:
        consumer.cancel() if end == "cancel" else last.close()
    route(sender, "dropped")
    assert not exists(sender, "billing")
    assert stored_queues(paxos_cluster) == []


def test_a_consumer_gets_its_binding_back_after_a_partition(paxos_cluster, connect):
    sender = connect("sender")
    consume(connect("monitor"), BILLING)
    paxos_cluster.cut("monitor")
    paxos_cluster.sleep(10)
    sweep(sender)
    paxos_cluster.heal()
    paxos_cluster.sleep(10)
    route(sender, "routed")
    assert get_all(sender, BILLING) == ["routed"]


def test_a_consumer_that_resumes_binds_its_queue_again(connect):
    worker = connect("worker")
    consumer, _ = consume(worker, BILLING)
    consumer.cancel()
    consumer.consume()
    route(worker, "routed")
    assert get_all(worker, BILLING) == ["routed"]


def test_a_connection_that_is_never_closed_holds_no_queue(paxos_cluster, connect):
    consume(Connection("paxos://", transport_options={"cluster": paxos_cluster}), BILLING)
    monitor = connect("monitor")

    def has_ended():
        gc.collect()
        return not exists(monitor, "billing")

    wait_until(has_ended)


def test_an_exclusive_queue_ends_with_its_connection(connect):
    owner, monitor = connect("owner"), connect("monitor")
    Queue("mine", exclusive=True)(owner).declare()
    assert exists(monitor, "mine")
    owner.close()
    assert not exists(monitor, "mine")


def test_an_unused_queue_expires_but_keeps_its_tasks(paxos_cluster, connect):
    sender = connect("sender")
    publish(sender, "message", queue=EXPIRING)
    route(sender, "task", **AS_TASK)
    paxos_cluster.advance(62)
    sweep(sender)
    route(sender, "not routed", **AS_TASK)
    assert get_all(sender, EXPIRING) == ["task"]


def test_a_queue_expires_after_its_unacknowledged_message_has_returned(paxos_cluster, connect):
    reader, worker = connect("reader"), connect("worker")
    publish(reader, "message", queue=EXPIRING)
    EXPIRING(reader).get(no_ack=False)
    paxos_cluster.advance(62)
    sweep(worker)
    reader.close()
    paxos_cluster.advance(62)
    sweep(worker)
    assert stored_queues(paxos_cluster) == []


@pytest.mark.parametrize("use", ["declare", "get", "consume"])
def test_a_queue_expires_only_after_its_last_use(paxos_cluster, connect, use):
    user, monitor = connect("user"), connect("monitor")
    queue = EXPIRING(user)
    queue.declare()
    if use == "consume":
        consume(user, queue)
    for _ in range(3):
        paxos_cluster.advance(50)
        sweep(monitor)
        if use != "consume":
            getattr(queue, use)()
    user.close()
    paxos_cluster.advance(58)
    assert exists(monitor, "expiring")
    paxos_cluster.advance(5)
    assert not exists(monitor, "expiring")
    assert not any(info.size for info in paxos_cluster.list_objects())


@pytest.mark.parametrize(("expires", "lifetime"), [(60, 60), (1, 5)])
def test_a_reply_waits_for_its_client_and_then_expires(
    paxos_cluster, app, connect, expires, lifetime
):
    app.conf.update(result_backend="rpc://", result_expires=expires)
    app.backend_cls = "rpc://"

    @app.task(name="late", shared=False)
    def task():
        return 7

    trace_task(task, "id", (), {}, {"id": "id", "reply_to": "gone"}, app=app)
    worker = connect("worker")
    paxos_cluster.advance(lifetime - 1)
    sweep(worker)
    assert stored_queues(paxos_cluster) == ["celery:queue:gone"]
    paxos_cluster.advance(3)
    sweep(worker)
    assert stored_queues(paxos_cluster) == []


@pytest.mark.parametrize("suffix", ["#priority-3", "#large", "#subscriber-" + "0" * 32])
@pytest.mark.parametrize(
    "use",
    [
        lambda queue: queue.declare(),
        lambda queue: queue.get(),
        lambda queue: queue.purge(),
        lambda queue: queue.delete(),
        lambda queue: queue.consume("tag", print),
        lambda queue: queue.bind_to("tasks"),
        lambda queue: queue.channel.Producer().publish("x", routing_key=queue.name),
    ],
)
def test_the_name_of_a_part_of_another_queue_is_refused(connect, suffix, use):
    with pytest.raises(MisuseError, match="a part of the queue 'tasks'"):
        use(Queue("tasks" + suffix)(connect("worker")))


def test_a_name_that_only_contains_such_a_suffix_is_an_ordinary_queue(connect):
    queue, sender = Queue("a#subscriber-list", ORDERS, "paid"), connect("sender")
    publish(sender, "kept", queue=queue)
    sender.close()
    assert get_all(connect("worker"), queue) == ["kept"]


def test_newlines_in_names_do_not_mix_up_bindings(connect):
    worker = connect("worker")
    routes = [("a", "b\nc", "q"), ("a\nb", "c", "q"), ("a", "b", "c\nq"), ("a\nb", "x", "r")]
    for exchange, key, name in routes:
        Queue(name, Exchange(exchange), key)(worker).declare()
    table = worker.default_channel.get_table
    found = [(name, key, queue) for name in ("a", "a\nb") for key, _, queue in table(name)]
    assert sorted(found) == sorted(routes)


def test_a_group_id_does_not_reach_another_chord(app):
    app.backend._chords.state_of("g").open(None)
    app.backend.add_to_chord("g", app.AsyncResult("extra"))
    assert app.backend._chords.state_of("g:added").parts.size() == 0


def test_a_lost_lock_of_the_caller_does_not_fence_celery(paxos_cluster, app, connect):
    with suppress(LockLostError), paxos_cluster.lock("mine"):
        paxos_cluster.force_release(paxos_cluster.contenders("mine")[0])
        result = app.send_task("sent", retry=False)
        app.backend.mark_as_done(result.id, 7)
    assert result.state == "SUCCESS"
    assert get(connect("worker"), Queue("celery")).headers["id"] == result.id

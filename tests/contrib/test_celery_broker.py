"""What the broker does as Redis does: options, priorities, broadcasts, ETAs and redelivery."""

import gc
import threading
import time
from contextlib import suppress
from contextvars import Context
from itertools import product
from types import SimpleNamespace

import pytest
from celery import Celery
from kombu import Connection, Exchange, Queue
from kombu.exceptions import OperationalError

from contrib.test_celery import (
    TASKS,
    URL,
    WAIT,
    app,
    connect,
    consume,
    get,
    get_all,
    publish,
    start_receiving,
)
from contrib.test_celery_workers import Deployment, running, wait_until
from paxos import FaultError, MisuseError
from paxos.contrib.celery import _channel, _messages, _options, _receiver, _worker
from paxos.objects import LockLostError

__all__ = ["app", "connect", "running"]

pytestmark = pytest.mark.long

MAIL = Queue("mail", Exchange("mail"), "mail")
NEWS = Queue("news", Exchange("news", "fanout"), auto_delete=True)
AS_TASK = {"headers": {"task": "add"}}


def connection_with(cluster, **options):
    return Connection("paxos://", transport_options={"cluster": cluster} | options)


def drain(connection, messages, count):
    for _ in range(count):
        connection.drain_events(timeout=WAIT)
        messages[-1].ack()
    return [message.payload for message in messages]


def move_wall_clock(monkeypatch, seconds):
    clock = SimpleNamespace(time=lambda: time.time() + seconds)
    for module in (_channel, _messages):
        monkeypatch.setattr(module, "time", clock)


@pytest.mark.parametrize("option", ["global_keyprefix", "key_prefix"])
def test_a_prefix_keeps_applications_apart(paxos_cluster, option):
    with (
        connection_with(paxos_cluster, **{option: "staging"}) as staging,
        connection_with(paxos_cluster, **{option: "production"}) as production,
    ):
        for queue in (TASKS, NEWS):
            for connection in (production, staging):
                queue(connection).declare()
                get_all(connection, queue)  # only a reader gets a broadcast
            publish(staging, "test", queue=queue)
            assert (get_all(production, queue), get_all(staging, queue)) == ([], ["test"])


def test_a_worker_reports_the_tasks_outside_its_prefix_once(paxos_cluster, connect, caplog):
    publish(connect("older"), 1, 2)
    maintenance = _worker.Maintenance(None)
    with connection_with(paxos_cluster, global_keyprefix="shop:") as worker:
        for _ in range(2):
            list(maintenance._check_queues(worker.Consumer([TASKS])))
    assert caplog.text.count("2 tasks wait in 'celery:queue:tasks'") == 1


def test_the_lost_lock_of_a_generator_does_not_fence_maintenance(paxos_cluster):
    stopped = threading.Event()

    def steps():
        stopped.set()
        paxos_cluster.counter("rounds").add()
        yield

    def hold():
        with suppress(LockLostError), paxos_cluster.lock("mine"):
            yield

    for _ in hold():
        paxos_cluster.force_release(paxos_cluster.contenders("mine")[0])
        Context().run(_worker._run_rounds, steps, 0, stopped)
    assert paxos_cluster.counter("rounds").get() == 1


def test_an_option_without_effect_is_logged_once_with_its_replacement(caplog):
    _options._warn_once.cache_clear()
    ours = {
        "visibility_timeout": "session_ttl",
        "socket_timeout": "`timeout`",
        "fanout_prefix": "key_prefix",
        "misspelled": "priority_steps",
    }
    options = dict.fromkeys([*ours, "global_keyprefix", "max_retries"], "1")
    for _ in range(2):
        Connection(URL, transport_options=options).as_uri()
    for (name, replacement), message in zip(ours.items(), caplog.messages, strict=True):
        assert f"`{name}` has no effect" in message
        assert replacement in message


@pytest.mark.parametrize("setting", ["broker_use_ssl", "redis_backend_use_ssl"])
def test_a_request_for_tls_is_refused_on_a_plain_connection(setting):
    app = Celery(broker=URL, backend=URL, set_as_current=False)
    app.conf[setting] = {"ssl_cert_reqs": "required"}
    with pytest.raises(MisuseError, match=setting):
        _ = app.connection().transport, app.backend


def test_a_report_shows_a_url_of_several_hosts():
    assert f"results:{URL}" in Celery(broker=URL, backend=URL, set_as_current=False).bugreport()


@pytest.mark.parametrize("prefetch", [1, 20])
@pytest.mark.parametrize(
    ("options", "order"),
    [({}, [2, 1, 0, 5, 4, 3, 8, 7, 6, 9]), ({"priority_steps": range(10)}, list(range(10)))],
)
def test_priorities_have_the_steps_of_redis(paxos_cluster, options, order, prefetch):
    with connection_with(paxos_cluster, **options) as worker:
        for priority in reversed(range(10)):
            publish(worker, priority, priority=priority)
        _, messages = consume(worker, TASKS, prefetch_count=prefetch)
        assert drain(worker, messages, 10) == order


def test_size_and_purge_cover_all_priorities(connect):
    worker = connect("worker")
    for priority in range(10):
        publish(worker, priority, priority=priority)
    assert TASKS(worker).queue_declare().message_count == 10
    assert TASKS(worker).purge() == 10
    assert get(worker) is None


@pytest.mark.parametrize(
    ("strategy", "order"), [("round_robin", "tmtm"), ("priority", "ttmm"), ("sorted", "mmtt")]
)
def test_queues_are_served_in_the_configured_order(paxos_cluster, strategy, order):
    with connection_with(paxos_cluster, queue_order_strategy=strategy) as worker:
        publish(worker, "t", "t")
        publish(worker, "m", "m", queue=MAIL)
        _, messages = consume(worker, TASKS, MAIL, prefetch_count=1)
        assert drain(worker, messages, 4) == list(order)


@pytest.mark.parametrize("cause", ["reject", "disconnect", "expiry"])
def test_only_a_second_delivery_is_marked(paxos_cluster, connect, cause):
    worker = connect("worker")
    publish(worker, "task")
    first = get(worker)
    assert not first.delivery_info.get("redelivered")
    if cause == "reject":
        first.requeue()
    elif cause == "disconnect":
        worker.close()
    else:
        paxos_cluster.cut("worker")
        paxos_cluster.sleep(10)
    assert get(connect("other")).delivery_info["redelivered"]


@pytest.mark.parametrize("is_late", [True, False])
def test_only_a_late_acknowledgment_returns_without_the_cluster(paxos_cluster, connect, is_late):
    worker = connect("worker")
    publish(worker, "task")
    message = get(worker)
    request = SimpleNamespace(message=message, task=SimpleNamespace(acks_late=is_late))
    _worker.note_late_acknowledgment(request)
    paxos_cluster.cut("worker")
    with suppress(FaultError):
        message.ack()
    assert message.acknowledged == is_late


@pytest.mark.parametrize("cause", ["room", "time", "close"])
def test_a_busy_worker_sends_the_acknowledgments_that_it_has_collected(
    paxos_cluster, connect, monkeypatch, cause
):
    if cause != "time":
        monkeypatch.setattr(_receiver, "_LINGER", 3600)
    worker = connect("worker")
    channel = worker.default_channel
    start_receiving(worker)
    publish(worker, *range(5))
    channel.min_batch = 4
    _, messages = consume(worker, TASKS, prefetch_count=5)
    for _ in range(5):
        worker.drain_events(timeout=WAIT)
    receiver = channel.receiver
    messages[0].ack()
    wait_until(lambda: cause == "time" or receiver._is_lingering)
    count = 4 if cause == "room" else 3
    for message in messages[1:count]:
        channel.allow_background_ack(message.delivery_tag)
        message.ack()
    if cause == "close":
        worker.close()
    queue = paxos_cluster.queue[str]("celery:queue:tasks")
    wait_until(lambda: len(list(queue.jobs())) == 5 - count)


def test_a_broadcast_reaches_exactly_the_current_consumers_of_one_name(paxos_cluster, connect):
    sender, first, second = connect("sender"), connect("first"), connect("second")
    publish(sender, "too early", queue=NEWS, **AS_TASK)
    _, all_along = consume(first, NEWS)
    consumer, with_a_pause = consume(second, NEWS)
    consumer.cancel()
    publish(sender, "in the pause", queue=NEWS, **AS_TASK)
    consumer.consume()
    publish(sender, "to both", queue=NEWS, **AS_TASK)
    assert drain(first, all_along, 2) == ["in the pause", "to both"]
    assert drain(second, with_a_pause, 1) == ["to both"]
    first.close()
    second.close()
    assert not any(info.size for info in paxos_cluster.list_objects())


@pytest.mark.parametrize("lifetime", ["auto_delete", "exclusive"])
def test_a_connection_that_only_declares_a_broadcast_gets_no_copy(paxos_cluster, connect, lifetime):
    news = Queue("news", NEWS.exchange, **{lifetime: True})
    news(connect("idle")).declare()
    publish(connect("sender"), "unread", queue=news)
    queues = [info for info in paxos_cluster.list_objects() if info.type == "queue[str]"]
    assert not any(info.size for info in queues)


def test_a_broadcast_reaches_a_poller_from_its_first_poll(connect):
    sender, poller = connect("sender"), connect("poller")
    NEWS(poller).declare()
    publish(sender, "too early", queue=NEWS)
    assert get_all(poller, NEWS) == []
    publish(sender, "in time", queue=NEWS)
    assert get_all(poller, NEWS) == ["in time"]


def test_one_thread_removes_all_subscriptions_that_end_in_an_outage(paxos_cluster):
    client = paxos_cluster.connect("worker")
    connections = [connection_with(client) for _ in range(5)]
    for connection in connections:
        consume(connection, NEWS)
    paxos_cluster.crash("A", "B", "C")
    before = set(threading.enumerate())
    for connection in connections:
        connection.close()
    started = [thread.name for thread in set(threading.enumerate()) - before]
    assert started.count("paxos-celery") == 1
    paxos_cluster.start("A", "B", "C")
    wait_until(lambda: not any(info.size for info in paxos_cluster.list_objects()))


def test_an_abandoned_queue_loses_only_transient_messages_that_are_not_tasks(
    paxos_cluster, connect
):
    sender, worker = connect("sender"), connect("worker")
    expected = {}
    cases = product(["auto_delete", "exclusive"], [0, 9], [1, 2], [{}, AS_TASK])
    for number, (flag, priority, mode, task) in enumerate(cases):
        queue = Queue(f"q{number}", Exchange("work"), f"q{number}", **{flag: True})
        consume(sender, queue)
        publish(sender, "kept", queue=queue, priority=priority, delivery_mode=mode, **task)
        expected[queue] = ["kept"] if task or mode == 2 else []
    sender.close()
    temporary = paxos_cluster.set[str]("celery:temporary-queues")

    def is_swept():
        worker.default_channel.lifetimes.sweep()
        return not temporary.size()

    wait_until(is_swept)
    assert {queue: get_all(worker, queue) for queue in expected} == expected


def test_an_event_expires_after_the_message_ttl_but_a_task_does_not(connect, monkeypatch):
    events = Queue("events", Exchange("events", delivery_mode=1), "events", message_ttl=600)
    monitor = connect("monitor")
    publish(monitor, "old", queue=events)
    publish(monitor, "task", queue=events, **AS_TASK)
    move_wall_clock(monkeypatch, 601)
    publish(monitor, "new", queue=events)
    _, messages = consume(monitor, events)
    assert drain(monitor, messages, 2) == ["task", "new"]


def test_a_monitor_that_keeps_up_gets_events_although_clocks_differ(connect, monkeypatch):
    events = Queue("events", Exchange("events", delivery_mode=1), "events", message_ttl=600)
    monitor = connect("monitor")
    _, messages = consume(monitor, events, prefetch_count=10)
    publish(monitor, 1, queue=events)
    drain(monitor, messages, 1)
    monkeypatch.setattr(_channel, "time", SimpleNamespace(time=lambda: 0.0))
    publish(monitor, 2, queue=events)
    assert drain(monitor, messages, 1) == [1, 2]


def test_delay_waits_out_only_one_timeout_and_works_again_after_the_outage(tmp_path, running):
    deployment = Deployment(tmp_path, running, "A")
    deployment.start_nodes("A")
    deployment.connect()
    app = Celery(broker=deployment.shop.url, set_as_current=False)
    app.conf.broker_transport_options = {"timeout": 3}
    running.callback(app.pool.force_close_all)
    app.send_task("before")
    deployment.shop.kill(deployment.nodes["A"])
    errors = []
    with pytest.raises(OperationalError):
        app.send_task("during", retry_policy={"errback": lambda error, _: errors.append(error)})
    assert ["still unavailable" in str(error) for error in errors] == [False, True, True, True]
    deployment.start_nodes("A")
    deployment.cluster.list_objects()
    app.send_task("after")
    assert deployment.cluster.queue[str]("celery:queue:celery").size() == 2


def test_an_application_shares_one_client_which_ends_when_it_is_discarded(tmp_path, running):
    deployment = Deployment(tmp_path, running, "A")
    deployment.start_nodes("A")
    deployment.connect()
    before = set(threading.enumerate())
    app = Celery(broker=deployment.shop.url, backend=deployment.shop.url, set_as_current=False)
    assert app.send_task("task").state == "PENDING"
    with app.connection() as connection:
        assert connection.default_channel.store.cluster is app.backend._store.cluster
    with app.producer_or_acquire() as producer:
        wakeups = producer.connection.transport._wakeup_reader
    del app, connection, producer

    def is_gone():
        gc.collect()
        return set(threading.enumerate()) <= before and wakeups.fileno() == -1

    wait_until(is_gone)

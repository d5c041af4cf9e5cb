"""Chords, and storing and waiting for results, in virtual time. The tests act as the worker."""

from itertools import product

import pytest
from celery import Celery, chord, exceptions, group
from celery.app.backends import BACKEND_ALIASES
from celery.app.task import Context
from kombu import Queue

from contrib.test_celery import WAIT, app
from paxos import FaultError, MisuseError, blocking
from paxos.contrib.celery import PaxosBackend, _options, _values, _worker
from paxos.contrib.celery._chord_state import ChordState
from paxos.contrib.celery._values import LargeValues

__all__ = ["app"]

pytestmark = pytest.mark.long


def take_requests(app):
    """Empty the queue, and return its tasks as a worker sees them."""
    requests = []
    with app.connection() as connection:
        while message := Queue("celery")(connection).get(no_ack=True):
            args, _, workflow = message.payload
            requests.append(Context(message.headers | workflow, args=args))
    return requests


def parts(app, count):
    return [app.signature("part") for _ in range(count)]


def send_chord(app, header):
    result = chord(header, app.signature("callback"), app=app).delay()
    return result, take_requests(app)


def finish(app, request, value):
    app.backend.mark_as_done(request.id, value, request)


def callbacks(app):
    return [request.args[0] for request in take_requests(app)]


def repair(app):
    for _ in range(2):  # the second round finds that nothing has changed
        list(app.backend.repair_chords())


def send_large_message(app, **options):
    (app.signature("first", **options) | app.signature("second", ["x" * 300_000])).delay()


def maintain_queue(app):
    with app.connection() as connection:
        consumer = connection.Consumer([Queue("celery")], auto_declare=False)
        list(_worker.Maintenance(None)._check_queues(consumer))


def interleave(monkeypatch, owner, method, action):
    """Run an action just before the next call of a method."""
    original = getattr(owner, method)

    def call(*args, **options):
        monkeypatch.setattr(owner, method, original)
        action()
        return original(*args, **options)

    monkeypatch.setattr(owner, method, call)


def leftovers(cluster):
    names = {info.name for info in cluster.list_objects() if info.size or ":chord:" in info.name}
    return names - {"celery:results", "celery:bindings", "celery:queues"}


def test_a_chord_calls_back_once_in_every_order_of_repeated_parts(paxos_cluster, app):
    for order in product(range(2), repeat=3):
        _, requests = send_chord(app, parts(app, 2))
        finished = set()
        sent = []
        for index in (*order, 0, 1):
            finish(app, requests[index], "repeated" if index in finished else index)
            finished.add(index)
            sent += callbacks(app)
            assert sent == ([[0, 1]] if len(finished) == 2 else []), order
    assert not leftovers(paxos_cluster)


@pytest.mark.parametrize(
    ("header", "expected"),
    [
        (lambda app: parts(app, 3), [0, 1, 2]),
        (lambda app: (part for part in parts(app, 3)), [0, 1, 2]),
        (lambda app: [*parts(app, 1), group(parts(app, 2), app=app)], [0, 1, 2]),
    ],
    ids=["list", "generator", "group"],
)
def test_a_chord_outlives_the_results_of_its_parts(paxos_cluster, app, header, expected):
    app.conf.result_expires = 5
    _, requests = send_chord(app, header(app))
    for index, request in enumerate(requests):
        paxos_cluster.advance(80_000)
        repair(app)
        finish(app, request, index)
    assert callbacks(app) == [expected]


def test_the_results_of_a_chord_may_exceed_the_size_of_a_value(paxos_cluster, app):
    _, requests = send_chord(app, parts(app, 3))
    for request in requests:
        finish(app, request, "x" * 150_000)
    assert callbacks(app) == [["x" * 150_000] * 3]
    assert not leftovers(paxos_cluster)


def test_a_chain_may_lead_to_a_chord_that_exceeds_the_size_of_a_value(app):
    header = [app.signature("part", ["x" * 150_000]) for _ in range(3)]
    (app.signature("first") | chord(header, app.signature("callback"), app=app)).delay()
    (request,) = take_requests(app)
    assert str(request.chain).count("x" * 150_000) == 3


def test_a_callback_gets_results_that_together_exceed_the_size_of_a_value(app):
    _, requests = send_chord(app, parts(app, 2))
    for request in requests:
        finish(app, request, "x" * 150_000)
    assert callbacks(app) == [["x" * 150_000] * 2]


@pytest.mark.parametrize("error", [FaultError, blocking.RefusedError])
def test_a_large_message_outlasts_a_failure_to_read_its_body(app, monkeypatch, error):
    def fail(*_):
        raise error("not now")

    send_large_message(app)
    with monkeypatch.context() as patch:
        patch.setattr(LargeValues, "get", fail)
        with pytest.raises(error):
            take_requests(app)
    assert len(take_requests(app)) == 1


STEPS_OF_A_LARGE_MESSAGE = [
    (LargeValues, "set"),
    (blocking.Queue, "put"),
    (blocking.Dict, "pop"),
    (blocking.ObjectCluster, "receive"),
    (LargeValues, "get"),
    (LargeValues, "delete"),
]


@pytest.mark.parametrize("step", STEPS_OF_A_LARGE_MESSAGE)
def test_a_crash_at_any_step_leaves_no_large_body(paxos_cluster, app, monkeypatch, step):
    def crash():
        raise blocking.ClosedError("crashed")

    def send_and_receive():
        send_large_message(app)
        take_requests(app)

    interleave(monkeypatch, *step, crash)
    with pytest.raises(blocking.ClosedError, match="crashed"):
        send_and_receive()
    take_requests(app)
    paxos_cluster.advance(_values.UPLOAD_TTL + 10)
    maintain_queue(app)
    assert not leftovers(paxos_cluster)


@pytest.mark.parametrize("step", STEPS_OF_A_LARGE_MESSAGE)
def test_maintenance_at_any_step_keeps_a_body_that_is_needed(app, monkeypatch, step):
    interleave(monkeypatch, *step, lambda: maintain_queue(app))
    send_large_message(app)
    assert len(take_requests(app)) == 1


@pytest.mark.parametrize("priority", [0, 9])
def test_maintenance_keeps_the_body_of_a_delayed_task(paxos_cluster, app, priority):
    send_large_message(app, countdown=120, priority=priority)
    maintain_queue(app)
    paxos_cluster.advance(130)
    assert len(take_requests(app)) == 1


def test_maintenance_keeps_the_body_of_an_unacknowledged_task(app):
    send_large_message(app)
    with app.connection() as connection:
        message = Queue("celery")(connection).get()
        maintain_queue(app)
        message.requeue()
    assert len(take_requests(app)) == 1


def test_maintenance_keeps_a_body_that_arrives_while_it_runs(app, monkeypatch):
    app.backend._store.large_bodies("celery").set("orphan", b"")
    interleave(monkeypatch, blocking.Dict, "__iter__", lambda: send_large_message(app))
    maintain_queue(app)
    assert len(take_requests(app)) == 1


def test_a_sender_that_stalls_until_its_body_is_gone_sends_again(paxos_cluster, app, monkeypatch):
    def stall():
        paxos_cluster.advance(_values.UPLOAD_TTL + 10)
        maintain_queue(app)

    interleave(monkeypatch, blocking.Queue, "put", stall)
    send_large_message(app)
    assert len(take_requests(app)) == 1


def test_a_chord_that_ends_while_it_is_sent_again_leaves_nothing(paxos_cluster, app, monkeypatch):
    _, (request,) = send_chord(app, parts(app, 1))
    interleave(monkeypatch, LargeValues, "get", lambda: finish(app, request, 1))
    app.backend.apply_chord((request.group, [app.AsyncResult(request.id)]), request.chord)
    assert callbacks(app) == [[1]]
    assert not leftovers(paxos_cluster)


def test_a_large_value_is_intact_around_the_size_of_a_chunk(paxos_cluster):
    values = LargeValues(paxos_cluster.dict[str, bytes]("large"))
    for size in (0, 59_999, 60_000, 60_001, 120_000):
        values.set("key", bytes(size))
        assert values.get("key") == bytes(size)
        values.delete("key")
        assert values.chunks.size() == 0


def test_a_chord_waits_once_for_a_task_that_is_added_twice(app):
    _, (first,) = send_chord(app, parts(app, 1))
    for _ in range(2):
        app.backend.add_to_chord(first.group, app.AsyncResult("added"))
    finish(app, first, 1)
    repair(app)
    assert callbacks(app) == []
    finish(app, Context(vars(first), id="added"), 2)
    assert callbacks(app) == [[1, 2]]


def test_a_failed_part_fails_the_callback(paxos_cluster, app):
    result, (first, second) = send_chord(app, parts(app, 2))
    app.backend.mark_as_failure(first.id, KeyError("tea"), request=first)
    finish(app, second, 2)
    assert str(result.result) == f"Dependency {first.id} raised KeyError('tea')"
    assert not leftovers(paxos_cluster)


@pytest.mark.filterwarnings("ignore:task_allow_error_cb_on_chord_header")
@pytest.mark.parametrize("depth", [1, 2])
def test_a_failure_in_a_nested_chord_calls_each_errback_once(paxos_cluster, app, depth):
    workflow = chord([app.signature("failing"), *parts(app, 1)], app.signature("inner"), app=app)
    for _ in range(depth):
        header = group([*parts(app, 1), workflow], app=app)
        workflow = chord(header, app.signature("callback"), app=app)
    workflow.link_error(app.signature("everywhere"))
    workflow.body.link_error(app.signature("outermost"))
    result = workflow.delay()
    for request in take_requests(app):
        if request.task == "failing":
            app.backend.mark_as_failure(request.id, KeyError("tea"), request=request)
        else:
            finish(app, request, 1)
    for _ in range(depth):
        repair(app)
    assert sorted(request.task for request in take_requests(app)) == ["everywhere", "outermost"]
    assert result.state == "FAILURE"
    assert not leftovers(paxos_cluster)


def test_a_nested_chord_calls_an_errback_that_is_given_by_name(app):
    callback = app.signature("inner", link_error=["by_name"])
    inner = chord([app.signature("failing")], callback, app=app)
    chord([inner], app.signature("callback"), app=app).delay()
    for request in take_requests(app):
        app.backend.mark_as_failure(request.id, KeyError("tea"), request=request)
    assert [request.task for request in take_requests(app)] == ["by_name"]


def test_mget_serves_callers_that_expect_a_dict_or_a_list(app):
    backend = app.backend
    backend.mark_as_done("id", 7)
    found = backend.mget([backend.get_key_for_task(name) for name in ("id", "missing")])
    assert found == {key: backend.get(key) for key in found}
    assert [backend.decode_result(item)["result"] for item in found] == [7]


def test_the_entry_point_yields_to_a_registered_class(app, monkeypatch):
    class Own(PaxosBackend):
        pass

    monkeypatch.setitem(BACKEND_ALIASES, "paxos", Own)
    assert type(app.backend) is Own


def test_a_part_that_fails_during_get_raises_its_own_error(app):
    result, (request,) = send_chord(app, parts(app, 1))
    app.backend.mark_as_started(result.id)

    def fail(_):
        app.backend.mark_as_failure(request.id, KeyError("tea"), request=request)

    with pytest.raises(KeyError):
        result.get(interval=3600, on_message=fail)


def test_a_chord_completes_whichever_parts_were_stored_but_not_counted(paxos_cluster, app):
    for counted in product([True, False], repeat=2):
        _, requests = send_chord(app, parts(app, 2))
        for index, request in enumerate(requests):
            assert callbacks(app) == []
            app.backend.mark_as_done(request.id, index, request if counted[index] else None)
            repair(app)
        assert callbacks(app) == [[0, 1]], counted
    assert not leftovers(paxos_cluster)


def test_a_worker_repairs_the_chord_of_a_sender_with_another_url(paxos_cluster, app, monkeypatch):
    monkeypatch.setattr(blocking, "connect", lambda _: paxos_cluster.connect("sender"))
    url = "paxos://127.0.0.1:7003/shop"
    with Celery(broker=url, backend=url, set_as_current=False) as sender:
        _, (request,) = send_chord(sender, parts(sender, 1))
        sender.pool.force_close_all()
        sender.backend.close()
    app.backend.mark_as_done(request.id, 1)
    repair(app)
    assert callbacks(app) == [[1]]


def test_results_of_an_earlier_run_do_not_complete_a_chord(app):
    app.backend.mark_as_done("nightly", "yesterday")
    send_chord(app, [app.signature("part", task_id="nightly")])
    repair(app)
    assert callbacks(app) == []


@pytest.mark.parametrize(
    "step", [(ChordState, "lock"), (ChordState, "remove"), (LargeValues, "delete")]
)
def test_a_chord_ends_although_its_last_worker_dies(paxos_cluster, app, monkeypatch, step):
    def die(*_):
        raise SystemExit

    _, (request,) = send_chord(app, parts(app, 1))
    with monkeypatch.context() as patch:
        patch.setattr(*step, die)
        with pytest.raises(SystemExit):
            finish(app, request, 1)
    repair(app)
    assert callbacks(app)[0] == [1]
    assert not leftovers(paxos_cluster)


def test_a_chord_without_progress_fails_and_is_removed(paxos_cluster, app):
    app.conf.result_chord_expires = 60
    result, (first, _) = send_chord(app, parts(app, 2))
    finish(app, first, 1)
    paxos_cluster.advance(62)
    repair(app)
    assert "result_chord_expires" in str(result.result)
    assert not leftovers(paxos_cluster)


def test_a_state_replaces_any_other_but_success(app):
    for states in product(["STARTED", "SUCCESS", "CUSTOM"], repeat=3):
        for index, state in enumerate(states):
            app.backend.store_result(str(states), index, state)
        expected = states.index("SUCCESS") if "SUCCESS" in states else 2
        assert app.AsyncResult(str(states)).result == expected


def test_durations_may_be_text(paxos_cluster, app):
    app.conf.update(result_expires="3600", result_failure_expires="60")
    app.backend.mark_as_done("good", 1)
    app.backend.mark_as_failure("bad", KeyError())
    results = paxos_cluster.dict[str, bytes]("celery:results")
    assert [results.ttl(key) for key in results] == pytest.approx([3600, 60], abs=5)


def test_an_invalid_duration_is_refused_by_name(app):
    app.conf.result_expires = "an hour"
    with pytest.raises(MisuseError, match="result_expires"):
        _ = app.backend


def test_a_setting_of_redis_is_logged_with_its_replacement(app, caplog):
    _options._warn_once.cache_clear()
    app.conf.redis_socket_timeout = 3
    _ = app.backend
    (message,) = caplog.messages
    assert "`redis_socket_timeout` has no effect with paxos://: `timeout`" in message


@pytest.fixture(params=["get", "join_native"])
def wait(request, app):
    """Waits for the task "id"."""
    if request.param == "get":
        return lambda **options: app.AsyncResult("id").get(**options)
    return lambda **options: app.ResultSet([app.AsyncResult("id")]).get(**options)[0]


def test_each_state_arrives_without_waiting_for_the_interval(app, wait):
    seen = []

    def on_message(meta):
        seen.append(meta["status"])
        app.backend.mark_as_done("id", 7)

    app.backend.mark_as_started("id")
    assert wait(interval=3600, on_message=on_message) == 7
    assert seen == ["STARTED", "SUCCESS"]


def test_a_subclass_can_transform_what_is_stored(app, wait):
    class Reversing(PaxosBackend):
        def set(self, key, value):
            super().set(key, value[::-1])

        def get(self, key):
            return (super().get(key) or b"")[::-1]

    app._backend = Reversing(app)
    app.backend.mark_as_done("id", 7)
    assert wait() == 7


def test_a_timeout_of_zero_still_finds_a_result(app, wait):
    with pytest.raises(exceptions.TimeoutError):
        wait(timeout=0)
    app.backend.mark_as_done("id", 7)
    assert wait(timeout=0) == 7


def test_a_failure_at_the_end_of_a_large_group_is_noticed(app):
    results = app.ResultSet([app.AsyncResult(str(n)) for n in range(1500)])
    with pytest.raises(KeyError):
        results.get(WAIT, on_interval=lambda: app.backend.mark_as_failure("1499", KeyError()))


@pytest.mark.parametrize(
    ("retries", "error"), [(0, FaultError), (2, exceptions.BackendGetMetaError)]
)
def test_a_wait_retries_as_often_as_configured(paxos_cluster, app, wait, caplog, retries, error):
    app.conf.update(result_backend_always_retry=retries > 0, result_backend_max_retries=retries)
    paxos_cluster.crash("A", "B", "C")
    with pytest.raises(error):
        wait()
    assert caplog.text.count("no answer about results") == retries


def test_a_wait_with_a_retry_policy_outlasts_an_outage(paxos_cluster, app, wait):
    policy = {"callback": lambda: paxos_cluster.start("A", "B", "C")}
    app.conf.result_backend_transport_options["retry_policy"] = policy
    app.backend.mark_as_done("id", 7)
    paxos_cluster.crash("A", "B", "C")
    assert wait() == 7

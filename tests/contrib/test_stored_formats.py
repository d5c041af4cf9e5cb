"""What the backends keep in a cluster, which later releases must still read.

Each fixture is a dump that a release wrote: 0.5.0 for number 1, 0.6.0 for 2 to 4, 0.7.0 for 5,
and 1.0.0 for 6 and 7.
"""

import json
import lzma
from pathlib import Path
from types import SimpleNamespace

import pytest
from celery import Celery
from celery.app.task import Context
from kombu import Connection, Exchange, Queue
from limits import parse, strategies

from cli.test_objects import cluster, node, paxos
from contrib.test_celery_backend import callbacks, finish, repair, take_requests
from paxos._history.celery import delete_unowned_bodies
from paxos.contrib import limits
from paxos.contrib.celery import PaxosBackend, _messages, _revocations
from paxos.contrib.celery._revocations import Revocations
from paxos.contrib.limits import PaxosStorage

__all__ = ["cluster", "node", "paxos"]

pytestmark = pytest.mark.long

FIXTURES = Path(__file__).parent / "fixtures"
UPLOAD_KEY = "420f6de3de3741daa030720d905148c6"
THREE = parse("3/day")
ORDERS = Queue("orders", Exchange("shop", "topic"), "order.*")
REPLIES = Queue("replies", Exchange("answers"), "mine", auto_delete=True, expires=600)


@pytest.fixture
def limiters(cluster, monkeypatch):
    """A limiter for each strategy, whose clock is stopped."""
    monkeypatch.setattr(limits, "time", SimpleNamespace(time=lambda: 1_800_000_000.5))
    storage = PaxosStorage(cluster=cluster)
    names = ["fixed-window", "moving-window", "sliding-window-counter"]
    return {name: strategies.STRATEGIES[name](storage) for name in names}


@pytest.fixture
def connection(cluster):
    with Connection("paxos://", transport_options={"cluster": cluster}) as opened:
        yield opened


@pytest.fixture
def backend(cluster):
    with Celery(set_as_current=False) as app:
        app.conf.result_backend_transport_options = {"cluster": cluster}
        yield PaxosBackend(app, "paxos://")


@pytest.fixture(scope="module")
def app(node):
    """Shared, because kombu would give a second one with these options the same, closed pool."""
    cluster, _ = node
    options = {"cluster": cluster}
    with Celery(broker="paxos://", backend="paxos://", set_as_current=False) as app:
        app.conf.update(broker_transport_options=options, result_backend_transport_options=options)
        yield app
        app.pool.force_close_all()


@pytest.fixture
def loaded_app(app, cluster, paxos, tmp_path):  # noqa: ARG001 - `cluster` cleans up
    """An application with the objects of `celery-3`, which is compressed for its large message."""
    dump = tmp_path / "dump"
    dump.write_bytes(lzma.decompress((FIXTURES / "celery-3.jsonl.xz").read_bytes()))
    paxos("load", str(dump))
    return app


@pytest.fixture
def loaded_store(connection, paxos, tmp_path):
    """A store with `celery-4`: two clock markers, and the first chunk of an upload."""
    dump = tmp_path / "dump"
    dump.write_bytes(lzma.decompress((FIXTURES / "celery-4.jsonl.xz").read_bytes()))
    paxos("load", str(dump))
    return connection.default_channel.store


def lines_of(dump):
    """Return the lines of a dump by object, without the TTLs, which count down."""
    lines = [json.loads(text) for text in dump.read_text().splitlines()]
    for line in lines:
        line["ttl"] = "ttl" in line
    return sorted(lines, key=lambda line: line["name"])


def test_stored_limits_still_count(limiters, paxos):
    paxos("load", str(FIXTURES / "limits-1.jsonl"))
    for name, limiter in limiters.items():
        assert limiter.get_window_stats(THREE, name).remaining == 1, name


def test_limits_are_stored_as_in_the_fixture(limiters, paxos, tmp_path):
    for name, limiter in limiters.items():
        limiter.hit(THREE, name, cost=2)
    paxos("dump", str(tmp_path / "dump"))
    assert lines_of(tmp_path / "dump") == lines_of(FIXTURES / "limits-1.jsonl")


def test_a_stored_message_is_delivered(connection, paxos):
    paxos("load", str(FIXTURES / "celery-1.jsonl"))
    assert ORDERS(connection).get(no_ack=True).payload == {"tea": 3}


def test_a_stored_binding_routes_messages(connection, paxos):
    paxos("load", str(FIXTURES / "celery-1.jsonl"))
    orders = ORDERS(connection)
    orders.purge()
    connection.Producer(exchange=ORDERS.exchange).publish("routed", routing_key="order.paid")
    assert orders.get(no_ack=True).payload == "routed"


def test_a_stored_result_is_found(backend, paxos):
    paxos("load", str(FIXTURES / "celery-1.jsonl"))
    assert backend.get_result("task-1") == 42


def test_celery_uses_the_objects_and_keys_of_the_fixture(connection, backend, paxos, tmp_path):
    """Messages and results contain random IDs and times, so their values are not compared."""
    producer = connection.Producer(exchange=ORDERS.exchange)
    producer.publish({"tea": 3}, routing_key="order.new", declare=[ORDERS])
    backend.mark_as_done("task-1", 42)
    paxos("dump", str(tmp_path / "dump"))
    written = [line for line in lines_of(tmp_path / "dump") if line["name"] != "celery:queues"]
    frozen = lines_of(FIXTURES / "celery-1.jsonl")
    frozen = [line for line in frozen if line["name"] != "celery:temporary-queues"]
    for line in written + frozen:
        if line["name"] != "celery:bindings":
            line.pop("value", None)
            line.pop("value_msgpack", None)
        elif "value" in line:
            del line["value"][1]  # the regular expression depends on the version of kombu
    assert written == frozen


def test_a_stored_chord_with_priorities_and_a_separate_body_completes(cluster, paxos):
    paxos("load", str(FIXTURES / "celery-2.jsonl"))
    options = {"cluster": cluster, "global_keyprefix": "shop:"}
    with Celery(broker="paxos://", backend="paxos://", set_as_current=False) as app:
        app.conf.update(broker_transport_options=options, result_backend_transport_options=options)
        (request,) = take_requests(app)
        app.backend.mark_as_done(request.id, 2)
        repair(app)
        assert callbacks(app) == [[1, 2]]
        app.pool.force_close_all()


def test_a_stored_message_in_several_chunks_is_delivered(loaded_app):
    (request,) = take_requests(loaded_app)
    assert request.chain[0]["args"] == ["x" * 300_000]


def test_a_stored_chord_waits_for_its_added_task(loaded_app):
    repair(loaded_app)
    assert [request.task for request in take_requests(loaded_app)] == ["first"]
    group = "ffcef78f-f30d-424c-85cb-89d699ae08ee"
    finish(loaded_app, Context(id="added", group=group, chord=loaded_app.signature("callback")), 2)
    assert callbacks(loaded_app) == [[1, 2]]


@pytest.mark.usefixtures("loaded_app")
def test_a_stored_event_keeps_its_age(cluster, monkeypatch):
    monkeypatch.setattr(_messages, "time", SimpleNamespace(time=lambda: 1_798_468_884.325688))
    (event,) = cluster.queue[str]("celery:queue:events").jobs("ready")
    assert _messages.age_of(_messages.peek(event.item)) == pytest.approx(60)


def test_a_stored_partial_upload_is_not_deleted_as_an_orphan(loaded_store):
    chunks = loaded_store.large_bodies("celery#large").chunks
    delete_unowned_bodies(chunks, lambda: loaded_store.may_need_bodies("celery#large"))
    assert list(loaded_store.large_bodies("celery#large").chunks) == [f"{UPLOAD_KEY}:0"]


def test_a_stored_partial_upload_is_not_read_as_a_whole_body(loaded_store):
    assert loaded_store.large_bodies("celery#large").get(UPLOAD_KEY) is None


@pytest.fixture
def app_with_parts(app, cluster, paxos, tmp_path):  # noqa: ARG001 - `cluster` cleans up
    """An application with `celery-5`: a result and headers in parts, and a failed nested chord."""
    dump = tmp_path / "dump"
    dump.write_bytes(lzma.decompress((FIXTURES / "celery-5.jsonl.xz").read_bytes()))
    paxos("load", str(dump))
    app.backend._store.delete_orphans()
    app.backend._store.large_results.delete_orphans()
    return app


def test_a_stored_result_in_parts_is_found(app_with_parts):
    assert app_with_parts.AsyncResult("large").result == "x" * 300_000


def test_a_stored_message_with_large_headers_is_delivered(app_with_parts):
    (request,) = take_requests(app_with_parts)
    assert (request.args, request.stamp) == ([1], "x" * 300_000)


def test_a_stored_nested_chord_does_not_call_its_errback_again(app_with_parts):
    repair(app_with_parts)
    assert app_with_parts.AsyncResult("outer").state == "FAILURE"
    assert [request.task for request in take_requests(app_with_parts)] == ["stamped"]


@pytest.mark.usefixtures("cluster")
def test_declarations_and_revocations_are_stored_as_in_the_fixture(
    app, paxos, tmp_path, monkeypatch
):
    monkeypatch.setattr(_revocations, "time", SimpleNamespace(time=lambda: 1_800_000_000.5))
    with app.connection() as connection:
        REPLIES(connection).declare()
        Queue("two\nlines", Exchange("answers"), "key")(connection).declare()
    app.control.revoke("task-1")
    app.control.revoke_by_stamped_headers({"batch": [7, "eight"]})
    paxos("dump", str(tmp_path / "dump"))
    written, frozen = (lines_of(it) for it in (tmp_path / "dump", FIXTURES / "celery-6.jsonl"))
    for line in written + frozen:
        line.pop("delay", None)  # it counts down
    assert written == frozen


def test_the_time_of_the_next_pruning_is_stored_as_in_the_fixture(connection, paxos, tmp_path):
    paxos("load", str(FIXTURES / "celery-6.jsonl"))
    list(Revocations(connection.default_channel.store).prune())
    paxos("dump", str(tmp_path / "dump"))
    (frozen,) = lines_of(FIXTURES / "celery-7.jsonl")
    assert frozen in lines_of(tmp_path / "dump")


def test_a_stored_declaration_makes_its_queue_exist(connection, paxos):
    paxos("load", str(FIXTURES / "celery-6.jsonl"))
    assert connection.default_channel.queue_declare("replies", passive=True).message_count == 0


def test_a_stored_revocation_covers_its_tasks(connection, paxos):
    paxos("load", str(FIXTURES / "celery-6.jsonl"))
    revocations = Revocations(connection.default_channel.store)
    assert revocations.task_ids() == ["task-1"]
    assert revocations.covers({"headers": {"id": "other", "stamps": {"batch": 7}}})

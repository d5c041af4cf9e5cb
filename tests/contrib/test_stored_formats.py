"""What the backends keep in a cluster, where workers of different releases share it.

Each fixture is a dump of the objects that a release wrote: 0.6.0 for `celery-2`, otherwise 0.5.0.
"""

import json
from pathlib import Path
from types import SimpleNamespace

import pytest
from celery import Celery
from kombu import Connection, Exchange, Queue
from limits import parse, strategies

from cli.test_objects import cluster, node, paxos
from contrib.test_celery_backend import callbacks, repair, take_requests
from paxos.contrib import limits
from paxos.contrib.celery import PaxosBackend
from paxos.contrib.limits import PaxosStorage

__all__ = ["cluster", "node", "paxos"]

pytestmark = pytest.mark.long

FIXTURES = Path(__file__).parent / "fixtures"
THREE = parse("3/day")
ORDERS = Queue("orders", Exchange("shop", "topic"), "order.*")
REPLIES = Queue("replies", Exchange("answers"), "mine", auto_delete=True)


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
    producer.publish({"tea": 3}, routing_key="order.new", declare=[ORDERS, REPLIES])
    backend.mark_as_done("task-1", 42)
    paxos("dump", str(tmp_path / "dump"))
    REPLIES(connection).delete()  # its ephemeral binding must not outlive this test
    written = lines_of(tmp_path / "dump")
    frozen = lines_of(FIXTURES / "celery-1.jsonl")
    for line in written + frozen:
        if line["name"] != "celery:bindings":
            line.pop("value", None)
            line.pop("value_msgpack", None)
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

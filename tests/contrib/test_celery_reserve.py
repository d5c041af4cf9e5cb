"""In a full cluster, a sender gets an error, and a worker keeps writing."""

import re
import threading

import pytest
from celery import Celery
from celery.app.trace import trace_task

from paxos.blocking import ClusterFullError
from paxos.contrib.celery import _client
from paxos.runtime._capacity.process_memory import MemoryLimit
from paxos.runtime._recovery import recover
from paxos.testing import LocalCluster


def test_only_a_worker_may_write_to_a_full_cluster(monkeypatch):
    monkeypatch.setattr(recover, "memory_limit", lambda: MemoryLimit(2 << 20))
    monkeypatch.setattr(_client, "_is_worker", threading.Event())
    with (
        LocalCluster(nodes="A") as cluster,
        Celery(broker="paxos://", backend="paxos://", set_as_current=False) as app,
    ):
        app.conf.broker_transport_options = {"cluster": cluster}
        app.conf.result_backend_transport_options = {"cluster": cluster}

        def fill():
            for _ in range(100):
                app.send_task("task", ["x" * 10_000])

        with pytest.raises(ClusterFullError):
            fill()
        _client.use_reserve()
        follow_up = app.send_task("follow-up")
        app.backend.mark_as_done(follow_up.id, 42)
        assert follow_up.get() == 42


@pytest.mark.long
@pytest.mark.parametrize("what", ["message", "result"])
def test_a_refused_large_value_leaves_no_parts_behind(monkeypatch, what):
    monkeypatch.setattr(recover, "memory_limit", lambda: MemoryLimit(2 << 20))
    monkeypatch.setattr(_client, "_is_worker", threading.Event())
    with (
        LocalCluster(nodes="A") as cluster,
        Celery(broker="paxos://", backend="paxos://", set_as_current=False) as app,
    ):
        app.conf.broker_transport_options = {"cluster": cluster}
        app.conf.result_backend_transport_options = {"cluster": cluster}
        cluster.dict[str, bytes]("other").set("data", bytes(250_000))
        large = "x" * 330_000
        store = {
            "message": lambda: app.send_task("task", [large]),
            "result": lambda: app.backend.mark_as_done("task-id", large),
        }
        with pytest.raises(ClusterFullError):
            store[what]()
        sizes = {info.name: info.size for info in cluster.list_objects()}
    parts = [size for name, size in sizes.items() if re.search("uploads|bodies|parts", name)]
    assert parts == [0, 0, 0]


def test_a_result_that_can_never_fit_fails_its_task(monkeypatch):
    monkeypatch.setattr(recover, "memory_limit", lambda: MemoryLimit(2 << 20))
    monkeypatch.setattr(_client, "_is_worker", threading.Event())
    with (
        LocalCluster(nodes="A") as cluster,
        Celery(backend="paxos://", set_as_current=False) as app,
    ):
        app.conf.result_backend_transport_options = {"cluster": cluster}

        @app.task(name="large", shared=False)
        def task():
            return "x" * 900_000

        _client.use_reserve()
        with pytest.warns(RuntimeWarning, match="outside body"):
            trace_task(task, "id", (), {}, {"id": "id"}, app=app)
        with pytest.raises(ClusterFullError, match="the whole cluster has room for"):
            app.AsyncResult("id").get()

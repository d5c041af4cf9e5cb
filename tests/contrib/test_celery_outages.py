"""A task that ends during an outage keeps its result and its workflow."""

import logging
from itertools import count

import pytest
from celery.app.trace import trace_task
from celery.backends.base import Backend
from kombu import Queue

from contrib.test_celery import WAIT, app, connect, get
from contrib.test_celery_backend import callbacks, parts, send_chord, take_requests
from paxos import FaultError
from paxos.contrib.celery import _client

__all__ = ["app", "connect"]

pytestmark = pytest.mark.long

FAILURES = 25
"""More than any retry policy of Celery allows by default."""


@pytest.fixture
def run(paxos_cluster, app, monkeypatch):
    """Runs a task that crashes the cluster. That restarts after many retries."""
    monkeypatch.setattr(_client, "_RETRY_DELAY", 0)
    app.conf.result_backend_max_sleep_between_retries_ms = 0
    retries = count(1)

    def on_retry(*_):
        if next(retries) == FAILURES:
            paxos_cluster.start("A", "B", "C")

    class Restarter(logging.Handler):
        def emit(self, record):
            if record.name.startswith("paxos") and "retrying" in str(record.msg):
                on_retry()

    monkeypatch.setattr(logging.root, "handlers", [*logging.root.handlers, Restarter()])
    monkeypatch.setattr(Backend, "_sleep", on_retry)  # Celery 5.5 does not log its own retries

    @app.task(name="crash", shared=False)
    def crash(error):
        paxos_cluster.crash("A", "B", "C")
        if error is not None:
            raise error
        return 42

    def run_task(error=None, **request):
        request = {"id": "id"} | request
        trace_task(crash, request["id"], (error,), {}, request, app=app)

    return run_task


def test_a_result_is_stored_after_the_outage(app, run):
    run()
    assert app.AsyncResult("id").get(WAIT) == 42


def test_a_failure_is_stored_after_the_outage(app, run):
    run(KeyError("x"))
    assert isinstance(app.AsyncResult("id").result, KeyError)


def test_the_next_step_of_a_chain_is_sent_after_the_outage(app, run):
    run(chain=[app.signature("next")])
    assert [request.args for request in take_requests(app)] == [[42]]
    assert app.AsyncResult("id").state == "SUCCESS"


def test_a_chord_counts_a_part_after_the_outage(app, run):
    _, (request, other) = send_chord(app, parts(app, 2))
    app.backend.mark_as_done(other.id, 1, other)
    run(id=request.id, group=request.group, group_index=0, chord=request.chord)
    assert callbacks(app) == [[42, 1]]


def test_a_reply_is_sent_after_the_outage(app, connect, run):
    app.backend_cls = "rpc://"
    run(reply_to="client")
    assert get(connect("client"), Queue("client")).payload["result"] == 42


def test_a_program_that_is_not_a_worker_gets_the_error(paxos_cluster, app):
    paxos_cluster.crash("A", "B", "C")
    with pytest.raises(FaultError):
        app.backend.mark_as_done("id", 42)


@pytest.mark.parametrize("cause", ["result", "arguments"])
def test_a_result_that_cannot_be_encoded_fails_its_task(app, cause):
    app.conf.result_extended = cause == "arguments"

    @app.task(name="work", shared=False)
    def task(argument):
        return argument if cause == "result" else 1

    trace_task(task, "id", (object(),), {}, {"id": "id"}, app=app)
    assert app.AsyncResult("id").state == "FAILURE"

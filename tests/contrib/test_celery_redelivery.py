"""Which tasks a worker runs again after it has lost its lease."""

import pytest
from billiard.einfo import ExceptionInfo
from celery.app.trace import trace_task
from celery.backends.filesystem import FilesystemBackend
from celery.exceptions import BackendStoreError, Ignore, OperationalError, Reject, Retry
from celery.worker.request import Request
from kombu import Queue
from vine import promise

from contrib.test_celery import app, connect, get
from paxos import FaultError
from paxos.blocking import LockLostError
from paxos.contrib.celery import _tasks

__all__ = ["app", "connect"]

pytestmark = pytest.mark.long

QUEUE = Queue("celery")


@pytest.fixture
def started(app, connect):
    """A task in a worker whose event loop never gets to send an acknowledgment."""

    @app.task(name="work", shared=False, acks_late=True)
    def work():
        pass

    work.delay()
    message = get(connect("worker"), QUEUE)
    request = Request(message, app=app, on_ack=promise(), on_reject=promise())
    _tasks.track_completion(request)
    return request


def end(request, error=None):
    try:
        if error is not None:
            raise error
    except type(error):
        request.on_success((True, ExceptionInfo(), 0))
    else:
        request.on_success((False, "", 0))


def lose_lease(cluster):
    cluster.cut("worker")
    cluster.sleep(8)
    cluster.heal()


@pytest.mark.parametrize(
    "error", [None, KeyError(), Ignore(), Retry(), Reject(), LockLostError("its own")], ids=repr
)
def test_a_finished_task_is_only_acknowledged(paxos_cluster, started, connect, caplog, error):
    lose_lease(paxos_cluster)
    end(started, error)
    assert get(connect("again"), QUEUE) is None
    assert paxos_cluster.queue[str]("celery:queue:celery").jobs() == []
    assert "held the GIL for longer than `session_ttl`" in caplog.text


@pytest.mark.parametrize(
    "error",
    [
        Reject(requeue=True),
        Reject(OperationalError()),
        OperationalError(),
        BackendStoreError(),
        FaultError(),
    ],
    ids=["requeue", "retry not sent", "step not sent", "retries exhausted", "result not stored"],
)
def test_an_unfinished_task_runs_again(paxos_cluster, started, connect, error):
    lose_lease(paxos_cluster)
    end(started, error)
    assert get(connect("again"), QUEUE).headers["id"] == started.id


@pytest.mark.filterwarnings("ignore:Exception raised outside body")
def test_a_task_runs_again_if_another_backend_could_not_store_its_result(
    paxos_cluster, app, started, connect, tmp_path
):
    results = tmp_path / "results"
    results.mkdir()
    started.task.backend = FilesystemBackend(results.as_uri(), app=app)
    results.rmdir()
    lose_lease(paxos_cluster)
    outcome = trace_task(started.task, started.id, (), {}, started.request_dict, app=app)
    started.on_success((True, outcome.retval, 0))
    assert get(connect("again"), QUEUE).headers["id"] == started.id


def test_a_task_that_was_canceled_with_its_connection_runs_again(app, started, connect):
    app.conf.worker_cancel_long_running_tasks_on_connection_loss = True
    started.message.channel.close()
    end(started)
    assert get(connect("again"), QUEUE).headers["id"] == started.id


def test_another_message_with_the_same_task_id_runs(app, started, connect):
    end(started)
    app.send_task("work", task_id=started.id)
    worker = connect("again")
    get(worker, QUEUE).requeue()
    assert get(worker, QUEUE).headers["id"] == started.id


def test_an_early_acknowledgment_is_durable_before_the_task_starts(paxos_cluster, started):
    started.task.acks_late = False
    started.acknowledge()
    assert paxos_cluster.queue[str]("celery:queue:celery").jobs() == []

"""What a worker adds to the life cycle of a task, where Celery has no suitable signal."""

# Celery has no type annotations, and kombu has few.
# mypy: disable-error-code="import-untyped"
# pyright: basic

from collections.abc import Callable
from functools import wraps
from inspect import iscoroutinefunction
from typing import Any, Final
from weakref import WeakSet, ref

from celery import current_app
from celery.app import trace
from celery.exceptions import BackendError, OperationalError, Reject

from paxos import FaultError, blocking
from paxos.contrib.celery._backend import PaxosBackend
from paxos.contrib.celery._channel import Channel
from paxos.contrib.celery._finished import MessageID, finished_messages

_OUTAGE_ERRORS: Final = BackendError, FaultError, OperationalError

_checked_tasks = WeakSet[Any]()


def track_completion(request: Any, **_: Any) -> None:
    """Handle the signal `task_received`."""
    channel = request.message.channel
    if not isinstance(channel, Channel):
        return
    message = channel.message_id(request.message.delivery_tag)
    if message is not None:
        completion = _Completion(request, channel, message)
        request.on_ack.then(completion.on_ack)
        request.on_reject = completion.on_reject
        request.on_failure = completion.on_failure


class _Completion:
    """Records that a worker is done with a message.

    The channel learns that too late: Celery defers acknowledgments to its event loop, which the
    task may block, and which may deliver the same message again first.
    """

    def __init__(self, request: Any, channel: Channel, message: MessageID) -> None:
        self._request: Callable[[], Any] = ref(request)  # a cycle would keep its body in memory
        self._channel = channel
        self._message = message
        self._reject = request.on_reject
        self._has_failed_in_outage = False

    def on_ack(self, *_: Any) -> None:
        self._finish()
        request = self._request()
        if not request.task.acks_late:
            self._channel.acknowledge_now(request.message.delivery_tag)

    def on_reject(self, logger: Any, errors: Any, requeue: bool = False) -> None:
        if not requeue:
            self._finish()
        self._reject(logger, errors, requeue)

    def on_failure(self, exc_info: Any, *args: Any, **options: Any) -> Any:
        request = self._request()
        self._has_failed_in_outage = _is_outage(exc_info, request.task.backend)
        return type(request).on_failure(request, exc_info, *args, **options)

    def _finish(self) -> None:
        if self._has_failed_in_outage:  # only another run can store its result and send later steps
            return
        conf = self._request().app.conf
        if self._channel.closed and conf.worker_cancel_long_running_tasks_on_connection_loss:
            return  # the pools of greenlets report a canceled task as a success
        finished_messages.add(self._message)


def _is_outage(exc_info: Any, backend: Any) -> bool:
    if exc_info.internal and not isinstance(backend, PaxosBackend):
        return True  # it was raised outside the task, and each backend has its own errors
    error = getattr(exc_info.exception, "exc", exc_info.exception)  # billiard may have wrapped it
    cause = type(error.reason) if isinstance(error, Reject) else exc_info.type
    # A task that holds the GIL would lose a lock of its own in every run.
    return issubclass(cause, _OUTAGE_ERRORS) and not issubclass(cause, blocking.LockLostError)


def check_results_of(task: Any) -> None:
    """Make a task raise if its result is too large. Celery sends later steps before storing it."""
    if task in _checked_tasks:
        return
    _checked_tasks.add(task)
    if trace.task_has_custom(task, "__call__"):  # it may change the result of `run`
        type(task).__call__ = _with_size_check(task, type(task).__call__)
    elif not iscoroutinefunction(task.run):  # a pool that awaits tasks must still recognize it
        task.run = _with_size_check(task, task.run)


def prepare_child(sender: Any, **_: Any) -> None:
    """Handle the signal `worker_process_init`. A spawned child inherits no checks."""
    app: Any = current_app
    for name, task in app.tasks.items():
        if task not in _checked_tasks:
            check_results_of(task)
            task.__trace__ = trace.build_tracer(name, task, app.loader, sender, app=task.app)


def _with_size_check(task: Any, function: Callable[..., Any]) -> Any:
    @wraps(function)
    def run(*args: Any, **kwargs: Any) -> Any:
        result = function(*args, **kwargs)
        if _sends_before_storing(task) and isinstance(task.backend, PaxosBackend):
            task.backend._check_result(result)
        return result

    return run


def _sends_before_storing(task: Any) -> bool:
    request = task.request
    if request.is_eager or not (request.chain or request.callbacks):
        return False
    if hasattr(trace, "get_actual_ignore_result"):  # in newer releases, a request can override it
        return not trace.get_actual_ignore_result(task, request)
    return not (task.ignore_result or request.ignore_result)

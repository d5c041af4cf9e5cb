"""Runs a command or query that is called on an instance itself, as in a unit test."""

# A client never needs the evaluator. The lab imports this file, so it cannot say `lazy`.
__lazy_modules__ = ["paxos.state_machine._evaluation.plain"]

from collections.abc import Callable
from functools import wraps
from types import MethodType
from typing import Any

from paxos._history.running_rules import is_in_replica
from paxos.state_machine._classic.classes import classic_of
from paxos.state_machine._classic.machine import start_tracking
from paxos.state_machine._classic.operations import undoing_errors
from paxos.state_machine._classic.undo import Tracker
from paxos.state_machine._declarations.methods import (
    AnyMethod,
    direct_call,
    parameters_of,
    traits_of,
)
from paxos.state_machine._evaluation.plain import PlainInstance


def bind(machine: Any, method: AnyMethod) -> Callable[..., Any]:
    """Return a command or query as a method of an instance that no evaluator has made."""
    function = method.function
    if traits_of(method).is_atomic:
        function = undoing_errors(function)
    bound = MethodType(function, machine)
    tracker: Tracker | None = getattr(machine, Tracker.KEY, None)
    if tracker is None or tracker.journal.is_open or tracker.journal.is_bypassed:
        return bound  # it is part of the call that is running
    if method.kind == "query" and not (machine._declaration.may_run_once and is_plain(machine)):
        return tracker.isolated(bound)  # as in `read_local`, which must inspect no type
    if runs_once(machine):
        return _as_on_leader(machine, method, bound)
    return _as_on_every_node(machine, method, bound)


def is_plain(machine: Any) -> bool:
    """Whether a machine is outside of any replica, whose log would fix the rules."""
    journal = getattr(machine, Tracker.KEY).journal
    return not (journal.was_made_in_replica or journal.incidents or is_in_replica())


def runs_once(machine: Any) -> bool:
    """Whether direct calls follow the rules of the leader, and not those of a classic machine."""
    if not machine._declaration.may_run_once:
        return False
    return is_plain(machine) or bool(classic_of(type(machine)).refusal)


def _as_on_leader(machine: Any, method: AnyMethod, bound: MethodType) -> Callable[..., Any]:
    tracker: Tracker = getattr(machine, Tracker.KEY)

    @wraps(bound)
    def run(*args: Any, **kwargs: Any) -> Any:
        if tracker.journal.is_open:  # the caller has kept this bound method
            return bound(*args, **kwargs)
        call = direct_call(method, args, kwargs)
        if tracker.direct_calls is None:
            tracker.direct_calls = PlainInstance(machine, tracker.settled)
        arguments = call.payload.removeprefix(parameters_of(method).head)
        return call.decode(tracker.direct_calls.run(machine, method, arguments))

    return run


def _as_on_every_node(machine: Any, method: AnyMethod, bound: MethodType) -> Callable[..., Any]:
    @wraps(bound)
    def run(*args: Any, **kwargs: Any) -> Any:
        start_tracking(machine)
        operation = classic_of(type(machine)).commands.operation_of(method)
        return operation.run_directly(machine, *args, **kwargs)

    return run

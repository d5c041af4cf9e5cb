"""Runs a direct call on a plain instance, as in a unit test, by the rules of a cluster's leader."""

from collections.abc import Callable
from copy import copy, deepcopy
from functools import partial
from typing import Any

from msgspec.structs import asdict

from paxos._history.running_rules import is_in_replica
from paxos.errors import MisuseError
from paxos.state_machine._classes.codecs import INVALID
from paxos.state_machine._classes.declaration import other_attributes
from paxos.state_machine._classes.parameters import Parameters
from paxos.state_machine._classes.plain_shapes import special_dict_shape
from paxos.state_machine._classes.traits import Traits
from paxos.state_machine._errors import CommandError
from paxos.state_machine._typed.aliases import check_no_aliases
from paxos.state_machine._typed.constants import check_constants, constants_of
from paxos.state_machine._typed.overwritten import check_not_overwritten
from paxos.state_machine._typed.undo import Changes, Journal, State


def is_plain(machine: Any) -> bool:
    """Whether a machine is outside of any replica, whose log would fix the rules."""
    journal: Journal = machine.__dict__[Changes.KEY].journal
    return not (journal.was_made_in_replica or journal.incidents or is_in_replica())


def runs_once(machine: Any) -> bool:
    """Whether direct calls follow the rules of the leader, and not those of a classic machine."""
    if not machine._declaration.may_run_once or not is_plain(machine):
        return False
    if machine.runs_on_every_node is not None:
        return True
    return all(name in vars(machine) for name in other_attributes(machine))  # it has no slots


def with_copies(
    function: Callable[..., Any], parameters: Parameters, args: Any, kwargs: Any
) -> Callable[[], Any]:
    """Bind copies of the arguments, as a leader would decode them, or else the originals."""
    try:
        payload = parameters.encode(args, kwargs)
    except INVALID:  # such as a test's stand-in. A missing argument is Python's to report
        return partial(function, *args, **kwargs)
    return partial(function, **asdict(parameters.decode(payload.removeprefix(parameters.head))))


def run_query(machine: object, traits: Traits, call: Callable[[], Any]) -> Any:
    """Run a query, check its result, and undo its changes."""
    state = vars(machine)
    changes: Changes = state[Changes.KEY]
    journal = changes.journal

    def run() -> Any:
        journal.runs_once = True
        result = call()
        traits.parameters.encode_result(result)
        return deepcopy(result) if journal.undo else result

    _use_initial_kinds(state, changes)
    return changes.run_and_undo(state, run)


def run_command(machine: Any, traits: Traits, call: Callable[[], Any]) -> Any:
    """Run a command, and undo it after any error but a `CommandError` with `atomic=False`."""
    state: State = machine.__dict__
    changes: Changes = state[Changes.KEY]
    journal = changes.journal

    def run() -> Any:
        journal.runs_once = True
        journal.undoes_rejected = traits.is_atomic is not False
        constants = {constant: constant.save() for constant in constants_of(machine.__class__)}
        try:
            result = call()
        except CommandError:
            if traits.is_atomic is False:
                _check_changes(state, changes)
            raise
        finally:
            check_constants(constants)
        traits.parameters.encode_result(result)
        _check_changes(state, changes)
        return result

    def run_atomically() -> Any:
        with changes.storage_savepoint():
            return run()

    _use_initial_kinds(state, changes)
    return changes.run(state, run if traits.is_atomic is False else run_atomically)


def _use_initial_kinds(state: State, changes: Changes) -> None:
    """Give a `dict` attribute the class of its initial value, which the classic rules ignore."""
    for name, initial in changes.initial_kinds.items():
        if hasattr(changes.attributes[name], "kind"):
            continue
        shape = special_dict_shape(changes.attributes[name], initial.__class__)
        if shape is not None:
            value = copy(initial)
            value.update(deepcopy(state[name]))
            changes.reshape(state, shape, shape.hold(value, changes.journal))


def _check_changes(state: State, changes: Changes) -> None:
    check_no_aliases(state, changes)
    for shape, record, values, before in changes.journal.records:
        if shape.post_init is not None:
            old = dict(zip(shape.fields, values, strict=True))
            changed = [name for name in old if getattr(record, name, None) is not old[name]]
            if changed:
                check_not_overwritten(record, shape.post_init, changed, changed.__contains__)
        if before is None or shape.post_init is not None:
            continue
        for name in record.__dict__.keys() - shape.fields.keys() - before.keys():
            if not hasattr(record.__class__, name):  # otherwise, it is a cached property
                raise MisuseError(
                    f"{type(record).__name__}.{name} is not a field, so it would not be stored: "
                    "declare it in the class, with its type and a default"
                )

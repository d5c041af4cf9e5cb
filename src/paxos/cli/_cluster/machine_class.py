"""Loads the state machine class that `--with` names."""

import re
import sys
from importlib import import_module
from pathlib import Path
from types import ModuleType

from paxos._own_files import imported, text_of_error
from paxos.errors import MisuseError
from paxos.state_machine._classes.application import StateMachine, TypedStateMachine
lazy from paxos.objects._node.combined import with_objects


def load_class(argument: str) -> type[StateMachine]:
    """Import `file.py:Class` or `package.module:Class`. Raises `MisuseError` if that fails."""
    match = re.fullmatch(r"(.+\.py|\w+(?:\.\w+)*):(\w+)", argument)
    if match is None:
        raise MisuseError(f"{argument!r} does not name a class: write it like shop.py:Inventory")
    source, class_name = match.groups()
    module = imported(Path(source)) if source.endswith(".py") else _imported_by_name(source)
    machine = getattr(module, class_name, None)
    if not (isinstance(machine, type) and issubclass(machine, StateMachine)):
        raise MisuseError(f"{source} defines no state machine {class_name}")
    return machine


def load_for_node(argument: str) -> type[StateMachine]:
    """Like `load_class`, but add the shared objects if possible, as `join` does."""
    return for_node(load_class(argument))


def for_node(machine: type[StateMachine]) -> type[StateMachine]:
    """Add the shared objects to a class, if possible."""
    if issubclass(machine, TypedStateMachine) and machine.undoes_failures:
        return with_objects(machine)
    return machine


def _imported_by_name(name: str) -> ModuleType:
    sys.path.insert(0, str(Path.cwd()))  # as `python -m` does
    try:
        return import_module(name)
    except (Exception, SystemExit) as error:
        raise MisuseError(f"cannot import {name}: {text_of_error(error)}") from error

"""Loads the state machine class that `--with` or the cluster file names."""

import argparse
import re
import sys
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import NamedTuple

from paxos._own_files import imported, text_of_error
from paxos.cli._shell.argument_types import is_stream
from paxos.errors import MisuseError
from paxos.runtime._config.cluster_file import Cluster
from paxos.runtime._config.cluster_url import find_settings
from paxos.state_machine._classes.application import StateMachine, TypedStateMachine
lazy from paxos.objects._node.combined import with_objects


class ClassName(NamedTuple):
    """`file.py:Class` or `package.module:Class`, and the directory that it is relative to."""

    text: str
    directory: Path = Path()


def class_of(cluster: Cluster) -> ClassName | None:
    """Return the class that a cluster file names."""
    if cluster.machine is None:
        return None
    if cluster.source is None or is_stream(cluster.source):
        return ClassName(cluster.machine)
    return ClassName(cluster.machine, cluster.source.parent)


def required_class(options: argparse.Namespace) -> ClassName:
    """Return the class of `--with`, or else that of the cluster file. Raises `MisuseError`."""
    if options.own is not None:
        return ClassName(options.own)
    advice = "add --with app.py:CLASS"
    try:
        name = class_of(find_settings(options.cluster))
    except MisuseError as error:
        raise MisuseError(f"{error}. To name the class directly, {advice}") from error
    if name is None:
        raise MisuseError(
            f'this command needs your class: write machine = "app.py:CLASS" in cluster.toml, or '
            f"{advice}"
        )
    return name


def load_class(argument: str, directory: Path = Path()) -> type[StateMachine]:
    """Import the class of a `ClassName`. Raises `MisuseError` if that fails."""
    match = re.fullmatch(r"(.+\.py|\w+(?:\.\w+)*):(\w+)", argument)
    if match is None:
        raise MisuseError(f"{argument!r} does not name a class: write it like shop.py:Inventory")
    source, class_name = match.groups()
    is_file = source.endswith(".py")
    module = imported(directory / source) if is_file else _imported_by_name(source, directory)
    machine = getattr(module, class_name, None)
    if not (isinstance(machine, type) and issubclass(machine, StateMachine)):
        raise MisuseError(f"{source} defines no state machine {class_name}")
    return machine


def load_for_node(name: ClassName) -> type[StateMachine]:
    """Like `load_class`, but add the shared objects if possible, as `join` does."""
    return for_node(load_class(*name))


def for_node(machine: type[StateMachine]) -> type[StateMachine]:
    """Add the shared objects to a class, if possible."""
    if issubclass(machine, TypedStateMachine) and machine.undoes_failures:
        return with_objects(machine)
    return machine


def _imported_by_name(name: str, directory: Path) -> ModuleType:
    sys.path.insert(0, str(directory.absolute()))  # as `python -m` does
    try:
        return import_module(name)
    except (Exception, SystemExit) as error:
        raise MisuseError(f"cannot import {name}: {text_of_error(error)}") from error

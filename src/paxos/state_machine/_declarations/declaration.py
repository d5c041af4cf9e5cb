"""Whether a typed class runs once or on every node, as its definition says."""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from types import MemberDescriptorType
from typing import Any, Final, cast

from paxos.errors import MisuseError
from paxos.state_machine._declarations.initial_values import Attribute
from paxos.state_machine._declarations.running import RUNNING, stored_vars

_OVERRIDABLE: Final = ("apply", "query", "snapshot", "restore")
_OBJECTS_ONLY: Final = "paxos.objects"
"""The `machine_name` of the empty machine that stands in for an application."""


@dataclass(frozen=True, slots=True)
class Declaration:
    """The result of inspecting a class."""

    why_never_once: str = ""
    """Why the class runs on every node, whatever its flag says."""

    may_run_once: bool = False
    """Whether the class has no such reason, and no `runs_on_every_node = True`."""

    attributes: Mapping[str, Attribute] = field(default_factory=dict[str, Attribute])
    """The state of a class that runs once."""

    as_classic: Callable[[], Any] = lambda: None
    """Inspects the class as a classic one, at its first call: see `classic_of`."""


def check_decided(cls: Any, others: Collection[str]) -> None:
    """Raise `MisuseError` if a class has not set its flag, although it has `other_attributes`."""
    if not others or cls.runs_on_every_node is not None or cls._declaration.why_never_once:
        return
    where = f"{cls.__name__}: {', '.join(sorted(others))}"
    if hasattr(cls, "_new_storage"):  # it has no attributes, and cannot run on every node
        raise MisuseError(
            f"{where} is not in the database, so it is not stored. Store it there. If it is not "
            "state, set `runs_on_every_node = False`"
        )
    raise MisuseError(
        f"{where} is not annotated in the class, so it is not stored. Annotate it, as in "
        "`names: dict[str, int]`. If it is not state, set `runs_on_every_node = False`, or True if "
        "each node's copy must see every command"
    )


def declaration_of(cls: Any, base: type) -> Declaration:
    """Return what a subclass of `base` allows, before its types have been read."""
    name = cls.__name__
    if cls._is_inspected_late or cls.machine_name == _OBJECTS_ONLY:
        return Declaration(f"{name} is built in, and runs on every node: use your own class")
    for method in _OVERRIDABLE:
        owner = next(each for each in cls.__mro__ if method in vars(each))
        if owner is base or owner.__module__.startswith("paxos.state_machine."):
            continue
        return Declaration(
            f"{name} overrides `{method}`, so it runs on every node: remove or rename that method"
        )
    return Declaration(may_run_once=not cls.runs_on_every_node)


def other_attributes(machine: Any) -> list[str]:
    """Return the names of an instance's attributes and slots that are not state."""
    names = {name for name in stored_vars(machine) if name.isidentifier()}
    names -= {"active_version", RUNNING, *machine._attributes}
    return sorted(names | slots_of(type(cast("object", machine))))


def slots_of(cls: type) -> set[str]:
    """Return the names of the user's slots. None of them is state."""
    slots: set[str] = set()
    for base in cls.__mro__:
        if "__slots__" in vars(base):
            members = vars(base).items()
            slots.update(name for name, it in members if isinstance(it, MemberDescriptorType))
    return slots - {"active_version", RUNNING}

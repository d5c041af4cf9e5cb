"""What the definition of a typed class allows: to run once, to run on every node, or both."""

from dataclasses import dataclass
from types import MemberDescriptorType
from typing import Any, Final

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

    why_not_classic: str = ""
    """What the class has that a classic one may not have."""

    def ask_for_flag(self, machine: object) -> str:
        """Explain why a machine with `other_attributes` must set `runs_on_every_node`."""
        names = ", ".join(other_attributes(machine))
        return (
            f"{type(machine).__name__}: {names} is not annotated in the class, so it is not "
            "stored. Annotate it, as in `names: dict[str, int]`. If it is not state, set "
            "`runs_on_every_node = False`, or True if each node's copy must see every command"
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
    names: list[str] = [name for name in stored_vars(machine) if name.isidentifier()]
    for cls in type(machine).__mro__:
        if "__slots__" in vars(cls):
            members = vars(cls).items()
            names += [name for name, it in members if isinstance(it, MemberDescriptorType)]
    return sorted(set(names) - {"active_version", RUNNING, *machine._attributes})

"""Finds the members of a user's class that hide the library's by accident.

Most such classes run until the library first needs its own member, perhaps only after a restart.
So they get a warning, and only those that cannot start get an error.
"""

from collections.abc import Callable, Iterator
from inspect import get_annotations, getattr_static, isfunction, ismethod, signature
from typing import Any

from paxos.errors import MisuseError
from paxos.state_machine._classes.application import MachineMethod, StateMachine, TypedStateMachine
from paxos.state_machine._source.lint import methods_called_by
from paxos.state_machine._typed.effects import EffectAttribute


def check_identity(cls: type) -> None:
    """Raise `MisuseError` if a method hides the name or the version of a machine."""
    for name in ("machine_name", "version"):
        member = getattr_static(cls, name, None)
        if isinstance(member, MachineMethod) or isfunction(member):
            raise MisuseError(
                f"{cls.__name__}.{name} hides StateMachine.{name}, which the library needs: "
                "rename the method"
            )


def collisions_of(machine: StateMachine) -> Iterator[str]:
    """Yield a warning for each member of a new machine that hides one of its base class."""
    base = TypedStateMachine if isinstance(machine, TypedStateMachine) else StateMachine
    for name in dir(base):
        if name.startswith("__"):
            continue
        kind = _declared_kind(machine, name) or _accidental_override(machine, base, name)
        if kind:
            yield (
                f"the {kind} {type(machine).__name__}.{name} hides {base.__name__}.{name}, which "
                "the library needs, so commands, snapshots or restarts can fail: rename it"
            )


def _declared_kind(machine: StateMachine, name: str) -> str:
    """Return whether a name is a "command", a "query" or an "attribute" of the state, or ""."""
    if not isinstance(machine, TypedStateMachine):
        return ""
    cls: Any = type(machine)
    for method in (*cls._commands, *cls._queries):
        if method.name == name:
            return str(method.kind)
    if name in cls._attributes or isinstance(getattr_static(cls, name), EffectAttribute):
        return "attribute"
    if name == "active_version":  # not a `ClassVar`, so `attributes_of` lets it be declared
        subclasses = set(cls.__mro__).difference(TypedStateMachine.__mro__)
        if any(name in get_annotations(subclass) for subclass in subclasses):
            return "attribute"
    return ""


def _accidental_override(machine: StateMachine, base: type, name: str) -> str:
    """Return "method" or "attribute" if a member cannot be meant as an override, or else ""."""
    original = getattr_static(base, name)
    if not callable(getattr(base, name)):
        return "method" if isfunction(getattr_static(type(machine), name, None)) else ""
    if getattr_static(machine, name) is original:
        return ""
    member = getattr(machine, name, None)
    if not callable(member):
        return "attribute"
    if not ismethod(member) or not isfunction(original):
        return ""
    is_override = _accepts_calls_of(member, original) and not _is_helper(machine, name)
    return "" if is_override else "method"


def _accepts_calls_of(method: Callable[..., object], original: Callable[..., object]) -> bool:
    _self, *parameters = signature(original).parameters
    try:
        signature(method, follow_wrapped=False).bind(*parameters)
    except TypeError:
        return False
    return True


def _is_helper(machine: StateMachine, name: str) -> bool:
    """Whether commands call a method that never passes a call on to the one that it overrides."""
    if name not in vars(TypedStateMachine):  # an empty hook needs no such call
        return False
    code = getattr(getattr(machine, name), "__code__", None)
    if not isinstance(machine, TypedStateMachine) or code is None or name in code.co_names:
        return False
    cls: Any = type(machine)
    return any(name in methods_called_by(command.function) for command in cls._commands)

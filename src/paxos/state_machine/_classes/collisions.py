"""Finds mistakes in a user's class, such as members that hide the library's by accident.

Most such classes run until the library first needs its own member, perhaps only after a restart.
So they get a warning, and only those that cannot start get an error.
"""

from annotationlib import Format, get_annotations
from collections.abc import Callable, Iterator
from inspect import (
    getattr_static,
    isfunction,
    isgeneratorfunction,
    ismethod,
    signature,
)
from typing import Any

from paxos.errors import MisuseError
from paxos.state_machine._classes.application import MachineMethod, StateMachine, TypedStateMachine
from paxos.state_machine._declarations.effects import EffectAttribute, effect_attributes
from paxos.state_machine._types.descriptions import describe
from paxos.state_machine._types.versions import newest_in, since_in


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


def warnings_of(cls: Any) -> Iterator[str]:
    """Yield a warning for each declaration in a class that is legal but probably a bug."""
    if not issubclass(cls, TypedStateMachine):
        return
    typed: Any = cls
    versions = [command.since for command in typed._commands]
    for annotation in typed._attributes.values():
        versions += [since_in(annotation), newest_in(describe(annotation))]
    versions += [attribute.since for attribute in effect_attributes(cls)]
    newest = max(versions, default=1)
    if newest > cls.version:
        yield (
            f"{cls.__name__} uses features of version {newest}, but declares a lower version, "
            f"so they can never be activated: set `version = {newest}` in the class"
        )
    if cls.snapshot_is_stable and isgeneratorfunction(cls.snapshot):
        # `Replica` rejects this, unless `with_objects` has wrapped the machine.
        yield (
            f"{cls.__name__}.snapshot is a generator, so commands can change what it yields: "
            "copy the state before it returns, or set `snapshot_is_stable = False`"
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
    if name == "active_version":  # not a `ClassVar`, so `state_annotations` lets it be declared
        subclasses = set(cls.__mro__).difference(TypedStateMachine.__mro__)
        if any(name in get_annotations(it, format=Format.FORWARDREF) for it in subclasses):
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
    return "" if _accepts_calls_of(member, original) else "method"


def _accepts_calls_of(method: Callable[..., object], original: Callable[..., object]) -> bool:
    _self, *parameters = signature(original).parameters
    try:
        signature(method, follow_wrapped=False).bind(*parameters)
    except TypeError:
        return False
    return True

"""Decides whether the commands of a machine run once, on the leader, or on every node."""

from enum import Enum, auto
from typing import Any

from paxos.state_machine._classes.application import StateMachine, TypedStateMachine
from paxos.state_machine._classic.classes import classic_of
from paxos.state_machine._declarations.declaration import (
    Declaration,
    check_decided,
    other_attributes,
    slots_of,
)


class Mode(Enum):
    """What the code of a machine allows. All modes but `ONCE` are *classic*."""

    ONCE = auto()
    FLAGGED = auto()
    """The class has `runs_on_every_node = True`."""

    ALWAYS_CLASSIC = auto()
    """The machine encodes its own calls or state, or belongs to the library."""


def mode_of(machine: StateMachine) -> Mode:
    """Return the mode of a fresh instance. Raises `MisuseError` if its class must choose one."""
    if not isinstance(machine, TypedStateMachine) or _declaration(type(machine)).why_never_once:
        return Mode.ALWAYS_CLASSIC
    if machine.runs_on_every_node:
        return Mode.FLAGGED
    check_decided(type(machine), other_attributes(machine))
    return Mode.ONCE


def check_class_is_decided(make: object) -> None:
    """Raise the error of `mode_of` without creating an instance, if the class alone shows it."""
    if isinstance(make, type) and issubclass(make, TypedStateMachine):
        check_decided(make, slots_of(make))


def why_classic(machine: StateMachine) -> str:
    """Return why a fresh instance runs on every node, and the remedy, or else ""."""
    name = type(machine).__name__
    if not isinstance(machine, TypedStateMachine):
        return (
            f"{name} works with bytes, so it runs on every node: derive it from TypedStateMachine"
        )
    match mode_of(machine):
        case Mode.ONCE:
            return ""
        case Mode.FLAGGED:
            return f"{name} sets `runs_on_every_node = True`: remove that line, or set it to False"
        case Mode.ALWAYS_CLASSIC:
            return _declaration(type(machine)).why_never_once


def why_not_classic(cls: type) -> str:
    """Return why a class cannot replay calls or load a classic snapshot, or else ""."""
    return classic_of(cls).refusal if issubclass(cls, TypedStateMachine) else ""


def _declaration(cls: Any) -> Declaration:
    declaration: Declaration = cls._declaration
    return declaration

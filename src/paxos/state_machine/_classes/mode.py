"""Decides whether the commands of a machine run once, on the leader, or on every node."""

from enum import Enum, auto
from typing import Any

from paxos.state_machine._classes.application import StateMachine, TypedStateMachine
from paxos.state_machine._declarations.declaration import Declaration, other_attributes
from paxos.state_machine._types.schemas import state_annotations


class Mode(Enum):
    """What the code of a machine allows. All modes but `ONCE` are *classic*."""

    ONCE = auto()
    FLAGGED = auto()
    """The class has `runs_on_every_node = True`."""

    HAS_ATTRIBUTES = auto()
    """The instance has attributes that are not state, and the class has not set that flag."""

    ALWAYS_CLASSIC = auto()
    """The machine encodes its own calls or state, or belongs to the library."""


def mode_of(machine: StateMachine) -> Mode:
    """Return the mode of a fresh instance."""
    if not isinstance(machine, TypedStateMachine) or _declaration(type(machine)).why_never_once:
        return Mode.ALWAYS_CLASSIC
    if machine.runs_on_every_node:
        return Mode.FLAGGED
    if machine.runs_on_every_node is None and other_attributes(machine):
        return Mode.HAS_ATTRIBUTES
    return Mode.ONCE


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
        case Mode.HAS_ATTRIBUTES:
            return _declaration(type(machine)).ask_for_flag(machine)
        case Mode.ALWAYS_CLASSIC:
            return _declaration(type(machine)).why_never_once


def why_not_classic(cls: type) -> str:
    """Return why a class cannot replay calls or load a classic snapshot, or else ""."""
    return _declaration(cls).why_not_classic if issubclass(cls, TypedStateMachine) else ""


def state_hints(cls: type) -> dict[str, Any]:
    """Return the annotations of the attributes that are state, without `Timers` and `Outbox`."""
    return state_annotations(cls, TypedStateMachine)


def _declaration(cls: Any) -> Declaration:
    declaration: Declaration = cls._declaration
    return declaration

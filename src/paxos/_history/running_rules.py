"""Tells code that a replica cannot reach whether it runs under the revised rules.

It searches the stack, so that other commands pay nothing. `rules` explains the rules.
"""

from collections.abc import Callable
from inspect import currentframe
from traceback import walk_stack
from types import CodeType
from typing import Final

_RUNNERS: Final[list[CodeType]] = []
_HOSTS: Final[list[CodeType]] = []


def runs_commands[F: Callable[..., object]](method: F) -> F:
    """Mark a method whose `self.has_revised_rules` applies to all code that it calls."""
    _RUNNERS.append(method.__code__)
    return method


def is_under_earlier_rules() -> bool:
    """Whether the caller is part of a command whose log lacks the revised rules."""
    for frame, _ in walk_stack(currentframe()):
        if frame.f_code in _RUNNERS and not frame.f_locals["self"].has_revised_rules:
            return True
    return False


def check_may_rebuild() -> None:
    """Fail as earlier releases do. The type of this error is part of a command's result."""
    if is_under_earlier_rules():
        raise TypeError(
            "before version 7 of the shared objects is active, a command cannot call the class of "
            "a dict or list of the state, as `asdict` does. Write to "
            "any shared object to activate it. Or use `copy.deepcopy` in a new command"
        )


def hosts_machines[F: Callable[..., object]](function: F) -> F:
    """Mark a function in which the user's code may create a machine for a replica."""
    _HOSTS.append(function.__code__)
    return function


def is_in_replica() -> bool:
    """Whether a machine that the caller creates belongs to a replica."""
    return any(frame.f_code in _HOSTS for frame, _ in walk_stack(currentframe()))

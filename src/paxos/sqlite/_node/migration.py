"""`@migration`: a command that has a transaction of its own, in which foreign keys are off."""

import logging
from collections.abc import Callable, Generator
from contextlib import contextmanager
from functools import wraps
from inspect import iscoroutinefunction
from math import inf
from typing import Any, Concatenate, cast, overload

from paxos.errors import MisuseError
from paxos.sqlite._dbapi.current import running_scope
from paxos.state_machine._declarations.methods import AnyMethod, MachineMethod
from paxos.state_machine._declarations.traits import Traits


@overload
def migration[S, **P, R](function: Callable[Concatenate[S, P], R], /) -> MachineMethod[S, P, R]: ...
@overload
def migration[S, **P, R](
    *, max_seconds: float = 600, since: int = 1, adds_data: bool | None = None
) -> Callable[[Callable[Concatenate[S, P], R]], MachineMethod[S, P, R]]: ...
def migration(
    function: Callable[..., Any] | None = None,
    /,
    *,
    max_seconds: float = 600,
    since: int = 1,
    adds_data: bool | None = None,
) -> Any:
    """Mark a command that changes the tables, as by running Django's `migrate` or Alembic.

    It runs alone, in one transaction, and its caller needs the role `admin`. Foreign keys are off
    while it runs, and all are checked when it returns. Any failure undoes all of it.

    Args:
        function: The method. Its parameters and return type must be annotated.
        max_seconds: Its time limit, in place of `max_command_seconds`. A client waits this much
            longer than its timeout.
        since: As for `@command`.
        adds_data: As for `@command`.
    """

    def mark(function: Callable[..., Any]) -> AnyMethod:
        traits = Traits(adds_data=adds_data, migration_seconds=max_seconds)
        return MachineMethod(_only_as_migration(function), "command", since, traits)

    limit = cast("object", max_seconds)
    if not isinstance(limit, int | float) or not 0 < limit < inf:
        raise MisuseError(f"max_seconds is {max_seconds!r}: pass a positive, finite number")
    return mark if function is None else mark(function)


def _only_as_migration(function: Callable[..., Any]) -> Callable[..., Any]:
    """A command or a timer would run it with foreign keys on, so that a rebuild loses rows."""
    if iscoroutinefunction(function):  # the class refuses it, which a wrapper would prevent
        return function

    @wraps(function)
    def checked(machine: object, /, *args: Any, **kwargs: Any) -> Any:
        scope = running_scope()
        if scope is None or not scope.is_migration:
            raise MisuseError(
                f"the migration {function.__name__} needs a transaction of its own: call it from "
                "a client, and not from a command, a query or a timer"
            )
        with _keeping_logging():
            return function(machine, *args, **kwargs)

    return checked


@contextmanager
def _keeping_logging() -> Generator[None]:
    """Undo the `fileConfig` of Alembic's `env.py`, which would silence the node for good."""
    root = logging.getLogger()
    handlers = root.handlers.copy()
    level = root.level
    loggers = list(root.manager.loggerDict.values())
    enabled = [it for it in loggers if isinstance(it, logging.Logger) and not it.disabled]
    try:
        yield
    finally:
        if any(logger.disabled for logger in enabled):
            root.handlers = handlers
            root.setLevel(level)
            for logger in enabled:
                logger.disabled = False

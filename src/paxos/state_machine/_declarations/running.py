"""What an instance needs from the evaluator that runs a command or query on it."""

from datetime import datetime
from typing import Any, Final, Protocol

RUNNING: Final = "__paxos_running__"
"""The attribute of a machine that is a `Running`, or None. Such a machine needs no undo log."""

BIND: Final = "__paxos_bind__"
"""The method of any other instance that binds one of its commands or queries."""

DISGUISED_AS: Final = "__paxos_disguised_as__"
"""In the `vars` of a subclass that the library has made, the user's class."""


def stored_vars(machine: Any) -> dict[str, Any]:
    """Return what an instance holds. Unlike `vars`, this reads no attribute from a tree."""
    stored: dict[str, Any] = super(type(machine), machine).__dict__
    return stored


class Running(Protocol):
    """The running command or query."""

    def call_inner(
        self, method: Any, machine: Any, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> Any:
        """Call a `MachineMethod` from another one. If it has `atomic=True`, undo it by itself."""

    def now(self) -> datetime:
        """Return the time for `timers.now()`."""
        ...

    def record(self, effect: Any) -> None:
        """Make an `Effect`, which is a timer or a job, part of the command."""

    def plain(self, value: Any) -> Any:
        """Return a copy of a value that has no views."""

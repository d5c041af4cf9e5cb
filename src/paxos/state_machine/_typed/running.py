"""What an instance needs from the evaluator that runs a command or query on it."""

from datetime import datetime
from typing import Any, Final, Protocol

RUNNING: Final = "(running)"
"""The key of a `Running` in the `vars` of a machine. Such a machine needs no undo log."""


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

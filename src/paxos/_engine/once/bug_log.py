"""Logs the tracebacks of commands, which their callers do not get."""

from traceback import format_exception
from typing import Final

from paxos._engine.events import Note, Outputs, UserCodeError
from paxos.heartbeat import NEVER
from paxos.state_machine._errors import CommandError, MachineError, line_of, words

PERIOD: Final = 60.0
"""Seconds for which an error of one class, from one line, is not logged again."""

MAX_PER_PERIOD: Final = 100
MAX_LENGTH: Final = 16_000
"""Of a longer traceback, only the line that has raised the error is logged."""


class BugLog:
    """A command may reject most of its calls with a `ValueError`, so repetitions are left out."""

    def __init__(self, out: Outputs) -> None:
        self._out = out
        self._logged = set[tuple[type, str]]()
        self._period_ends = -NEVER

    def record(self, name: str, error: BaseException, now: float) -> None:
        """Log the error of a command, unless it is an ordinary rejection."""
        if isinstance(error, CommandError):
            return
        if now >= self._period_ends:
            self._period_ends = now + PERIOD
            self._logged.clear()
        key = (type(error), line_of(error))
        if key in self._logged or len(self._logged) >= MAX_PER_PERIOD:
            return
        self._logged.add(key)
        text = f"caught an exception in a command: {name} was undone after {words(error):.1000}"
        if line := line_of(error):
            text += f" ({line})"
        traceback = "".join(format_exception(error))
        if len(traceback) <= MAX_LENGTH:
            self._out.notes.append(Note(text, UserCodeError(text, error)))
        else:
            self._out.notes.append(Note(text, MachineError(text)))

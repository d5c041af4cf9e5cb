"""Logs the tracebacks of commands, which their callers do not get, without their messages."""

from traceback import format_exception
from typing import Final

from paxos._engine.events import Client, Note, Outputs, UserCodeError
from paxos.errors import MisuseError
from paxos.state_machine._errors import CommandError, line_of, words
from paxos.state_machine._privacy import stand_in, without_message
from paxos.timing import NEVER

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

    def record(self, name: str, error: BaseException, client: Client, now: float) -> None:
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
        # An error that nothing has raised is the library's own, such as a timeout.
        is_own = isinstance(error, MisuseError) and error.__traceback__ is None
        cause = words(error) if is_own else without_message(error)
        text = f"caught an exception in a command: {name} was undone after {cause:.1000}"
        if line := line_of(error):
            text += f" ({line})"
        frames = stand_in(error)
        is_shown = not is_own and len("".join(format_exception(frames))) <= MAX_LENGTH
        marker = UserCodeError(text, frames if is_shown else None, client)
        self._out.notes.append(Note(text, marker))

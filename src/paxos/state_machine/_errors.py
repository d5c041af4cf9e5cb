"""State machine errors: rejected commands, bugs, and errors that may be specific to one node."""

import errno
import signal
from collections.abc import Callable, Generator, Iterable
from contextlib import ExitStack, contextmanager, suppress
from enum import IntEnum
from functools import partial
from sys import getrecursionlimit, setrecursionlimit
from traceback import walk_stack, walk_tb
from types import FrameType
from typing import Any, Final

from paxos.errors import FaultError, MisuseError, PaxosError

SHORTAGES: Final = frozenset(
    {errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOSPC, errno.EDQUOT, errno.EIO}
)
"""Operating system errors that depend on the load of one host."""


_PACKAGE: Final = __file__.removesuffix("errors.py")
_ROOT, _, _SEPARATOR = _PACKAGE.rpartition("state_machine")
_OURS: Final = (_PACKAGE, f"{_ROOT}sqlite{_SEPARATOR}", f"{_ROOT}_history")
"""The directories of the library's code that runs inside a command."""

MAX_REASON_LENGTH = 1000
"""The maximum length of a `CommandError` message in characters. Sessions store these messages."""


class CommandError(PaxosError):
    """A command was rejected, or has failed.

    Raise it from a `@command` or `apply`. That undoes the command, unless it has `atomic=False`. A
    classic machine keeps the changes made before the error, unless the command has `atomic=True`.

    A client can catch your own subclass, if it has imported that class. Any other exception of a
    command that ran on the leader arrives as a `CommandError` that also has the exception's class.
    """

    def __init__(self, reason: str = "") -> None:
        super().__init__(reason[:MAX_REASON_LENGTH])


class UnknownCommandError(CommandError):
    """The active version has no command with this name."""


class MalformedCommandError(CommandError):
    """The command or its arguments cannot be decoded."""


class MachineError(FaultError):
    """The state machine raised an exception other than `CommandError`.

    If a command fails in the same way on all nodes, the client gets the name of the exception. An
    error that may be specific to one node, such as running out of memory, stops that node. Restart
    it: it recovers its state from the last snapshot and the log.
    """


class TooEarlyError(MisuseError):
    """A command uses a new field or attribute before the log has activated its version.

    The same command succeeds on nodes with old code, so a replica drops that use instead.
    """


class Reach(IntEnum):
    """Which nodes an error in a command affects."""

    EVERYWHERE = 0
    DEEP = 1
    """Nodes with less available stack depth, which depends on the Python version and the caller."""

    SHORT = 2
    """Nodes that are currently out of memory, disk space or file descriptors."""

    HERE = 3
    """Possibly only this node, for example because of a signal, or a field that old nodes lack."""


def causes_of(error: BaseException, before: BaseException | None = None) -> list[BaseException]:
    """Return an error and its causes, excluding `before`, which was already being handled."""
    found: list[BaseException] = []
    causes: list[BaseException | None] = [error]
    while causes:
        cause = causes.pop()
        if cause is None or cause is before or any(cause is seen for seen in found):
            continue
        found.append(cause)
        causes += [cause.__cause__, cause.__context__]
        if isinstance(cause, BaseExceptionGroup):
            causes += cause.exceptions
    return found


def reach_of(error: BaseException) -> Reach:
    """Return which nodes this error affects, ignoring its causes."""
    if isinstance(error, MachineError | TooEarlyError) or _is_from_handler(error):
        return Reach.HERE
    if isinstance(error, MemoryError) or (isinstance(error, OSError) and error.errno in SHORTAGES):
        return Reach.SHORT
    return Reach.DEEP if isinstance(error, RecursionError) else Reach.EVERYWHERE


def being_handled() -> BaseException | None:
    """Return the exception that is being handled: Python makes it the context of new ones."""
    try:
        raise LookupError
    except LookupError as probe:
        return probe.__context__


def with_deeper_stack[R](run: Callable[[], R]) -> R:
    """Call `run` with twice the usual recursion limit, counted from the current depth.

    On the first attempt, a command's available depth depends on its caller. Here it is the same on
    all nodes, so a recursion that still fails does so everywhere.
    """
    limit = getrecursionlimit()
    depth = sum(1 for _ in walk_stack(None))
    setrecursionlimit(2 * limit + depth)
    try:
        return run()
    finally:
        setrecursionlimit(limit)


def is_from_signal(error: BaseException, *numbers: int) -> bool:
    """Whether one of these signals (any signal by default) may have caused this exception."""
    has_default_handler = signal.getsignal(signal.SIGINT) is signal.default_int_handler
    if has_default_handler and isinstance(error, KeyboardInterrupt):
        return True
    return _is_from_handler(error, *numbers)


@contextmanager
def traceable_interrupts() -> Generator[None]:
    """Handle Ctrl-C in Python, because the default handler does not appear in a traceback."""
    with ExitStack() as stack:
        if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
            with suppress(ValueError):  # only the main thread runs handlers
                before = signal.signal(signal.SIGINT, _interrupt)
                stack.callback(signal.signal, signal.SIGINT, before)
        yield


def _interrupt(*_: object) -> None:
    raise KeyboardInterrupt


def _is_from_handler(error: BaseException, *numbers: int) -> bool:
    """Whether one of the installed signal handlers is in the traceback."""
    return is_raised_by(error, map(signal.getsignal, numbers or signal.valid_signals()))


def is_raised_by(error: BaseException, handlers: Iterable[object]) -> bool:
    """Whether one of these signal handlers, which may be uninstalled, is in the traceback."""
    frames = [frame for frame, _ in walk_tb(error.__traceback__)]
    for handler in handlers:
        if callable(handler) and any(_is_call_of(handler, frame) for frame in frames):
            return True
    return False


def _is_call_of(function: Any, frame: FrameType) -> bool:
    while isinstance(function, partial):
        function = function.func
    if not hasattr(function, "__code__"):
        function = function.__call__
    if getattr(function, "__code__", None) is not frame.f_code:
        return False
    # All functions that one decorator has wrapped share their code, but not their closures.
    cells = zip(frame.f_code.co_freevars, function.__closure__ or (), strict=True)
    for name, cell in cells:
        if name in frame.f_locals and frame.f_locals[name] is not cell.cell_contents:
            return False
    return True


def words(error: BaseException) -> str:
    """Describe an exception, with its notes. Never fails, even if its `__str__` does."""
    text = type(error).__name__
    with suppress(Exception):
        text += f": {error}"
    return ", ".join([text, *notes_of(error)])


def shown(value: object) -> str:
    """Describe a value in at most 200 characters. Never fails, even if its `__repr__` does."""
    with suppress(Exception):
        return f"{value!r:.200}"
    return f"a {type(value).__name__}"


def notes_of(error: BaseException) -> list[str]:
    """Return the notes of an exception, such as the name of the command."""
    with suppress(Exception):
        return [str(note) for note in getattr(error, "__notes__", ())]
    return []


def line_of(error: BaseException) -> str:
    """Return the innermost application line in the traceback, or an empty string."""
    found = ""
    step = error.__traceback__
    while step is not None:
        file = step.tb_frame.f_code.co_filename
        if not file.startswith(_OURS):
            found = f"{file}, line {step.tb_lineno}"
        step = step.tb_next
    return found

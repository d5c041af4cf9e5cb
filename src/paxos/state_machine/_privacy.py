"""Keeps stored values and arguments out of what a node logs.

The message of an exception may quote either, as that of a `KeyError` does. So it goes to the
caller, and a node logs only the class and the frames. Write an error as `words(error)`, raise from
it, and pass the text through `for_log` where it is logged.
"""

import errno
import re
from typing import Final, cast

from msgspec import ValidationError

from paxos.errors import FaultError
from paxos.state_machine._errors import causes_of, notes_of, words

_ABOUT_THE_NODE: Final = (FaultError, ImportError, NameError, MemoryError, RecursionError)
"""Their messages describe the code or the host."""

_ABOUT_TYPES: Final = ("Expected `", "Object missing required field")
"""How msgspec begins a message that quotes no value."""

_OWN_NOTE: Final = re.compile(r"in (command|query) \w+")

_MAX_DEPTH: Final = 5
_MAX_MEMBERS: Final = 3
"""How much of a chain of causes, and of each group, is logged."""


def for_log(text: str, error: BaseException) -> str:
    """Remove the messages of an error's causes from a text about that error."""
    outlines = {words(cause): _outline_of(cause) for cause in causes_of(error)[1:]}
    for message in sorted(outlines, key=len, reverse=True):  # a longer one may quote a shorter one
        text = text.replace(message, outlines[message])
    return text


def without_message(error: BaseException) -> str:
    """Like `words`, but without anything that can be a value."""
    return for_log(_outline_of(error), error)


def _outline_of(error: BaseException) -> str:
    """The result may still quote the messages of the causes."""
    name = type(error).__name__
    detail = _detail_of(error)
    notes = filter(_OWN_NOTE.fullmatch, notes_of(error))
    return ", ".join([f"{name}: {detail}" if detail else name, *notes])


def _detail_of(error: BaseException) -> str:
    is_about_types = isinstance(error, ValidationError) and str(error).startswith(_ABOUT_TYPES)
    if is_about_types or isinstance(error, _ABOUT_THE_NODE):
        return str(error)
    if isinstance(error, OSError) and isinstance(error.errno, int):
        return errno.errorcode.get(error.errno, "")
    return str(getattr(error, "sqlite_errorname", ""))


def stand_in(error: BaseException, depth: int = 0) -> BaseException:
    """Return an exception with the name and the frames of this one, for a record of the log.

    It is no `Exception`, because a client in this process looks those up by their names.
    """
    cls = type(error)
    names = {"__module__": cls.__module__, "__qualname__": cls.__qualname__}
    may_descend = depth < _MAX_DEPTH
    base: type[BaseException] = BaseException
    arguments: tuple[object, ...] = (for_log(_detail_of(error), error),)
    if isinstance(error, BaseExceptionGroup) and may_descend:
        members = [stand_in(member, depth + 1) for member in error.exceptions[:_MAX_MEMBERS]]
        base = BaseExceptionGroup
        arguments = ("", members)
    copy = cast("BaseException", type(cls.__name__, (base,), names)(*arguments))
    cause = error.__cause__ or (None if error.__suppress_context__ else error.__context__)
    if cause is not None and may_descend:
        copy.__cause__ = stand_in(cause, depth + 1)
    copy.__traceback__ = error.__traceback__
    return copy

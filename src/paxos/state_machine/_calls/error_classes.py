"""The classes of errors that are both a `CommandError` and what a command has raised."""

from functools import lru_cache
from types import MemberDescriptorType
from typing import Any, Final

from paxos.errors import FaultError, MisuseError, PaxosError
from paxos.state_machine._errors import CommandError

_OUTAGES: Final = (TimeoutError, ConnectionError, FaultError)
"""A caller that catches these assumes that the cluster is unreachable, and may retry."""

_SIGNALS: Final = (StopIteration, StopAsyncIteration)
"""Raising one of these ends the caller's loop silently, or is refused by a future."""

_RUNTIME_MODULES: Final = ("paxos.", "asyncio.", "concurrent.futures.")
"""The errors of these modules report on the caller's own session, lock or task."""


class RaisedByCommandError(CommandError):
    """The base of the classes of `combined_error`."""


def may_reach_caller(cls: type[BaseException]) -> bool:
    """Whether a caller can get an error of this class without mistaking it for something else."""
    if not issubclass(cls, Exception) or issubclass(cls, _OUTAGES + _SIGNALS):
        return False
    bases = set(cls.__mro__) - {PaxosError, MisuseError}
    return not any(base.__module__.startswith(_RUNTIME_MODULES) for base in bases)


def combined_error(cls: Any, args: tuple[object, ...], text: str) -> Exception:
    """Create an error of this class that is also a `CommandError`, without calling `__init__`."""
    combined: Any = _combined_with(cls)
    error: Exception = combined.__new__(combined)
    error.args = args
    vars(error)[_TEXT] = text
    return error


_TEXT: Final = "(text)"
"""The key of the message in `vars`. The class's `__str__` may need what was not sent."""


def _text_of(error: Exception) -> str:
    return str(vars(error).get(_TEXT, ""))


def _repr_of(error: Exception) -> str:
    return f"{type(error).__name__}({_text_of(error)!r})"


def _reduce(error: Any) -> tuple[object, ...]:
    attributes = attributes_of(error)
    del attributes[_TEXT]
    return combined_error, (type(error).__bases__[0], error.args, str(error)), attributes


def _set_state(error: Exception, attributes: dict[str, object]) -> None:
    for name, value in attributes.items():
        set_attribute(error, name, value)


@lru_cache(maxsize=1024)
def _combined_with(cls: Any) -> type[Exception]:
    members = {
        "__module__": cls.__module__,
        "__qualname__": cls.__qualname__,
        "__str__": _text_of,
        "__repr__": _repr_of,
        "__reduce__": _reduce,
        "__setstate__": _set_state,
    }
    return type(cls.__name__, (cls, RaisedByCommandError), members)


def attributes_of(error: BaseException) -> dict[str, object]:
    """Return the attributes of an error, including slots such as `errno`."""
    attributes: dict[str, object] = {}
    for cls in type(error).__mro__:
        for name, member in vars(cls).items():
            if isinstance(member, MemberDescriptorType) and not name.startswith("__"):
                attributes[name] = getattr(error, name, None)
    attributes.pop("obj", None)  # what an `AttributeError` was raised for, which may be the state
    return {name: it for name, it in attributes.items() if it is not None} | vars(error)


def set_attribute(error: Exception, name: str, value: object) -> None:
    """Set an attribute or a slot, without the class's `__setattr__` and its properties."""
    member = getattr(type(error), name, None)
    if isinstance(member, MemberDescriptorType):
        member.__set__(error, value)
    else:
        vars(error)[name] = value

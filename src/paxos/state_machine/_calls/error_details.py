"""Describes the error of a command on a node, and rebuilds it in a client.

A description is no part of the replicated state. So nodes need not agree on it, and an application
can add or rename its error classes without a new version.

A client only picks among the classes that it has already defined. It imports nothing by a name from
the network, and calls no `__init__`, whose parameters it could only guess.
"""

import builtins
from collections.abc import Iterator
from contextlib import suppress
from types import NoneType
from typing import Final, NamedTuple, TypeAlias, cast

from msgspec import Struct, msgpack
from msgspec.structs import replace

from paxos.codec._decision import UNREADABLE
from paxos.codec._decoders import msgpack_decoder
from paxos.state_machine._calls.error_attributes import Tagged, rebuild_attribute, tag_attribute
from paxos.state_machine._calls.error_classes import (
    RaisedByCommandError,
    attributes_of,
    combined_error,
    may_reach_caller,
    set_attribute,
)
from paxos.state_machine._errors import CommandError

MAX_DETAILS_BYTES: Final = 1024
"""The limit of a description. A node keeps one with each cached result."""

_SCRIPTS: Final = ("__main__", "__mp_main__", "own_code.")
"""The name prefixes of modules that were run as scripts. Other processes use other names."""

_Scalar: TypeAlias = bool | int | float | str | None


class _ClassName(NamedTuple):
    module: str
    name: str


class _Details(Struct, array_like=True):
    classes: list[_ClassName]
    """The error's class, and then its bases."""

    args: tuple[_Scalar, ...] | None = None
    """None stands for the message alone."""

    attributes: dict[str, _Scalar] = {}
    other_attributes: dict[str, Tagged] = {}


class _ExceptionDetails(_Details, array_like=True):
    """Describes an error that is no `CommandError`. Its `classes` are empty."""

    own_classes: list[_ClassName] = []
    other_args: Tagged | None = None


def describe_error(error: CommandError, base: type[Exception], message: str) -> bytes:
    """Encode what a client needs besides the base class and the message. Never fails."""
    classes = [
        _ClassName(cls.__module__, cls.__qualname__)
        for cls in type(error).__mro__
        if issubclass(cls, base) and cls is not base
    ]
    with suppress(Exception):  # such as an integer beyond 64 bits
        details = _Details(classes)
        if all(map(_is_scalar, error.args)) and error.args != (message,):
            details.args = error.args
        details.attributes = {name: it for name, it in vars(error).items() if _is_scalar(it)}
        return _encode(_with_other_attributes(details, error))
    with suppress(Exception):
        return _encode(_Details(classes))
    return b""


def describe_exception(error: BaseException, text: str) -> bytes:
    """Encode an exception that is no `CommandError`, as far as it fits. Never fails."""
    if not may_reach_caller(type(error)):
        return b""
    details = _ExceptionDetails([])
    for cls in type(error).__mro__:
        if issubclass(cls, Exception) and cls is not Exception:
            name = _ClassName(cls.__module__, cls.__qualname__)
            details = _if_fits(details, own_classes=[*details.own_classes, name])
    with suppress(Exception):
        if error.args != (text,):
            details = _if_fits(
                details, other_args=tag_attribute(type(error), "", error.args, MAX_DETAILS_BYTES)
            )
    with suppress(Exception):
        for attribute, value in attributes_of(error).items():
            with suppress(Exception):
                tagged = {
                    attribute: tag_attribute(type(error), attribute, value, MAX_DETAILS_BYTES)
                }
                if not attribute.startswith("__"):
                    details = _if_fits(details, other_attributes=details.other_attributes | tagged)
    return _encode(details)


def _if_fits(details: _ExceptionDetails, **changes: object) -> _ExceptionDetails:
    with suppress(Exception):
        extended = replace(details, **changes)
        _encode(extended)
        return extended
    return details


def _with_other_attributes(details: _Details, error: CommandError) -> _Details:
    """Add each attribute that is no scalar, if it fits."""
    others: dict[str, Tagged] = {}
    for name, value in vars(error).items():
        if _is_scalar(value) or name == "__notes__":
            continue
        with suppress(Exception):
            extended = others | {name: tag_attribute(type(error), name, value, MAX_DETAILS_BYTES)}
            candidate = _Details(details.classes, details.args, details.attributes, extended)
            _encode(candidate)
            details = candidate
            others = extended
    return details


def _is_scalar(value: object) -> bool:
    return type(value) in (bool, int, float, str, NoneType)


def _encode(details: _Details) -> bytes:
    data = msgpack.encode(details)
    if len(data) > MAX_DETAILS_BYTES:
        raise OverflowError(len(data))
    return data


def rebuild_error(description: bytes, base: type[Exception], message: str) -> Exception | None:
    """Return an error of the closest known subclass of `base` that has this message, or None."""
    try:
        details = msgpack_decoder(_ExceptionDetails).decode(description)
    except UNREADABLE:
        return None
    if details.own_classes and base is CommandError:
        return _rebuild_exception(details, message)
    known = list(dict.fromkeys(_subclasses(base)))
    for name in details.classes:
        cls = _find(name, known)
        if cls is None:
            continue
        with suppress(Exception):  # `str` may need an attribute that was not sent
            error = cls.__new__(cls)
            error.args = (message,) if details.args is None else details.args
            vars(error).update(details.attributes)
            for attribute, tagged in details.other_attributes.items():
                with suppress(Exception):
                    vars(error)[attribute] = rebuild_attribute(cls, attribute, tagged)
            if str(error) == message:
                return error
    return None


def _rebuild_exception(details: _ExceptionDetails, message: str) -> Exception | None:
    """Return a `CommandError` that also has the closest known class of the original."""
    _, _, text = message.partition(": ")
    for name in details.own_classes:
        cls = _find_exception(name)
        if cls is None:
            continue
        if not may_reach_caller(cls):
            return None
        with suppress(Exception):  # a class may be final, or need arguments to be created
            # The message keeps the name of a class that the caller lacks.
            shown = text if name is details.own_classes[0] else message
            error = combined_error(cls, (text,), shown)
            _add_attributes(error, cls, details)
            return error
    return None


def _add_attributes(error: Exception, cls: type[Exception], details: _ExceptionDetails) -> None:
    if details.other_args is not None:
        with suppress(Exception):
            error.args = cast("tuple[object, ...]", rebuild_attribute(cls, "", details.other_args))
    for name, tagged in details.other_attributes.items():
        with suppress(Exception):
            set_attribute(error, name, rebuild_attribute(cls, name, tagged))


def _find_exception(name: _ClassName) -> type[Exception] | None:
    built_in = vars(builtins).get(name.name) if name.module == "builtins" else None
    if isinstance(built_in, type) and issubclass(built_in, Exception):
        return built_in  # the search below visits every class of the process
    return _find(name, list(_subclasses(Exception)))


def _subclasses(base: type[Exception]) -> Iterator[type[Exception]]:
    for cls in base.__subclasses__():
        if not issubclass(cls, RaisedByCommandError):
            yield cls
            yield from _subclasses(cls)


def _find(wanted: _ClassName, known: list[type[Exception]]) -> type[Exception] | None:
    """Return the class that a node means, or None if it is unknown or ambiguous."""
    # If a module has defined a class twice, as after a reload, the later one is in use.
    by_module = {cls.__module__: cls for cls in known if cls.__qualname__ == wanted.name}
    if wanted.module in by_module:
        return by_module[wanted.module]
    candidates = [cls for module, cls in by_module.items() if _may_be_same(module, wanted.module)]
    return candidates[0] if len(candidates) == 1 else None


def _may_be_same(module: str, other: str) -> bool:
    return module.startswith(_SCRIPTS) or other.startswith(_SCRIPTS)

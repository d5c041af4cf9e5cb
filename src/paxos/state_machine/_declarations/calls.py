"""Reads the calls of a class that runs once, whether their arguments have names or positions."""

from typing import Any, Final

from msgspec.structs import asdict

from paxos.codec._decision import UNREADABLE
from paxos.state_machine._declarations.methods import AnyMethod, Methods, parameters_of
from paxos.state_machine._declarations.parameters import split_map
from paxos.state_machine._errors import MalformedCommandError, UnknownCommandError
from paxos.state_machine._types.codecs import INVALID
from paxos.state_machine._types.encoded import is_array, items_of, map_of
from paxos.state_machine._types.models import encode_any

_SHORT_LENGTH: Final = 0x1F
"""The bits of a short string's first byte that hold its length."""


def decode_call(
    cls: Any, kind: str, payload: bytes, active_version: int
) -> tuple[AnyMethod, dict[str, Any]]:
    """Return the "command" or "query" that a payload calls, and new objects for its arguments.

    Raises:
        UnknownCommandError: The class lacks the method, or its version is not active.
        MalformedCommandError: An argument is unknown, missing, invalid or not active.
    """
    methods: Methods = cls._commands if kind == "command" else cls._queries
    try:
        head_length = 2 + (payload[1] & _SHORT_LENGTH)
        method = methods.by_head[payload[:head_length]]
        encoded = payload[head_length:]
    except LookupError:
        method, encoded = _split(cls, kind, methods, payload)
    if method.since > active_version:
        raise UnknownCommandError(_not_active(method.name, method.since))
    parameters = parameters_of(method)
    try:
        arguments = parameters.decode(encoded)
    except INVALID as error:
        raise MalformedCommandError(
            f"the arguments of {method.name} do not fit ({error!s:.300}): the node that ran this "
            f"call has {method}. Correct the call, or finish deploying"
        ) from error
    if parameters.newest > active_version:
        needed = parameters.version_needed_by(arguments)
        if needed > active_version:
            raise MalformedCommandError(_not_active(method.name, needed))
    return method, asdict(arguments)


def _split(cls: type, kind: str, methods: Methods, payload: bytes) -> tuple[AnyMethod, bytes]:
    """Return the method and the map of arguments of a call by position, or with a long name."""
    try:
        ((name, encoded),) = split_map(_with_names(methods, payload)).items()
    except UNREADABLE:
        raise UnknownCommandError(f"this is no call of a {kind} of {cls.__name__}") from None
    if name not in methods.by_name:
        raise UnknownCommandError(
            f"{cls.__name__} has no {kind} {name!r:.100} in the code of the node that ran this "
            "call: check the name, or finish deploying the code that has it"
        )
    return methods.by_name[name], bytes(encoded)


def _not_active(name: str, version: int) -> str:
    return f"this call of {name} needs version {version}: run `paxos activate {version}` first"


def encode_result(method: AnyMethod, value: object) -> bytes:
    """Encode a result without views. Raises `MisuseError` if it does not have the declared type."""
    return parameters_of(method).encode_result(value)


def named(cls: Any, payload: bytes) -> bytes:
    """Give names to the arguments of a call of a command, or else return it unchanged."""
    try:
        return _with_names(cls._commands, payload)
    except UnknownCommandError, MalformedCommandError:
        return payload


def _with_names(methods: Methods, payload: bytes) -> bytes:
    if not payload or not is_array(payload):
        return payload
    try:
        encoded_name, *values = items_of(payload)
    except UNREADABLE:
        return payload
    method = next((each for each in methods if each.encoded_name == encoded_name), None)
    if method is None:
        raise UnknownCommandError("nothing of this name can be called")
    parameters = parameters_of(method)
    if len(values) > len(parameters.names):
        raise MalformedCommandError(f"this call has too many arguments for {method}")
    names = map(encode_any, parameters.names)
    return parameters.head + map_of(zip(names, values, strict=False))

"""Builds a call of the user's class from the words of a command line."""

import json
import re
from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta
from difflib import get_close_matches
from inspect import formatannotation, getmembers
from typing import Any, Final, get_args, get_type_hints

from msgspec import msgpack

from paxos.cli._shell.values import parse_json, utf8
from paxos.errors import MisuseError
from paxos.state_machine._classes.application import (
    AnyMethod,
    Call,
    MachineMethod,
)
from paxos.state_machine._types.descriptions import describe
from paxos.state_machine._types.layouts import unknown_fields
from paxos.state_machine._types.schemas import signature_without_self

_SIMILARITY: Final = 0.8
"""How closely a word with hyphens must resemble a parameter to count as its name, from 0 to 1."""

_PYTHON_CONSTANTS: Final = {"True": "true", "False": "false", "None": "null"}


def methods_of(machine: type) -> dict[str, AnyMethod]:
    """Return the commands and queries of a class, by name."""
    return dict(getmembers(machine, lambda member: isinstance(member, MachineMethod)))


def call_of(machine: type, name: str, words: Sequence[str]) -> Call[Any]:
    """Build a call of the method with this name. Raises `MisuseError` if the words do not fit."""
    methods = methods_of(machine)
    if name not in methods:
        raise MisuseError(
            f"{machine.__name__} has no command or query {name!r}: choose from {', '.join(methods)}"
        )
    return _parse_call(methods[name], words)


def _parse_call(method: AnyMethod, words: Sequence[str]) -> Call[Any]:
    """Build a call from words of the form `VALUE` or `NAME=VALUE`."""
    signature = signature_without_self(method.function)
    described = without_module(method)
    positional: list[str] = []
    named: dict[str, str] = {}
    for word in words:
        name, equals, text = word.partition("=")
        if not equals or not _looks_like_parameter(name, signature.parameters):
            positional.append(word)
        elif name not in signature.parameters:  # a misspelled name must not be sent as a string
            raise MisuseError(
                f"{described} has no parameter {name}: correct the name, or write a string in "
                f"double quotes, as in '\"{name}=...\"'"
            )
        elif name in named:
            raise MisuseError(f"the argument {name} is given twice: remove one")
        else:
            named[name] = text
    try:
        texts = signature.bind(*positional, **named).arguments
    except TypeError as error:
        raise MisuseError(f"invalid arguments ({error}): the signature is {described}") from None
    types = get_type_hints(method.function)
    return method.call(**{name: _parse(name, text, types[name]) for name, text in texts.items()})


def _looks_like_parameter(name: str, parameters: Iterable[str]) -> bool:
    """Whether this is an identifier, or one of the parameters spelled like an option."""
    if name.isidentifier():
        return True
    identifier = name.lstrip("-").replace("-", "_").lower()
    if not identifier.isidentifier():
        return False
    known = [parameter.lower() for parameter in parameters]
    return bool(get_close_matches(identifier, known, cutoff=_SIMILARITY))


def _parse(name: str, text: str, annotation: Any) -> object:
    type_name = without_module(formatannotation(annotation))
    if timedelta in (annotation, *get_args(annotation)):
        type_name += " (90 seconds are PT90S)"
    if datetime in (annotation, *get_args(annotation)):
        type_name += " (a date and a time, as in 2030-01-31T09:00:00Z)"
    try:
        value = parse_json(name, utf8(name, text), annotation, type_name)
    except MisuseError:
        if text not in _PYTHON_CONSTANTS:
            raise
        return parse_json(name, _PYTHON_CONSTANTS[text], annotation, type_name)
    _check_fields(name, text, annotation)
    return value


def _check_fields(name: str, text: str, annotation: Any) -> None:
    """Refuse a field that a composite lacks, because the decoder has silently dropped it."""
    try:
        fields = msgpack.encode(json.loads(text, parse_int=float))  # only the names matter
    except ValueError:  # a string without quotes
        return
    for field in unknown_fields(fields, describe(annotation)):
        raise MisuseError(
            f"{name} is invalid (Object contains unknown field `{field}`): correct or remove that "
            "field"
        )


def without_module(described: object) -> str:
    """Omit the made-up name of the module that a user's file is imported as."""
    return re.sub(r"\bown_code\.[^.]+\.", "", str(described))

"""`paxos call`: runs a command or query of the user's own state machine."""

import argparse
import json
import re
import sys
from collections.abc import Iterable, Sequence
from contextlib import redirect_stdout
from datetime import datetime, timedelta
from difflib import get_close_matches
from inspect import formatannotation, getmembers
from typing import Any, Final, get_args, get_type_hints

import msgspec
from msgspec import ValidationError, msgpack

from paxos.cli._cluster.machine_class import load_class
from paxos.cli._cluster.requests import read_log_cluster, run_request
from paxos.cli._shell.output import FAILED, OK, Answer, Output, encode_json, write_line
from paxos.cli._shell.values import parse_json, utf8
from paxos.codec._decoders import json_decoder
from paxos.errors import MisuseError
from paxos.objects._client.client import ObjectClient
from paxos.objects._client.deadlines import now, time_for_request
from paxos.objects._node.combined import EmptyMachine
from paxos.runtime import Cluster, LogClient
from paxos.state_machine._classes.application import (
    AnyMethod,
    Call,
    MachineMethod,
    TypedStateMachine,
)
from paxos.state_machine._errors import CommandError, notes_of
from paxos.state_machine._types.annotations import origin_of
from paxos.state_machine._types.codecs import (
    container_of,
    refuse_unknown_fields,
    stored_form,
)
from paxos.state_machine._types.models import load_model, to_encodable
from paxos.state_machine._types.rewriting import CONTAINERS
from paxos.state_machine._types.schemas import signature_without_self

_SIMILARITY: Final = 0.8
"""How closely a word with hyphens must resemble a parameter to count as its name, from 0 to 1."""

_PYTHON_CONSTANTS: Final = {"True": "true", "False": "false", "None": "null"}


def call_method(options: argparse.Namespace, out: Output) -> Answer:
    """Print the result of a method as JSON, or list the methods."""
    with redirect_stdout(sys.stderr):  # what the file prints is not part of the result
        machine = load_class(options.own)
    if not issubclass(machine, TypedStateMachine):
        raise MisuseError(f"{machine.__name__} has no typed methods: send it bytes with LogClient")
    methods: dict[str, AnyMethod] = dict(
        getmembers(machine, lambda member: isinstance(member, MachineMethod))
    )
    if options.method is None:
        return _list_methods(list(methods.values()), out)
    if options.method not in methods:
        raise MisuseError(
            f"{machine.__name__} has no command or query {options.method!r}: choose from "
            f"{', '.join(methods)}"
        )
    call = _parse_call(methods[options.method], options.argument)
    if options.stale and call.kind == "command":
        raise MisuseError(f"{call.name} is a command, and only a query can be stale: omit --stale")

    machine_name = machine.machine_name or machine.__name__
    try:
        result = run_request(_send(read_log_cluster(options), machine_name, call, options))
    except CommandError as error:
        error_class = type(error).__name__
        text = ". ".join([f"{error_class}: {error}", *notes_of(error)])
        return FAILED, {"error": text, "error_class": error_class}
    return _print_result(result, out)


def _list_methods(methods: Sequence[AnyMethod], out: Output) -> Answer:
    described: list[dict[str, str]] = []
    for method in methods:
        text = _without_module(method)
        out.print(f"{method.kind:8}{text}")
        described.append({"name": method.name, "kind": method.kind, "signature": text})
    return OK, {"methods": described}


def _parse_call(method: AnyMethod, words: Sequence[str]) -> Call[Any]:
    """Build a call from words of the form `VALUE` or `NAME=VALUE`."""
    signature = signature_without_self(method.function)
    described = _without_module(method)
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
    type_name = _without_module(formatannotation(annotation))
    if timedelta in (annotation, *get_args(annotation)):
        type_name += " (90 seconds are PT90S)"
    if datetime in (annotation, *get_args(annotation)):
        type_name += " (a date and a time, as in 2030-01-31T09:00:00Z)"
    try:
        value = parse_json(name, utf8(name, text), annotation, type_name, dec_hook=_load)
    except MisuseError:
        if text not in _PYTHON_CONSTANTS:
            raise
        return parse_json(name, _PYTHON_CONSTANTS[text], annotation, type_name, dec_hook=_load)
    _check_fields(name, text, annotation)
    return value


def _load(annotation: Any, data: object) -> object:
    """Convert JSON to a model, a deque or a special dict. This is a `dec_hook`."""
    if origin_of(annotation) not in CONTAINERS:
        return load_model(annotation, data)
    stored_type = stored_form(annotation)
    text = msgspec.json.encode(data)
    items = json_decoder(stored_type, dec_hook=_load).decode(text)
    refuse_unknown_fields(_field_names(text), stored_type)
    return container_of(annotation, items)


def _field_names(text: str | bytes) -> bytes:
    """Convert JSON to MessagePack. Only the names matter, so numbers may lose digits."""
    return msgpack.encode(json.loads(text, parse_int=float))


def _check_fields(name: str, text: str, annotation: Any) -> None:
    """Refuse a field that a record lacks, because the decoder has silently dropped it."""
    try:
        fields = _field_names(text)
    except ValueError:  # a string without quotes
        return
    try:
        refuse_unknown_fields(fields, annotation)
    except ValidationError as error:
        raise MisuseError(f"{name} is invalid ({error}): correct or remove that field") from None


def _without_module(described: object) -> str:
    """Omit the made-up name of the module that a user's file is imported as."""
    return re.sub(r"\bown_code\.[^.]+\.", "", str(described))


async def _send(
    cluster: Cluster, machine_name: str, call: Call[Any], options: argparse.Namespace
) -> object:
    deadline = now() + options.timeout
    async with LogClient(cluster) as log_client:
        # Another class may have a method of the same name. A cluster that began with only shared
        # objects keeps their name.
        node = await log_client.node_info(timeout=options.timeout)
        if node.machine not in (machine_name, EmptyMachine.machine_name):
            raise MisuseError(
                f"this cluster runs {node.machine}, not {machine_name}: check --with and --cluster"
            )
        client = ObjectClient(cluster, log_client)
        if call.kind == "command":
            return await client.call(call, timeout=time_for_request(deadline))
        return await client.ask(call, stale=options.stale, timeout=time_for_request(deadline))


def _print_result(result: object, out: Output) -> Answer:
    try:
        line = encode_json(result)
    except TypeError:
        result = _as_builtins(result)
        line = encode_json(result)
    if not out.quiet:
        write_line(line)
    return OK, {"result": result}


def _as_builtins(result: object) -> object:
    """Convert a result that has models or deques, or else return its `repr`."""
    try:
        converted = msgspec.to_builtins(result, enc_hook=to_encodable)
        encode_json(converted)
    except TypeError:  # such as a dict whose keys are tuples. The call has succeeded anyway
        return repr(result)
    return converted

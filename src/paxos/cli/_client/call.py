"""`paxos call`: runs a command or query of the user's own state machine."""

import argparse
import sys
from collections.abc import Sequence
from contextlib import redirect_stdout, suppress
from typing import Any

import msgspec

from paxos.cli._cluster.call_words import call_of, methods_of, without_module
from paxos.cli._cluster.machine_class import load_class, required_class
from paxos.cli._cluster.requests import read_log_cluster, run_request
from paxos.cli._shell.output import FAILED, OK, Answer, Output, encode_json, write_line
from paxos.errors import MisuseError
from paxos.objects._client.client import ObjectClient
from paxos.objects._client.deadlines import now, time_for_request
from paxos.objects._node.empty_machine import EmptyMachine
from paxos.runtime import Cluster, LogClient
from paxos.state_machine._classes.application import (
    AnyMethod,
    Call,
    TypedStateMachine,
)
from paxos.state_machine._errors import CommandError, notes_of
from paxos.state_machine._types.codecs import INVALID, Codec
from paxos.state_machine._types.models import to_encodable
from paxos.state_machine._types.writing import needs_writer


def call_method(options: argparse.Namespace, out: Output) -> Answer:
    """Print the result of a method as JSON, or list the methods."""
    with redirect_stdout(sys.stderr):  # what the file prints is not part of the result
        machine = load_class(*required_class(options))
    if not issubclass(machine, TypedStateMachine):
        raise MisuseError(f"{machine.__name__} has no typed methods: send it bytes with LogClient")
    if options.method is None:
        return _list_methods(list(methods_of(machine).values()), out)
    call = call_of(machine, options.method, options.argument)
    if options.stale and call.kind == "command":
        raise MisuseError(f"{call.name} is a command, and only a query can be stale: omit --stale")

    machine_name = machine.machine_name or machine.__name__
    try:
        result = run_request(_send(read_log_cluster(options), machine_name, call, options))
    except CommandError as error:
        error_class = type(error).__name__
        text = ". ".join([f"{error_class}: {error}", *notes_of(error)])
        return FAILED, {"error": text, "error_class": error_class}
    return _print_result(_as_encoded(result, call), out)


def _list_methods(methods: Sequence[AnyMethod], out: Output) -> Answer:
    described: list[dict[str, str]] = []
    for method in methods:
        text = without_module(method)
        out.print(f"{method.kind:8}{text}")
        described.append({"name": method.name, "kind": method.kind, "signature": text})
    return OK, {"methods": described}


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


def _as_encoded(result: object, call: Call[Any]) -> object:
    """Give paths, addresses and the members of unions the form that they have as arguments."""
    codec = call.answers
    if isinstance(codec, Codec) and any(map(needs_writer, codec.type.reachable)):
        with suppress(*INVALID):  # as for a dict whose keys are composites
            return msgspec.msgpack.decode(codec.dump(result))
    return result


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

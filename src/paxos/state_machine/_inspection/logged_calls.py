"""Looks at the calls in a log without running them."""

import msgspec

from paxos.codec._decision import UNREADABLE
from paxos.log.entries import Commands, Entry
from paxos.state_machine._calls.combined import own_machine
from paxos.state_machine._calls.sessions import ClientRequest, decode_requests
from paxos.state_machine._classes.application import (
    AnyMethod,
    MachineMethod,
    StateMachine,
    TypedStateMachine,
    command_table_of,
    tracker_of,
    traits_of,
)
from paxos.state_machine._classes.mode import why_not_classic
from paxos.state_machine._classic.classes import classic_of
from paxos.state_machine._classic.operations import ClassicMethod
from paxos.state_machine._declarations.backing import BACKING
from paxos.state_machine._declarations.calls import decode_call
from paxos.state_machine._declarations.parameters import NAMED, split_map
from paxos.state_machine._disk.machine import DiskStateMachine
from paxos.state_machine._errors import CommandError
from paxos.state_machine._fenced_calls import is_for_objects, without_fences
from paxos.state_machine._inspection.type_checksums import signature_of
from paxos.state_machine._types.encoded import items_of
from paxos.state_machine._types.versions import OBJECTS_MARK

MAX_NAME_LENGTH = 100


def calls_in(entry: Entry[bytes]) -> dict[int, bytes]:
    """Return the commands of an entry that are meant for the state machine, by their index.

    A fenced command is taken out of its envelope.
    """
    if not isinstance(entry, Commands):
        return {}
    requests = enumerate(decode_requests(entry.commands))
    return {
        index: without_fences(request.command)
        for index, request in requests
        if isinstance(request, ClientRequest)
    }


def names_in(entry: Entry[bytes]) -> dict[int, str]:
    """Return the names of an entry's calls by index, without the leader's records of the time."""
    names: dict[int, str] = {}
    for index, call in calls_in(entry).items():
        name = name_of_call(call)
        if name not in {"record_time", "record_clocks"} or not call.startswith(OBJECTS_MARK):
            names[index] = name
    return names


def name_of_call(call: bytes) -> str:
    """Return the name of a typed call, or else its size. Nodes log this, so it has no argument."""
    return typed_name_of(call) or f"a call of {len(call)} bytes"


def typed_name_of(call: bytes) -> str:
    """Return the name of a typed call, or else ""."""
    name: object
    try:
        if call.startswith(NAMED):
            (name,) = split_map(call)
            return name[:MAX_NAME_LENGTH] if name.isprintable() else ""
        if (inner := without_fences(call).removeprefix(OBJECTS_MARK)).startswith(NAMED):
            (name,) = split_map(inner)
        else:
            first, *_ = items_of(inner)
            name = msgspec.msgpack.decode(first)
    except UNREADABLE:
        return ""
    return name[:MAX_NAME_LENGTH] if isinstance(name, str) and name.isprintable() else ""


def commands_of(machine: StateMachine) -> list[ClassicMethod]:
    """Return the commands of the user's class. Only a class that can be classic has any."""
    typed = _typed(machine)
    if typed is None:
        return []
    commands = classic_of(type(typed)).commands
    return list(map(commands.operation_of, commands))


def marked_commands(machine: StateMachine) -> list[AnyMethod]:
    """Return the commands of the user's class that have `adds_data`."""
    typed = _typed(machine)
    if typed is None:
        return []
    return [method for method in command_table_of(typed) if traits_of(method).adds_data]


def is_marked(machine: StateMachine, call: bytes) -> bool:
    """Whether this is a call of one of the `marked_commands`. It runs none of the user's code."""
    if is_for_objects(call):
        return False
    return name_of_call(call) in {method.name for method in marked_commands(machine)}


def signatures_of(machine: StateMachine) -> dict[str, int]:
    """Return a checksum of the parameters of each command."""
    version = own_machine(machine).version
    return {it.name: signature_of(it.positions.struct, version) for it in commands_of(machine)}


def versions_of(machine: StateMachine) -> dict[str, int]:
    """Return the version that last changed the parameters of each command."""
    return {operation.name: operation.newest for operation in commands_of(machine)}


def may_decode(machine: StateMachine, call: bytes) -> bool:
    """Return False if no version of the user's class can decode this command."""
    typed = _typed(machine)
    if typed is None or is_for_objects(call):
        return True
    payload = without_fences(call)
    try:
        if BACKING in vars(typed) or why_not_classic(type(typed)):
            decode_call(type(typed), "command", payload, typed.version)
        else:
            classic_of(type(typed)).commands.decode(payload, typed.version)
    except CommandError:
        return False
    except Exception:  # noqa: BLE001 - a bug in a `__post_init__`, which becomes the result
        return True
    return True


def why_slow(machine: StateMachine, call: bytes) -> str:
    """Return what the library adds to the cost of a user's query, or an empty string."""
    typed = _typed(machine)
    if typed is None or call.startswith(OBJECTS_MARK):
        return ""
    method: AnyMethod | None = getattr(type(typed), name_of_call(call), None)
    if not isinstance(method, MachineMethod) or method.kind != "query":
        return ""
    if traits_of(method).is_read_only or BACKING in vars(typed):
        return ""
    if not any(shape.is_tracked for shape in tracker_of(typed).attributes.values()):
        return ""
    return (
        "It saves each record that it reads for undo. If it changes nothing, mark it with "
        "@query(read_only=True)"
    )


def _typed(machine: StateMachine) -> TypedStateMachine | None:
    """Return the user's machine, if the library decodes its commands."""
    own = own_machine(machine)
    library_methods = (TypedStateMachine.apply, DiskStateMachine.apply)
    if isinstance(own, TypedStateMachine) and type(own).apply in library_methods:
        return own
    return None

"""Shows the last entries of a log for `paxos inspect`. It needs no class, and runs nothing."""

import json
from contextlib import suppress
from math import isfinite
from typing import Any, Final

from msgspec import msgpack

from paxos.cli._shell.output import Output
from paxos.codec._decision import UNREADABLE, MalformedError
from paxos.log.entries import Change, Commands, Entry
from paxos.runtime._data_dir.inspect import LogInspection
from paxos.state_machine._calls.sessions import ClientRequest, RecordPart, Request, decode_requests
from paxos.state_machine._evaluation.schema import SCHEMA
from paxos.state_machine._fenced_calls import without_fences
from paxos.state_machine._inspection.logged_calls import typed_name_of
from paxos.state_machine._once.applier import name_of_cause
from paxos.state_machine._once.records import RecordStep, decode_record
from paxos.state_machine._types.versions import OBJECTS_MARK

MAX_LENGTH: Final = 200
"""How many characters of a call's arguments are printed. `--json` has all."""

MAX_DEPTH: Final = 50


def show_entries(inspection: LogInspection, out: Output) -> dict[str, object]:
    """Print the last entries and the unfinished call, and return their JSON fields."""
    entries: list[object] = []
    for slot, entry, is_chosen in inspection.entries:
        commands = _commands_in(entry)
        doubt = "" if is_chosen else " (not known to be chosen)"
        for index, command in enumerate(commands):
            out.print(f"slot     {slot}, command {index}{doubt}: {_text_of(command)}")
        if not commands:
            kind = "a membership change" if isinstance(entry, Change) else "no commands"
            out.print(f"slot     {slot}{doubt}: {kind}")
        entries.append({"slot": slot, "chosen": is_chosen, "commands": commands})
    call = inspection.unfinished
    unfinished = None
    if call is not None:
        command = _described(call.command)
        out.print(f"unfinished call in slot {call.slot}, {call.source}: {_text_of(command)}")
        unfinished = {"slot": call.slot, "timer": call.is_timer} | command
    return {"last_entries": entries, "unfinished_call": unfinished}


def _commands_in(entry: Entry[bytes]) -> list[dict[str, Any]]:
    if not isinstance(entry, Commands):
        return []
    return [_described_request(request) for request in decode_requests(entry.commands)]


def _described_request(request: Request | str) -> dict[str, Any]:
    if isinstance(request, ClientRequest):
        return _described(without_fences(request.command))
    if isinstance(request, RecordPart) and request.count == 1:
        with suppress(MalformedError, *UNREADABLE, LookupError):
            steps = decode_record(request.data).steps
            return {"name": "paxos.record", "arguments": [*map(_described_step, steps)]}
    kind = "invalid" if isinstance(request, str) else request.__struct_config__.tag
    return {"name": f"paxos.{kind}", "arguments": []}


def _described_step(step: RecordStep) -> dict[str, object]:
    """The log has the effects of a call that ran once, but not its arguments."""
    changes: list[Any] = msgpack.decode(step.changes) if step.changes else []
    keys = {change[1][0] for change in changes} - {SCHEMA}
    names = sorted(str(msgpack.decode(key)) for key in keys)
    return {
        "command": name_of_cause(step.cause),
        "outcome": step.verdict.name.lower(),
        "changed": names,
    }


def _described(command: bytes) -> dict[str, Any]:
    name = typed_name_of(command)
    if name:
        with suppress(*UNREADABLE):
            decoded = msgpack.decode(command.removeprefix(OBJECTS_MARK))
            # A class that may run once sends a dict of arguments.
            arguments = [*decoded.values()] if decoded.__class__ is dict else decoded[1:]
            prefix = "paxos.objects." if command.startswith(OBJECTS_MARK) else ""
            return {"name": prefix + name, "arguments": _as_json(arguments, MAX_DEPTH)}
    return {"name": "apply", "arguments": [repr(command)]}


def _as_json(value: Any, depth: int) -> object:
    """Replace each value that JSON lacks, such as bytes, with its `repr`."""
    kind = value.__class__
    if not depth:
        return "..."
    if kind is list:
        return [_as_json(item, depth - 1) for item in value]
    if kind is dict:
        return {str(key): _as_json(item, depth - 1) for key, item in value.items()}
    if value is None or kind in {bool, int, str} or (kind is float and isfinite(value)):
        return value
    return repr(value)


def _text_of(command: dict[str, Any]) -> str:
    arguments = ", ".join(map(json.dumps, command["arguments"]))
    if len(arguments) > MAX_LENGTH:
        arguments = f"{arguments[:MAX_LENGTH]}..."
    return f"{command['name']}({arguments})"

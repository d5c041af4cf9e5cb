"""`paxos check`: check whether a recorded client history is linearizable."""

import argparse
import time
from collections.abc import Sequence
from typing import Any, cast

from msgspec.structs import asdict

from paxos.cli._shell.output import (
    FAILED,
    MISUSED,
    OK,
    UNKNOWN,
    Answer,
    Output,
    name_of_file,
    plural,
)
from paxos.errors import MisuseError, PaxosError
from paxos.proof.histories.conflict import Conflict
from paxos.proof.histories.history import Missing, Operation, read_history
from paxos.proof.histories.linearizability import MAX_STATES, Linearizability, check_history
from paxos.proof.histories.sequential import MODELS, Hint

MAX_TIMELINE_WIDTH = 60
MAX_SPACING = 4
"""The maximum number of columns between two moments of a timeline."""

MAX_SHOWN = 30


def check(options: argparse.Namespace, out: Output) -> Answer:
    """Check a history. A malformed file is a usage error, not a failed check."""
    started = time.monotonic()

    def reason_to_stop(_states: int) -> str | None:
        if options.seconds is not None and time.monotonic() - started > options.seconds:
            return f"the limit of {options.seconds:g} seconds was reached"
        return None

    model = MODELS[options.model]()
    file_name = name_of_file(options.history)
    try:
        history = read_history(options.history)
        result = check_history(history, model, options.states or MAX_STATES, watch=reason_to_stop)
        if not any(operation.known for operation in history.operations):
            raise MisuseError("nothing to check: no operation has a result. Did the recorder run?")
    except PaxosError as error:
        return MISUSED, {"error": f"{file_name}: {error}"}
    except OSError as error:
        return MISUSED, {"error": f"{file_name}: cannot be read: {error.strerror}"}
    elapsed = time.monotonic() - started
    if history.ignored:
        out.print(f"ignored fields: {', '.join(history.ignored)}")
    if history.back_in_time is not None:
        out.print_wrapped(
            f"line {history.back_in_time} has an earlier time than the event before it. Events "
            "are ordered by line: if you merged several files, sort them by time first"
        )
    verdicts = {True: "linearizable", False: "not linearizable", None: "unknown"}
    size = f"{plural(result.operations, 'operation')} in {plural(result.partitions, 'partition')}"
    effort = f"{plural(result.states, 'configuration')}, {elapsed:.2f} s"
    out.print(f"{verdicts[result.linearizable]}: {size}, {effort}")
    answer = asdict(result) | {"seconds": round(elapsed, 3)}
    if result.conflict is not None:
        _show_conflict(result, result.conflict, out)
        blamed = plural(len(result.conflict.operations), "operation")
        answer["conflict"] = _conflict_as_json(result.conflict)
        return FAILED, answer | {"error": f"not linearizable: no order explains {blamed}"}
    if result.unknown:
        remedy = "This proves nothing: raise --states or --seconds, or use more keys"
        return UNKNOWN, answer | {"error": f"unknown: {result.stopped}. {remedy}"}
    return OK, answer


# Text output.


def _show_conflict(result: Linearizability, conflict: Conflict, out: Output) -> None:
    """Print the conflicting operations on a timeline, and the related writes that do not help."""
    if conflict.partition is not None:
        out.print(f"failing keys: {', '.join(map(repr, result.failing[:MAX_SHOWN]))}")
        out.print(f"of key {conflict.partition!r}:")
    out.print()
    out.print_wrapped(
        "No order explains these operations, even if every other one may take effect at any time "
        "after its invocation, or never:"
    )
    out.print()
    for line in timeline(conflict.operations[:MAX_SHOWN]):
        out.print(f"  {line}")
    if len(conflict.operations) > MAX_SHOWN:
        out.print(f"  and {len(conflict.operations) - MAX_SHOWN} more: see --json")
    if conflict.helpers:
        out.print(
            "\nThese operations also write a value that is needed, but no order works with them:\n"
        )
        for operation in conflict.helpers[:MAX_SHOWN]:
            out.print(f"  line {operation.invoked}: {_describe(operation)}")
    if not conflict.minimal:
        out.print(
            "\nA smaller set of operations may also conflict: the search for a minimal set was "
            "stopped."
        )
    if conflict.state is not Hint.VARIES:
        prefix_text = f"{plural(conflict.prefix, 'operation')} returned before line"
        order_text = f"They have a valid order, which ends with the value {_text(conflict.state)}."
        out.print(f"\n{prefix_text} {conflict.impossible.returned}. {order_text}")


def timeline(operations: Sequence[Operation]) -> list[str]:
    """Draw one line per operation, with a bar from its invocation to its return."""
    # A moment is a line number in the history. `or 0` stands in for a missing return.
    moments: set[int] = set()
    for operation in operations:
        moments.add(operation.invoked)
        moments.add(operation.returned or 0)
    # Only the order of the moments matters, so they are spaced evenly.
    available = MAX_TIMELINE_WIDTH // max(1, len(moments))
    spacing = max(1, min(available, MAX_SPACING))
    column_of = {moment: index * spacing for index, moment in enumerate(sorted(moments))}

    processes = _padded([str(operation.process) for operation in operations])
    labels = _padded([_describe(operation) for operation in operations])
    lines: list[str] = []
    for operation, process, label in zip(operations, processes, labels, strict=True):
        start = column_of[operation.invoked]
        end = column_of[operation.returned or 0]
        indent = " " * start
        dashes = "-" * (end - start - 1)
        bar = f"{indent}|{dashes}|"
        where = f"lines {operation.invoked} to {operation.returned}"
        lines.append(f"process {process}  {label}  {bar}  {where}")
    return lines


def _padded(cells: Sequence[str]) -> list[str]:
    """Pad the cells of a column to the same width."""
    width = max((len(cell) for cell in cells), default=0)
    return [cell.ljust(width) for cell in cells]


def _describe(operation: Operation) -> str:
    argument = operation.input
    output = operation.output
    match operation.f:  # the name of the function, as in a Jepsen history
        case "read" | "get" | "pop":
            return f"{operation.f} -> {_text(output)}"
        case "add" if not isinstance(output, Missing):
            return f"add {_text(argument)} -> {_text(output)}"
        case "cas" if isinstance(argument, tuple):
            expected_and_new = cast("tuple[object, ...]", argument)
            change = " to ".join(_text(value) for value in expected_and_new)
            failure = " -> another value was found" if output is False else ""
            return f"cas {change}{failure}"
        case "delete":
            return "delete"
        case _:
            return f"{operation.f} {_text(argument)}"


def _text(value: object) -> str:
    text = "nothing" if value is None else repr(value)
    return text if len(text) <= 40 else f"{text[:18]}...{text[-18:]}"


# JSON output.


def _conflict_as_json(conflict: Conflict) -> dict[str, Any]:
    return asdict(conflict) | {
        "key": conflict.partition,
        "state": None if conflict.state is Hint.VARIES else conflict.state,
        "operations": [_operation_as_json(op) for op in conflict.operations],
        "helpers": [_operation_as_json(op) for op in conflict.helpers],
        "impossible": _operation_as_json(conflict.impossible),
    }


def _operation_as_json(operation: Operation) -> dict[str, Any]:
    fields = {
        "process": operation.process,
        "f": operation.f,
        "value": operation.input,
        "answer": operation.output,
        "invoked": operation.invoked,
        "returned": operation.returned,
    }
    return {name: value for name, value in fields.items() if not isinstance(value, Missing)}

"""`paxos check`: check whether a recorded client history is linearizable."""

from __future__ import annotations

import argparse
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, BinaryIO, cast

from msgspec.structs import asdict

from paxos.cli.output import FAILED, MISUSED, OK, UNKNOWN, Answer, Output, name_of_file, plural
from paxos.errors import MisuseError, PaxosError
from paxos.proof.histories.linearizability import MAX_STATES, check_history
from paxos.proof.histories.sequential import MODELS, Hint
from paxos.proof.verify import (
    Conflict,
    History,
    Linearizability,
    Missing,
    Operation,
    read_history,
)

MAX_TIMELINE_WIDTH = 60
MAX_SHOWN = 30


def check(options: argparse.Namespace, out: Output) -> Answer:
    """Check a history. A malformed file is a usage error, not a failed check."""
    started = time.monotonic()

    def watch(_states: int) -> str | None:
        over = options.seconds is not None and time.monotonic() - started > options.seconds
        return f"the limit of {options.seconds:g} seconds was reached" if over else None

    try:
        history = _read(options.history)
        result = check_history(
            history, MODELS[options.model](), options.states or MAX_STATES, watch
        )
        if not any(operation.known for operation in history.operations):
            raise MisuseError("nothing to check: no operation has a result. Did the recorder run?")
    except PaxosError as error:
        return MISUSED, {"error": f"{name_of_file(options.history)}: {error}"}
    elapsed = time.monotonic() - started
    if history.ignored:
        out.print(f"ignored fields: {', '.join(history.ignored)}")
    if history.back_in_time is not None:
        out.print_wrapped(
            f"line {history.back_in_time} has an earlier time than the event before it. Events "
            "are ordered by line: if you merged several files, sort them by time first"
        )
    _show(result, elapsed, out)
    verdict = {True: OK, False: FAILED, None: UNKNOWN}[result.linearizable]
    return verdict, _as_json(result, elapsed) | _error(result)


def _read(file: Path | BinaryIO) -> History:
    try:
        return read_history(file)
    except OSError as error:
        raise MisuseError(f"cannot be read: {error.strerror}") from error


def _error(result: Linearizability) -> dict[str, str]:
    if result.conflict is not None:
        blamed = len(result.conflict.operations)
        return {"error": f"not linearizable: no order explains {plural(blamed, 'operation')}"}
    if result.unknown:
        return {
            "error": f"unknown: {result.stopped}. This proves nothing: raise --states or "
            "--seconds, or use more keys"
        }
    return {}


# Text output.


def _show(result: Linearizability, elapsed: float, out: Output) -> None:
    verdict = {True: "linearizable", False: "not linearizable", None: "unknown"}
    out.print(
        f"{verdict[result.linearizable]}: {plural(result.operations, 'operation')} in "
        f"{plural(result.partitions, 'partition')}, {plural(result.states, 'configuration')}, "
        f"{elapsed:.2f} s"
    )
    if result.conflict is not None:
        _show_conflict(result, result.conflict, out)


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
        out.print("\nThese also write a value that one of them needs, but still leave no order:\n")
        for operation in conflict.helpers[:MAX_SHOWN]:
            out.print(f"  line {operation.invoked}: {_describe(operation)}")
    if not conflict.minimal:
        out.print("\nFewer of them may be enough: the search for a minimal set was stopped.")
    if conflict.state is not Hint.VARIES:
        out.print(
            f"\n{plural(conflict.prefix, 'operation')} returned before line "
            f"{conflict.impossible.returned}. They have a valid order, which ends with the value "
            f"{_text(conflict.state)}."
        )


def timeline(operations: Sequence[Operation]) -> list[str]:
    """Draw one line per operation, with a bar from its invocation to its return."""
    moments = sorted({op.invoked for op in operations} | {op.returned or 0 for op in operations})
    step = max(1, min(4, MAX_TIMELINE_WIDTH // max(1, len(moments))))
    column = {moment: index * step for index, moment in enumerate(moments)}
    processes = [f"{op.process}" for op in operations]
    labels = [_describe(op) for op in operations]
    widths = max(map(len, processes), default=0), max(map(len, labels), default=0)
    lines: list[str] = []
    for op, name, label in zip(operations, processes, labels, strict=True):
        start, end = column[op.invoked], column[op.returned or 0]
        bar = " " * start + "|" + "-" * (end - start - 1) + "|"
        where = f"lines {op.invoked} to {op.returned}"
        lines.append(f"process {name:<{widths[0]}}  {label:<{widths[1]}}  {bar}  {where}")
    return lines


def _describe(operation: Operation) -> str:
    given, answer = operation.input, operation.output
    match operation.f:
        case "read" | "get" | "pop":
            return f"{operation.f} -> {_text(answer)}"
        case "add" if not isinstance(answer, Missing):
            return f"add {_text(given)} -> {_text(answer)}"
        case "cas" if isinstance(given, tuple):
            found = " -> another value was found" if answer is False else ""
            return f"cas {' to '.join(map(_text, cast('tuple[object, ...]', given)))}{found}"
        case "delete":
            return "delete"
        case _:
            return f"{operation.f} {_text(given)}"


def _text(value: object) -> str:
    text = "nothing" if value is None else repr(value)
    return text if len(text) <= 40 else f"{text[:18]}...{text[-18:]}"


# JSON output.


def _as_json(result: Linearizability, elapsed: float) -> dict[str, Any]:
    conflict = None if result.conflict is None else _conflict_as_json(result.conflict)
    return asdict(result) | {"seconds": round(elapsed, 3), "conflict": conflict}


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

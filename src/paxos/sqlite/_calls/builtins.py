"""SQLite's own functions, for a connection that overrides them to control their inputs."""

import sqlite3
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from paxos.sqlite._language.clock import at_time, reads_clock, why_ambiguous
from paxos.sqlite._language.rules import REFUSED_FUNCTIONS, reads_host, why_refuse_function
from paxos.sqlite._steps.inputs import Inputs
from paxos.sqlite._steps.parameters import adapts_plain_types, shielded


class Builtins:
    """Has a second connection, which it opens on its first use."""

    def __init__(self) -> None:
        self._connection: sqlite3.Connection | None = None

    def call(self, name: str, *arguments: object) -> Any:
        """Return what SQLite's own function returns."""
        return self.call_adapted(name, shielded(arguments) if adapts_plain_types() else arguments)

    def call_adapted(self, name: str, arguments: Sequence[object]) -> Any:
        """Like `call`, but the application's adapters apply to the arguments."""
        if self._connection is None:
            self._connection = sqlite3.Connection(":memory:", check_same_thread=False)
        marks = ", ".join("?" * len(arguments))
        (result,) = self._connection.execute(f'select "{name}"({marks})', arguments).fetchone()
        return result

    def call_with(self, inputs: Inputs, name: str, arguments: Sequence[object]) -> Any:
        """Call one of the `CHECKED_FUNCTIONS`, such that a replay gets the same result."""
        if name == "random" and not arguments:
            return inputs.random()
        if name == "randomblob" and len(arguments) == 1:
            (size,) = arguments
            if not isinstance(size, int):
                size = len(self.call("zeroblob", size))
            return inputs.random_bytes(size)
        if reads_clock(name, arguments):
            name, arguments = at_time(name, arguments, inputs.now())
        if reads_host(name, arguments):
            return inputs.result(name, arguments, partial(self.call, name, *arguments))
        return self.call(name, *arguments)

    def close(self) -> None:
        """Close the connection."""
        if self._connection is not None:
            self._connection.close()


def why_refuse_builtin(
    name: str, arguments: Sequence[object], may_be_indexing: Callable[[str], bool]
) -> str:
    """Return why a command or migration must not call one of the `CHECKED_FUNCTIONS`, or ""."""
    if name in REFUSED_FUNCTIONS:
        return why_refuse_function(name)
    if not may_be_indexing(name):
        return ""
    if reads_host(name, arguments):
        return (
            f"{name}() with 'localtime' or 'utc' is refused here, because an index or a generated "
            f"column of the table calls {name}(): convert the time in a SELECT"
        )
    return why_ambiguous(name) if reads_clock(name, arguments) else ""

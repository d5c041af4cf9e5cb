"""Counts the runs of each command and query of the user's class, for `/metrics`."""

from collections.abc import Iterable
from typing import Final

from paxos._engine.pacing.budget import Clock
from paxos._engine.reports.stats import Durations
from paxos.state_machine._calls.sessions import Verdict
from paxos.state_machine._declarations.parameters import NAMED
from paxos.state_machine._errors import CommandError, MalformedCommandError, UnknownCommandError
from paxos.state_machine._evaluation.blueprint import Blueprint
from paxos.state_machine._inspection.logged_calls import typed_name_of
from paxos.state_machine._types.models import encode_any

OTHER: Final = "(other)"
"""Stands for all names that the class lacks, so that no caller can add a series."""

_SHORT_LENGTH: Final = 0x1F
"""The bits of a short string's first byte that hold its length."""


class MethodStats:
    """The runs of one command or query on this node."""

    def __init__(self) -> None:
        self.durations = Durations()
        self.rejections = 0
        """How often it has raised a `CommandError`, which is its job."""

        self.errors = 0
        """How often it has failed in any other way, as through a bug or a limit."""

    def add_error(self, error: BaseException) -> None:
        """Count a run that has raised this."""
        is_invalid = isinstance(error, UnknownCommandError | MalformedCommandError)
        if isinstance(error, CommandError) and not is_invalid:
            self.rejections += 1
        else:
            self.errors += 1

    def add_verdict(self, verdict: Verdict) -> None:
        """Count a run that has ended with this, unless it has succeeded."""
        if verdict is Verdict.REJECTED:
            self.rejections += 1
        elif verdict is not Verdict.ANSWERED:
            self.errors += 1


class CallStats:
    """The runs of all commands, or of all queries."""

    def __init__(self, names: Iterable[str], clock: Clock) -> None:
        self.by_name = {name: MethodStats() for name in names}
        self.clock = clock
        self._by_head = {NAMED + encode_any(name): it for name, it in self.by_name.items()}

    def add(self, call: bytes, starts: list[float], index: int) -> MethodStats:
        """Count a run of a job, and return the counters of its method.

        `starts` has the start of each run, and then the end of the last, unless it is abandoned.
        """
        try:
            method = self._by_head[call[: 2 + (call[1] & _SHORT_LENGTH)]]
            method.durations.add(starts[index + 1] - starts[index])
        except LookupError:  # such as a long or unknown name, or a call by position
            method = self.by_name.get(typed_name_of(call)) or self.by_name[OTHER]
            start, end, *_ = [*starts[index:], self.clock()]
            method.durations.add(end - start)
        return method


def stats_for(blueprint: Blueprint | None, clock: Clock) -> tuple[CallStats, CallStats]:
    """Return the counters for the commands, and for the queries, of a class that runs once."""
    if blueprint is None:
        return CallStats([], clock), CallStats([], clock)
    commands = [*blueprint.cls._commands.by_name, OTHER]
    queries = [*blueprint.cls._queries.by_name, OTHER]
    return CallStats(commands, clock), CallStats(queries, clock)

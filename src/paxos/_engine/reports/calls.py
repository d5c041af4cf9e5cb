"""Counts the runs of each command and query of the user's class, for `/metrics`."""

import re
from collections.abc import Callable, Iterable
from itertools import groupby
from operator import itemgetter, sub
from typing import Any, Final

from paxos._engine.pacing.budget import Clock
from paxos._engine.reports.stats import Durations
from paxos.state_machine._calls.sessions import Verdict
from paxos.state_machine._declarations.parameters import NAMED
from paxos.state_machine._errors import CommandError, MalformedCommandError, UnknownCommandError
from paxos.state_machine._evaluation.blueprint import Blueprint
from paxos.state_machine._inspection.logged_calls import typed_name_of
from paxos.state_machine._operator.calls import COMMAND_HEADS, QUERY_HEADS
from paxos.state_machine._types.models import encode_any

OTHER: Final = "(other)"
"""Stands for all names that the class lacks, so that no caller can add a series."""

_OPERATOR_HEADS: Final = *QUERY_HEADS, *COMMAND_HEADS
"""These are not counted, so that a typo in `paxos sql` raises no alert."""

_first: Final = itemgetter(0)
_second: Final = itemgetter(1)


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
        """Count a run that has failed with this."""
        if verdict is Verdict.REJECTED:
            self.rejections += 1
        else:
            self.errors += 1


class CallStats:
    """The runs of all commands, or of all queries. An empty call is the library's own work."""

    def __init__(self, names: Iterable[str], clock: Clock) -> None:
        self.by_name = {name: MethodStats() for name in names}
        self.clock = clock
        self._by_head = {NAMED + encode_any(name): it for name, it in self.by_name.items()}
        heads = re.compile(b"|".join([*map(re.escape, self._by_head), b""]))
        self._head_in: Callable[[bytes], Any] = heads.match

    def of(self, call: bytes) -> MethodStats:
        """Return the counters for a call."""
        if not call or call.startswith(_OPERATOR_HEADS):
            return MethodStats()
        return self.by_name.get(typed_name_of(call)) or self.by_name[OTHER]

    def add_runs(self, calls: list[bytes], starts: list[float]) -> None:
        """Count the runs of a job. The loops over its calls are in C, because they are many.

        `starts` has the start of each run, and then the end of the last, unless it is abandoned.
        """
        times = starts + [self.clock()] * (len(calls) + 1 - len(starts))
        heads = map(_first, map(self._head_in, calls))
        runs = zip(heads, map(sub, times[1:], times), calls, strict=False)
        for head, group in groupby(runs, _first):
            if head:
                self._by_head[head].durations.add_all(list(map(_second, group)))
            else:  # an unknown name, or a call by position
                for _, seconds, call in group:
                    self.of(call).durations.add(seconds)


def stats_for(blueprint: Blueprint | None, clock: Clock) -> tuple[CallStats, CallStats]:
    """Return the counters for the commands, and for the queries, of a class that runs once."""
    if blueprint is None:
        return CallStats([], clock), CallStats([], clock)
    commands = [*blueprint.cls._commands.by_name, OTHER]
    queries = [*blueprint.cls._queries.by_name, OTHER]
    return CallStats(commands, clock), CallStats(queries, clock)

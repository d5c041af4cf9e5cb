"""Mistakes in a user's class that no caller learns of, so that the operator has to."""

from collections import Counter, deque
from collections.abc import Sequence
from itertools import islice
from typing import Final, NamedTuple

from paxos.state_machine._errors import MachineError

MAX_UNLOGGED: Final = 2000
"""Nothing is logged during the replay at startup, which may repeat any number of incidents."""

MAX_CAUSES: Final = 20
"""How many commands and slots one record names. Log collectors cut long ones."""


class IncidentError(MachineError):
    """Marks a note that is logged as an error, instead of a warning."""


class Incident(NamedTuple):
    """A line for the log, which follows the node's ID."""

    text: str
    is_error: bool = True


class FailedTimer(NamedTuple):
    """A timer that has failed because of a bug. Its key and its error may be secrets."""

    command: str
    slot: int


class FailedTimers:
    """Timers that have failed at about the same time, and share one record of the log."""

    def __init__(self, *, are_kept: bool) -> None:
        self.are_kept = are_kept
        self.timers: list[FailedTimer] = []
        self._causes = set[FailedTimer]()

    @property
    def is_full(self) -> bool:
        """Whether further timers need another record."""
        return len(self._causes) >= MAX_CAUSES

    def add(self, timer: FailedTimer) -> None:
        """Add a timer."""
        self._causes.add(timer)
        self.timers.append(timer)

    @property
    def text(self) -> str:
        """A line for the log."""
        return describe_failed(self.timers, are_kept=self.are_kept)


class Incidents:
    """What one replica has noticed since it started. None of this is replicated."""

    def __init__(self) -> None:
        self.unlogged = deque[Incident | FailedTimers](maxlen=MAX_UNLOGGED)
        self.drops = 0
        self.dropped: dict[str, int] = {}
        """What commands have used too early, with the version that each needs."""

        self.not_atomic = set[str]()
        """The commands that were rejected after a change."""

    def record_drop(self, name: str, since: int) -> None:
        """Count a value, timer or job that was dropped, and log the first of each name."""
        self.drops += 1
        if name not in self.dropped:
            self.dropped[name] = since
            self.unlogged.append(Incident(describe_drop(name, since)))

    def record_failed_timer(self, timer: FailedTimer, *, is_kept: bool) -> None:
        """Log a timer, together with others if possible."""
        for latest in islice(reversed(self.unlogged), 2):  # the two kinds may alternate
            if not isinstance(latest, FailedTimers):
                continue
            if latest.are_kept == is_kept and not latest.is_full:
                latest.add(timer)
                return
        timers = FailedTimers(are_kept=is_kept)
        timers.add(timer)
        self.unlogged.append(timers)

    def record_kept_changes(self, command: str) -> None:
        """Warn that a rejected command has kept its changes."""
        self.not_atomic.add(command)
        text = (
            f"kept the changes that {command} made before it raised CommandError. To undo such "
            "changes, use a new command with @command(atomic=True). If they are intended, write "
            "@command(atomic=False)"
        )
        self.unlogged.append(Incident(text, is_error=False))


def describe_drop(name: str, since: int) -> str:
    """Say what a node has dropped, and what to do about it."""
    return (
        f"dropped what a command did with {name}, because version {since} was not active: run "
        f"`paxos activate {since}`, or use it only if `self.active_version >= {since}`"
    )


def describe_failed(timers: Sequence[FailedTimer], *, are_kept: bool) -> str:
    """Name the commands of failed timers, and say what to do about them."""
    alike = Counter(timers)
    causes = "; ".join(f"{timer.command} in slot {timer.slot}" for timer in alike)
    remedy = "See `paxos timers`, fix the cause, and run `paxos timers --retry`"
    if not are_kept:
        remedy = (
            "The list of failed timers is full, so find the calls with `paxos history`, fix the "
            "cause, and make them yourself"
        )
    if len(timers) == 1:
        return f"has a failed timer, {causes}. {remedy}"
    return f"has {len(timers)} failed timers, {causes}. {remedy}"

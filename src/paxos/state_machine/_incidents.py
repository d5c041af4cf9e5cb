"""Mistakes in a user's class that no caller learns of, so that the operator has to."""

from collections import deque
from collections.abc import Sequence
from itertools import groupby, islice
from typing import Final, NamedTuple

from paxos.state_machine._errors import MachineError

MAX_UNLOGGED: Final = 2000
"""Nothing is logged during the replay at startup, which may repeat any number of incidents."""

MAX_RECORD_LENGTH: Final = 4000
"""A record that names timers is full at this many characters. Log collectors cut long ones."""


class IncidentError(MachineError):
    """Marks a note that is logged as an error, instead of a warning."""


class Incident(NamedTuple):
    """A line for the log, which follows the node's ID."""

    text: str
    is_error: bool = True


class FailedTimer(NamedTuple):
    """A timer that has failed because of a bug. Its arguments may be secrets, and are left out."""

    name: str
    command: str
    slot: int
    reason: str


class FailedTimers:
    """Timers that have failed at about the same time, and share one record of the log."""

    def __init__(self, *, are_kept: bool) -> None:
        self.are_kept = are_kept
        self.timers: list[FailedTimer] = []
        self._length = 0

    @property
    def is_full(self) -> bool:
        """Whether further timers need another record."""
        return self._length >= MAX_RECORD_LENGTH

    def add(self, timer: FailedTimer) -> None:
        """Add a timer."""
        if not self.timers or _cause_of(timer) != _cause_of(self.timers[-1]):
            self._length += len(_describe_alike([timer]))
        self._length += len(timer.name) + len(", ")
        self.timers.append(timer)

    @property
    def text(self) -> str:
        """A line for the log, which names each timer."""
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
    """Name failed timers, and say what to do about them."""
    causes = "; ".join(_describe_alike(list(alike)) for _, alike in groupby(timers, _cause_of))
    if are_kept:
        remedy = "Fix the cause, and run `paxos timers --retry`"
    elif len(timers) == 1:
        remedy = "It cannot be kept, so fix the cause, and call its command yourself"
    else:
        remedy = "They cannot be kept, so fix the cause, and call their commands yourself"
    if len(timers) == 1:
        return f"has a failed timer, {causes}. {remedy}"
    return f"has {len(timers)} failed timers, {causes}. {remedy}"


def _cause_of(timer: FailedTimer) -> tuple[str, int, str]:
    return timer.command, timer.slot, timer.reason


def _describe_alike(timers: Sequence[FailedTimer]) -> str:
    command, slot, reason = _cause_of(timers[0])
    names = ", ".join(timer.name for timer in timers)
    return f"{command} for {names} in slot {slot}: {reason}"

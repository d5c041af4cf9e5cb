"""Turns the incidents of a replica into notes for the log. No I/O.

A handler of the application may take milliseconds for each error, and blocks the node meanwhile.
`paxos timers` lists the failed timers that are kept, so most of those are only counted.
"""

from typing import Final

from paxos._engine.events import Note, Outputs
from paxos.state_machine._errors import MachineError
from paxos.state_machine._incidents import (
    FailedTimer,
    FailedTimers,
    Incident,
    IncidentError,
    Incidents,
    describe_failed,
)
from paxos.timing import NEVER

NAMED_TIMERS: Final = 5
"""How many kept timers get a record of their own in each `PERIOD`."""

PERIOD: Final = 60.0

COUNT_DELAY: Final = 1.0
"""Seconds for which further timers are counted, before their number is logged."""


class IncidentLog:
    """Logs the incidents of one replica."""

    def __init__(self, incidents: Incidents, out: Outputs) -> None:
        self.counted = 0
        """The kept timers that no record has mentioned yet. If there are any, call `tick`."""

        self._incidents = incidents
        self._out = out
        self._named = 0
        self._period_ends = -NEVER
        self._count_due = NEVER

    def flush(self, now: float) -> None:
        """Log or count all new incidents."""
        unlogged = self._incidents.unlogged
        while unlogged:
            match unlogged.popleft():
                case Incident(text, is_error):
                    self._log(text, IncidentError if is_error else MachineError)
                case FailedTimers(are_kept=True, timers=timers):
                    self._log_kept(timers, now)
                case FailedTimers(text=text):
                    self._log(text, IncidentError)

    def tick(self, now: float) -> None:
        """Log the number of counted timers, if that is due."""
        if now >= self._count_due:
            text = (
                f"has more failed timers: {self.counted}. To see and retry them, run `paxos timers`"
            )
            self._log(text, IncidentError)
            self.counted = 0
            self._count_due = NEVER

    def _log_kept(self, timers: list[FailedTimer], now: float) -> None:
        if now >= self._period_ends:
            self._period_ends = now + PERIOD
            self._named = 0
        named = timers[: NAMED_TIMERS - self._named]
        for timer in named:
            self._log(describe_failed([timer], are_kept=True), IncidentError)
        self._named += len(named)
        self.counted += len(timers) - len(named)
        if self.counted:
            self._count_due = min(self._count_due, now + COUNT_DELAY)

    def _log(self, text: str, kind: type[MachineError]) -> None:
        self._out.notes.append(Note(text, kind(text)))

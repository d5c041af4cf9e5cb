"""The commands with which a leader tells the history when its calls came, and from whom."""

from typing import Final

from paxos._engine.pacing.budget import Clock
from paxos.state_machine._calls.sessions import (
    DEFAULT_LIMITS,
    CallerName,
    NameCaller,
    SessionID,
    Sessions,
    Stamp,
    encode_request,
)
from paxos.state_machine._levels import LEVEL_2
from paxos.timing import NEVER

STAMP_INTERVAL: Final = 0.1
"""Seconds for which further batches share the time of an earlier one."""

MAX_UNNAMED: Final = DEFAULT_LIMITS.sessions
"""How many names wait for a batch. A follower proposes none."""

_END: Final = 253_402_300_800
"""The Unix time of the year 10000."""


class Labels:
    """They go before a batch, so they need no slot, and an idle cluster writes none."""

    def __init__(self, unix_time: Clock) -> None:
        self.due = NEVER
        """From this time on, call `take` before the next batch."""

        self._unix_time = unix_time
        self._callers: dict[SessionID, CallerName] = {}

    def start(self) -> None:
        """Label the next batches. Only a server does."""
        self.due = -NEVER

    def name(self, session: SessionID, caller: CallerName) -> None:
        """Put the caller of a session before the next batch."""
        self._callers[session] = caller
        if len(self._callers) > MAX_UNNAMED:
            del self._callers[next(iter(self._callers))]
        self.due = -NEVER

    def take(self, sessions: Sessions, now: float) -> list[bytes]:
        """Return the commands to propose before a batch."""
        callers = self._callers
        self._callers = {}
        if sessions.level < LEVEL_2:
            return []
        self.due = now + STAMP_INTERVAL
        commands = [
            encode_request(NameCaller(session, caller))
            for session, caller in callers.items()
            if sessions.callers.get(session) != caller
        ]
        unix_time = self._unix_time()
        commands.append(encode_request(Stamp(int(unix_time * 1000) if 0 < unix_time < _END else 0)))
        return commands

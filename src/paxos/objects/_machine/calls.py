"""The state behind the `Timers` of a user's machine: pending commands, and the time of day.

A timer counts elapsed time, not `recorded_time`, and never fires early. The leader's ticks advance
it (`objects._node.ticking`), and `downtime` adds what they miss. `timers` starts the countdown,
rounds the deadline up to its bucket, and fires at most `max_removed` timers per tick.

A tick only marks a command as due. `state_machine._replica.executor` runs it on every node at the
end of the tick's entry, as a command of its own. Until then, it can still be canceled or replaced.
"""

from datetime import datetime, timedelta
from typing import Final

from paxos.objects._machine.state import RESETS_TIME, SERVES_MACHINES, ObjectState, Timer
from paxos.objects._machine.timers import CALL
from paxos.state_machine._classes.application import command, validates_first
from paxos.state_machine._declarations.effects import EPOCH

LATEST_TIME: Final = 253_402_300_799_999
"""The end of the year 9999, and so of `datetime`, in milliseconds."""


class CallStore(ObjectState):
    """The methods that are not commands meet the terms of `validates_first`."""

    @validates_first()
    @command(since=SERVES_MACHINES)
    def record_time(self, unix_time: int) -> None:
        """Record the leader's clock, in milliseconds, unless the time would decrease."""
        if self.unix_time < unix_time <= LATEST_TIME:
            self.unix_time = unix_time
        if self.active_version >= RESETS_TIME and 0 < unix_time <= LATEST_TIME:
            self.leader_time = unix_time

    @command(since=RESETS_TIME)
    def reset_time(self) -> int:
        """Move the recorded time back to the leader's. Return by how many milliseconds."""
        before = self.unix_time
        self.unix_time = self.leader_time or before
        return before - self.unix_time

    def recorded_time(self) -> datetime:
        """Return the latest time that a leader has recorded."""
        return EPOCH + timedelta(milliseconds=self.unix_time)

    def set_call(self, timer: Timer, delay: int, call: bytes) -> None:
        """Set or replace the timer of a command."""
        self.cancel_call(timer)
        self.calls[timer] = call
        self.sizes.replace_call(timer[2], None, call)
        self._set_timer(timer, delay)

    def cancel_call(self, timer: Timer) -> None:
        """Cancel the timer of a command, if it is set or has failed."""
        if timer in self.failed_timers:
            failed_call, _ = self.failed_timers.pop(timer)
            self.failed_bytes -= len(timer[2]) + len(failed_call)
        self.due_calls.pop(timer, None)
        call = self.calls.pop(timer, None)
        self.sizes.replace_call(timer[2], call, None)
        self._cancel_timer(timer)

    def pop_due_call(self) -> bytes:
        """Remove and return the first command that is due."""
        timer = next(iter(self.due_calls))
        call = self.calls[timer]
        self.cancel_call(timer)
        return call

    def count_failed_call(self) -> None:
        """Record that the command of a timer has failed."""
        self.failed_calls += 1

    def _mark_calls_due(self, timers: list[Timer]) -> None:
        for timer in timers:
            if timer[0] == CALL:
                self.due_calls[timer] = None

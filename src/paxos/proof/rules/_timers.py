"""Mutants that each break one rule of `Timers` and `Outbox`. `_timers.md` has the rules."""

from paxos.objects._machine.machine import Objects
from paxos.objects._node.effect_host import EffectHost, change
from paxos.state_machine._classes.application import command
from paxos.state_machine._declarations.effects import Effect, PutJob


class KeepsFiredTimers(Objects):
    """Leaves a timer set after its command has run, so that it fires again."""

    def pop_due_call(self) -> bytes:
        timer = next(iter(self.due_calls))
        call = super().pop_due_call()
        self.set_call(timer, 0, call)
        return call


class FollowsTheWallClock(Objects):
    """Counts a jump of the leader's wall clock as time that the timers have waited."""

    @command(since=6)
    def record_time(self, unix_time: int) -> None:  # pyright: ignore[reportIncompatibleVariableOverride] - a command, too
        jump = unix_time - self.unix_time if self.unix_time else 0
        super().record_time(unix_time)
        for timer in self.calls:
            if timer in self.deadlines and self.deadlines[timer] <= self.now + jump:
                self.due_calls[timer] = None


class KeepsUndoneJobs(EffectHost):
    """Queues a job at once, so that it stays even if its command is undone."""

    def check(self, effect: Effect) -> None:
        super().check(effect)
        if isinstance(effect, PutJob):
            change(self._objects, super()._apply, effect)

    def _apply(self, effect: Effect) -> None:
        if not isinstance(effect, PutJob):
            super()._apply(effect)

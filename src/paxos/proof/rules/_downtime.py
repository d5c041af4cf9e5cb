"""Mutants that each break one rule of counting downtime. `_downtime.md` has the rules."""

from msgspec.structs import replace

from paxos._engine.leadership.wall_clocks import MajorityClock, Reading
from paxos.objects._machine.epochs import Epoch, HiddenKey
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.state import Timer
from paxos.objects._machine.timers import LEASE


class IgnoresDowntime(Objects):
    """Counts only the time that ticks have measured."""

    def _advance_epochs(
        self, log_time: int, timers_set: int, reading: Reading | None, unseen: int
    ) -> None:
        super()._advance_epochs(log_time, timers_set, None, unseen)

    def _missed(self, epoch: Epoch) -> int:
        return 0


class TrustsOwnClock(MajorityClock):
    """Takes the leader's clock for the majority's."""

    def read(self) -> Reading | None:
        own = int(self._clocks.own() * 1000)
        return (own, own) if own else None


class CountsEarlierDowntime(Objects):
    """Takes a new timer to be as old as the last tick, so that it counts earlier downtime."""

    def _epoch_of_new_timers(self) -> Epoch:
        epoch = super()._epoch_of_new_timers()
        current = self.epochs[self.current_lane]
        return replace(epoch, earliest=current.earliest, latest=current.latest)


class ReadsOverdueKeys(Objects):
    """Shows a key until a tick removes it."""

    def _is_overdue(self, name: str, key: bytes) -> bool:
        return False


class ConfirmsEveryGap(Objects):
    """Believes the clocks, however far they have jumped."""

    def _hold_or_release_timers(self) -> None:
        self.confirm_gap()
        super()._hold_or_release_timers()


class DropsHiddenKeys(Objects):
    """Does not put a hidden key back when the clocks are corrected."""

    def _unhide(self, timer: Timer, hidden: HiddenKey, deadline: int) -> None:
        pass


class ExpiresLeasesInDowntime(Objects):
    """Lets a lease count downtime, like any other timer."""

    def _start_time(self, timer: Timer) -> int:
        if timer[0] == LEASE and self.epochs:
            return self.epochs[self.current_lane].time
        return super()._start_time(timer)

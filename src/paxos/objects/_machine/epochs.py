"""The clock of a group of timers, which adds the downtime to the log time. Pure functions.

Each tick carries a `Reading` of the members' wall clocks. An epoch knows what they should show, so
any excess is time that the ticks have missed. Timers that were set under other readings belong to
another epoch, so that none counts time from before it was set. All times are milliseconds.
"""

from typing import Final, Self

from msgspec import Struct
from msgspec.structs import replace

from paxos._engine.leadership.wall_clocks import Reading

MAX_GAP: Final = 7 * 86_400_000
"""More missed time than this may come from wrong clocks, or from an old backup."""

SLACK: Final = 50
"""By how much two readings of one instant may differ. This much of a downtime is not counted."""

TOLERANCE: Final = 1000
"""By how much the clocks may differ from an epoch before new timers get another one."""

MIN_STEP: Final = 30_000
"""Clocks that go back by this much may be wrong now, and so may jump forward again."""

STEP_MARGIN: Final = MIN_STEP // 2
"""Added to such a step, because it is measured from the last tick, which may be this old."""

STEP_LASTS: Final = 3_600_000
"""For how long such a jump is expected, and is not taken for downtime."""

LANE_WIDTH: Final = 10**16
"""Each epoch has a range of this many deadlines, its lane, so that all share one sorted index."""

MAX_LOG_TIME: Final = LANE_WIDTH // 4
"""About 80,000 years. It keeps each deadline in its lane."""


class HiddenKey(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A key that an unconfirmed gap would expire."""

    kind: str
    """The declared type of its object."""

    value: bytes
    lease: int | None


class Epoch(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The time of some timers, and the Unix time that corresponds to it."""

    time: int
    """Their deadlines are in this time, which starts in the middle of the lane."""

    log_time: int
    """The log time at which `time` was last updated."""

    earliest: int = 0
    latest: int = 0
    """The bounds of the Unix time, or 0 if it is unknown. They differ if the clocks disagreed."""

    keeps_latest_until: int = 0
    """The log time from which a reading that refutes `latest` discards it."""

    gap: int = 0
    """Missed time above `MAX_GAP`. It is not part of `time`, so that a correction can undo it."""

    is_held: bool = False
    """Whether due timers wait, because the gap is not confirmed."""

    last_timer: int = 0
    """If the epoch is for timers that have not started, the number of the last one."""

    is_running: bool = True
    """False until the first tick that was measured after that timer was set."""

    @property
    def reached(self) -> int:
        """The time up to which timers are due."""
        return self.time + self.gap

    def missed(self, reading: Reading | None) -> int:
        """Return by how much the clocks are ahead of `time`."""
        if reading is None or not self.latest:
            return self.gap
        reached, limit = reading
        expected = self.earliest if self._is_refuted_by(limit) else self.latest
        at_least = max(0, reached - expected)
        at_most = limit - expected
        if at_most > MAX_GAP:  # one clock that is behind does not end a gap
            return max(at_least, min(self.gap, at_most))
        return at_least

    def advanced(self, log_time: int, timers_set: int, unseen: int) -> Self:
        """Follow a tick. No wall clock shows `unseen` of its milliseconds."""
        if not self.is_running:  # the tick includes time from before its timers were set
            return replace(self, log_time=log_time, is_running=timers_set >= self.last_timer)
        passed = log_time - self.log_time
        return replace(self._later(passed - unseen), time=self.time + passed, log_time=log_time)

    def synchronized(self, reading: Reading) -> Self:
        """Count the time that the ticks have missed, or keep it as a gap."""
        reached, limit = reading
        if not self.latest:
            return replace(self, earliest=reached + SLACK, latest=limit + SLACK)
        missed = self.missed(reading)
        if missed > MAX_GAP:
            is_new = missed > self.gap + MAX_GAP
            return replace(self, gap=missed, is_held=self.is_held or is_new)
        epoch = self
        if self._is_refuted_by(limit) and self.log_time >= self.keeps_latest_until:
            epoch = replace(self, latest=self.earliest)
        return replace(epoch._later(missed), gap=0, is_held=False)

    def adjusted(self, reading: Reading | None) -> Self | None:
        """Make room for timers that start at this reading. Return None if it is too far off."""
        if reading is None:
            return None if self.latest else self
        reached, limit = reading
        if abs(reached - self.earliest) > TOLERANCE or limit > self.latest + TOLERANCE:
            return None
        earliest = max(self.earliest, reached + SLACK)
        return replace(self, earliest=earliest, latest=max(self.latest, earliest, limit + SLACK))

    def fits_into(self, current: Self) -> bool:
        """Whether its timers may move to the current epoch."""
        if current._is_refuted_by(self.latest + TOLERANCE):  # they would miss a downtime there
            return False
        is_close = abs(self.earliest - current.earliest) <= TOLERANCE
        return not self.gap and is_close and self.latest <= current.latest + TOLERANCE

    def successor(self, time: int, reading: Reading | None) -> Self:
        """Return an epoch for the timers that start at this reading."""
        epoch = type(self)(time, self.log_time)
        if reading is None:
            return epoch
        epoch = epoch.synchronized(reading)
        expects_jump = self.log_time < self.keeps_latest_until
        if self.earliest > epoch.latest + MIN_STEP:
            until = self.log_time + STEP_LASTS
        elif expects_jump and self.latest > epoch.latest + MIN_STEP:
            until = self.keeps_latest_until
        else:
            return epoch
        latest = self.latest if expects_jump else self.earliest + STEP_MARGIN
        return replace(epoch, latest=latest, keeps_latest_until=until)

    def _is_refuted_by(self, limit: int) -> bool:
        """Whether a majority's clocks are clearly before `latest`."""
        return limit < self.latest - min((self.latest - self.earliest) // 2, MIN_STEP)

    def _later(self, passed: int) -> Self:
        if not self.latest:
            return replace(self, time=self.time + passed)
        return replace(
            self,
            time=self.time + passed,
            earliest=self.earliest + passed,
            latest=self.latest + passed,
        )


def lane_of(time: int) -> int:
    """Return the lane of a deadline, or of an epoch's time."""
    return (time + LANE_WIDTH // 2) // LANE_WIDTH


def bounds_of(lane: int) -> tuple[int, int]:
    """Return the first deadline of a lane, and that of the next one."""
    first = lane * LANE_WIDTH - LANE_WIDTH // 2
    return first, first + LANE_WIDTH

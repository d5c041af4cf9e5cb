"""The counters and latency histograms of a log node.

Recording a value takes well under a microsecond, so it is always on. `/metrics` publishes them.
"""

from bisect import bisect_left
from collections.abc import Sequence
from itertools import accumulate
from typing import Any

from paxos._engine.reports.readiness import LeaderReports
from paxos.heartbeat import Heartbeats
from paxos.log.entries import Commands, Entry
from paxos.log.messages import ChosenBelow
from paxos.messages import HeartbeatAnswer

BOUNDS = (
    0.0005,
    0.001,
    0.0025,
    0.005,
    0.01,
    0.025,
    0.05,
    0.1,
    0.15,
    0.25,
    0.5,
    1.0,
    2.5,
    5.0,
    10.0,
)
"""The upper bounds of the histogram buckets, in seconds."""


class Durations:
    """A histogram of durations, with the buckets in `BOUNDS`."""

    def __init__(self) -> None:
        self.counts = [0] * (len(BOUNDS) + 1)
        """The number of durations in each bucket (not cumulative)."""

        self.total = 0.0
        """The sum of all durations, in seconds."""

    def add(self, seconds: float) -> None:
        """Record a duration."""
        self.counts[bisect_left(BOUNDS, seconds)] += 1
        self.total += seconds

    def add_all(self, durations: list[float]) -> None:
        """Record many durations, most of which are usually in the first bucket."""
        if max(durations) <= BOUNDS[0]:
            self.counts[0] += len(durations)
            self.total += sum(durations)
        else:
            for seconds in durations:
                self.add(seconds)

    @property
    def count(self) -> int:
        """The number of recorded durations."""
        return sum(self.counts)

    def up_to(self) -> list[tuple[float, int]]:
        """Return the cumulative count for each bound, ending with infinity."""
        return list(zip((*BOUNDS, float("inf")), accumulate(self.counts), strict=True))


class Stats:
    """The metrics of one node since it started."""

    def __init__(self, window: float) -> None:
        """`window` is the election timeout in seconds."""
        self.reports = LeaderReports(window)
        """How far the leader reports the log to be chosen."""

        self.saves = Durations()
        """How long the disk took to save each state."""

        self.commits = Durations()
        """On the leader, the time from proposing a batch of commands until it is chosen."""

        self.heartbeats = Durations()
        """The round-trip times of heartbeats."""

        self.commands = 0
        """The number of chosen commands, including internal ones."""

        self.leaders = 0
        """The number of leader changes."""

        self._proposed: dict[bytes, float] = {}
        """When each batch in flight was proposed, by its first command."""

    def observe(self, message: object, heartbeats: Heartbeats, now: float) -> None:
        """Record the heartbeat latency or leader progress that a message reveals."""
        if isinstance(message, HeartbeatAnswer):
            self.heartbeats.add(max(0.0, now - message.round))
        elif isinstance(message, ChosenBelow) and message.id == heartbeats.follows(now):
            self.reports.record(message.slot, now)

    def proposed(self, commands: Sequence[bytes], now: float) -> None:
        """Record that this leader has proposed a batch of commands."""
        self._proposed[commands[0]] = now

    def chosen(self, entry: Entry[Any], now: float) -> None:
        """Count a chosen entry."""
        if not isinstance(entry, Commands):
            return
        self.commands += len(entry.commands)
        for command in entry.commands:  # an entry may hold several batches
            if not self._proposed:
                return
            started = self._proposed.pop(command, None)
            if started is not None:
                self.commits.add(now - started)

    def gave_up(self) -> None:
        """Forget the batches in flight, because some of them may never be chosen."""
        self._proposed.clear()

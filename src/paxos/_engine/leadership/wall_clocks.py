"""Keeps one wrong clock out of the log, whose recorded time never decreases. No I/O.

Each node reports its wall clock after its handshake, and then regularly. A report ages by the
monotonic clock, so it stays useful while its sender is down.
"""

from collections.abc import Callable, Collection, Iterable
from typing import Final, NamedTuple, TypeAlias

from paxos._engine.pacing.budget import Clock
from paxos._wire.peers import ClockReport
from paxos.log.entries import MAX_MEMBERS

MAX_SKEW: Final = 10.0
"""Seconds by which a leader's clock may be ahead of the majority's, and still be recorded."""

MAX_PEERS: Final = 4 * MAX_MEMBERS

LATEST_TIME: Final = 1e12

MAX_RECORD_AGE: Final = 250
"""Milliseconds for which a leader's batches rely on the clocks that it has recorded."""

Mark: TypeAlias = tuple[int, int]
"""One node's wall clock and monotonic clock, in milliseconds."""

Reading: TypeAlias = tuple[int, int]
"""The latest Unix time that a majority's clocks have reached, and the earliest that a majority's
have not passed, in milliseconds. If only a minority is wrong, the true time is between the two.
"""


class _Offsets(NamedTuple):
    """Two Unix times at the arrival of a report, minus this node's monotonic time."""

    peer: float
    own: float


class WallClocks:
    """The Unix time according to this node and its peers. `now` is always the monotonic time."""

    def __init__(self, own: Clock, max_skew: float = MAX_SKEW) -> None:
        self.own = own
        self.max_skew = max_skew
        self._offsets: dict[str, _Offsets] = {}
        """Those of each peer's latest report, the oldest report first."""

    def report(self) -> ClockReport:
        """Return this node's report."""
        return ClockReport(float(self.own()))

    def record(self, peer: str, report: ClockReport, now: float) -> None:
        """Record a peer's report. An impossible time counts as unknown."""
        self._offsets.pop(peer, None)
        if 0 < report.unix_time < LATEST_TIME:
            self._offsets[peer] = _Offsets(report.unix_time - now, self.own() - now)
        if len(self._offsets) > MAX_PEERS:
            del self._offsets[next(iter(self._offsets))]

    def times_of(self, peers: Iterable[str], now: float) -> list[float]:
        """Return the clocks of those peers that have reported them."""
        return [now + self._offsets[peer].peer for peer in peers if peer in self._offsets]

    def latest_times_of(self, peers: Iterable[str], now: float) -> list[float]:
        """Like `times_of`, but assume that each clock has jumped ahead along with this node's.

        That is so after a suspension, during which the monotonic clock stops.
        """
        own = self.own()
        times: list[float] = []
        for peer in peers:
            offsets = self._offsets.get(peer)
            jump = 0.0
            if offsets is not None and 0 < own < LATEST_TIME:
                jump = max(0.0, own - now - offsets.own)
            times += [time + jump for time in self.times_of([peer], now)]
        return times

    def majority_time(self, members: Iterable[str], recorded: float, now: float) -> float:
        """Return the median of the known clocks. `recorded` is the time in the log."""
        times = sorted([self.own(), *self.times_of(members, now)])
        # In a tie, prefer the earlier time, which does no lasting harm, unless the log refutes it.
        earlier = times[(len(times) - 1) // 2]
        later = times[len(times) // 2]
        return earlier if earlier >= recorded - self.max_skew else later

    def time_to_record(self, members: Iterable[str], recorded: float, now: float) -> float:
        """Return this node's time, or the majority's if this node is far ahead of that."""
        own = self.own()
        majority = self.majority_time(members, recorded, now)
        return majority if own > majority + self.max_skew else own


class MajorityClock:
    """The members' clocks, by which TTLs, delays and timers count downtime."""

    def __init__(
        self,
        clocks: WallClocks,
        node_id: str,
        members: Callable[[], Collection[str]],
        monotonic: Clock,
    ) -> None:
        self._clocks = clocks
        self._node_id = node_id
        self._members = members
        self._monotonic = monotonic

    def mark(self) -> Mark:
        """Return this node's own clocks."""
        own = self._clocks.own()
        return int(own * 1000) if 0 < own < LATEST_TIME else 0, int(self._monotonic() * 1000)

    def is_recent(self, mark: Mark) -> bool:
        """Whether this node has just made that mark. Either clock may have stopped since."""
        wall, monotonic = mark
        if not 0 <= self._monotonic() * 1000 - monotonic < MAX_RECORD_AGE:
            return False
        return 0 <= self._clocks.own() * 1000 - wall < MAX_RECORD_AGE

    def read(self) -> Reading | None:
        """Return the majority's time, or None if too few clocks are known."""
        majority = len(self._members()) // 2 + 1
        times = self._known_times(self._clocks.times_of)
        if len(times) < majority:
            return None
        reached = times[-majority]
        limit = self._known_times(self._clocks.latest_times_of)[majority - 1]
        own = self._clocks.own()
        if limit < own < limit + self._clocks.max_skew:  # delayed reports seem to be behind
            limit = own
        return int(reached * 1000), int(max(reached, limit) * 1000)

    def estimate(self) -> Reading | None:
        """Like `read`, but fall back on the few clocks that are known. Only for queries."""
        reading = self.read()
        if reading is None and (times := self._known_times(self._clocks.times_of)):
            return int(times[0] * 1000), int(times[-1] * 1000)
        return reading

    def _known_times(self, times_of: Callable[[Iterable[str], float], list[float]]) -> list[float]:
        members = self._members()
        times = times_of(members, self._monotonic())
        own = self._clocks.own()
        if self._node_id in members and 0 < own < LATEST_TIME:
            times.append(own)
        return sorted(times)

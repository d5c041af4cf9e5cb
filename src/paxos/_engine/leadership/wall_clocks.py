"""Keeps one wrong clock out of the log, whose recorded time never decreases. No I/O.

Each node reports its wall clock after its handshake, and then regularly. A report ages by the
monotonic clock, so it stays useful while its sender is down.
"""

from collections.abc import Iterable
from typing import Final

from paxos._engine.pacing.budget import Clock
from paxos._wire.peers import ClockReport
from paxos.log.entries import MAX_MEMBERS

MAX_SKEW: Final = 10.0
"""Seconds by which a leader's clock may be ahead of the majority's, and still be recorded."""

MAX_PEERS: Final = 4 * MAX_MEMBERS

LATEST_TIME: Final = 1e12


class WallClocks:
    """The Unix time according to this node and its peers. `now` is always the monotonic time."""

    def __init__(self, own: Clock, max_skew: float = MAX_SKEW) -> None:
        self.own = own
        self.max_skew = max_skew
        self._offsets: dict[str, float] = {}
        """Each peer's Unix time minus this node's monotonic time, the oldest report first."""

    def report(self) -> ClockReport:
        """Return this node's report."""
        return ClockReport(float(self.own()))

    def record(self, peer: str, report: ClockReport, now: float) -> None:
        """Record a peer's report. An impossible time counts as unknown."""
        self._offsets.pop(peer, None)
        if 0 < report.unix_time < LATEST_TIME:
            self._offsets[peer] = report.unix_time - now
        if len(self._offsets) > MAX_PEERS:
            del self._offsets[next(iter(self._offsets))]

    def majority_time(self, members: Iterable[str], recorded: float, now: float) -> float:
        """Return the median of the known clocks. `recorded` is the time in the log."""
        peers = [now + self._offsets[peer] for peer in members if peer in self._offsets]
        times = sorted([self.own(), *peers])
        # In a tie, prefer the earlier time, which does no lasting harm, unless the log refutes it.
        earlier = times[(len(times) - 1) // 2]
        later = times[len(times) // 2]
        return earlier if earlier >= recorded - self.max_skew else later

    def time_to_record(self, members: Iterable[str], recorded: float, now: float) -> float:
        """Return this node's time, or the majority's if this node is far ahead of that."""
        own = self.own()
        majority = self.majority_time(members, recorded, now)
        return majority if own > majority + self.max_skew else own

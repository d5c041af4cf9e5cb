"""The figures of a node of a log: how long things take, and how many there were.

To count costs well below a microsecond, so it is always on. `/metrics` publishes it.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from itertools import accumulate
from typing import Any, Final

from msgspec.msgpack import Decoder

from paxos.engine.readiness import LeaderReports
from paxos.heartbeat import Heartbeats
from paxos.log.entries import Commands, Entry
from paxos.log.messages import ChosenBelow
from paxos.messages import HeartbeatAnswer
from paxos.state_machine.application import Call

BOUNDS = (
    *(0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05),
    *(0.1, 0.15, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0),
)
"""The limits between short and long durations, in seconds."""


NODE_FIGURES: Final[Call[dict[str, float]]] = Call(
    "figures", "query", b"\0figures of this node", Decoder(dict[str, float])
)
"""A query that each node answers itself, if it is asked with `stale=True`: `Stats.figures`, and
`certificate_end` with TLS. Older nodes refuse it."""


class Durations:
    """A histogram of durations: how many lasted up to each of `BOUNDS`."""

    def __init__(self) -> None:
        self.counts = [0] * (len(BOUNDS) + 1)
        """How many lasted longer than one bound, and no longer than the next."""

        self.total = 0.0
        """All durations together, in seconds."""

    def add(self, seconds: float) -> None:
        """Count a duration."""
        self.counts[bisect_left(BOUNDS, seconds)] += 1
        self.total += seconds

    @property
    def count(self) -> int:
        """How many there were."""
        return sum(self.counts)

    def up_to(self) -> list[tuple[float, int]]:
        """Return how many lasted up to each bound, and at last how many there were."""
        return list(zip((*BOUNDS, float("inf")), accumulate(self.counts), strict=True))


class Stats:
    """The figures of one node since its start."""

    def __init__(self, window: float) -> None:
        """Take the liveness window (seconds)."""
        self.reports = LeaderReports(window)
        """How far the log is, as the leader has told."""

        self.saves = Durations()
        """How long the disk took to save each state."""

        self.commits = Durations()
        """As leader: from the proposal of a batch of commands until it was chosen."""

        self.heartbeats = Durations()
        """From a round of heartbeats to the answer of another member."""

        self.commands = 0
        """How many commands were chosen, of clients and of the library itself."""

        self.leaders = 0
        """How often another leader was followed."""

        self._proposed: dict[bytes, float] = {}
        """The first command of each batch under way, and when it was proposed."""

    def figures(self) -> dict[str, float]:
        """Return what `paxos status --watch` compares: counts, and seconds in total."""
        return {
            "commands": self.commands,
            "saves": self.saves.count,
            "save_seconds": self.saves.total,
        }

    def heard(self, message: object, heartbeats: Heartbeats, now: float) -> None:
        """Note what another node has sent, if it tells how long it took or how far the log is."""
        if isinstance(message, HeartbeatAnswer):
            self.heartbeats.add(max(0.0, now - message.round))
        elif isinstance(message, ChosenBelow) and message.id == heartbeats.follows(now):
            self.reports.hear(message.slot, now)

    def proposed(self, commands: Sequence[bytes], now: float) -> None:
        """Note that this leader proposes a batch of commands."""
        self._proposed[commands[0]] = now

    def chosen(self, entry: Entry[Any], now: float) -> None:
        """Count a chosen entry."""
        if isinstance(entry, Commands):
            self.commands += len(entry.commands)
            for command in entry.commands if self._proposed else ():
                began = self._proposed.pop(command, None)  # an entry may hold several batches
                if began is not None:
                    self.commits.add(now - began)

    def gave_up(self) -> None:
        """Forget the batches under way, because some of them may never be chosen."""
        self._proposed.clear()

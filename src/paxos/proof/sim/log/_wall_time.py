"""The time of day in a run, and what each node's wall clock shows."""

from collections.abc import Callable, Collection, Iterable

from paxos._engine.leadership.wall_clocks import WallClocks


class WallTime:
    """No node has a wall clock, unless `Downtime` sets `true_time`."""

    def __init__(self) -> None:
        self.true_time: Callable[[], float] | None = None
        self.common_error = 0.0
        """The seconds by which all clocks are ahead."""

        self.errors: dict[str, float] = {}
        """The further errors of single nodes."""

        self.unknown: set[str] = set()
        """The nodes whose clocks no peer knows."""

    def clock_of(self, node_id: str, *, is_alone: bool = False) -> float:
        """Return a node's Unix time, or 0. A sole member has no error: nothing could outvote it."""
        if self.true_time is None:
            return 0.0
        error = 0.0 if is_alone else self.errors.get(node_id, 0.0)
        return self.true_time() + self.common_error + error


class SimulatedWallClocks(WallClocks):
    """Reads the peers' clocks directly. Reports would age wrongly, because most nodes drift."""

    def __init__(
        self, wall_time: WallTime, node_id: str, members: Callable[[], Collection[str]]
    ) -> None:
        super().__init__(lambda: wall_time.clock_of(node_id, is_alone=len(members()) == 1))
        self._wall_time = wall_time
        self._node_id = node_id
        self._members = members

    def times_of(self, peers: Iterable[str], now: float) -> list[float]:
        """Return the clocks of the known peers."""
        wall_time = self._wall_time
        if wall_time.true_time is None:
            return []
        known = [peer for peer in peers if peer != self._node_id and peer not in wall_time.unknown]
        return [wall_time.clock_of(peer, is_alone=len(self._members()) == 1) for peer in known]

"""What each node's wall clock shows."""

from collections.abc import Callable, Collection, Iterable

from paxos._engine.leadership.wall_clocks import WallClocks
from paxos.proof.sim.log.commands import SetWallClock


class WallTime:
    """A node has no wall clock until a command sets it."""

    def __init__(self) -> None:
        self._settings: dict[str, SetWallClock] = {}
        self._now: Callable[[], float] = lambda: 0.0

    def set(self, setting: SetWallClock, now: Callable[[], float]) -> None:
        """Set a clock, which then moves with the simulated time `now`."""
        self._settings[setting.node_id] = setting
        self._now = now

    def is_shown(self, node_id: str) -> bool:
        """Whether the peers of a node know its clock."""
        return node_id in self._settings and self._settings[node_id].to_peers == "shown"

    def clock_of(self, node_id: str, *, is_alone: bool = False) -> float:
        """Return a node's Unix time, or 0."""
        setting = self._settings.get(node_id)
        if setting is None:
            return 0.0
        return self._now() + (setting.start_if_alone if is_alone else setting.start)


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
        known = [peer for peer in peers if peer != self._node_id and wall_time.is_shown(peer)]
        return [wall_time.clock_of(peer, is_alone=len(self._members()) == 1) for peer in known]

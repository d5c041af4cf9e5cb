"""The link between the timers of a replica and the clock of its node."""

from paxos._engine.leadership.wall_clocks import Reading


class LocalClock:
    """The clock of a node that has no ticker. `start_clock` replaces it.

    It is not replicated, so only queries may read it.
    """

    is_in_query = False

    def reading(self) -> Reading | None:
        """Return the members' clocks, as far as this node knows them."""
        return None

    def on_timer_set(self) -> None:
        """Note that a command has set a timer that has to fire on time."""

    def since_tick(self) -> int:
        """Return the milliseconds that have passed since the log time last advanced."""
        return 0

    def since_set(self, number: int) -> int:
        """Return at least how many milliseconds ago a timer that has not started was set."""
        return 0

"""Decides whether a leader runs the commands of the user's class itself."""

from enum import Enum, auto

from paxos._engine.calls.requests import PendingRequests
from paxos.state_machine._once.recorded import recorded_of


class Route(Enum):
    """What a leader does with a call of the user's class."""

    EVALUATE = auto()
    """It runs the command, and proposes a record."""

    PROPOSE = auto()
    """It proposes the call, which every node then runs."""

    HOLD = auto()
    """It does not know yet."""


class Routing:
    """The log says which way its class runs."""

    def __init__(self, requests: PendingRequests) -> None:
        self._requests = requests

    def route(self) -> Route:
        """Return the route by the entries that this node has applied."""
        replica = self._requests.replica
        if recorded_of(replica.machine) is not None:
            return Route.EVALUATE
        return Route.HOLD if replica.is_blank else Route.PROPOSE

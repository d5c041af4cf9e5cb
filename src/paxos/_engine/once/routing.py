"""Decides whether a leader runs the commands of the user's class itself."""

from enum import Enum, auto

from paxos._engine.boundary.crossing import Crossing
from paxos._engine.calls.requests import PendingRequests
from paxos.state_machine._once.recorded import recorded_of
from paxos.state_machine._once.switch import is_own_active
from paxos.state_machine._replica.replica import executor_of


class Route(Enum):
    """What a leader does with a call of the user's class."""

    EVALUATE = auto()
    """It runs the command, and proposes a record."""

    PROPOSE = auto()
    """It proposes the call, which every node then runs."""

    HOLD = auto()
    """It waits for the first entry, or for the seal."""

    REFUSE = auto()
    """No seal can come without the operator."""


class Routing:
    """The log says which way its class runs."""

    def __init__(self, requests: PendingRequests, crossing: Crossing) -> None:
        self._requests = requests
        self._crossing = crossing

    @property
    def refusal(self) -> str:
        """The reason for `Route.REFUSE`."""
        return self._crossing.disagreement

    def route(self) -> Route:
        """Return the route by the entries that this node has applied."""
        replica = self._requests.replica
        recorded = recorded_of(replica.machine)
        if recorded is not None:
            if recorded.is_sealed:
                return Route.EVALUATE
            return Route.REFUSE if self.refusal else Route.HOLD
        if replica.is_blank:
            return Route.HOLD
        if not is_own_active(replica.machine):  # the log answers that the command is unknown
            return Route.PROPOSE
        is_kept = self._requests.sessions.keeps_calls and not self._crossing.has_proposed_boundary
        if is_kept and not executor_of(replica).switch.why_no_replay:
            return Route.PROPOSE
        return Route.HOLD

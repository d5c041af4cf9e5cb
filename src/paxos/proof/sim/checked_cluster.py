"""A simulated cluster that checks invariants on each event and after each command.

The checkers use only the cluster's events, not the simulator's plan, so they still work when a run
is replayed with fewer commands.

Checkers and workloads are *observers*. An observer subscribes to an event type by defining a method
named `on_...` whose parameter is annotated with that type.
"""

from collections import defaultdict
from collections.abc import Callable
from functools import cache
from types import UnionType
from typing import get_args, get_origin, get_type_hints

from paxos.proof.scenario.cluster import ClusterModel
from paxos.proof.scenario.commands import Instruction
from paxos.proof.scenario.trace import TraceEvent
from paxos.proof.sim.checkers import Leaders
from paxos.proof.sim.claims import Verdicts
from paxos.proof.sim.cluster import Stage
from paxos.proof.sim.decision.checker import DecisionChecker
from paxos.proof.sim.decision.nodes import DecisionNodes
from paxos.proof.sim.log.checker import LogChecker
from paxos.proof.sim.log.cluster import LogCluster
from paxos.proof.sim.log.nodes import LogNodes
from paxos.proof.sim.server import Nodes


def nodes_of(cluster: ClusterModel | LogCluster) -> Nodes:
    """Return the node factory and the network for this kind of cluster."""
    return LogNodes(cluster) if isinstance(cluster, LogCluster) else DecisionNodes(cluster)


class CheckedStage(Stage):
    """A `Stage` with the invariant checkers for its kind of cluster."""

    def __init__(
        self,
        cluster: ClusterModel | LogCluster,
        verdicts: Verdicts,
        *observers: object,
        listen: Callable[[TraceEvent], object] | None = None,
    ) -> None:
        """Start the cluster. Events go to `listen`, then the checkers, then the `observers`."""
        self.nodes = nodes_of(cluster)
        self.leaders = Leaders(self, cluster.timing.window, verdicts)
        checker_class = LogChecker if isinstance(cluster, LogCluster) else DecisionChecker
        self.checker = checker_class(self, self.leaders, verdicts)
        self._listen = listen
        self._observers = defaultdict[type, list[Callable[..., object]]](list)
        """For each event type, the `on_...` methods that subscribe to it."""

        for observer in (self.leaders, *self.checker.observers, *observers):
            observer_class: type = type(observer)
            for event_type, method_name in _subscriptions(observer_class):
                self._observers[event_type].append(getattr(observer, method_name))
        # This comes last because it starts the nodes, which already emit events.
        super().__init__(self.nodes, self._report)

    def _report(self, event: TraceEvent) -> None:
        if self._listen is not None:
            self._listen(event)
        for observer in self._observers[type(event)]:
            observer(event)

    def perform(self, command: Instruction) -> None:
        """Perform a command, and then check the node that acted."""
        super().perform(command)
        if command.about and not self.cluster.abstract_time:
            node_id = command.about[-1]
            if not self.servers[node_id].is_performing:  # otherwise, more events will follow
                self.checker.check(node_id)


@cache
def _subscriptions(observer: type) -> list[tuple[type, str]]:
    """Return the (event type, method name) pairs of an observer class, base classes first."""
    names = [name for cls in observer.__mro__[::-1] for name in vars(cls) if name.startswith("on_")]
    found: list[tuple[type, str]] = []
    for name in dict.fromkeys(names):
        hint, _ = get_type_hints(getattr(observer, name)).values()
        kinds = get_args(hint) if isinstance(hint, UnionType) else (hint,)
        found += [(get_origin(kind) or kind, name) for kind in kinds]
    return found

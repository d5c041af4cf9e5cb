"""A stage that checks invariants on each event, and on each node after a command.

The checkers use only the stage's events, not the simulator's plan. So they still work when a run is
replayed with fewer commands.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable

from paxos.proof.scenario.commands import Instruction
from paxos.proof.scenario.happenings import TraceEvent
from paxos.proof.sim.claims import Verdicts
from paxos.proof.sim.stage import Stage
from paxos.proof.sim.subject import Subject
from paxos.proof.sim.watchers import Disks, Handlers, Leaders


class CheckedStage(Stage):
    """A stage with the invariant checkers for its kind of cluster."""

    def __init__(
        self,
        subject: Subject,
        verdicts: Verdicts,
        *others: Handlers,
        listen: Callable[[TraceEvent], object] | None = None,
    ) -> None:
        """`listen` receives each event before the checkers and the other handlers do."""
        self._verdicts = verdicts
        self.leaders = Leaders(self, subject.nodes.cluster.timing.window, verdicts)
        self.checker = subject.checker(self, self.leaders, verdicts)
        disks = Disks(self, self.checker, verdicts)
        self._listen = listen
        self._watchers = defaultdict[type, list[Callable[..., object]]](list)
        for handlers in (self.leaders.handlers, disks.handlers, self.checker.handlers, *others):
            for kind, handler in handlers.items():
                self._watchers[kind].append(handler)
        super().__init__(subject.nodes, self._report)

    def _report(self, event: TraceEvent) -> None:
        if self._listen is not None:
            self._listen(event)
        for watcher in self._watchers[type(event)]:
            watcher(event)

    @property
    def reached(self) -> frozenset[str]:
        """The IDs of the invariants that were exercised."""
        return frozenset(self._verdicts.reached | self.checker.reached)

    def perform(self, command: Instruction) -> None:
        """Perform a command, and then check the node that acted."""
        super().perform(command)
        if command.about and not self.cluster.abstract_time:
            node_id = command.about[-1]
            if not self.servers[node_id].is_performing:  # otherwise, more events will follow
                self.checker.check(node_id)

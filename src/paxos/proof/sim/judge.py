"""A stage with judges: they check each event at once, and each node after a command.

They use only the events of a stage, not the simulator's plan. So their verdict is the same if a run
is played again with fewer commands.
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


class JudgedStage(Stage):
    """A stage with the judges for its kind of cluster."""

    def __init__(
        self,
        subject: Subject,
        verdicts: Verdicts,
        *others: Handlers,
        listen: Callable[[TraceEvent], object] | None = None,
    ) -> None:
        """`listen` gets all events, before everybody else."""
        self._verdicts = verdicts
        self.leaders = Leaders(self, subject.nodes.cluster.timing.window, verdicts)
        self.judge = subject.judge(self, self.leaders, verdicts)
        disks = Disks(self, self.judge, verdicts)
        self._listen = listen
        self._watchers = defaultdict[type, list[Callable[..., object]]](list)
        for handlers in (self.leaders.handlers, disks.handlers, self.judge.handlers, *others):
            for kind, handler in handlers.items():
                self._watchers[kind].append(handler)
        super().__init__(subject.nodes, self._report)

    def _report(self, happening: TraceEvent) -> None:
        if self._listen is not None:
            self._listen(happening)
        for watcher in self._watchers[type(happening)]:
            watcher(happening)

    @property
    def reached(self) -> frozenset[str]:
        """The IDs of the invariants that were tested."""
        return frozenset(self._verdicts.reached | self.judge.reached)

    def perform(self, command: Instruction) -> None:
        """See `Stage`."""
        super().perform(command)
        if command.about and not self.cluster.abstract_time:
            node_id = command.about[-1]
            if not self.servers[node_id].is_performing:  # else its events are still to come
                self.judge.check(node_id)

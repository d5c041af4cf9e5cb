"""Records whether a run reaches the situations in which consensus libraries tend to have bugs."""

from typing import cast

from paxos.log.events import LogEvent, MembersChanged
from paxos.log.log import Log
from paxos.log.messages import AcceptedIn, Confirmed, PromiseFrom
from paxos.messages import LeadershipAcquired
from paxos.node import Phase
from paxos.proof.scenario import trace
from paxos.proof.sim.log.watched_machine import ReadBegan
from paxos.proof.sim.run import Run
from paxos.store._disk_tasks import InstallFetched


class Situations:
    """Observes one run. `claims.SITUATIONS` describes what it looks for."""

    def __init__(self, run: Run) -> None:
        self.reached: set[str] = set()
        self._run = run

    def _logs(self) -> list[Log[bytes]]:
        nodes = map(self._run.node, self._run.plan.cluster.node_ids)
        return [node.log for node in nodes if node is not None]

    def _is_change_pending(self) -> bool:
        return any(len(log.configurations.steps) > 1 or log.open_changes for log in self._logs())

    def _has_candidate(self) -> bool:
        return any(log.phase is Phase.PREPARING for log in self._logs())

    def on_told(self, told: trace.Told) -> None:
        event = cast("LogEvent[bytes]", told.event)
        if isinstance(event, LeadershipAcquired):
            if self._run.stage.leaders.below(event.id):
                self.reached.add("two-leaders")
            if self._is_change_pending():
                self.reached.add("election-during-change")
        elif isinstance(event, MembersChanged) and self._has_candidate():
            self.reached.add("change-during-election")

    def on_read_began(self, _: ReadBegan) -> None:
        phases = [log.phase for log in self._logs() if log.phase is not Phase.IDLE]
        if Phase.LEADING in phases and len(phases) > 1:
            self.reached.add("read-during-election")
        if "read-during-change" not in self.reached and self._is_change_pending():
            self.reached.add("read-during-change")

    def on_job_ended(self, ended: trace.JobEnded) -> None:
        if isinstance(ended.done.job, InstallFetched) and self._is_change_pending():
            self.reached.add("snapshot-during-change")

    def on_restarted(self, _: trace.Restarted) -> None:
        if not self._logs():
            self.reached.add("all-nodes-down")
        elif self._is_change_pending():
            self.reached.add("restart-during-change")

    def on_arrived(self, arrived: trace.Arrived) -> None:
        message = cast("object", arrived.envelope.message)
        if isinstance(message, (AcceptedIn, Confirmed, PromiseFrom)):
            node = self._run.node(arrived.envelope.recipient)
            if node is not None and node.log.slots.has_ballot and message.id < node.log.ballot:
                self.reached.add("reply-to-old-ballot")

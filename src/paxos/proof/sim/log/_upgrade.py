"""A rolling upgrade of the library: mixed releases, rollbacks, and a member that is down."""

from typing import Final, cast, override

from paxos.log.entries import Commands
from paxos.log.messages import AcceptIn
from paxos.proof.scenario import trace
from paxos.proof.sim.faults import Fault
from paxos.proof.sim.log import commands
from paxos.proof.sim.log.nodes import LIBRARIES, store_of
from paxos.proof.sim.log.plan import LogPlan
from paxos.proof.sim.log.workload import LogWorkload
from paxos.proof.sim.plan import Injection, rng_for
from paxos.proof.sim.run import Run
from paxos.proof.sim.timeline import Action
from paxos.state_machine._calls.sessions import switch_request
from paxos.state_machine._levels import LEVEL_2
from paxos.state_machine._replica.replica import level_of

CLAIM: Final = "switch-waits-for-all"

WINDOWS_TO_SWITCH: Final = 80.0
"""The time limit for the switch once all members are upgraded, in election timeouts."""

RESTART: Final = 0.05
"""How long a node is usually down for an upgrade, in seconds."""

_OLD, _NEW = LIBRARIES
_SWITCH: Final = switch_request(LEVEL_2)


class UpgradeWorkload(LogWorkload):
    """The `Driver` of a run with the plan "upgrade". Its members never change."""

    def __init__(self, run: Run, plan: LogPlan) -> None:
        super().__init__(run, plan)
        self._rng = rng_for(plan.seed, "upgrade")
        self._members = plan.cluster.members
        self._upgraded: set[str] = set()
        """The members whose running process has the new release."""

        self._were_all_upgraded = False
        self._has_rolled_back = False

    @override
    def begin(self) -> tuple[Action, ...]:
        rng = self._rng
        lasts = self.plan.lasts
        for node_id in self.plan.cluster.spares:  # they would stop at the switch
            self.time.put(0.0, self._install, node_id, _NEW, RESTART)
        *others, last = rng.sample(self._members, len(self._members))
        for node_id in others:
            self.time.put(rng.uniform(0.0, 0.3 * lasts), self._install, node_id, _NEW, RESTART)
        last_at = rng.uniform(0.4, 0.6) * lasts
        self.time.put(last_at, self._install, last, _NEW, RESTART)
        for node_id in rng.sample(others, min(len(others), rng.choice((1, 1, 2)))):
            # It may still be down when the last member is upgraded.
            down = rng.choice((RESTART, 0.3 * lasts, 0.6 * lasts))
            self.time.put(rng.uniform(0.35 * lasts, last_at), self._roll_back, node_id, down)
            self.time.put(rng.uniform(0.9, 1.0) * lasts, self._install, node_id, _NEW, RESTART)
        return (*super().begin(), self._install, self._roll_back)

    def _install(self, node_id: str, library: str, down: float) -> None:
        self.run.do(node_id, commands.Deploy(node_id, library))
        fault = self._rng.choice((Fault.KILL, Fault.POWER))
        self.run.inject(Injection(fault, node_id, at=None, lasts=down))

    def _roll_back(self, node_id: str, down: float) -> None:
        self._has_rolled_back |= node_id in self._upgraded
        self._install(node_id, _OLD, down)

    @override
    def check_progress(self) -> None:
        run = self.run
        run.heal()
        for node_id in self._members:
            if node_id not in self._upgraded:
                self._install(node_id, _NEW, RESTART)
        if not run.within("switch", WINDOWS_TO_SWITCH, self._has_switched):
            sentence = f"the log has not switched within {WINDOWS_TO_SWITCH:.0f} election timeouts"
            run.verdicts.report(CLAIM, sentence)
            return
        if self._has_rolled_back:
            run.verdicts.reach(CLAIM)
        super().check_progress()

    def _has_switched(self) -> bool:
        servers = [self.run.stage.servers[node_id] for node_id in self._members]
        return all(each.is_up and level_of(store_of(each).replica) == LEVEL_2 for each in servers)

    # Events.

    def on_restarted(self, restarted: trace.Restarted) -> None:
        if store_of(self.run.stage.servers[restarted.node_id]).level == LEVEL_2:
            self._upgraded.add(restarted.node_id)
        self._were_all_upgraded |= self._upgraded.issuperset(self._members)

    @override
    def on_crashed(self, crashed: trace.Crashed | trace.Ended) -> None:
        super().on_crashed(crashed)
        self._upgraded.discard(crashed.node_id)

    def on_left(self, left: trace.Left) -> None:
        message = cast("AcceptIn[bytes] | None", left.envelope.message)
        if self._were_all_upgraded or not isinstance(message, AcceptIn):
            return
        entry = message.proposal.value
        if isinstance(entry, Commands) and _SWITCH in entry.commands:
            leader = left.envelope.sender.node_id
            sentence = (
                f"{leader} proposes the switch, but only {sorted(self._upgraded)} are upgraded"
            )
            self.run.verdicts.report(CLAIM, sentence)

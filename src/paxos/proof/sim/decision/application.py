"""The workload of a single-decree run: applications that ask the nodes to propose values.

Without heartbeats, the application retries its requests. At the end of a run, part of the cluster
is healed and must make progress. Each liveness goal has a limit, measured in election timeouts
("windows"). The limits assume that clocks are at most 10% fast or slow, and that a message plus a
persist take at most 0.1 election timeouts (`swarm.CALM`).
"""

from functools import partial

from paxos.heartbeat import HeartbeatNode
from paxos.messages import NO_PROPOSAL, NOTHING_CHOSEN, BallotLost, LeaderChanged, ValueChosen
from paxos.node import Node, Phase
from paxos.proof.rules.breakage import AnyNode
from paxos.proof.scenario.cluster import Kind
from paxos.proof.scenario.commands import Deliver, ProposeValue
from paxos.proof.scenario.trace import AnyEnvelope, JobBegan, Restarted, SaveBegan, Told
from paxos.proof.sim.faults import Fault
from paxos.proof.sim.plan import Outage, Plan, ValueRequest
from paxos.proof.sim.run import Run
from paxos.proof.sim.timeline import Action

WINDOWS_ONCE_ASKED = 20.0
"""The time limit from a proposal request to the decision, for nodes with heartbeats.

The node starts a ballot immediately, unless it is already running one to become the leader. Such a
ballot lasts at most `MAX_CHALLENGE_WINDOWS` (7) election timeouts, or longer after slow saves. Of
1,000 seeds, all but one took less than 8.
"""

WINDOWS_TO_SETTLE = 60.0
"""The time limit for nodes with heartbeats to elect a leader or learn a decision on their own.

The longest backoff is 4.8 s, which is 16 election timeouts, or 18 on a slow clock. After that, a
node may still be preempted once or twice. This is rare: the slowest of 4,000 seeds took 2.1
election timeouts.
"""

WINDOWS_FOR_ONE = 6.0
"""The time limit for each proposer to learn the decision, for nodes without heartbeats.

Each ballot gets one election timeout. Several ballots may be needed, because old messages can
disrupt the first, and a restarted proposer starts below the other nodes' promises.
"""

WINDOWS_TO_DRAIN = 1.0
"""How long old messages may still arrive and get replies after all nodes learn the decision."""

WINDOWS_OF_SILENCE = 10.0


class Application:
    """The `Driver` of a single-decree run, which asks nodes to propose values."""

    def __init__(self, run: Run, plan: Plan) -> None:
        self.plan = plan
        self._run = run
        self.observers = [self]
        self._window = plan.cluster.timing.window
        self._healed = plan.healed
        self._resending: set[str] = set()
        """The nodes whose application is retransmitting."""

    def knows(self, node_id: str) -> bool:
        """Whether this node is up and knows the decision."""
        node = self._run.node(node_id)
        return node is not None and node.chosen is not NOTHING_CHOSEN

    def propose(self, node_id: str, value: str) -> None:
        """Ask a node to propose a value, if it is up."""
        if self._run.node(node_id) is not None:
            self._run.do(node_id, ProposeValue(node_id, value))

    def restart(self, node_id: str, fault: Fault | None = None) -> None:
        """Restart a node's process, which abandons its ballot."""
        self._run.crash(node_id, fault)
        self._run.restart(node_id)

    # The `Driver` interface.

    def begin(self) -> tuple[Action, ...]:
        """Schedule the proposal requests. Return the actions to cancel when the faults end."""
        for request in self.plan.requests:
            self._run.time.put(request.at, self._request, request)
        return self._request, self._resend

    def transmit(self, envelope: AnyEnvelope) -> None:
        self._run.time.leave(envelope)

    def write_time(self, began: SaveBegan | JobBegan) -> float:
        """Return 0: the state of a single decision is small."""
        return 0.0

    def arrival(self, envelope: AnyEnvelope) -> Deliver:
        return Deliver(envelope)

    def may_lose(self, node_id: str) -> bool:
        """Return True: the plan never damages more disks than the quorums can spare."""
        return True

    def on_restarted(self, restarted: Restarted) -> None:
        self._resending.discard(restarted.node_id)

    def on_told(self, told: Told) -> None:
        """Propose again after a lost ballot. Without heartbeats, this causes dueling proposers."""
        plan = self.plan
        time = self._run.time
        if isinstance(told.event, ValueChosen | LeaderChanged | BallotLost):
            time.changes += 1
        retries = plan.retry and plan.cluster.kind is Kind.NODE and time.now < plan.lasts
        if retries and isinstance(told.event, BallotLost):
            at = round(time.now + time.rng.uniform(0.0, plan.retry), 6)
            time.put(at, self._request, ValueRequest(at, told.node_id, "again"))

    # Scheduled actions.

    def _request(self, request: ValueRequest) -> None:
        run = self._run
        node_id = request.node
        if run.time.waits(node_id, self._request, request):
            return
        node: AnyNode | None = run.node(node_id)
        if self.plan.impatient and isinstance(node, Node) and node.proposer.phase is not Phase.IDLE:
            self.restart(node_id, Fault.KILL)
        self.propose(node_id, request.value)
        if self.plan.cluster.kind is Kind.NODE and node_id not in self._resending:
            self._resending.add(node_id)
            run.time.put_in(self.plan.resend_interval, self._resend, node_id)

    def _resend(self, node_id: str) -> None:
        run = self._run
        node: AnyNode | None = run.node(node_id)
        if not isinstance(node, Node) or node.proposer.unanswered is None:
            self._resending.discard(node_id)
        elif not run.time.waits(node_id, self._resend, node_id):
            run.tick(node_id)
            run.time.put_in(self.plan.resend_interval, self._resend, node_id)

    # Liveness checks at the end of a run.

    def check_progress(self) -> None:
        """Heal part of the cluster, and run until all liveness goals are met."""
        run = self._run
        plan = self.plan
        permanently_down = [
            node_id for node_id, outage in plan.unhealthy.items() if outage is Outage.DOWN
        ]
        run.heal(permanently_down)  # these nodes are not restarted
        for node_id, outage in plan.unhealthy.items():
            run.inject_permanent(node_id, outage)
        # These nodes propose new values after the faults have ended.
        for number, node_id in enumerate(plan.afterwards):
            self.propose(node_id, f"late{number}")
        was_decided = self._all_know()
        if plan.cluster.kind is Kind.HEARTBEAT:
            self._check_by_heartbeats()
        else:
            self._check_by_asking()
        if not run.verdicts.broken and not was_decided:
            run.verdicts.reach("progress")  # coverage: the decision was completed after healing
        # If every node is healthy, all know the decision by now, so the messages must stop.
        if not run.verdicts.broken and not plan.unhealthy:
            self._check_silence()

    def _check_by_heartbeats(self) -> None:
        run = self._run
        if not self.plan.afterwards:
            if not run.within("leader", WINDOWS_TO_SETTLE, self._is_settled):
                sentence = f"no leader has a quorum after {WINDOWS_TO_SETTLE:.0f} election timeouts"
                run.verdicts.report("leader-exists", sentence)
                return
            if not self._all_know():
                run.verdicts.reach("leader-exists")
                self.propose(run.time.rng.choice(self._healed), "last")
        if not run.within("decision", WINDOWS_ONCE_ASKED, self._all_know):
            undecided = ", ".join(n for n in self._healed if not self.knows(n))
            sentence = f"{undecided}: no decision after {WINDOWS_ONCE_ASKED:.0f} election timeouts"
            run.verdicts.report("progress", sentence)

    def _check_by_asking(self) -> None:
        """Let the proposers start ballots one at a time, so that they do not duel.

        The node with the highest promise goes first, because its ballot is the likeliest to win.
        Each node restarts at most once, because it then forgets what it has learned from nacks.
        """
        run = self._run
        election_timeout = self._window
        for node_id in sorted(self._healed, key=self._promised, reverse=True):
            if not run.verdicts.broken and not self._has_ballot_ended(node_id):
                self.restart(node_id)  # abandons a ballot that began earlier
            began = run.time.now
            knows_decision = partial(self.knows, node_id)
            while not run.verdicts.broken and not knows_decision():
                if run.time.now >= began + WINDOWS_FOR_ONE * election_timeout:
                    sentence = f"{node_id} is undecided for {WINDOWS_FOR_ONE:.0f} election timeouts"
                    run.verdicts.report("progress", sentence)
                    return
                self._ask(node_id)
                # Pause briefly before the next attempt.
                run.time.run_until(run.time.now + election_timeout / 10, knows_decision)
            timeouts_taken = (run.time.now - began) / election_timeout
            # Record the longest time that any proposer took, for the run's statistics.
            run.took["answer"] = max(timeouts_taken, run.took.get("answer", 0.0))

    def _ask(self, node_id: str) -> None:
        """Let a node run one ballot for at most one election timeout.

        If some members reject a ballot and others are down, it is neither won nor lost. The next
        proposal then starts a higher ballot.
        """
        run = self._run
        has_ended = partial(self._has_ballot_ended, node_id)
        self.propose(node_id, f"last{node_id}")
        # Wait for one election timeout, with a tick after each third of it.
        for _ in range(3):
            if run.time.run_until(run.time.now + self._window / 3, has_ended):
                return
            run.tick(node_id)

    def _check_silence(self) -> None:
        run = self._run
        run.time.run_until(run.time.now + WINDOWS_TO_DRAIN * self._window)
        before = run.messages
        run.time.run_until(run.time.now + WINDOWS_OF_SILENCE * self._window)
        machines = [server.machine for server in run.stage.servers.values()]
        if run.messages != before or any(m and m.deadline is not None for m in machines):
            sentence = f"{run.messages - before} messages were sent after all nodes had decided"
            run.verdicts.report("silence", sentence)
        run.verdicts.reach("silence")

    def _all_know(self) -> bool:
        return all(self.knows(node_id) for node_id in self._healed)

    def _has_ballot_ended(self, node_id: str) -> bool:
        return self.knows(node_id) or self._is_idle(node_id)

    def _is_idle(self, node_id: str) -> bool:
        node: AnyNode | None = self._run.node(node_id)
        return isinstance(node, Node) and node.proposer.phase is Phase.IDLE

    def _is_settled(self) -> bool:
        """Whether all nodes know a decision, or a leader can get its proposals chosen.

        Not every node has to follow the leader. A node that promised a higher ballot to a failed
        leader rejects the proposals and keeps asking to lead, which is harmless.
        """
        if self._all_know():
            return True
        nodes = {node_id: self._run.node(node_id) for node_id in self.plan.cluster.node_ids}
        heartbeats_by_node = {
            node_id: node.heartbeats
            for node_id, node in nodes.items()
            if isinstance(node, HeartbeatNode)
        }
        quorums = self.plan.cluster.real_quorums
        healed_members = [
            node_id for node_id in self._healed if node_id in self.plan.cluster.members
        ]
        for candidate in heartbeats_by_node.values():
            if not candidate.leads:
                continue
            # A node's `leader` is the ballot that it follows.
            followers = [
                name
                for name in healed_members
                if heartbeats_by_node[name].leader == candidate.ballot
            ]
            if quorums.has_phase2(followers):
                return True
        return False

    def _promised(self, node_id: str) -> tuple[int, str]:
        node: AnyNode | None = self._run.node(node_id)
        return node.acceptor.promised if isinstance(node, Node) else NO_PROPOSAL

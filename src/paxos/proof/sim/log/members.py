"""The simulated administrator, which changes the membership and transfers leadership.

It usually sends its requests to the leader, and occasionally to another node. It may remove any
node, up or down, and add any node that is not lost.

Sometimes it restores a stale copy of a node's data directory, so that the node forgets its promises
and votes. Peers can reject such a node only if they know its previous disk position. So a copy is
restored only after every other member has saved that position. The membership stays fixed until the
node is shut down, because a new member would not know the position. Afterward, the node may resume
from its own data directory.
"""

from collections.abc import Sequence
from itertools import chain, permutations
from typing import cast

from paxos._engine.cluster.rollback_detection import ANONYMOUS, PeerDisks
from paxos._wire import rpc as calls
from paxos._wire.peers import DiskPosition, DiskReport
from paxos.codec._decision import MalformedError
from paxos.errors import MisuseError
from paxos.log.entries import Configuration, Member
from paxos.proof.scenario.cluster import has_quorums
from paxos.proof.scenario.commands import Restart
from paxos.proof.scenario.trace import JobEnded
from paxos.proof.sim.faults import Fault
from paxos.proof.sim.log.calls import Calls
from paxos.proof.sim.log.checker import LogChecker
from paxos.proof.sim.log.commands import PutBack
from paxos.proof.sim.log.key_value import KeyValueMachine
from paxos.proof.sim.log.nodes import LogMemory
from paxos.proof.sim.log.plan import PUT_BACK, LogPlan
from paxos.proof.sim.plan import rng_for
from paxos.proof.sim.run import Run
from paxos.proof.sim.server import Backup
from paxos.state_machine._calls.sessions import ActivateVersion, encode_request
from paxos.store._disk_tasks import SavePeerPositions

MAX_MEMBERS = 5


class Administrator:
    """Performs the administrative operations of one run."""

    def __init__(self, run: Run, plan: LogPlan, calls: Calls) -> None:
        self.asked: list[Configuration] = []
        """All configurations requested so far."""

        self._run = run
        self._plan = plan
        self._ask = calls.ask
        self._rng = rng_for(plan.seed, "members")
        self._in_transit: list[Configuration] = []
        """The requested configurations that wait for a paused node to resume."""

        self._peer_positions: dict[str, bytes] = {}
        """The peer disk positions that each node has saved in its own data directory."""

        self._nodes_on_copies: Sequence[str] = ()
        """The nodes that currently have a stale data directory, whether they are up or down."""

    @property
    def checker(self) -> LogChecker:
        """The checker of this run."""
        return cast("LogChecker", self._run.stage.checker)

    @property
    def configurations(self) -> list[Configuration]:
        """All configurations that were ever in effect, or may still take effect."""
        witness = self.checker.witness
        proposed = chain.from_iterable(witness.proposed_changes.values())
        known = [configuration for _, configuration in witness.configurations.steps]
        return [*known, *proposed, *self.asked]

    def deciding_from(self, slot: int) -> list[Configuration]:
        """Return the configurations that may decide this slot or a later one."""
        witness = self.checker.witness
        deciding = [config for _, config in witness.configurations.from_slot(slot).steps]
        for changed_in, changes in witness.proposed_changes.items():
            deciding += changes if changed_in >= slot else ()
        nodes = [self._run.node(node_id) for node_id in self._plan.node_ids]
        deciding += [config for n in nodes if n is not None for config in n.log.proposer.changes]
        deciding += self._in_transit
        wanted = [
            [node_id for node_id, _, _ in question.call.members]
            for question in self.checker.waiting
            if isinstance(question.call, calls.AskForMembers)
        ]
        return deciding + [c for c in self.asked if [m.node_id for m in c.members] in wanted]

    def leaves_quorum(self, configuration: Configuration, without: str | None = None) -> bool:
        """Whether the members with intact disks, excluding `without`, still form quorums."""
        bad = self._run.lost | self._run.rotten | {without}
        sound = [m.node_id for m in configuration.members if m.node_id not in bad]
        return has_quorums(configuration.quorums, sound)

    def may_lose(self, node_id: str) -> bool:
        """Whether all configurations would keep their quorums, and no stale node is running."""
        return not self.runs_a_stale_node and all(
            self.leaves_quorum(config, without=node_id) for config in self.configurations
        )

    # Changes.

    def act(self, what: str) -> None:
        """Request the change named `what`, if any node is up. See `Turn.what` for the names."""
        rng = self._rng
        running_nodes = [
            node_id for node_id in self._plan.node_ids if self._run.process(node_id) is not None
        ]
        # Usually ask the latest leader, and otherwise any running node.
        leader = self._run.stage.leaders.newest if rng.random() < 0.9 else None
        if not running_nodes:
            return
        node_id = leader or rng.choice(running_nodes)
        if what in PUT_BACK:
            # Restore stale data directories: one for the first name in `PUT_BACK`, or else two.
            count = min(PUT_BACK.index(what) + 1, len(self._plan.node_ids))
            if not self._put_back(rng.sample(self._plan.node_ids, count)):
                self._run.time.put_in(0.1, self.act, what)  # not safe yet, so retry
        elif what in ("transfer", "duel"):
            self._transfer(node_id, to_all=what == "duel")
        elif what == "activate":  # an unsupported version, requested in both ways
            version = KeyValueMachine.version + 1
            self._ask(node_id, calls.AskToActivate(number=0, version=version))
            request = encode_request(ActivateVersion(version, number=0))
            self._ask(node_id, calls.Submit(number=0, request=request))
        elif what == "several":  # overlapping changes, each to a random set of members
            for _ in range(rng.randint(2, 3)):
                self._change(node_id, "shuffle")
        else:
            self._change(node_id, what)

    def _transfer(self, node_id: str, *, to_all: bool) -> None:
        """Hand over to one member, or to all, which then compete with the same ballot number."""
        node = self._run.node(node_id)
        if node is None:
            return
        successors = node.log.voters if to_all else [self._rng.choice(node.log.voters)]
        for successor in successors:
            self._ask(node_id, calls.AskForTransfer(number=0, node_id=successor))

    def _change(self, node_id: str, change: str) -> None:
        """Request a membership change, unless the new members might never form a quorum."""
        node = self._run.node(node_id)
        if node is None:
            return
        # Build on the last change that is still in progress at this node, if there is one.
        configurations = [node.log.configurations.newest, *node.log.open_changes]
        latest: Configuration = configurations[-1]
        node_ids = self._draw([member.node_id for member in latest.members], change)
        if not node_ids:
            return
        member_count = len(node_ids)
        # The quorum sizes, where 0 means a majority.
        phase1 = 0
        phase2 = 0
        if self._rng.random() < 0.2:  # flexible quorums, with sizes that make them intersect
            phase1 = self._rng.randint(1, member_count)
            phase2 = self._rng.randint(member_count + 1 - phase1, member_count)
        servers = self._run.stage.servers
        # Each member is a node ID, an incarnation and an empty address.
        member_fields = tuple(
            (member_id, servers[member_id].identity.incarnation, "")
            for member_id in sorted(node_ids)
        )
        new_members = [Member(*member) for member in member_fields]
        try:
            configuration = latest.with_members(new_members, phase1=phase1, phase2=phase2)
        except MisuseError:
            return
        if self.runs_a_stale_node or not self.leaves_quorum(configuration):
            return
        self.asked.append(configuration)
        # The request names the members that it replaces: the latest, possibly older ones, or none.
        expected = self._rng.choice((latest, node.log.configurations.newest, None))
        expected_members = () if expected is None else expected.members
        instead_of = tuple((m.node_id, m.incarnation, m.address) for m in expected_members)
        request = calls.AskForMembers(
            number=0,
            members=member_fields,
            instead_of=instead_of,
            phase1=phase1,
            phase2=phase2,
            force=True,
        )
        self._in_transit.append(configuration)
        self._deliver(node_id, request, configuration)

    def _deliver(self, node_id: str, request: calls.LogCall, configuration: Configuration) -> None:
        """Pass a membership request to a node, as soon as it is not paused."""
        is_up = self._run.process(node_id) is not None
        if is_up and self._run.time.waits(node_id, self._deliver, node_id, request, configuration):
            return
        self._in_transit.remove(configuration)
        self._ask(node_id, request)

    def _draw(self, members: list[str], change: str) -> list[str]:
        """Return the members after a random change of this kind, or [] if it is impossible."""
        rng = self._rng
        # A lost node no longer has its own disk. Lost members are the first to be removed.
        available = [name for name in self._plan.node_ids if name not in self._run.lost]
        spares = [name for name in available if name not in members]
        lost_members = [name for name in members if name not in available]
        match change:
            case "add" if spares and len(members) < MAX_MEMBERS:
                return [*members, rng.choice(spares)]
            case "remove" if len(members) > 1:
                removed = rng.choice(lost_members or members)
                return [name for name in members if name != removed]
            case "replace" if spares:
                removed = rng.choice(lost_members or members)
                remaining = [name for name in members if name != removed]
                return [*remaining, rng.choice(spares)]
            case "renew":  # replace all members at once
                return spares
            case "shuffle" if available:
                fewest = min(2, len(available))
                most = min(MAX_MEMBERS, len(available))
                return rng.sample(available, rng.randint(fewest, most))
            case _:
                return []

    # Stale data directories.

    @property
    def runs_a_stale_node(self) -> bool:
        """Whether any node is running from a stale data directory."""
        return any(self._run.process(node_id) is not None for node_id in self._run.lost)

    def on_job_ended(self, ended: JobEnded) -> None:
        """Record the disk positions that a node has saved, unless it runs from a stale copy."""
        job = ended.done.job
        is_stale = self._run.stage.servers[ended.node_id].copy
        if isinstance(job, SavePeerPositions) and ended.done.error is None and not is_stale:
            self._peer_positions[ended.node_id] = job.note

    def _put_back(self, nodes: Sequence[str]) -> bool:
        """Run nodes from stale data directories for a while. Return False if that is unsafe now.

        Two stale nodes could form a majority, so they stay partitioned from each other until both
        have been rejected.
        """
        run = self._run
        rng = self._rng
        is_single_node = len(nodes) == 1
        # For each node, the backups that every other member would detect as stale.
        stale_backups = [self.noticed(node_id) for node_id in nodes]
        damaged_nodes = run.lost | run.rotten
        # No other stale copy may be in use, and each node needs a backup and an intact disk.
        if self._nodes_on_copies or not all(stale_backups) or not damaged_nodes.isdisjoint(nodes):
            return False
        if is_single_node and not self.may_lose(nodes[0]):
            return False
        self._nodes_on_copies = nodes
        run.time.network.partitioned = {*permutations(nodes, 2)}  # cut the links between them
        for node_id, backups in zip(nodes, stale_backups, strict=True):
            run.do(node_id, PutBack(node_id, rng.choice(backups)))
            run.lost.add(node_id)
        for node_id in nodes:
            run.do(node_id, Restart(node_id))
        run.time.count(Fault.STALE_DATA_DIR, had_effect=self.runs_a_stale_node)
        self._reconnect(nodes)
        # Later, shut the copies down. A single node sometimes stays lost for good.
        resumes_from_own_directory = rng.random() < 0.7 or not is_single_node
        run.time.put_in(rng.uniform(0.3, 2.0), self._end_copies, nodes, resumes_from_own_directory)
        return True

    def _reconnect(self, nodes: Sequence[str]) -> None:
        """Reconnect these nodes with each other once all of them have been rejected."""
        network = self._run.time.network
        processes = map(self._run.process, nodes)
        if all(process is not None and process.is_refused for process in processes):
            network.partitioned.clear()
        elif network.partitioned:
            self._run.time.put_in(0.02, self._reconnect, nodes)

    def _end_copies(self, nodes: Sequence[str], resumes: bool) -> None:
        """Shut down the stale nodes. If `resumes`, restart them from their own data directories."""
        for node_id in nodes:
            self._run.crash(node_id)
        self._nodes_on_copies = ()
        self._run.time.network.partitioned.clear()
        if not resumes:
            return
        for node_id in nodes:
            self._run.do(node_id, PutBack(node_id, 0))
            self._run.lost.discard(node_id)
            self._run.restart(node_id)

    def noticed(self, node_id: str) -> list[int]:
        """Return the start numbers of the backups that every other member would detect as stale.

        The other members include any second stale node, because it may receive delayed messages
        after it returns to its real data directory.
        """
        if any(config.quorums.members == (node_id,) for config in self.configurations):
            return []  # the only member of a cluster leads without asking anyone
        members = {m.node_id for config in self.configurations for m in config.members}
        others = members - self._run.lost - {node_id}
        backups = enumerate(self._run.stage.servers[node_id].backups if others else (), start=1)
        return [n for n, backup in backups if all(self._would_detect(o, backup) for o in others)]

    def _would_detect(self, node_id: str, backup: Backup) -> bool:
        if node_id in self._run.rotten:  # its saved positions may be corrupt
            return False
        sender = backup.identity
        known = PeerDisks(self._peer_positions.get(node_id, b""))
        store = cast("LogMemory", backup.memory).archive.store
        position = DiskPosition(ANONYMOUS, store.began, store.synced)
        try:
            known.check(sender.node_id, sender.incarnation, DiskReport((position,)))
        except MalformedError:
            return True
        return False

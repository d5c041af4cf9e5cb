"""The checker for a log, which checks the invariants against every event of a simulation.

`Witness` checks the Paxos rules, `Ledger` checks client calls, and `Leaders` checks that leaders
could commit. `ReadChecker` checks the evidence for each read, and `NodeChecker` the memory of each
node. This module adds checks for disks and leadership transfers.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from typing import Any, cast

from paxos._engine.events import Restore
from paxos._wire import rpc as calls
from paxos._wire.protocol import RefusalKind
from paxos.durable.errors import StorageError
from paxos.log.entries import Commands
from paxos.log.events import EntryChosen, LogEvent, Removed
from paxos.log.messages import TakeOver
from paxos.log.slots import LogState
from paxos.messages import NOTHING_ACCEPTED, HeartbeatAnswer, Identity, LeadershipAcquired, Stopped
from paxos.objects._machine.machine import Objects
from paxos.objects._node.combined import MARK
from paxos.proof.scenario import trace
from paxos.proof.scenario.cluster import data_dir_of
from paxos.proof.scenario.log_checker import Witness, too_early
from paxos.proof.scenario.trace import AnyEnvelope
from paxos.proof.sim.checkers import Checker, Leaders
from paxos.proof.sim.claims import Verdicts
from paxos.proof.sim.cluster import Stage
from paxos.proof.sim.log import commands
from paxos.proof.sim.log._seal_checker import SealChecker
from paxos.proof.sim.log._session_checker import SessionChecker
from paxos.proof.sim.log._shop_checker import ShopChecker
from paxos.proof.sim.log.change_checker import ChangeChecker
from paxos.proof.sim.log.cluster import LogCluster
from paxos.proof.sim.log.node_checker import NodeChecker
from paxos.proof.sim.log.nodes import Refusal, service_of, session_limits, store_of
from paxos.proof.sim.log.read_checker import ReadChecker
from paxos.proof.sim.log.state_checker import ReplicaComparer, StateChecker
from paxos.proof.sim.process import Work
from paxos.proof.sim.simulated_disk import SimulatedDisk
from paxos.service import Save
from paxos.state_machine._calls.sessions import (
    ActivateVersion,
    ClientRequest,
    ModeRequest,
    Origin,
    Outcome,
    RecordPart,
    SessionID,
    Verdict,
    decode_request,
)
from paxos.store import LogStore, open_log_store
from paxos.store._disk_tasks import (
    CloseStore,
    DiskTask,
    FinishSnapshot,
    InstallFetched,
    OpenFetched,
)
from paxos.store._snapshot_info import SnapshotInfo
from paxos.timing import MAX_LAG

WITNESSED = {
    "agreement": "one-value-a-slot",
    "promises-allow-it": "one-value-an-id",
    "promise-kept": "promises-are-kept",
    "promise-tells-all": "promises-are-kept",
    "learns-what-is-chosen": "chosen-is-chosen",
    "chosen-below-is-chosen": "chosen-is-chosen",
}
"""Maps the invariant IDs that `Witness` reports to the simulator's IDs, where they differ."""

TESTED_BY = {
    "agreement": "one-value-a-slot",
    "promises-allow-it": "one-value-an-id",
    "durable-first": "durable-first",
    "page-split": "promises-are-kept",
    "changed": "within-the-window",
    "taught": "chosen-is-chosen",
    "validity": "in-order",
}
"""Maps each coverage condition of `Witness` to the invariant that it exercises."""


class LogChecker(Checker):
    """The checker for one run of a log."""

    def __init__(self, stage: Stage, leaders: Leaders, verdicts: Verdicts) -> None:
        super().__init__(stage, leaders, verdicts)
        self._cluster = cast("LogCluster", stage.nodes.cluster)
        self.witness = Witness(self._cluster.initial, self._cluster.window, self._report_violation)
        if self._cluster.full_size:
            # A real server's limits allow large values, so a persist may take longer.
            leaders.bulk_time = MAX_LAG * self._cluster.timing.window
        self.ledger = Ledger(verdicts)
        self._reads = ReadChecker(stage, self.witness, self._cluster.terms, verdicts)
        self._nodes = NodeChecker(self.witness, verdicts)
        has_records = self._cluster.release is not None
        self.observers = [
            self,
            self.ledger,
            self._reads,
            self._nodes,
            ShopChecker(stage, verdicts) if has_records else StateChecker(stage, verdicts),
            ChangeChecker(self.witness, self._cluster, verdicts),
        ]
        if self._cluster.deep_checks and not has_records:
            self.observers.append(SessionChecker(session_limits(self._cluster), verdicts))
            self.observers.append(ReplicaComparer(stage, verdicts))
        if has_records:
            self.observers.append(SealChecker(stage, self.witness, verdicts))
        if self._cluster.origins:
            self.observers.append(OriginChecker(stage, verdicts))
        self.waiting: dict[trace.Question[calls.LogCall], tuple[float, int, int]] = {}
        """The calls awaiting a reply. Each has its arrival time, `Ledger.applied_below` at that
        time, and the node's count of read rounds, which a read under a lease does not increase.
        """

        self.accepted_stale: set[str] = set()
        """The nodes with a stale data directory whose messages a member has accepted."""

        self._stale: set[Identity] = set()
        """The nodes that restarted from a stale data directory."""

        self._was_damaged = False
        """Whether any disk was corrupted or replaced with a stale copy."""

        self._from_stale: dict[int, AnyEnvelope] = {}
        """The undelivered messages of the nodes in `_stale`, by `id()`."""

        self._saved_below = defaultdict[str, int](int)
        """The highest `chosen_below` that each node has ever had on disk."""

        self._handed_to: set[str] = set()
        """The nodes that were asked to take over leadership."""

    def _report_violation(self, rule: str, sentence: str) -> None:
        self._verdicts.report(WITNESSED.get(rule, rule), sentence)

    def on_copy_refused(self, refused: commands.CopyRefused) -> None:
        self._verdicts.reach("older-is-refused")
        if not self._was_damaged:
            sentence = f"{refused.node_id} rejects the data directory of {refused.other} as stale"
            self._verdicts.report("intact-is-accepted", sentence)

    @property
    def reached(self) -> frozenset[str]:
        return super().reached | {
            TESTED_BY[name] for name in TESTED_BY.keys() & self.witness.reached
        }

    def check(self, node_id: str) -> None:
        process = self._stage.servers[node_id].process
        if process is not None and not process.is_closed:
            node = process.machine.node
            self._nodes.check(node_id, process)
            if self._cluster.deep_checks:
                self._nodes.check_install(node.log)
                self._nodes.check_removal(node.log)
            self._reads.check_leases(node)
            if node.heartbeats.leads:
                beats = node.heartbeats
                self._leaders.check(node_id, beats.quorums, node.deadline, beats.timeout)

    def _record_leader_timeout(self, node_id: str) -> None:
        """Record a leader's timeout, which a message may shorten before the next `check`."""
        process = self._stage.servers[node_id].process
        if process is None:
            return
        beats = process.machine.node.heartbeats
        if beats.leads:
            self._leaders.record_timeout(node_id, beats.ballot, beats.timeout)

    def lost(self, found: Any, acknowledged: Any, cut_off: Sequence[Work]) -> Iterator[str]:
        saves = [work for work in cut_off if isinstance(work, Save | FinishSnapshot | CloseStore)]
        allowed: list[Any] = [acknowledged, *(work.state for work in saves)]
        if (found.ballot, found.promised) not in [(one.ballot, one.promised) for one in allowed]:
            yield f"{acknowledged.ballot}, {acknowledged.promised}, and finds {found}"
        for slot, vote in enumerate(acknowledged.votes, acknowledged.first):
            kept = found.vote(slot) in [state.vote(slot) for state in allowed] or slot < found.first
            if vote is not NOTHING_ACCEPTED and not kept:
                yield f"the vote for {vote} in slot {slot}, and finds {found.vote(slot)}"

    # Messages and events.

    def on_left(self, left: trace.Left) -> None:
        """Check a sent message. If its sender is stale, wait until the message is delivered."""
        envelope = left.envelope
        sender = envelope.sender
        message = envelope.message
        disk = cast("LogState[bytes]", left.disk)
        node_id = sender.node_id
        self._saved_below[node_id] = max(disk.chosen_below, self._saved_below[node_id])
        sentence = too_early(node_id, message, disk)
        if sentence is not None:
            self._verdicts.report("durable-first", sentence)
        if isinstance(message, HeartbeatAnswer):
            self._leaders.check_disk(node_id, f"{node_id} answers a heartbeat")
        if isinstance(message, Refusal) and message.kind is not RefusalKind.STALE_DIRECTORY:
            return  # a stale node may refuse a connection, as long as it does not accuse the peer
        if sender in self._stale:
            self._from_stale[id(envelope)] = envelope
        else:
            self.witness.check_message(sender, message)

    def on_arrived(self, arrived: trace.Arrived) -> None:
        envelope = arrived.envelope
        sender = arrived.envelope.sender
        recipient = envelope.recipient
        self._record_leader_timeout(recipient)
        if self._from_stale.pop(id(envelope), None) is not None:
            members = [member.node_id for member in self.witness.configurations.members]
            is_stale = self._stage.servers[recipient].identity in self._stale
            if recipient in members and recipient != sender.node_id and not is_stale:
                self.accepted_stale.add(sender.node_id)
                self.witness.check_message(sender, envelope.message)
        if isinstance(envelope.message, TakeOver):
            self._handed_to.add(recipient)

    def on_told(self, told: trace.Told) -> None:
        node_id = told.node_id
        match cast("LogEvent[bytes]", told.event):
            case EntryChosen(slot, proposal):
                self.witness.check_chosen(node_id, slot, proposal)
            case LeadershipAcquired() if node_id in self._handed_to:
                self._handed_to.discard(node_id)
                self._verdicts.reach("handed-over")
            case Removed():
                self._removed(node_id)
            case Stopped(error) if not isinstance(error, StorageError):
                self._verdicts.report("no-surprise", f"{node_id} stops: {error}")
            case _:
                pass

    def _removed(self, node_id: str) -> None:
        """Check that a configuration without this node exists, and no longer needs the node."""
        self._verdicts.reach("removed-is-free")
        for start, configuration in self.witness.configurations.steps:
            quorums = configuration.quorums
            saved = [name for name, below in self._saved_below.items() if below >= start]
            if not quorums.is_member(node_id) and quorums.blocks_phase1(saved):
                return
        sentence = f"{node_id} says that it is free, and the present members may still need it"
        self._verdicts.report("removed-is-free", sentence)

    # Disks.

    def on_job_ended(self, ended: trace.JobEnded) -> None:
        task = ended.done.job
        failed = ended.done.error is not None
        if isinstance(task, FinishSnapshot) and not failed:
            self._check_snapshot(ended.node_id, task.info)
        elif isinstance(task, InstallFetched) and not failed:
            self._verdicts.reach("installed")
            if self._cluster.deep_checks and not self._was_damaged:
                self._check_installed(ended.node_id)

    def on_applied(self, applied: commands.Applied) -> None:
        """Check that a replica stays unchanged while a fetched snapshot is about to replace it."""
        server = self._stage.servers[applied.node_id]
        process = server.process
        if not self._cluster.deep_checks or process is None or not server.is_performing:
            return
        jobs = [*process.works, *(done.job for done in process.unreported)]
        if any(isinstance(job, OpenFetched | Restore | InstallFetched) for job in jobs):
            sentence = f"{applied.node_id} applies slot {applied.slot} while it installs a snapshot"
            self._verdicts.report("installed", sentence)

    def _check_installed(self, node_id: str) -> None:
        """Check a store that has installed a snapshot, and what a restart would find."""
        server = self._stage.servers[node_id]
        self._nodes.check_stored(node_id, server.acknowledged)
        with open_log_store(data_dir_of(node_id), disk=SimulatedDisk(server.disk.state)) as copy:
            self._nodes.check_stored(node_id, copy.state)
            self._check_entries(node_id, copy)

    def _check_snapshot(self, node_id: str, snapshot: SnapshotInfo) -> None:
        """Check a snapshot when it is taken, because few are ever installed."""
        below = snapshot.chosen_below
        self.ledger.whole_state(node_id, below, snapshot.digest)
        for slot in range(below, below + self._cluster.window):
            true_quorums = self.witness.configurations.at(slot).quorums
            if snapshot.configurations.at(slot).quorums != true_quorums:
                sentence = f"a snapshot of {node_id} has the wrong members for slot {slot}"
                self._verdicts.report("same-state", sentence)
                return

    def on_crashed(self, crashed: trace.Crashed | trace.Ended) -> None:
        node_id = crashed.node_id
        if any(isinstance(work, DiskTask) for work in self._stage.servers[node_id].cut_off):
            self._verdicts.reach("crash-in-a-chore")
        self.waiting = {call: at for call, at in self.waiting.items() if call.node_id != node_id}

    def on_damaged(self, damaged: trace.Damaged) -> None:
        identity = self._stage.servers[damaged.node_id].identity
        self._was_damaged |= damaged.how != "wipe"  # a new disk has a new incarnation
        if damaged.how == "older copy":
            self._stale.add(identity)
        elif damaged.how == "own folder":
            self._stale.discard(identity)

    def on_restarted(self, restarted: trace.Restarted) -> None:
        """Check that every entry the store reports as chosen really is chosen."""
        store = store_of(self._stage.servers[restarted.node_id]).archive.store
        if self._cluster.lineages and not self._was_damaged:
            self._verdicts.reach("intact-is-accepted")
        if store.first_kept > 0:
            self._verdicts.reach("acknowledged-stays")
        self._check_entries(restarted.node_id, store)

    def _check_entries(self, node_id: str, store: LogStore) -> None:
        for slot in range(store.first_kept, store.chosen_below):
            (proposal,) = store.entries(slot, 1, at_most=1)
            self.witness.check_chosen(node_id, slot, proposal)

    # Clients.

    def on_heard(self, heard: trace.Heard[calls.LogCall]) -> None:
        question = heard.question
        if isinstance(question.call, calls.Submit):
            self.ledger.asked[question.call.request] += 1
        service = service_of(self._stage.servers[question.node_id])
        rounds = 0 if service is None else service.node.reads.last_round
        self.waiting[question] = self._stage.now, self.ledger.applied_below, rounds

    def on_replied(self, replied: trace.Replied[calls.LogCall, calls.LogReply]) -> None:
        """Check a node's reply to a client call.

        `report` records a violation of an invariant, and `reach` that the run has exercised it.
        """
        question = replied.question
        reply = replied.reply
        node_id = question.node_id
        if question not in self.waiting:
            self._verdicts.report("calls-are-answered", f"{node_id} answers again: {reply}")
            return
        _, applied_below_at_call, rounds_at_call = self.waiting.pop(question)
        match question.call, reply:
            case calls.Submit(_, data), calls.NotLeader() | calls.Overloaded() | calls.Declined():
                self.ledger.refused(data)
            case calls.Ask(stale=False), calls.Answered(_, outcome):
                if self._cluster.release is None:  # otherwise, `ShopChecker` checks the result
                    # A query's `sequence` says how many slots its answer reflects.
                    self.ledger.read(node_id, outcome.sequence, applied_below_at_call)
                service = service_of(self._stage.servers[node_id])
                if service is None or not service.leads:
                    self._verdicts.reach("reads-are-fresh")  # answered by a node that does not lead
                elif self._cluster.lease and service.node.reads.last_round == rounds_at_call:
                    self._verdicts.reach("leases-hold")  # answered without a new read round
            case _, calls.Unclear():
                self._verdicts.reach("calls-are-answered")
            case _:
                pass


class OriginChecker:
    """Checks that all nodes learn the same cluster ID, before they apply any command."""

    def __init__(self, stage: Stage, verdicts: Verdicts) -> None:
        self._stage = stage
        self._verdicts = verdicts
        self._origin: Origin | None = None

    def on_state_changed(self, changed: commands.Applied | commands.TookOn) -> None:
        replica = store_of(self._stage.servers[changed.node_id]).replica
        if replica.is_blank:
            return
        self._origin = self._origin or replica.origin
        if replica.origin is None:
            sentence = f"{changed.node_id} has applied commands, but has no cluster ID"
            self._verdicts.report("one-cluster-id", sentence)
        elif replica.origin != self._origin:
            sentence = f"{changed.node_id} has {replica.origin}, and another node {self._origin}"
            self._verdicts.report("one-cluster-id", sentence)
        elif isinstance(changed, commands.TookOn):
            self._verdicts.reach("one-cluster-id")


class Ledger:
    """Tracks the commands that were submitted, chosen and applied, and checks reads."""

    def __init__(self, verdicts: Verdicts) -> None:
        self.applied_below = 0
        """Some node has applied all slots below this one."""

        self._verdicts = verdicts
        self.asked: Counter[bytes] = Counter()
        """How often each command was submitted to a node."""

        # How often each command was refused by a node, and how often it was chosen in a slot.
        self._refused: Counter[bytes] = Counter()
        self._chosen: Counter[bytes] = Counter()
        self._digests = trace.Values[int, bytes]()
        """The digests of the log, by number of applied slots."""

        self._state_digests = trace.Values[int, bytes]()
        self.positions = trace.Values[tuple[SessionID, int], tuple[int, int]]()
        """The slot and index at which each command of each session was applied."""

        self.executions: Counter[bytes] = Counter()
        """How often each command has run in any session."""

    def refused(self, data: bytes) -> None:
        """Record that a node has definitely rejected a command."""
        self._refused[data] += 1
        self._verdicts.reach("refused-is-refused")
        self._check_count(data)

    def on_applied(self, applied: commands.Applied) -> None:
        """Check a slot that a node has applied."""
        node_id = applied.node_id
        slot = applied.slot
        entry = applied.entry
        if slot != applied.expected:
            sentence = f"{node_id} applies slot {slot}, and {applied.expected} is next"
            self._verdicts.report("in-order", sentence)
            return
        if slot == self.applied_below:  # no node has applied this slot before
            self.applied_below = slot + 1
            if isinstance(entry, Commands):
                self._check_first_application(slot, entry, applied.outcomes)
        # Nodes that have applied the same number of slots must have the same digest.
        first_digest = self._digests.setdefault(slot + 1, applied.digest)
        if first_digest != applied.digest:
            difference = f"with another outcome than the first node that did: {applied.outcomes}"
            sentence = f"{node_id} has applied slot {slot}, {entry}, {difference}"
            self._verdicts.report("same-state", sentence)

    def on_restored(self, on: commands.TookOn) -> None:
        """Check the state that a node has restored from a snapshot."""
        if self._digests.get(on.applied_below, on.digest) != on.digest:
            sentence = f"{on.node_id} takes on another state at slot {on.applied_below}"
            self._verdicts.report("same-state", sentence)

    def whole_state(self, node_id: str, applied_below: int, digest: bytes) -> None:
        """Check the digest of a node's whole state at this slot."""
        known = self._state_digests.setdefault(applied_below, digest)
        if known is not digest:
            self._verdicts.reach("same-state")
        if known != digest:
            state = f"the state of {node_id} below slot {applied_below}"
            self._verdicts.report("same-state", f"{state} is not that of another node")

    def read(self, node_id: str, slot: int, needed: int) -> None:
        """Check that a read which reflects all slots below `slot` is not stale.

        `needed` is the value that `applied_below` had when the read was requested.
        """
        if slot < needed:
            before = f"all below {needed} was applied somewhere when it was asked"
            sentence = f"{node_id} answers a read from slot {slot}, and {before}"
            self._verdicts.report("reads-are-fresh", sentence)

    def _check_first_application(
        self, slot: int, entry: Commands[bytes], outcomes: list[Outcome]
    ) -> None:
        """Check, when the first node applies a slot, that no command takes effect too often."""
        for data in entry.commands:
            if self.asked[data] or not _is_from_leader(data):
                self._chosen[data] += 1
                self._check_count(data)
        # Each request of a session may be applied in only one slot.
        for index, outcome in enumerate(outcomes):
            if outcome.repeated:  # a retry that its session recognized, and did not apply again
                self._verdicts.reach("exactly-once")
            elif outcome.verdict is Verdict.ANSWERED and outcome.session is not None:
                self._count_execution(entry.commands[index])
                request = outcome.session, outcome.sequence
                first_slot, _ = self.positions.setdefault(request, (slot, index))
                if first_slot != slot:
                    subject = f"request {outcome.sequence} of session {outcome.session}"
                    sentence = f"{subject} is applied in slot {first_slot} and in slot {slot}"
                    self._verdicts.report("exactly-once", sentence)

    def _count_execution(self, data: bytes) -> None:
        request = decode_request(data)
        if isinstance(request, ClientRequest):
            self.executions[request.command] += 1

    def _check_count(self, data: bytes) -> None:
        """Check that a command is chosen no more often than it was submitted and not rejected."""
        asked = self.asked[data]
        refused = self._refused[data]
        chosen = self._chosen[data]
        if chosen <= asked - refused:
            return
        sentence = f"{data!r} was asked for {asked} times, and is chosen {chosen} times"
        if refused:
            sentence += f", and was refused {refused} times"
        self._verdicts.report("refused-is-refused" if refused else "exactly-once", sentence)


def _is_from_leader(data: bytes) -> bool:
    """Whether a leader proposes such a request on its own, such as the time or a record."""
    request = decode_request(data)
    if isinstance(request, ClientRequest) and request.command.startswith(MARK):
        names = Objects.record_time.encoded_name, Objects.record_clocks.encoded_name
        return request.command[2:].startswith(names)
    return isinstance(request, ActivateVersion | ModeRequest | RecordPart)

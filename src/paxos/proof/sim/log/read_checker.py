"""Checks that every linearizable read was justified, and not merely that it happened to be fresh.

A stale result needs a bug, a second leader and a write, all at the right moment. Missing evidence
needs only the bug. So this checker collects the evidence from the messages on the network: the
promises, confirmations and read leases that `paxos.log.reads` requires.

A poll for changes or for ready queues needs none, but only for as long as its node leads.
"""

import math
from collections import defaultdict
from typing import NamedTuple, cast

from msgspec import msgpack
from msgspec.structs import replace

from paxos._wire import rpc as calls
from paxos.heartbeat import NOBODY
from paxos.log.entries import Change, Configurations
from paxos.log.events import Read, ReadReady
from paxos.log.log_node import LogNode
from paxos.log.messages import (
    EVERY_LATER_SLOT,
    AcceptIn,
    Confirmed,
    LogMessage,
    PrepareFrom,
    PromiseFrom,
    TakeOver,
)
from paxos.log.reads import Lease, Reader, ReadLeases
from paxos.messages import Envelope, LeadershipLost, ProposalID
from paxos.objects._machine.machine import Objects
from paxos.objects._node.combined import MARK
from paxos.proof.scenario import trace
from paxos.proof.scenario.log_checker import Witness
from paxos.proof.sim.claims import Verdicts
from paxos.proof.sim.cluster import Stage
from paxos.proof.sim.log.nodes import service_of, store_of
from paxos.proof.sim.log.watched_machine import ReadBegan, ReadConfirmed
from paxos.quorum import Quorums

INSTANT = 1e-6
"""The resolution of simulated time, in seconds."""

HINTS = (Objects.news.name, Objects.ready_queues.name)
"""The queries whose short polls a leader may start without a read."""


class _Start(NamedTuple):
    """What was true when a read began, whether or not any node knew it."""

    effect: int
    chosen_below: int
    configurations: Configurations
    queries: tuple[trace.Question[calls.LogCall], ...]
    """The queries that had reached the reader. This read cannot serve any later query."""


class _Confirmation(NamedTuple):
    """A `Confirmed` message. Keeping its envelope keeps its `id()` unique."""

    envelope: trace.AnyEnvelope
    sent_at_effect: int
    lease_ends: float
    """The earliest end of its read lease that the drift bound allows, on the leader's clock."""


class _Evidence:
    """The messages that entitle the leader of one ballot to confirm reads."""

    def __init__(self) -> None:
        self.pages = defaultdict[str, set[tuple[int, int]]](set)
        """The first slot and the end of each page of a promise that has arrived, by member."""

        self.confirmed_at = defaultdict[str, int](int)
        """The effect count at which each member sent the newest confirmation that has arrived."""

        self.lease_ends = defaultdict[str, float](lambda: -math.inf)
        self.proposed_changes: dict[int, Quorums] = {}
        self.is_handed_over = False

    def promised_from(self, slot: int) -> list[str]:
        """Return the members that have reported their votes in this slot and all later ones."""
        return [member for member in self.pages if self._has_reported_from(member, slot)]

    def confirmed_after(self, effect: int) -> list[str]:
        """Return the members that sent a confirmation after this effect."""
        return [member for member, sent_at in self.confirmed_at.items() if sent_at > effect]

    def _has_reported_from(self, member: str, slot: int) -> bool:
        covered_below = slot
        for start, end in sorted(self.pages[member]):
            if start <= covered_below:
                covered_below = max(end, covered_below)
        return covered_below == EVERY_LATER_SLOT


class ReadChecker:
    """Checks each read when its leader confirms it, and each query when it is answered."""

    def __init__(
        self, stage: Stage, witness: Witness, lease: Lease | None, verdicts: Verdicts
    ) -> None:
        self._stage = stage
        self._witness = witness
        self._lease = lease
        self._verdicts = verdicts
        self._starts = trace.Values[Reader, _Start]()
        self._evidence = defaultdict[ProposalID, _Evidence](_Evidence)
        self._confirmations = trace.Values[int, _Confirmation]()
        self._checked_leases = trace.Values[str, ReadLeases]()
        self._granted_until: dict[str, tuple[str, float]] = {}
        """The holder of each node's newest read lease, and its end on that node's clock."""

        self._read_points: dict[trace.Question[calls.LogCall], float] = {}
        """The lowest slot confirmed for each unanswered query, or infinity."""

        self._excused = set[trace.Question[calls.LogCall]]()
        """The unanswered polls of `HINTS` whose node has led ever since they arrived."""

    # Evidence.

    def on_left(self, left: trace.Left) -> None:
        message = cast("LogMessage[bytes]", left.envelope.message)
        if isinstance(message, Confirmed):
            self._record_confirmation(left.envelope, message)
        elif isinstance(message, TakeOver):
            self._evidence[message.id].is_handed_over = True
        elif isinstance(message, AcceptIn) and isinstance(message.proposal.value, Change):
            quorums = message.proposal.value.configuration.quorums
            self._evidence[message.proposal.id].proposed_changes[message.slot] = quorums

    def _record_confirmation(self, envelope: trace.AnyEnvelope, message: Confirmed) -> None:
        servers = self._stage.servers
        member = envelope.sender.node_id
        leader = envelope.recipient
        lease_ends = -math.inf
        if self._lease is not None and message.lease:
            self._granted_until[member] = leader, servers[member].now() + message.lease
            drift = self._lease.drift
            lease_ends = servers[leader].now() + message.lease * (1 - drift) / (1 + drift)
        self._confirmations[id(envelope)] = _Confirmation(envelope, self._stage.effects, lease_ends)

    def on_arrived(self, arrived: trace.Arrived) -> None:
        member = arrived.envelope.sender.node_id
        message = cast("LogMessage[bytes]", arrived.envelope.message)
        if isinstance(message, Confirmed):
            evidence = self._evidence[message.id]
            _, sent_at, lease_ends = self._confirmations[id(arrived.envelope)]
            evidence.confirmed_at[member] = max(sent_at, evidence.confirmed_at[member])
            evidence.lease_ends[member] = max(lease_ends, evidence.lease_ends[member])
        elif isinstance(message, PromiseFrom):
            self._evidence[message.id].pages[member].add((message.slot, message.end))

    # Reads.

    def on_read_began(self, began: ReadBegan) -> None:
        if began.reader in self._starts:
            sentence = f"{began.reader.node_id} reuses a read number, so an old reply could match"
            self._verdicts.report("reads-are-fresh", sentence)
        witness = self._witness
        queries = tuple(
            query for query in self._read_points if query.node_id == began.reader.node_id
        )
        self._starts[began.reader] = _Start(
            self._stage.effects, witness.chosen_below, witness.configurations, queries
        )

    def on_read_confirmed(self, read: ReadConfirmed) -> None:
        start = self._starts[read.reader]
        flaw = self._flaw(read, start)
        if flaw is not None:
            action = f"{read.leader.node_id} confirms a read of the slots below {read.slot}"
            self._verdicts.report("reads-are-fresh", f"{action}, but {flaw}")
        for query in start.queries:
            if query in self._read_points:
                self._read_points[query] = min(read.slot, self._read_points[query])

    def _flaw(self, read: ReadConfirmed, start: _Start) -> str | None:
        """Return why this read could be stale, or None."""
        if read.slot < start.chosen_below:
            return f"slot {start.chosen_below - 1} was chosen before the read began"
        leader = read.leader
        evidence = self._evidence[leader.ballot]
        promisers = evidence.promised_from(leader.chosen_below)
        confirmers = evidence.confirmed_after(start.effect)
        for quorums in self._rival_quorums(read, start):
            members = ", ".join(quorums.members)
            if not quorums.has_phase1(promisers):
                return f"no quorum of {members} has reported all its votes"
            is_confirmed = quorums.has_phase2([leader.node_id, *confirmers])
            if not (is_confirmed or self._holds_lease(leader.ballot, quorums)):
                return f"no quorum of {members} has confirmed {leader.ballot} since it began"
        return None

    def _rival_quorums(self, read: ReadConfirmed, start: _Start) -> list[Quorums]:
        """Return the current and pending quorums, any of which could elect another leader."""
        first_open = read.leader.chosen_below
        newest_start, _ = start.configurations.steps[-1]
        steps = self._witness.configurations.from_slot(first_open).steps
        chosen = [configuration.quorums for slot, configuration in steps if slot <= newest_start]
        changes = self._evidence[read.leader.ballot].proposed_changes
        not_in_effect = range(first_open - read.leader.slots.limits.window + 1, read.slot)
        proposed = [quorums for slot, quorums in changes.items() if slot in not_in_effect]
        return chosen + proposed

    # Read leases.

    def _holds_lease(self, ballot: ProposalID, quorums: Quorums) -> bool:
        evidence = self._evidence[ballot]
        if self._lease is None or evidence.is_handed_over:
            return False
        # Every query had arrived by then, so the time since is no different from a process pause.
        now = self._stage.servers[ballot.node_id].last_input_at
        grantors = [member for member, end in evidence.lease_ends.items() if now <= end]
        return quorums.blocks_phase1([ballot.node_id, *grantors])

    def check_leases(self, node: LogNode[bytes]) -> None:
        """Check the read leases that a node has granted or holds, if they have changed.

        Requests rarely arrive just as a read lease ends. Steps have no side effects, so the checker
        delivers them itself and discards the result.
        """
        if self._lease is None or self._checked_leases.get(node.node_id) is node.leases:
            return
        self._checked_leases[node.node_id] = node.leases
        if node.node_id in self._granted_until:
            self._check_grantor(node)
        if node.heartbeats.leads:
            self._check_holder(node)

    def _check_holder(self, node: LogNode[bytes]) -> None:
        """Check that a leader would ask the others again once its last lease has ended."""
        quorums = node.log.quorums
        if quorums.blocks_phase1([node.node_id]):
            return  # no rival can lead without this node
        evidence = self._evidence[node.log.ballot]
        ends = [self._stage.servers[node.node_id].now()]
        if not evidence.is_handed_over:
            ends += evidence.lease_ends.values()
        step = node.step(Read(0), max(ends) + INSTANT)
        if any(isinstance(event, ReadReady) for event in step.events):
            sentence = f"{node.node_id} would confirm a read on its own after its read lease ends"
            self._verdicts.report("reads-are-fresh", sentence)

    def _check_grantor(self, node: LogNode[bytes]) -> None:
        """Check that a node would refuse the holder's rivals, even if it no longer followed it."""
        holder, until = self._granted_until[node.node_id]
        servers = self._stage.servers
        now = servers[node.node_id].now()
        rivals = [voter for voter in node.log.voters if voter != holder and voter in servers]
        if now >= until or not rivals:
            return
        ballot = ProposalID(node.log.promised.number + 1, rivals[0])
        prepare: LogMessage[bytes] = PrepareFrom(ballot, node.log.chosen_below)
        envelope = Envelope(servers[rivals[0]].identity, node.node_id, prepare)
        leaderless = replace(node, heartbeats=replace(node.heartbeats, followed=NOBODY))
        step = leaderless.step(envelope, until - INSTANT)
        if step.node.log.promised == ballot:
            sentence = f"{node.node_id} would promise {ballot} while {holder} holds its read lease"
            self._verdicts.report("reads-are-fresh", sentence)

    # Queries.

    def on_heard(self, heard: trace.Heard[calls.LogCall]) -> None:
        call = heard.question.call
        if isinstance(call, calls.Poll) or (isinstance(call, calls.Ask) and not call.stale):
            self._read_points[heard.question] = math.inf
        if _is_hint(call) and self._has_quorum(heard.question.node_id):
            self._excused.add(heard.question)

    def _has_quorum(self, node_id: str) -> bool:
        """Whether a node leads, and a quorum has followed it within one election timeout."""
        server = self._stage.servers[node_id]
        service = service_of(server)
        if service is None or not service.leads:
            return False
        return server.now() < service.node.heartbeats.waits_until

    def on_told(self, told: trace.Told) -> None:
        if isinstance(told.event, LeadershipLost):  # the replies of this step have left
            self._excused = {poll for poll in self._excused if poll.node_id != told.node_id}

    def on_replied(self, replied: trace.Replied[calls.LogCall, calls.LogReply]) -> None:
        read_point = self._read_points.pop(replied.question, None)
        is_excused = replied.question in self._excused
        self._excused.discard(replied.question)
        reply = replied.reply
        if read_point is None or not isinstance(reply, (calls.Answered, calls.Unchanged)):
            return
        server = self._stage.servers[replied.question.node_id]
        has_slot = isinstance(replied.question.call, calls.Ask) and not store_of(server).release
        if isinstance(reply, calls.Answered) and has_slot:
            applied_below = reply.outcome.sequence  # see `WatchedReplica.query`
        else:
            # The reply of a long poll or a job does not name its slots, so take the upper bound.
            applied_below = store_of(server).replica.applied_below
        if applied_below < read_point and not is_excused:
            action = f"{replied.question.node_id} answers a query from slot {applied_below}"
            sentence = f"{action}, but no leader has confirmed that slot since the query arrived"
            self._verdicts.report("reads-are-fresh", sentence)


def _is_hint(call: calls.LogCall) -> bool:
    if not isinstance(call, calls.Poll) or call.timeout or not call.known:
        return False
    return call.query.startswith(MARK) and msgpack.decode(call.query[1:])[0] in HINTS

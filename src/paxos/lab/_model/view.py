"""Immutable views of a node's state, as the page shows it."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, NamedTuple

from paxos.heartbeat import HeartbeatNode
from paxos.lab._text.log_words import say_entry, unpadded
from paxos.messages import (
    NO_PROPOSAL,
    NO_VALUE,
    NOTHING_ACCEPTED,
    NOTHING_CHOSEN,
    Proposal,
    ProposalID,
)
from paxos.node import DurableState, Phase, Proposer
from paxos.proof.rules.breakage import AnyNode
from paxos.proof.scenario.cluster import FIRST_INCARNATION
from paxos.proof.sim.log.nodes import service_of, store_of
from paxos.proof.sim.server import Server


class View(NamedTuple):
    """A node's state after one step. While it is down, the promise and vote come from its disk."""

    disk: DurableState[str]
    is_first_disk: bool
    """Whether it still has its original disk. Votes from a replacement disk do not count."""

    promised: ProposalID
    vote: Proposal[str] | None
    is_up: bool = False
    is_saving: bool = False
    knows: Proposal[str] | None = None
    wants: str | None = None
    """The value that it was asked to propose."""

    ballot: ProposalID = NO_PROPOSAL
    phase: Phase = Phase.IDLE
    proposes: Proposal[str] | None = None
    """Its proposal in this ballot, which may be another node's value."""

    supporters: tuple[str, ...] = ()
    """The nodes whose promises (phase 1) or votes (phase 2) it has received."""

    has_stopped: bool = False
    """Whether it has halted because of an error."""

    is_refused: bool = False
    """Whether this ballot has received a Nack."""


def view_of(server: Server) -> View:
    """Return the view of a single-decision node."""
    disk, is_first = server.acknowledged, server.identity.incarnation == FIRST_INCARNATION
    if server.process is None:
        has_stopped = server.why_down.startswith("it has stopped")
        vote = _if_any(disk.accepted)
        return View(disk, is_first, disk.promised, vote, has_stopped=has_stopped)
    outer: AnyNode = server.process.machine.node
    node = outer.node if isinstance(outer, HeartbeatNode) else outer
    proposer, learner = node.proposer, node.learner
    voters = tuple(voter for voter, vote in learner.votes if vote.id == proposer.ballot)
    return View(
        disk,
        is_first,
        node.promised,
        _if_any(node.acceptor.accepted),
        is_up=True,
        is_saving=server.is_saving,
        knows=_if_any(learner.chosen),
        wants=None if proposer.value is NO_VALUE else proposer.value,
        ballot=proposer.ballot,
        phase=proposer.phase,
        proposes=None if proposer.proposal is NO_VALUE else proposer.proposal,
        supporters=_with_own(node.node_id, disk, proposer, voters),
        is_refused=bool(proposer.refused_by),
    )


def _with_own(
    node_id: str, disk: DurableState[str], proposer: Proposer[str], voters: tuple[str, ...]
) -> tuple[str, ...]:
    """Return a ballot's supporters. The proposer counts once its own reply is on disk."""
    is_asking = proposer.phase is Phase.PREPARING
    heard = proposer.promised_by if is_asking else voters
    has_voted = disk.accepted is not NOTHING_ACCEPTED and disk.accepted.id == proposer.ballot
    has_promised = disk.promised == proposer.ballot and not has_voted
    is_own = has_promised if is_asking else has_voted
    return (*heard, node_id) if is_own and node_id not in heard else heard


def _if_any(proposal: Any) -> Proposal[str] | None:
    return None if proposal is NOTHING_ACCEPTED or proposal is NOTHING_CHOSEN else proposal


class SlotView(NamedTuple):
    """A slot as one node sees it: what it has voted for there, or knows to be chosen."""

    slot: int
    value: str
    id: ProposalID
    is_known: bool


class LogView(NamedTuple):
    """A log node's state after one step. While it is down, the state comes from its disk."""

    promised: ProposalID
    cells: tuple[SlotView, ...]
    """The slots that it still stores."""

    below: int
    """It has learned all slots below this one."""

    is_up: bool = False
    is_saving: bool = False
    leads: bool = False
    ballot: ProposalID = NO_PROPOSAL
    holds: str = ""
    """Its state machine's data, as text."""

    snapshot_below: int = 0
    """Its newest snapshot covers the slots below this one."""

    @property
    def knows(self) -> bool:
        """Whether it has learned anything."""
        return self.below > 0


def view_of_log_node(server: Server) -> LogView:
    """Return the view of a log node."""
    disk = server.acknowledged
    service = service_of(server)
    if service is None:
        votes = enumerate(disk.votes, disk.first)
        return LogView(disk.promised, _cells(votes, disk.chosen_below), disk.chosen_below)
    log = service.node.log
    known = [
        node.acceptor.accepted if node.learner.chosen is NOTHING_CHOSEN else node.learner.chosen
        for node in log.slots.nodes
    ]
    values = sorted(service.replica.machine.values.items())
    return LogView(
        log.promised,
        _cells(enumerate(known, log.slots.first), log.chosen_below),
        log.chosen_below,
        is_up=True,
        is_saving=server.is_saving,
        leads=service.node.heartbeats.leads,
        ballot=log.ballot,
        holds=", ".join(f"{key} = {unpadded(str(value))}" for key, value in values),
        snapshot_below=snapshot.chosen_below
        if (snapshot := store_of(server).archive.store.snapshot)
        else 0,
    )


def _cells(proposals: Iterable[tuple[int, Any]], below: int) -> tuple[SlotView, ...]:
    return tuple(
        SlotView(slot, say_entry(proposal.value), proposal.id, slot < below)
        for slot, proposal in proposals
        if proposal is not NOTHING_ACCEPTED
    )

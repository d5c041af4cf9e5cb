"""Compares the explorer with Lamport's published specification of Paxos.

The specification is *Paxos* in TLA+ (Leslie Lamport, published with the TLA+ examples). For each
acceptor, its state holds the highest ballot promised and the ballot and value of the last vote. It
also holds the set of all messages sent: 1a, 1b, 2a and 2b. We explore a cluster with separate roles
and project each state onto the specification. The number of projected states must equal TLC's
count.

As in the specification, each ballot has one proposer. A promise counts as sent when its persist
completes. Nacks, decisions and recipients are not in the specification, so the projection leaves
them out.
"""

from dataclasses import replace
from itertools import product
from typing import TypeAlias

from paxos.immutable import Immutable
from paxos.messages import (
    NOTHING_ACCEPTED,
    Accept,
    Accepted,
    Envelope,
    Message,
    NothingAccepted,
    Prepare,
    Promise,
    Proposal,
    ProposalID,
)
from paxos.proof.scenario.cluster import ClusterModel
from paxos.proof.verify.decision_model import Bounds, DecisionModel
from paxos.proof.verify.explore import Result, SearchPlan, explore
from paxos.proof.verify.memory import Computed
from paxos.proof.verify.model import Down, Local
from paxos.proof.verify.search import Search, Watch
from paxos.proof.verify.table import Table
from paxos.proof.verify.verdicts import Violation

NO_BALLOT = -1
"""The ballot number that means "none" in the specification, which counts ballots from 0."""

EXACT_COUNT = "exact-count"
TLC_COUNTS = {(2, 1, 2): 81, (2, 2, 2): 145, (3, 1, 2): 1_681, (3, 2, 2): 3_921}
"""TLC's state counts for the specification, by number of acceptors, values and ballots."""

SpecMessage: TypeAlias = tuple[str | int, ...]
SpecState: TypeAlias = tuple[tuple[tuple[int, int, str], ...], frozenset[SpecMessage]]
"""A state of the specification: each acceptor's (maxBal, maxVBal, maxVal), and the messages."""

SpecGraph = dict[SpecState, set[SpecState]]


def separate_roles(
    acceptors: int, values: int, ballots: int, *, hints: bool = False, crashes: int = 0
) -> Bounds:
    """Return bounds with acceptors that never propose, and one proposer per ballot."""
    proposers = tuple(f"P{number}" for number in range(1, ballots + 1))
    wanted = tuple(f"v{number}" for number in range(1, values + 1))
    members = tuple(f"A{number}" for number in range(1, acceptors + 1))
    cluster = ClusterModel(members, proposers=proposers)
    proposals = tuple(product(proposers, wanted))
    return Bounds(cluster, proposals, ballots, number=1, crashes=crashes, hints=hints)


class Specification(Immutable):
    """How many states of Lamport's specification an exploration reached."""

    distinct: int
    """The number of distinct states of the specification."""

    depth: int
    """The number of steps to the farthest state. TLC counts states, so it prints one more."""

    states: int
    """The number of explorer states that were projected onto the specification."""

    stopped: str | None

    @property
    def exhausted(self) -> bool:
        """Whether the exploration was complete."""
        return self.stopped is None


def specification(bounds: Bounds, watch: Watch = lambda _: None) -> Specification:
    """Explore the bounds, and count the states of Lamport's specification that are reached.

    No invariant is checked.

    Args:
        bounds: Bounds from `separate_roles`.
        watch: Called periodically with the progress. If it returns a string, the search stops with
            that reason.
    """
    search = Search(Table(DecisionModel(bounds), only=""), watch)
    search.run()
    graph, depth = projected(search)
    return Specification(len(graph), depth, search.progress.states, search.stopped)


def projected(search: Search) -> tuple[SpecGraph, int]:
    """Return the reached states of the specification with their successors, and the depth."""
    table = search.table
    graph = SpecGraph()
    canonical = dict[SpecState, SpecState]()

    def interned(state: int) -> SpecState:
        """Project a state. Equal projections share one object, to save memory."""
        projection = _state(table, state)
        return canonical.setdefault(projection, projection)

    # A dict that computes the projection of an encoded state when it is first looked up.
    projections = Computed[int, SpecState](interned)
    for state in search.seen:
        successors = (projections[successor] for successor, _ in table.successors(state))
        graph.setdefault(projections[state], set()).update(successors)

    # Measure the depth by a breadth-first search.
    frontier = {projections[table.start()]}
    seen = set[SpecState]()
    depth = -1  # the first pass visits only the initial state, which has depth 0
    while frontier:
        seen |= frontier
        reached = set[SpecState]()
        for spec_state in frontier:
            reached.update(graph.get(spec_state, ()))
        frontier = reached - seen
        depth += 1
    return graph, depth


def compare_with_specification(bounds: Bounds, plan: SearchPlan) -> Result:
    """Run `explore`, and compare the number of specification states with TLC's count.

    A different count is reported as a violation even if no invariant breaks, because the nodes then
    do not implement the algorithm that was proved.
    """
    result = explore(bounds, plan)
    found = specification(bounds, plan.watch)
    values = {value for _, value in bounds.proposals}
    right = TLC_COUNTS.get((len(bounds.cluster.members), len(values), bounds.ballots))
    if not (result.exhausted and found.exhausted) or right is None or right == found.distinct:
        return result
    sentence = f"{found.distinct:,} states were reached, but Lamport's specification has {right:,}"
    return replace(result, violation=Violation(EXACT_COUNT, sentence))


def _state(table: Table, state: int) -> SpecState:
    """Project a state of the explorer onto the specification."""
    members = range(len(table.model.bounds.cluster.members))
    acceptors = tuple(_acceptor(table.encoding.local(state, node)) for node in members)
    sent = (spec_message(action.envelope) for action in table.encoding.sent(state))
    return acceptors, frozenset(message for message in sent if message is not None)


def _acceptor(local: Local) -> tuple[int, int, str]:
    durable = local.durable if isinstance(local, Down) else local.disk
    return _ballot(durable.promised), *_vote(durable.accepted)


def _vote(vote: Proposal[str] | NothingAccepted) -> tuple[int, str]:
    return (NO_BALLOT, "") if vote is NOTHING_ACCEPTED else (_ballot(vote.id), vote.value)


def spec_message(envelope: Envelope[Message[str]]) -> SpecMessage | None:
    """Return the specification's counterpart of a message, or None if there is none."""
    sender = envelope.sender.node_id
    match envelope.message:
        case Prepare(id):
            return ("1a", _ballot(id))
        case Promise(id, accepted):
            return ("1b", sender, _ballot(id), *_vote(accepted))
        case Accept(proposal):
            return ("2a", *_vote(proposal))
        case Accepted(proposal):
            return ("2b", sender, *_vote(proposal))
        case _:
            return None


def _ballot(proposal_id: ProposalID) -> int:
    """Return a ballot's number in the specification, which is the index of its proposer."""
    return int(proposal_id.node_id[1:]) - 1 if proposal_id.number else NO_BALLOT

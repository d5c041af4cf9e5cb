"""What the explorer takes together, puts off or leaves out changes nothing that can be found."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, TypeAlias

import pytest

from paxos import Accept, Accepted, Chosen, Prepare
from paxos.errors import MisuseError
from paxos.machine import Step
from paxos.messages import NO_VALUE, NOTHING_ACCEPTED, ValueChosen
from paxos.node import Node
from paxos.proof.rules import mutants
from paxos.proof.rules.breakage import Breakage
from paxos.proof.scenario.cluster import ClusterModel, Kind, plain_node
from paxos.proof.verify import Bounds, SearchPlan, explore, separate_roles
from paxos.proof.verify.model import Down
from paxos.proof.verify.search import Search
from paxos.proof.verify.table import Table
from variants import first_quick
from verify.plain_explorer import PlainExplorer, Server, World
from verify.searches import searched, without

Seen: TypeAlias = tuple[tuple[Any, ...], frozenset[Any]]
"""What each node is (or its disk, if it is down), and the messages sent."""


def seen_by(bounds: Bounds) -> set[Seen]:
    search = searched(bounds)
    return {(nodes_in(search, s), messages_in(search.table, s)) for s in search.seen}


def nodes_in(search: Search, state: int) -> tuple[Any, ...]:
    nodes = range(len(search.table.encoding.node_ids))
    locals_ = [search.table.encoding.local(state, node) for node in nodes]
    return tuple(
        each.durable if isinstance(each, Down) else replace(plain_node(each.snapshot.node), **ANY)
        for each in locals_
    )


ANY: dict[str, Any] = {"incarnations": ()}
"""Whom a node has heard so far makes no difference here."""


def messages_in(table: Table, state: int) -> frozenset[Any]:
    actions: list[Any] = list(table.encoding.sent(state))
    return frozenset(action.envelope for action in actions)


def seen_plainly(worlds: set[World]) -> set[Seen]:
    return {(tuple(map(node_of, world.servers)), world.sent) for world in worlds}


def node_of(server: Server) -> Any:
    if server.process is None:
        return server.disk
    return replace(server.process.snapshot.node, **ANY)


def disks_by(bounds: Bounds) -> set[Seen]:
    """The same with disks in the place of nodes."""
    search = searched(bounds)
    table, nodes, seen = search.table, range(len(bounds.node_ids)), set[Seen]()
    for state in search.seen:
        locals_ = [table.encoding.local(state, node) for node in nodes]
        disks = tuple(each.durable if isinstance(each, Down) else each.disk for each in locals_)
        seen.add((disks, messages_in(table, state)))
    return seen


def is_covered(seen: set[Seen], by: set[Seen]) -> bool:
    """Whether each has a counterpart with the same nodes, and with all its messages or more."""
    sent_with: dict[tuple[Any, ...], list[frozenset[Any]]] = {}
    for nodes, sent in by:
        sent_with.setdefault(nodes, []).append(sent)
    return all(any(sent <= more for more in sent_with.get(nodes, ())) for nodes, sent in seen)


# Against an explorer that takes nothing together. -------------------------------------------

TINY = {
    "one node, one crash": Bounds(ClusterModel(("A",)), (("A", "x"),), 1, crashes=1),
    "one node, two ballots, one crash": Bounds(ClusterModel(("A",)), (("A", "x"),), 2, crashes=1),
    "separate roles, one crash": Bounds(
        ClusterModel(("A",), proposers=("P",)), (("P", "x"),), 1, crashes=1
    ),
    "two nodes": Bounds(ClusterModel(("A", "B")), (("A", "x"),), 1),
    "two nodes, one crash": Bounds(ClusterModel(("A", "B")), (("A", "x"),), 1, crashes=1),
}


def plain(bounds: Bounds) -> PlainExplorer:
    return PlainExplorer(bounds.cluster, bounds.proposals, bounds.ballots, bounds.crashes)


@pytest.mark.long
@pytest.mark.parametrize("bounds", TINY.values(), ids=TINY.keys())
def test_the_explorer_and_the_unreduced_search_reach_the_same_states(bounds: Bounds) -> None:
    """But for messages that leave later step by step, or never: to have them hinders nothing."""
    ours = seen_by(replace(bounds, every_step=True))
    plainly = seen_plainly(plain(bounds).explore())
    assert ours <= plainly
    assert is_covered(plainly, by=ours)


def two_values_chosen(sent: frozenset[Any]) -> bool:
    """In a cluster of one, a vote is a choice."""
    votes = {e.message.proposal.value for e in sent if isinstance(e.message, Accepted)}
    return len(votes) > 1


def two_values_under_one_id(sent: frozenset[Any]) -> bool:
    proposals = {e.message.proposal for e in sent if isinstance(e.message, Accept | Accepted)}
    return len({proposal.id for proposal in proposals}) < len(proposals)


@pytest.mark.long
@pytest.mark.parametrize("rule", ["vote-survives", "number-survives", "disk-before-prepare", None])
def test_both_explorers_give_the_same_verdict(rule: str | None) -> None:
    bounds = Bounds(ClusterModel(("A",), breaks=rule), (("A", "x"), ("A", "y")), 2, crashes=1)
    worlds = plain(bounds).explore()
    agreement = explore(bounds, SearchPlan(only="agreement")).violation
    one_value = explore(bounds, SearchPlan(only="one-value-an-id")).violation
    assert (agreement is not None) == any(two_values_chosen(w.sent) for w in worlds)
    assert (one_value is not None) == any(two_values_under_one_id(w.sent) for w in worlds)


# Steps that nobody notices; persists that are done at once. ----------------------------------

SMALL = {
    "separate roles": separate_roles(2, 2, 2),
    "separate roles, hints": separate_roles(2, 1, 2, hints=True),
    "separate roles, one crash": separate_roles(2, 1, 2, crashes=1),
    "two nodes, two ballots": Bounds(ClusterModel(("A", "B")), (("A", "x"), ("B", "y")), 2),
    "two nodes, one crash": Bounds(ClusterModel(("A", "B")), (("A", "x"),), 1, crashes=1),
    "heartbeats": Bounds(
        ClusterModel(("A", "B"), kind=Kind.HEARTBEAT), (("A", "x"),), ballots=1, timeouts=1
    ),
}
PLAIN_NODES = {name: bounds for name, bounds in SMALL.items() if name != "heartbeats"}


@pytest.mark.long
@pytest.mark.parametrize("bounds", SMALL.values(), ids=SMALL.keys())
def test_deferring_unobservable_steps_hides_no_disk_state_or_message(bounds: Bounds) -> None:
    """But for replies, which leave at once where steps are put off."""
    every_step, put_off = disks_by(replace(bounds, every_step=True)), disks_by(bounds)
    assert put_off <= every_step
    assert is_covered(every_step, by=put_off)


@pytest.mark.long
@pytest.mark.parametrize("bounds", PLAIN_NODES.values(), ids=PLAIN_NODES.keys())
def test_immediate_persists_hide_no_node_state_or_message(bounds: Bounds) -> None:
    at_once = seen_by(replace(bounds, every_step=True))
    later = seen_by(replace(bounds, every_step=True, slow_disks=True))
    assert at_once <= later
    assert is_covered(later, by=at_once)


@pytest.mark.long
def test_a_timer_that_sends_nothing_is_a_step() -> None:
    """It was none once, so no leader ever lost its followers."""
    result = explore(SMALL["heartbeats"])
    assert {each.id: each.reached for each in result.sometimes}["leadership-lost"]


MUTANTS = ["quorum-of-promises", "quorum-of-votes", "adopts-a-vote", "promise-tells-of-the-vote"]


@pytest.mark.long
@pytest.mark.parametrize("rule", [*MUTANTS, None])
def test_mutants_are_found_with_and_without_reductions(rule: str | None) -> None:
    bounds = separate_roles(3, 2, 2) if rule is None else without(rule, separate_roles(3, 2, 2))
    plan = SearchPlan(only="agreement", symmetry=False)
    found = explore(bounds, plan).counterexample
    for other in (replace(bounds, every_step=True), replace(bounds, slow_disks=True)):
        also = explore(other, plan).counterexample
        assert (found is None) == (also is None) == (rule is None)


# Hints. --------------------------------------------------------------------------------------

DUEL = Bounds(
    ClusterModel(("A",), proposers=("P", "Q")), (("P", "x"), ("Q", "y")), ballots=3, number=2
)


def prepared(bounds: Bounds) -> set[str]:
    sent = {envelope for _, messages in seen_by(bounds) for envelope in messages}
    return {str(e.message.id) for e in sent if isinstance(e.message, Prepare)}


def test_without_hints_a_rejected_proposer_does_not_retry() -> None:
    assert prepared(DUEL) == {"1.P", "1.Q", "2.P"}
    assert prepared(replace(DUEL, hints=False)) == {"1.P", "1.Q"}


def test_a_search_without_hints_is_not_reported_as_exhaustive() -> None:
    result = explore(replace(DUEL, hints=False))
    assert result.violation is None
    assert not result.exhausted
    assert result.stopped == "without hints, a refused proposer does not start another ballot"


@pytest.mark.parametrize("limits", [{"ballots": 2}, {"number": 1}])
def test_a_search_without_hints_is_exhaustive_if_no_retry_is_possible(
    limits: dict[str, int],
) -> None:
    bounds = replace(DUEL, hints=False, **limits)
    assert bounds.left_out is None
    assert explore(bounds).exhausted


def test_heartbeats_require_hints() -> None:
    bounds = Bounds(ClusterModel(("A",), kind=Kind.HEARTBEAT), (), ballots=1, number=1, hints=False)
    assert bounds.left_out is not None


@pytest.mark.parametrize(("values", "is_open"), [(1, False), (2, True)])
def test_validity_is_exercised_only_if_two_values_are_proposed(
    values: int,
    is_open: bool,
) -> None:
    reached = {each.id: each.reached for each in explore(separate_roles(2, values, 2)).sometimes}
    assert reached["validity"] is is_open


# What the model must not forget, or believe. -------------------------------------------------


@pytest.mark.long
def test_with_heartbeats_a_node_keeps_its_own_value_after_its_last_ballot() -> None:
    """It may hand it on, though it proposes what it adopted."""
    cluster = ClusterModel(("A", "B"), kind=Kind.HEARTBEAT)
    bounds = Bounds(cluster, (("A", "x"), ("B", "y")), ballots=2, number=1, timeouts=3)
    search = searched(bounds)
    assert any(
        proposer.proposal is not NO_VALUE and proposer.value != proposer.proposal.value
        for state in search.seen
        for node in range(2)
        if not isinstance(local := search.table.encoding.local(state, node), Down)
        for proposer in [plain_node(local.snapshot.node).proposer]
    )


def test_the_explorer_does_not_trust_what_a_machine_claims_to_have_saved() -> None:
    """One that takes for saved what is not even written is found out."""
    cluster = ClusterModel(("A",), proposers=("P", "Q"), breaks="persist-covers-its-own")
    bounds = Bounds(cluster, (("P", "x"), ("Q", "y")), ballots=2, number=1, crashes=1)
    result = explore(bounds)
    assert result.violation is not None
    assert result.violation.invariant == "durable-first"


@pytest.mark.parametrize("limits", [{"ballots": -1}, {"crashes": 64}, {"timeouts": 64}])
def test_an_invalid_bound_is_refused(limits: dict[str, int]) -> None:
    with pytest.raises(MisuseError, match="between 0 and 63"):
        replace(DUEL, **limits)


def test_a_proposal_at_an_unknown_node_is_refused() -> None:
    with pytest.raises(MisuseError, match="Z is not one of"):
        Bounds(ClusterModel(("A",)), (("Z", "x"),), ballots=1)


# Who says that something is chosen, and who believes it. --------------------------------------

CLAIMS = separate_roles(3, 2, 2)


class NamesItsVote(Node[str]):
    """It answers a Prepare with its own vote, as if one vote were a choice."""

    def _reply_as_acceptor(self, sender: str, message: Any) -> Step[Any, str]:
        accepted: Any = self.acceptor.accepted
        if isinstance(message, Prepare) and accepted is not NOTHING_ACCEPTED:
            return Step(self, self.to(sender, Chosen(accepted)))
        return super()._reply_as_acceptor(sender, message)


class BelievesSilently(Node[str]):
    """It takes its own vote for a choice, and tells nobody until it is asked."""

    def _reply_as_acceptor(self, sender: str, message: Any) -> Step[Any, str]:
        step: Step[Any, str] = super()._reply_as_acceptor(sender, message)
        accepted: Any = step.node.acceptor.accepted
        if accepted is NOTHING_ACCEPTED:
            return step
        learner: Any = replace(step.node.learner, votes=(), chosen=accepted)
        return step._replace(node=replace(step.node, learner=learner))


class TellsItsApplicationTooMuch(Node[str]):
    """An event is all that comes of it: no message leaves, and the node stays as it is."""

    def _reply_as_acceptor(self, sender: str, message: Any) -> Step[Any, str]:
        accepted: Any = self.acceptor.accepted
        if isinstance(message, Prepare) and accepted is not NOTHING_ACCEPTED:
            return Step(self, (), (ValueChosen(accepted),))
        return super()._reply_as_acceptor(sender, message)


class HearsAnotherValue(Node[str]):
    """It is told of a decision, and believes something else."""

    def handle(self, sender: str, message: Any) -> Step[Any, str]:
        if isinstance(message, Chosen):
            told: Any = message
            message = Chosen(replace(told.proposal, value="never-proposed"))
        return super().handle(sender, message)


class TellsItsApplicationAnotherValue(Node[str]):
    """It is told of a decision, believes it, and passes on something else."""

    def handle(self, sender: str, message: Any) -> Step[Any, str]:
        step: Step[Any, str] = super().handle(sender, message)
        told: Any = message
        if not isinstance(message, Chosen) or not step.events:
            return step
        other: Any = replace(told.proposal, value="never-proposed")
        return step._replace(events=(ValueChosen(other),))


def with_node(mutant: type[Node[str]], bounds: Bounds, patch: pytest.MonkeyPatch) -> Bounds:
    """The same bounds for nodes of this class: no rule of the table has it for its mutant."""
    patch.setitem(mutants.MUTANTS, "test", Breakage((mutant,)))
    return replace(bounds, cluster=replace(bounds.cluster, breaks="test"))


@pytest.mark.long
@pytest.mark.parametrize("more", [{}, {"every_step": True}], ids=["put off", "every step"])
@pytest.mark.parametrize("hints", [True, False], ids=["hints", "no hints"])
@pytest.mark.parametrize("mutant", [NamesItsVote, BelievesSilently, TellsItsApplicationTooMuch])
def test_mistaking_a_vote_for_a_decision_is_found_with_or_without_hints(
    mutant: type[Node[str]],
    hints: bool,
    more: dict[str, Any],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    bounds = with_node(mutant, replace(CLAIMS, hints=hints, **more), monkeypatch)
    result = explore(bounds, SearchPlan(only="learns-what-is-chosen"))
    assert result.violation is not None
    assert result.violation.invariant == "learns-what-is-chosen"
    assert result.counterexample is not None
    assert result.counterexample.violation.invariant == "learns-what-is-chosen"


@pytest.mark.long
@pytest.mark.parametrize(
    "mutant", first_quick([HearsAnotherValue, TellsItsApplicationAnotherValue])
)
def test_learning_or_announcing_a_wrong_value_is_found(
    mutant: type[Node[str]], monkeypatch: pytest.MonkeyPatch
) -> None:
    bounds = with_node(mutant, replace(CLAIMS, hints=True), monkeypatch)
    violation = explore(bounds, SearchPlan(only="learns-what-is-chosen")).violation
    assert violation is not None
    assert violation.invariant == "learns-what-is-chosen"

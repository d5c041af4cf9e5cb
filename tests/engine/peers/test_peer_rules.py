"""Every cell of the table that decides who may talk to whom, and the survey of a joining node."""

from itertools import permutations, product

import pytest

from paxos._engine.cluster.bootstrap import Voter
from paxos._engine.peers.affiliation import Affiliation
from paxos._engine.peers.cluster_guard import (
    STATUS_LIFETIME,
    SURVEY_TIMEOUT,
    Survey,
    without_foreign,
)
from paxos._engine.peers.rules import (
    PEER_RULES,
    Facts,
    Pair,
    Passes,
    Relation,
    relation_of,
    rule_for,
)
from paxos._wire.handshakes import LogPeerHandshake, SharedSettings
from paxos.state_machine._calls.sessions import DEFAULT_LIMITS

SETTINGS = SharedSettings.of("Ledger", 64, DEFAULT_LIMITS)
LETTERS = {
    Relation.SAME: "S",
    Relation.PRESUMED_SAME: "p",
    Relation.UNKNOWN: "?",
    Relation.FOREIGN: "x",
}


def node(state, node_id, cluster, has_chosen_id=True):
    """The affiliation of a node. Both clusters have the members A, B and C."""
    cluster_id = f"ID of {cluster}" if has_chosen_id else "from the name"
    incarnation = f"{node_id} of {cluster}"
    recorded = tuple((name, f"{name} of {cluster}") for name in "ABC")
    others = tuple(member for member in recorded if member[0] != node_id)
    joiner = Affiliation(node_id, f"{incarnation}-joined", members=(("C", ""),))
    removed = Affiliation(node_id, incarnation, cluster_id, has_chosen_id, others)
    return {
        "initialized": Affiliation(node_id, incarnation, members=(("A", ""), ("B", ""), ("C", ""))),
        "blank": Affiliation(node_id, incarnation, members=recorded),  # bootstrapped or restored
        "joining": joiner,
        "bound": joiner.bound_to([removed]),
        "member": Affiliation(node_id, incarnation, cluster_id, has_chosen_id, recorded),
        "removed": removed,
    }[state]


STATES = "initialized", "blank", "joining", "bound", "member", "removed"

# The rows are this node's states, and the columns those of its peer, in the same order.
# A joining node is in no cluster yet.
EXPECTED = {
    "ours": ["pS?SSS", "SS?SSS", "??????", "SS?SSS", "SS?SSS", "SS?SSS"],
    "theirs": ["px?xxx", "xx?xxx", "??????", "xx?xxx", "xx?xxx", "xx?xxx"],
}


@pytest.mark.parametrize("has_chosen_id", [True, False])
@pytest.mark.parametrize("cluster", EXPECTED)
def test_each_pair_of_nodes_has_the_expected_relation(cluster, has_chosen_id):
    def cell(own_state, peer_state):
        peer = node(peer_state, "B", cluster, has_chosen_id)
        own = node(own_state, "A", "ours", has_chosen_id)
        return LETTERS[relation_of(Pair(own, peer))]

    table = ["".join(cell(own, peer) for peer in STATES) for own in STATES]
    assert table == EXPECTED[cluster]


def test_chosen_ids_outweigh_the_members():
    own = node("member", "A", "ours")
    split_off = Affiliation("B", "B of ours", "ID of theirs", True, own.members)
    after_all_were_replaced = Affiliation("D", "d", own.cluster_id, True, (("D", "d"),))
    assert relation_of(Pair(own, split_off)) is Relation.FOREIGN
    assert relation_of(Pair(own, after_all_were_replaced)) is Relation.SAME


def facts_of(relation, peer_id="B", recipient="A", **fields):
    handshake = LogPeerHandshake("shop", peer_id, "b", "b:1", recipient, SETTINGS, 1)
    pair = Pair(node("member", "A", "ours"), node("member", peer_id, "theirs"))
    return Facts(handshake, pair, relation, **fields)


def all_facts():
    values = {
        "relation": Relation,
        "peer_id": "BA",
        "recipient": "AC",
        "is_member": (True, False),
        "is_replaced": (False, True),
        "predecessor": (None, "", "old"),
        "is_successor": (False, True),
        "differences": ("", "window"),
    }
    return [facts_of(**dict(zip(values, cell, strict=True))) for cell in product(*values.values())]


def test_only_a_sound_peer_of_the_same_cluster_gets_through():
    for facts in all_facts():
        is_addressed = (facts.peer_id, facts.handshake.recipient) == ("B", "A")
        is_sound = not (facts.is_replaced or facts.differences)
        is_ours = facts.relation in (Relation.SAME, Relation.PRESUMED_SAME)
        allowed = {Passes.NOTHING, Passes.NOTHING_YET}
        if is_addressed and is_sound and is_ours:
            if facts.predecessor is None:
                allowed = {Passes.EVERYTHING}
            elif facts.is_successor:
                allowed = {Passes.DECISIONS}
        assert rule_for(facts).passes in allowed, facts


def test_each_refusal_has_a_reason():
    for facts in all_facts():
        rule = rule_for(facts)
        assert bool(rule.reason(facts)) == (rule.passes is Passes.NOTHING), facts


def test_each_row_decides_some_cell():
    assert {rule_for(facts) for facts in all_facts()} == set(PEER_RULES)


def test_a_foreign_node_is_told_both_ids():
    facts = facts_of(Relation.FOREIGN)
    reason = rule_for(facts).reason(facts)
    assert "B at b:1 belongs to cluster ID of theirs, and A to cluster ID of ours" in reason


def test_a_refusal_despite_equal_ids_says_what_differs():
    own = node("member", "A", "ours", has_chosen_id=False)
    peer = node("member", "B", "theirs", has_chosen_id=False)
    facts = facts_of(Relation.FOREIGN)._replace(pair=Pair(own, peer))
    assert "no member in common" in rule_for(facts).reason(facts)


def survey_with(*answers):
    survey = Survey("ABC", initial="AB")
    for node_id, cluster in answers:
        survey.record(node("member", node_id, cluster), now=0.0)
    return survey


JOINING = node("joining", "D", "none")


def test_one_foreign_node_is_outvoted_whenever_it_answers():
    for answers in permutations([("A", "theirs"), ("B", "ours"), ("C", "ours")]):
        bindings = [survey_with(*answers[:count]).binding_for(JOINING, 0.0) for count in (1, 2, 3)]
        assert {binding.cluster_id for binding in bindings if binding} == {"ID of ours"}


def test_a_single_answer_is_enough_after_the_timeout():
    binding = survey_with(("A", "ours")).binding_for(JOINING, SURVEY_TIMEOUT)
    assert binding.cluster_id == "ID of ours"


def test_a_tie_binds_to_neither_cluster():
    assert survey_with(("A", "ours"), ("B", "theirs")).binding_for(JOINING, SURVEY_TIMEOUT) is None


def test_a_tie_ends_once_the_foreign_node_has_stopped():
    survey = survey_with(("A", "ours"), ("B", "theirs"))
    survey.record(node("member", "A", "ours"), STATUS_LIFETIME)
    assert survey.binding_for(JOINING, STATUS_LIFETIME).cluster_id == "ID of ours"


def initialized(node_id, members):
    return Affiliation(node_id, node_id.lower(), members=tuple((name, "") for name in members))


@pytest.mark.parametrize(("members", "binds"), [("ABCD", True), ("ABD", False), ("D", False)])
def test_an_initialized_node_binds_only_to_a_cluster_whose_members_it_lists(members, binds):
    survey = survey_with(("A", "ours"), ("B", "ours"))
    assert bool(survey.binding_for(initialized("D", members), 0.0)) == binds


def catching_up(node_id, guessed_members):
    """A joining node that has learned the cluster ID, but no member list."""
    members = tuple((name, "") for name in guessed_members)
    return Affiliation(node_id, f"{node_id}-joined", "ID of ours", True, members)


@pytest.mark.parametrize("guessed_members", ["C", "D", "CD"])
def test_an_initialized_node_does_not_bind_if_only_joining_nodes_answer(guessed_members):
    survey = survey_with()
    for name in "AB":
        survey.record(catching_up(name, guessed_members), now=0.0)
    assert survey.binding_for(initialized("D", "ABCD"), SURVEY_TIMEOUT) is None


def test_an_initialized_node_binds_if_a_member_and_a_joining_node_answer():
    survey = survey_with(("A", "ours"))
    survey.record(catching_up("B", "AC"), now=0.0)
    assert survey.binding_for(initialized("D", "ABCD"), 0.0).cluster_id == "ID of ours"


def test_nodes_that_were_initialized_with_different_members_are_foreign():
    for own, peer in permutations([initialized("A", "ABC"), initialized("B", "ABD")]):
        assert relation_of(Pair(own, peer)) is Relation.FOREIGN


def test_a_bound_node_no_longer_expects_the_members_in_its_first_settings():
    joining = Affiliation("D", "d-joined", members=(("E", ""), ("F", "")))
    bound = joining.bound_to([node("member", "A", "ours")])
    for own, peer in permutations([bound, initialized("E", "EF")]):
        assert relation_of(Pair(own, peer)) is Relation.FOREIGN


@pytest.mark.parametrize(
    ("answers", "is_misplaced"),
    [
        ([], False),
        ([("A", "theirs")], False),  # one reused address
        ([("A", "theirs"), ("B", "theirs")], True),
        ([("A", "theirs"), ("C", "theirs")], False),  # C is not an initial member
        ([("A", "theirs"), ("B", "theirs"), ("C", "ours")], False),
    ],
)
def test_an_initial_member_is_misplaced_only_if_all_listed_nodes_are_foreign(answers, is_misplaced):
    reason = survey_with(*answers).why_misplaced(node("member", "D", "ours"), SURVEY_TIMEOUT)
    assert bool(reason) == is_misplaced


def test_one_initial_member_shows_that_a_single_node_is_misplaced():
    alone = Affiliation("D", "d", "ID of a trial", True, (("D", "d"),))
    assert survey_with(("A", "theirs")).why_misplaced(alone, SURVEY_TIMEOUT)


def test_a_new_log_does_not_start_with_the_members_of_a_foreign_node():
    ours = [Voter(name, node("member", name, "ours").members) for name in "BC"]
    theirs = Voter("A", node("member", "A", "theirs").members, chosen_below=1000)
    assert without_foreign([theirs, *ours], {}) == ours


@pytest.mark.parametrize("states", list(product(["initialized", "joining", "member"], repeat=3)))
def test_nodes_with_a_cluster_id_outvote_a_foreign_node_regardless_of_member_lists(states):
    clusters = {"A": "theirs", "B": "ours", "C": "ours"}
    voters = [
        Voter(name, node(state, name, clusters[name]).members)
        for name, state in zip(clusters, states, strict=True)
    ]
    assert without_foreign(voters, clusters) == voters[1:]

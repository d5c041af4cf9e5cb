"""Clusters of one name on shared hosts: see `mistakes.py`."""

import asyncio
from collections import Counter
from dataclasses import replace
from unittest.mock import patch

import pytest

from operations import sequences
from operations.mistakes import AMBIGUOUS, WEIGHTS, CarelessOperator, run_sequence
from paxos._engine.cluster.bootstrap import Voter
from paxos._engine.peers.cluster_guard import ClusterGuard, Survey
from paxos._engine.peers.gate import PeerGate
from paxos._engine.peers.rules import PEER_RULES, RELATION_RULES, Passes, Relation
from paxos._engine.peers.standing import Condition
from paxos.cli._client.commands import change_members
from paxos.errors import FaultError
from paxos.proof.rules.breakage import Breakage
from paxos.proof.rules.connections import peer_rules_without
from paxos.runtime import RefusedError
from paxos.runtime._bootstrap.first_start import _ask_for_chosen_ids, discover_members
from paxos.state_machine._classes.key_values import KeyValues
from sim.test_log_mutants import SIMULATED

MUTANT_SEEDS = range(300)
"""A search ends at the first seed that finds the mutant."""

FOUND_BY_SIMULATOR = {
    "own-id": "no-peer-has-the-own-id",
    "other-recipient": "handshakes-name-the-recipient",
    "other-settings": "peers-share-their-settings",
    "lost-disk": "peers-keep-their-disk",
}
"""Rows of `PEER_RULES`, with the rule for `paxos sim --break`."""


def run_with_reused_ids(seed, breakage):
    """Run a sequence of only the actions that bring a removed node together with its successor."""
    with patch.object(sequences, "WEIGHTS", {"add": 1, "rebuild": 2, "start_removed": 4}):
        return sequences.run_sequence(seed, breakage)


FOUND_BY_SEQUENCES = {
    "other-cluster": (run_sequence, "mixed"),
    "unknown-cluster": (run_sequence, "mixed"),
    "replaced": (run_with_reused_ids, "messages of its successor"),
}

REFUSING_RELATIONS = [
    rule.name for rule in RELATION_RULES if rule.relation in (Relation.FOREIGN, Relation.UNKNOWN)
]


@pytest.mark.long
def test_sequences_of_all_mistakes_violate_nothing():
    performed = sum(map(run_sequence, range(30)), Counter())
    assert performed.keys() - {AMBIGUOUS} == WEIGHTS.keys()


def is_found(mutant, run, violation):
    """Whether a sequence reports this violation. A mutant may also fail in other ways."""
    for seed in MUTANT_SEEDS:
        try:
            run(seed, Breakage((mutant,)))
        except (AssertionError, FaultError) as error:
            if violation in str(error):
                print(f"seed {seed}: {error}")  # noqa: T201 - shown by `pytest -rP`
                return True
    return False


@pytest.mark.long
@pytest.mark.parametrize("name", REFUSING_RELATIONS)
def test_clusters_mix_if_a_relation_rule_accepts_instead(name):
    class Trusting(ClusterGuard):
        rules = tuple(
            replace(rule, relation=Relation.SAME) if rule.name == name else rule
            for rule in RELATION_RULES
        )

    assert is_found(Trusting, run_sequence, "mixed")


@pytest.mark.long
@pytest.mark.parametrize("name", FOUND_BY_SEQUENCES)
def test_the_sequences_notice_a_missing_peer_rule(name):
    class Lenient(PeerGate):
        rules = peer_rules_without(name)

    assert is_found(Lenient, *FOUND_BY_SEQUENCES[name])


def test_each_refusing_peer_rule_has_a_mutant():
    refusing = {it.name for it in PEER_RULES if it.passes in (Passes.NOTHING, Passes.NOTHING_YET)}
    refusing.remove("other-directory")  # without it, the next row refuses the same peers
    assert refusing == {*FOUND_BY_SIMULATOR, *FOUND_BY_SEQUENCES}
    assert set(FOUND_BY_SIMULATOR.values()) <= set(SIMULATED)


def run_procedure(procedure):
    sequences.run_procedure(procedure, new_operator=CarelessOperator)


def is_disputed(server):
    return Condition.DISPUTED in server._standing.conditions(server.world.now())


async def found(operator, origin, **ports):
    initial_members = [operator.site.new_node(name, port) for name, port in ports.items()]
    cluster = await operator.create(initial_members, origin)
    await operator.check_available(cluster)
    return cluster


def test_a_leader_that_is_set_to_join_another_cluster_leaves_its_own_to_the_others():
    async def procedure(operator):
        ours = await found(operator, "bootstrap", A=1, B=2, C=3)
        theirs = await found(operator, "bootstrap", D=4)
        a, b, c = ours.members
        operator.start(a, operator.settings(theirs, a))
        await operator.site.until(lambda: b.server.leads or c.server.leads, "B or C leads")
        await operator.check_available(ours)
        # A transfer is best effort, and is lost if A is not connected yet.
        await operator.site.until(lambda: a.server and a.server.status().leader, "A follows")
        async with b.server.client() as client:
            await client.transfer_leadership("A")
        await operator.site.until(lambda: a.server.leads, "A leads", interval=0.001)
        await operator.check_available(ours)

    run_procedure(procedure)


def test_the_namesake_of_a_connected_member_does_not_silence_an_initialized_node():
    async def procedure(operator):
        await found(operator, "bootstrap", A=1, B=2, C=3)
        a, b, c = map(operator.site.new_node, "ABC", (1, 4, 5))
        await operator.create([a, b, c], "init")
        for node in (b, c):
            operator.site.kill(node)
        await asyncio.sleep(1)  # the other B and C dial first
        for node in (b, c):
            operator.start(node, node.settings)
        await operator.site.until(lambda: a.server and a.server.cluster_id, "A has an entry")
        assert not is_disputed(a.server)

    run_procedure(procedure)


def test_a_namesake_stops_silencing_a_node_once_the_log_records_the_real_member():
    async def procedure(operator):
        site = operator.site
        await found(operator, "bootstrap", A=1, B=2)
        a, b, c = map(site.new_node, "ABC", (1, 4, 5))
        await operator.create([a, b, c], "init")
        site.kill(a)
        await site.until(lambda: c.server and c.server.status().members[1][1], "B is recorded")
        site.kill(b)
        site.network.cuts.add(frozenset("AC"))
        operator.start(a, a.settings)
        await site.until(lambda: a.server and is_disputed(a.server), "the other B dials A")
        site.network.heal(site.network.cuts)
        await site.until(lambda: "B" in dict(a.server.node.log.slots.blank.incarnations), "A knows")
        assert not is_disputed(a.server)

    run_procedure(procedure)


def test_a_foreign_node_that_is_no_member_does_not_silence_a_single_node():
    async def procedure(operator):
        theirs = await found(operator, "bootstrap", A=1)
        joining = operator.site.new_node("B", 2)
        operator.start(joining, operator.settings(theirs, joining))
        await operator.site.until(lambda: joining in operator.cluster_of, "B has caught up")
        ours = await found(operator, "bootstrap", A=1)
        await asyncio.sleep(1)  # B dials at least once
        assert joining.is_running
        assert not ours.members[0].server.not_ready_reason()

    run_procedure(procedure)


def test_a_single_node_is_not_silenced_when_it_adds_the_namesake_of_a_foreign_caller():
    async def procedure(operator):
        await found(operator, "bootstrap", A=1, B=2)
        ours = await found(operator, "restore", A=1)
        b = operator.site.new_node("B", 3)
        operator.start(b, operator.settings(ours, b))
        await asyncio.sleep(1)  # the other B dials at least once
        await change_members(b.settings, 5, add=["B"], remove=[])
        assert "second cluster" not in ours.members[0].server.not_ready_reason()

    run_procedure(procedure)


def test_an_initialized_single_node_that_is_set_to_join_never_serves():
    async def procedure(operator):
        theirs = await found(operator, "bootstrap", A=1)
        b = operator.site.new_node("B", 2)
        await operator.create([b], "init")
        operator.start(b, operator.settings(theirs, b))
        await operator.site.until(lambda: b.server, "B starts")
        async with b.server.client(pinned=True) as client:
            await client.call(KeyValues.put.call("key", ""))

    with pytest.raises(RefusedError, match="B serves no clients"):
        run_procedure(procedure)


def test_members_that_know_no_incarnations_yet_outvote_a_foreign_node():
    async def procedure(operator):
        site = operator.site
        theirs = await found(operator, "bootstrap", C=3, D=4)
        a, b = map(site.new_node, "AB", (1, 2))
        ours = await operator.create([a, b], "init")
        await site.until(
            lambda: all(it.server and it.server.cluster_id for it in (a, b)),
            "A and B have the first entry",
            interval=0.0001,
        )
        site.network.cuts.add(frozenset("AB"))
        settings = operator.settings(ours, theirs.members[0], site.new_node("D", 5))
        assert (await discover_members(settings, "D")).keys() == {"A", "B"}

    run_procedure(procedure)


def test_a_peer_that_dies_before_it_reports_its_cluster_id_cannot_be_outvoted_by_id():
    async def procedure(operator):
        ours = await found(operator, "init", A=1, B=2, C=3)
        voters = [Voter(node.name, ()) for node in ours.members]
        operator.site.kill(ours.members[-1])
        assert await _ask_for_chosen_ids(operator.settings(ours), voters, None) == {}

    run_procedure(procedure)


def test_paxos_members_tells_clusters_apart_whose_ids_come_from_their_name():
    async def procedure(operator):
        ours = await found(operator, "old", A=1)
        theirs = await found(operator, "old", B=2)
        await change_members(operator.settings(ours, *theirs.members), 3, add=["B"], remove=[])

    with pytest.raises(FaultError, match="have no member in common"):
        run_procedure(procedure)


def test_a_node_whose_queries_are_blocked_need_not_notice_that_it_is_misplaced():
    async def procedure(operator):
        ours = await found(operator, "bootstrap", A=1, B=2, C=3)
        theirs = await found(operator, "bootstrap", D=4)
        (misplaced,) = theirs.members
        with patch.object(operator, "_is_ambiguous", lambda *nodes: misplaced in nodes):
            assert await operator.add_without_wipe(ours)
            assert await operator._write(theirs, misplaced)

    run_procedure(procedure)


def test_the_sequences_notice_a_misplaced_node_that_serves_clients(monkeypatch):
    async def procedure(operator):
        ours = await found(operator, "bootstrap", A=1, B=2, C=3)
        await found(operator, "bootstrap", D=4)
        await operator.add_without_wipe(ours)

    run_procedure(procedure)
    monkeypatch.setattr(Survey, "why_misplaced", lambda *_: "")
    with pytest.raises(AssertionError, match="serves the clients"):
        run_procedure(procedure)

"""Simulated sequences of an operator's actions: see `sequences.py`."""

from collections import Counter

import pytest

from operations.sequences import (
    WEIGHTS,
    run_on_message_network,
    run_procedure,
    run_seeds,
    run_sequence,
)
from paxos.proof.rules.mutants import LOG_MUTANTS
from paxos.runtime import create_store
from support.early_start import starting_with_a_quorum

pytestmark = pytest.mark.long


def run_all(seeds, *breakage):
    return sum((run_sequence(seed, *breakage) for seed in seeds), Counter())


def test_sequences_of_all_actions_violate_nothing():
    assert run_all(range(40)).keys() == WEIGHTS.keys()


@pytest.mark.parametrize("seed", range(5))
def test_sequences_on_a_faulty_message_network_violate_nothing(seed):
    assert run_on_message_network(seed)


@starting_with_a_quorum()
def test_an_initial_member_that_never_ran_is_told_how_to_rejoin_other_members():
    async def procedure(operator):
        a, b, late, d = map(operator.site.new_node, "ABCD", range(1, 5))
        operator.members = [a, b, late]
        for node in operator.members:
            create_store(operator.settings(), node.name, node.path)
        for node in a, b:
            operator.start(node, operator.settings())
        await operator.check_available()
        await operator.leave(late)
        operator.removed.append(late)
        await operator.join(d)
        await operator.add_again(late)
        assert operator.members[-1].path != late.path
        await operator.check_replica(operator.members[-1])

    run_procedure(procedure)


@pytest.mark.parametrize("seed", range(6))
@starting_with_a_quorum()
def test_the_operator_sets_a_reinitialized_member_to_join_if_a_removed_node_never_met_it(seed):
    async def procedure(operator):
        a, lost, removed = map(operator.site.new_node, "ABC", range(1, 4))
        operator.members = [a, lost, removed]
        first_settings = operator.settings()
        for node in operator.members:
            create_store(first_settings, node.name, node.path)
        for node in a, lost:
            operator.start(node, first_settings)
        await operator.check_available()
        await operator.leave(removed)
        operator.removed.append(removed)
        await operator.join(operator.site.new_node("C", 4))
        operator.site.kill(lost)
        operator.start(removed, first_settings)
        await operator.site.until(lambda: removed.server, "the removed node serves")
        await operator._initialize_again(lost)
        assert not removed.admitted

    run_procedure(procedure, seed)


@pytest.mark.parametrize(
    ("rule", "violation"),
    [
        ("directory-knows-its-cluster", "split brain"),
        ("member-is-more-than-its-name", "stopped, but was not removed"),
    ],
)
def test_the_sequences_find_the_mutant(rule, violation):
    with pytest.raises(AssertionError, match=violation):
        run_all(range(40), LOG_MUTANTS[rule])


def test_a_sweep_reports_the_failures_and_actions_of_all_workers(capfd):
    actions_by_seed = {seed: Counter(add=seed) for seed in (0, 2, 4)}
    assert run_seeds(actions_by_seed.__getitem__, range(5), workers=2) == ([1, 3], {"add": 6})
    assert "FAILED 3: KeyError" in capfd.readouterr().err

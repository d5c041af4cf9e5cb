"""The library's roles are proved, every lemma is needed, and no unsafe mutant is proved."""

import pytest

from paxos.errors import MisuseError
from paxos.proof.induction.audit import is_covered
from paxos.proof.induction.invariant import LEMMAS, THEOREMS, StateClaim, b, v
from paxos.proof.induction.prover import Cause, Settings, prove
from paxos.proof.induction.steps import STEPS
from paxos.proof.rules.mutants import MUTANTS
from paxos.proof.rules.table import RULES
from paxos.quorum import Quorums

THREE = Quorums.majority("ABC")

NO_EXAMPLE = Settings(finds_example=False)


def long(*values, id):
    return pytest.param(*values, id=id, marks=pytest.mark.long)


@pytest.mark.parametrize(
    "quorums",
    [
        pytest.param(Quorums.majority("A"), id="1"),
        long(Quorums.majority("AB"), id="2"),
        # tests/cli/test_prove.py proves three nodes.
        long(Quorums.majority("ABCD"), id="4"),
        long(Quorums.majority("ABCDE"), id="5"),
        long(Quorums.flexible("ABC", phase1=1, phase2=3), id="one promise"),
        long(Quorums.flexible("ABC", phase1=3, phase2=1), id="one vote"),
        long(Quorums.weighted({"A": 2, "B": 1, "C": 1, "D": 1}), id="weighted"),
    ],
)
def test_the_roles_are_proved_with_every_step(quorums):
    attempt = prove(quorums)
    assert attempt.failure is None
    assert attempt.paths.keys() == STEPS.keys()
    assert all(attempt.paths.values())


@pytest.mark.long
@pytest.mark.parametrize("lemma", LEMMAS, ids=lambda lemma: lemma.name)
def test_the_proof_fails_without_any_one_lemma(lemma):
    others = [other for other in LEMMAS if other is not lemma]
    failure = prove(THREE, settings=Settings(lemmas=others, finds_example=False)).failure
    assert failure.cause is Cause.VIOLATION


def test_a_lemma_that_would_make_the_proof_vacuous_fails_in_the_base_case():
    absurd = StateClaim("absurd", "", "", lambda state: iter([state.proposed(b, v)]))
    settings = Settings(lemmas=[*LEMMAS, absurd], finds_example=False)
    failure = prove(THREE, settings=settings).failure
    assert (failure.step, failure.claim) == ("the initial state", absurd)


@pytest.mark.long
def test_quorums_that_do_not_intersect_are_not_proved():
    quorums = Quorums.flexible("AB", phase1=2, phase2=1)
    object.__setattr__(quorums, "phase1", 1)  # the constructor would reject this
    assert prove(quorums, settings=NO_EXAMPLE).failure.cause is Cause.VIOLATION


def test_every_claim_has_a_description_and_a_paper_reference():
    for claim in (*THEOREMS, *LEMMAS):
        assert claim.sentence.endswith(".")
        assert "PMS 2." in claim.source


@pytest.mark.parametrize("name", ["X", "a b", "A.promised"])
def test_a_member_name_that_the_formulas_cannot_hold_is_refused(name):
    with pytest.raises(MisuseError, match="as a member"):
        prove(Quorums.majority([name]))


# The mutants of the rules.

DECISION_RULES = [rule for rule in RULES if not rule.is_of_a_log]
COVERED = [rule for rule in DECISION_RULES if any(map(is_covered, MUTANTS[rule.id].classes))]

HARMLESS = {
    "equal-prepare-equal-answer",  # differs from the paper, but breaks no invariant
    "two-values-stop-a-learner",  # these two matter only after data corruption
    "two-values-stop-a-proposer",
}
SAFE = [rule for rule in COVERED if rule.breaks == "progress" or rule.id in HARMLESS]
UNSAFE = [rule for rule in COVERED if rule not in SAFE]

NOT_MODELED = {"adopts-by-id"}  # sorts values by their text


def failure_of(rule, members="ABC"):
    quorums = Quorums.majority(rule.bounds.get("members", members))
    return prove(quorums, MUTANTS[rule.id], NO_EXAMPLE).failure


@pytest.mark.long
@pytest.mark.parametrize("rule", UNSAFE, ids=lambda rule: rule.id)
def test_an_unsafe_mutant_is_not_proved(rule):
    expected = Cause.UNSUPPORTED if rule.id in NOT_MODELED else Cause.VIOLATION
    assert failure_of(rule).cause is expected


@pytest.mark.long
@pytest.mark.parametrize("rule", SAFE, ids=lambda rule: rule.id)
def test_a_mutant_that_keeps_safety_is_proved(rule):
    assert failure_of(rule, "AB") is None  # three members take three times as long


def test_a_mutant_of_code_outside_the_proof_is_not_proved():
    outside = [rule for rule in DECISION_RULES if rule not in COVERED]
    assert outside
    for rule in outside:
        failure = failure_of(rule)
        assert failure.cause is Cause.UNSUPPORTED, rule.id
        assert "does not cover" in failure.detail

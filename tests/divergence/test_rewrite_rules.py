"""The rules that say which replay rewrites history, and who can confirm it."""

from functools import partial

import pytest
from msgspec.structs import replace

from paxos import Quorums
from paxos._engine.divergence.comparison import FirstRun
from paxos._engine.divergence.findings import Difference, Span
from paxos._engine.divergence.probation import (
    Case,
    a_voter_agrees,
    all_others_agree,
    earlier_code_agrees,
    first_run_agrees,
    leader_agrees,
)
from paxos._engine.divergence.record import Code, Deploy
from paxos._engine.divergence.rewrites import Refusing, Rewrites
from paxos.state_machine._fingerprints.command_code import ANY_COMMAND, checksum_of

OLD = {"pay": 1, "pad": 1}
NEW = {"pay": 2, "pad": 1}
THIRD = {"pay": 3, "pad": 1}
SIGNATURES = {"pay": 0, "pad": 0}
STATE = Difference(2, 9, attributes=("cents",))
TOLERATED = Difference(4, 6, attributes=("cents",))


def replay_with(fingerprints, deploys=None, refusing=Refusing.EDITS, **changes):
    """`deploys` has the fingerprints of the earlier classes, by their first slot."""
    earlier = tuple(Deploy(*each) for each in (deploys or {0: OLD}).items())
    old = Code(SIGNATURES, {}, deploys=earlier)
    new = replace(old, deploys=old.deploys_with(Deploy(100, fingerprints)), **changes)
    return Rewrites(old, new, refusing)


def first_answer_at_stake(rewrites):
    return next((slot for slot in range(100) if rewrites.changes_answers(slot + 1)), None)


@pytest.mark.parametrize(
    ("slot", "is_refused"), [(3, True), (4, False), (5, False), (6, False), (7, True)]
)
def test_only_the_slots_of_an_older_difference_are_tolerated(slot, is_refused):
    rewrites = replay_with(OLD, tolerated=TOLERATED)
    rewrites.judge_outcome(slot, "pay", has_failed=True)
    assert (rewrites.found is not None) == is_refused


def test_a_new_edit_is_not_tolerated():
    rewrites = replay_with(NEW, tolerated=TOLERATED)
    rewrites.judge_outcome(5, "pay", has_failed=True)
    assert rewrites.found


@pytest.mark.parametrize(
    ("attributes", "is_refused"),
    [(("cents",), False), (("notes",), True), (("cents", "notes"), True)],
)
def test_only_the_attributes_of_an_older_difference_are_tolerated(attributes, is_refused):
    rewrites = replay_with(OLD, refusing=Refusing.ANY_STATE, tolerated=TOLERATED)
    rewrites.judge_meaning(Difference(9, 9, attributes=attributes))
    assert (rewrites.found is not None) == is_refused


@pytest.mark.parametrize(
    ("code", "refusing", "is_refused"),
    [
        (NEW, Refusing.NOTHING, False),
        (NEW, Refusing.EDITS, True),
        (OLD, Refusing.EDITS, False),
        (OLD, Refusing.ANY_STATE, True),
    ],
)
def test_another_state_is_refused_after_an_edit_or_by_a_setting(code, refusing, is_refused):
    rewrites = replay_with(code, refusing=refusing)
    rewrites.record_calls(3, ["pay"])
    rewrites.judge_state(STATE)
    assert (rewrites.found is not None) == is_refused


@pytest.mark.parametrize(
    ("slots", "suspects"), [((3, 5), (3, 5)), ((0, 5), (2, 5)), ((0, 1), (2, 2))]
)
def test_the_edited_calls_are_suspected_of_another_state(slots, suspects):
    rewrites = replay_with(NEW)
    for slot in slots:
        rewrites.record_calls(slot, ["pay"])
    rewrites.record_calls(7, ["pad"])
    rewrites.judge_state(STATE)
    assert rewrites.found.difference == Difference(*suspects, attributes=("cents",))


def test_a_peer_must_confirm_from_the_first_rewrite_through_the_highest_slot():
    rewrites = replay_with(NEW)
    rewrites.record_calls(3, ["pay"])
    rewrites.judge_outcome(3, "pay", has_failed=True)
    rewrites.record_calls(6, ["pay"])
    rewrites.judge_state(STATE)
    rewrites.judge_outcome(4, "pay", has_failed=True)
    assert rewrites.found.difference == Difference(3, 3, in_results=True)
    assert rewrites.last_suspect_slot == 6


def test_any_call_of_an_untyped_class_counts_as_edited():
    rewrites = replay_with({ANY_COMMAND: 2}, {0: {ANY_COMMAND: 1}})
    assert rewrites.record_calls(3, ["pay"]) == Difference(3, 3, commands=("pay",))


@pytest.mark.parametrize(
    ("deploys", "edited"),
    [
        ({0: THIRD}, [0, 1, 2, 3, 4, 5]),
        ({0: OLD, 3: NEW}, [3, 4, 5]),
        ({0: THIRD, 2: OLD, 4: NEW}, [4, 5]),
        ({0: OLD | {"pad": 2}, 3: NEW}, [3, 4, 5]),
    ],
)
def test_a_call_is_not_edited_if_the_same_code_has_run_it_before(deploys, edited):
    rewrites = replay_with(OLD, deploys)
    assert [slot for slot in range(6) if rewrites.record_calls(slot, ["pay"])] == edited


@pytest.mark.parametrize(
    ("calls", "is_restoring"),
    [({1: ["pad"]}, False), ({1: ["pad", "pay"]}, True), ({1: ["pay"], 3: ["pay"]}, False)],
)
def test_going_back_restores_the_state_unless_the_edit_has_run_a_new_call(calls, is_restoring):
    rewrites = replay_with(OLD, {0: OLD, 3: NEW})
    for slot, names in calls.items():
        rewrites.record_calls(slot, names)
    assert rewrites.is_restoring == is_restoring


@pytest.mark.parametrize(("has_failed", "first"), [(True, 4), (False, None)])
def test_only_a_success_that_now_fails_changes_an_answer(has_failed, first):
    rewrites = replay_with(OLD)
    rewrites.judge_outcome(4, "pay", has_failed=has_failed)
    rewrites.judge_outcome(6, "pay", has_failed=has_failed)
    assert first_answer_at_stake(rewrites) == first


@pytest.mark.parametrize(
    ("name", "failed", "signatures", "first"),
    [
        ("pay", (), SIGNATURES, 2),
        ("pay", (0,), SIGNATURES, None),
        ("pad", (), SIGNATURES, None),
        ("pay", (), {"pay": 1}, None),
    ],
    ids=["edited", "had failed", "not edited", "other parameters"],
)
def test_a_rewrite_puts_each_success_of_an_edited_command_at_stake(name, failed, signatures, first):
    rewrites = replay_with(NEW, signatures=signatures)
    rewrites.record_successes(2, {0: name}, failed)
    rewrites.record_successes(3, {0: name}, failed)
    rewrites.judge_outcome(4, "pay", has_failed=False)
    assert first_answer_at_stake(rewrites) == first


def test_a_crash_without_a_recorded_result_puts_no_earlier_success_at_stake():
    rewrites = replay_with(NEW)
    rewrites.record_successes(2, {0: "pay"}, failed=())
    rewrites.judge_crash(4, "pay")
    assert rewrites.found.difference == Difference(4, 4, in_results=True)
    assert first_answer_at_stake(rewrites) is None


@pytest.mark.parametrize(
    ("code", "changed", "first"),
    [(OLD, None, 2), (NEW, None, 2), (OLD, "pad", 2), (NEW, "pad", None), (OLD, "tip", None)],
)
def test_a_state_that_nothing_explains_is_at_stake_from_its_first_slot(code, changed, first):
    rewrites = replay_with(code, signatures=SIGNATURES | {"tip": 0})
    if changed:
        rewrites.judge_outcome(5, changed, has_failed=False)
    rewrites.judge_state(STATE)
    assert first_answer_at_stake(rewrites) == first


@pytest.mark.parametrize("judge", [Rewrites.judge_crash, Rewrites.judge_lost_rejection])
@pytest.mark.parametrize(
    ("slot", "name", "is_refused"), [(3, "pay", True), (2, "pay", False), (3, "pad", False)]
)
def test_a_crash_is_a_rewrite_only_if_other_code_ran_that_call(judge, slot, name, is_refused):
    rewrites = replay_with(OLD, {0: OLD, 3: NEW})
    judge(rewrites, slot, name)
    found = rewrites.found and rewrites.found.difference
    assert found == (Difference(slot, slot, in_results=True) if is_refused else None)


@pytest.mark.parametrize(
    ("deploys", "judge", "is_new_edit"),
    [
        ({0: OLD}, partial(Rewrites.judge_outcome, name="pay", has_failed=False), True),
        ({0: OLD}, partial(Rewrites.judge_outcome, name="tip", has_failed=True), True),
        ({0: OLD}, partial(Rewrites.judge_outcome, name="tip", has_failed=False), False),
        ({0: OLD}, partial(Rewrites.judge_crash, name="pay"), False),
        ({0: NEW, 1: OLD}, partial(Rewrites.judge_outcome, name="pay", has_failed=True), False),
    ],
    ids=["edit", "lost success", "new command", "unrecorded", "rollback"],
)
def test_only_a_rewrite_that_this_deploy_has_caused_is_a_new_edit(deploys, judge, is_new_edit):
    rewrites = replay_with(NEW, deploys, signatures=SIGNATURES | {"tip": 0})
    judge(rewrites, 4)
    assert rewrites.found
    assert rewrites.is_new_edit == is_new_edit


def test_peers_are_asked_for_the_code_that_ran_last():
    assert replay_with(THIRD, {0: OLD, 3: NEW}).earlier_code == checksum_of(NEW)


@pytest.mark.parametrize(
    ("code", "deploys", "advice"),
    [
        (OLD, {0: OLD}, "No command seems to be edited"),
        ({}, {0: {}}, "make the change in a new version"),
        (NEW, {0: OLD}, "make the change in a new version"),
        (OLD, {0: OLD, 1: NEW}, "has already run new calls"),
    ],
)
def test_the_advice_fits_the_deploy(code, deploys, advice):
    rewrites = replay_with(code, deploys)
    rewrites.judge_outcome(4, "pay", has_failed=True)
    text = str(rewrites.error(rewrites.found, "A"))
    assert advice in text
    assert "pay in slot 4 succeeded, but now fails" in text


def test_the_advice_for_an_unrecorded_call_is_to_run_it_with_the_old_code():
    rewrites = replay_with(NEW)
    rewrites.judge_crash(4, "pay")
    assert "which it ran last, before you deploy again" in str(rewrites.error(rewrites.found, "A"))


def run(start=0, **fields):
    return FirstRun(start, is_state_checked=True, **fields)


def case(members="ABC", **agreeing):
    """C would give up slots 4 to 6."""
    return Case(Span(4, 6), agreeing, "C", Quorums.majority(members))


@pytest.mark.parametrize(
    ("led", "confirms"),
    [
        ([(4, 6)], True),
        ([(0, 1), (3, 7)], True),
        ([(5, 6)], False),
        ([(4, 5)], False),
        ([(4, 4), (6, 6)], False),
    ],
)
def test_a_leader_confirms_only_if_one_term_covers_all_slots(led, confirms):
    terms = tuple(Span(*term) for term in led)
    assert leader_agrees(case(A=run(led=terms), B=run())) == (["A"] if confirms else [])


@pytest.mark.parametrize("rule", [leader_agrees, all_others_agree])
@pytest.mark.parametrize(
    ("unchecked", "confirms"), [((1, 3), True), ((1, 4), False), ((6, 9), False), ((7, 9), True)]
)
def test_a_member_that_could_not_check_those_answers_confirms_nothing(rule, unchecked, confirms):
    leader = run(led=(Span(0, 9),), unchecked=Span(*unchecked))
    assert bool(rule(case(A=leader, B=run()))) == confirms


def test_a_quorum_is_not_all_other_members():
    assert all_others_agree(case("ABCDE", A=run(), B=run(), D=run())) == []


def test_only_a_member_that_ran_the_first_slot_when_it_was_new_has_a_first_run():
    assert first_run_agrees(case(A=run(start=4), B=run(start=5))) == ["A"]


def test_only_a_first_run_with_the_earlier_code_shows_the_earlier_result():
    peers = case("ABCD", A=run(code=7), B=run(code=8), D=run(start=5, code=7))
    assert earlier_code_agrees(7, peers) == ["A"]


@pytest.mark.parametrize(
    ("quorums", "agreeing", "confirms"),
    [
        (Quorums.majority("ABC"), "A", False),
        (Quorums.majority("ABC"), "AB", True),
        (Quorums.flexible("ABCD", phase1=3, phase2=2), "AB", False),
    ],
)
def test_members_confirm_an_unrecorded_call_if_the_rest_cannot_choose(quorums, agreeing, confirms):
    peers = case(**dict.fromkeys(agreeing, run()))._replace(quorums=quorums)
    assert bool(a_voter_agrees(peers)) == confirms

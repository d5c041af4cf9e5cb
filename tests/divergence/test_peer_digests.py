"""What a node concludes from the digests and samples that its peers report."""

import pytest
from msgspec.structs import replace

from paxos import Quorums
from paxos._engine.divergence.comparison import (
    MAX_HISTORY,
    MAX_STATES,
    Comparison,
    DigestHistory,
    DigestReport,
)
from paxos._engine.divergence.findings import MAX_LISTED, MAX_NAMES, Difference, Divergence, Span
from paxos._engine.divergence.first_run import Sample
from paxos._engine.divergence.verdict import RESULTS, QuorumVerdict
from paxos.state_machine._calls.combined import OBJECTS
from paxos.state_machine._inspection.checksums import Key

SAME = bytes(8)
OTHER = b"another!"
THIRD = b"a third!"
PARTS = ("cents", "notes")
THREE = Quorums.majority("ABC")


def state(**checksums):
    return {Key(name, schema=0): checksum for name, checksum in checksums.items()}


EQUAL = state(cents=0, notes=0)
UNEQUAL = state(cents=1, notes=0)


def report(digests=(), states=(), agrees_with="", epoch=0, **fields):
    return DigestReport(epoch, dict(digests), dict(states), tuple(agrees_with), **fields)


def tell(comparison, **reports):
    for node_id, each in reports.items():
        comparison.receive(node_id, each)
    comparison.compare()
    return comparison


def compared(**reports):
    """This node is C. It has the digest `SAME` and the state `EQUAL` after 0 to 20 slots."""
    comparison = Comparison(0, SAME, epoch=0)
    for slot in range(21):
        comparison.add_state(Sample(slot, EQUAL))
    for _ in range(20):
        comparison.history.append(SAME)
    return tell(comparison, **reports)


def difference_in(comparison):
    divergence = comparison.divergence("C", "ABCDE")
    return divergence and divergence.difference


def outvoted(node_id="C", quorum="AB", **parts):
    spans = {RESULTS if name == "results" else name: Span(*each) for name, each in parts.items()}
    return QuorumVerdict((node_id,), tuple(quorum), spans)


HARMLESS = replace(outvoted("D", results=(3, 4)), was_state_equal=True)


# Locating a difference.


def test_the_history_keeps_the_newest_digests_under_their_slots():
    history = DigestHistory(5, SAME)
    last = 5 + MAX_HISTORY
    for slot in range(6, last + 1):
        history.append(slot.to_bytes(8) + b"the rest is dropped")
    assert history.slots == range(5 + MAX_HISTORY // 2, last + 1)
    for slot in history.slots[0], last:
        assert history[slot] == slot.to_bytes(8)


@pytest.mark.parametrize("cause", [0, 1, 777, 4990, 4999])
def test_a_few_reports_narrow_a_difference_down_to_its_slot(cause):
    one = Comparison(0, SAME, epoch=0)
    other = Comparison(0, SAME, epoch=0)
    for slot in range(5000):
        one.history.append(SAME)
        other.history.append(SAME if slot < cause else OTHER)
    for _ in range(3):
        tell(one, A=other.report_to("C"))
        tell(other, C=one.report_to("A"))
    assert difference_in(one) == Difference(cause, cause, in_results=True)
    assert len(one.report_to("A").digests) < 20


def test_results_differ_somewhere_between_an_equal_digest_and_another_one():
    comparison = compared(A=report({3: SAME, 8: OTHER}))
    assert difference_in(comparison) == Difference(3, 7, in_results=True)


def test_a_peer_that_is_ahead_gets_no_digest_of_its_slot():
    assert max(compared(A=report({30: SAME})).report_to("A").digests) == 20


def test_an_older_equal_sample_does_not_widen_a_difference():
    comparison = compared(A=report({5: SAME, 8: OTHER}))
    assert difference_in(tell(comparison, A=report({2: SAME}))).first == 5


def test_a_lagging_peer_gets_the_digest_of_its_own_slot():
    assert 3 in compared(A=report({2: SAME, 3: SAME})).report_to("A").digests


def test_a_digest_that_this_node_has_not_reached_is_not_compared():
    assert difference_in(compared(A=report({21: OTHER}))) is None


@pytest.mark.parametrize(
    ("checksums", "suspects"),
    [
        ({4: 0, 9: 1, 12: 1}, (4, 8)),
        ({9: 1}, (0, 8)),
        ({0: 1}, (0, 0)),
        ({9: 1, 12: 0}, None),
        ({9: 1, 12: 0, 15: 1}, (12, 14)),
    ],
)
@pytest.mark.parametrize("order", [list, reversed])
def test_a_state_differs_from_its_last_equal_sample_to_the_next_one(checksums, suspects, order):
    comparison = compared()
    for slot in order(checksums):
        tell(comparison, A=report(states={slot: state(cents=checksums[slot])}))
    assert difference_in(comparison) == (suspects and Difference(*suspects, attributes=("cents",)))


def test_a_report_has_the_earliest_cause_and_all_attributes():
    comparison = compared(
        A=report(states={1: EQUAL, 9: UNEQUAL}), B=report(states={3: EQUAL, 6: state(notes=1)})
    )
    assert difference_in(comparison) == Difference(3, 5, attributes=PARTS)


def test_a_restart_of_a_peer_erases_what_was_known_about_it():
    comparison = compared(A=report({5: OTHER}))
    assert difference_in(tell(comparison, A=report({3: SAME})))
    assert difference_in(tell(comparison, A=report({3: SAME}, epoch=1))) is None


def test_an_acknowledgment_erases_differences_in_results_only():
    comparison = compared(A=report({5: OTHER}, {9: UNEQUAL}))
    comparison.acknowledge(21, SAME)
    assert difference_in(tell(comparison)) == Difference(0, 8, attributes=("cents",))


def test_a_snapshot_erases_all_comparisons_here_and_on_the_peers():
    comparison = compared(A=report({5: OTHER}, {9: UNEQUAL, 10: UNEQUAL}))
    comparison.add_scan(Sample(10, EQUAL))
    before = comparison.report_to("A")
    comparison.start_over(30, SAME)
    assert difference_in(tell(comparison)) is None
    assert comparison.report_to("A").epoch != before.epoch
    assert comparison.missed_below == 30


def test_small_samples_displace_neither_a_large_one_nor_a_scan_from_a_report():
    comparison = Comparison(0, SAME, epoch=0)
    objects = {Key(OBJECTS, schema=0): 0}
    comparison.add_state(Sample(1, EQUAL))
    for slot in range(2, 9):
        comparison.add_state(Sample(slot, objects))
    for slot in 3, 4, 8:
        comparison.add_scan(Sample(slot, UNEQUAL))
    assert comparison.newest_states() == {1: EQUAL, 4: UNEQUAL, 7: objects, 8: objects | UNEQUAL}


def test_only_the_newest_samples_are_kept():
    comparison = Comparison(0, SAME, epoch=0)
    for slot in range(MAX_STATES + 1):
        comparison.add_state(Sample(slot, EQUAL))
    assert list(comparison.states) == list(range(1, MAX_STATES + 1))


def test_a_node_claims_to_agree_only_with_peers_that_it_has_found_equal():
    comparison = compared(A=report({0: SAME}), B=report({5: SAME}, {5: UNEQUAL}), D=report())
    assert comparison.report_to("A").agrees_with == ("A",)


# Missed entries.


@pytest.mark.parametrize(("log_end", "missed_below"), [(0, 5), (8, 8)])
def test_only_the_first_report_of_a_peer_shows_what_this_node_has_missed(log_end, missed_below):
    comparison = compared(A=report({4: SAME, 5: SAME}, log_end=log_end), B=report({1: SAME}))
    tell(comparison, A=report({15: SAME}))
    assert comparison.missed_below == missed_below


# Verdicts.


def test_a_verdict_has_the_narrowest_cause_that_its_quorum_shows():
    comparison = compared(
        A=report({2: SAME, 7: OTHER, 9: OTHER}, {1: EQUAL, 9: UNEQUAL}, "B"),
        B=report({4: SAME, 7: OTHER}, {3: EQUAL, 9: UNEQUAL}, "A"),
    )
    assert comparison.verdict("C", THREE) == outvoted(results=(4, 6), cents=(3, 8))


@pytest.mark.parametrize(
    "of_b",
    [
        report({7: THIRD}, agrees_with="A"),
        report({8: OTHER}, agrees_with="A"),
        report({7: OTHER}, agrees_with="A", verdict=outvoted("B", cents=(0, 1))),
    ],
    ids=["another digest", "another slot", "outvoted itself"],
)
def test_there_is_no_verdict_if_the_second_peer_has(of_b):
    assert compared(A=report({7: OTHER}, agrees_with="B"), B=of_b).verdict("C", THREE) is None


def test_there_is_no_verdict_if_the_peers_do_not_agree_with_each_other():
    assert compared(A=report({7: OTHER}), B=report({7: OTHER})).verdict("C", THREE) is None


def test_peers_that_agree_only_on_another_attribute_give_no_verdict():
    comparison = compared(
        A=report(states={9: UNEQUAL}, agrees_with="B"),
        B=report(states={9: state(cents=2, notes=0)}, agrees_with="A"),
    )
    assert comparison.verdict("C", THREE) is None


def test_a_common_sample_from_before_a_difference_is_no_verdict():
    comparison = compared(
        A=report(states={3: EQUAL, 9: UNEQUAL}, agrees_with="B"),
        B=report(states={3: EQUAL, 10: UNEQUAL}, agrees_with="A"),
    )
    assert comparison.verdict("C", THREE) is None


@pytest.mark.parametrize(("phase1", "phase2"), [(2, 3), (3, 2)])
def test_a_verdict_needs_a_quorum_of_both_phases(phase1, phase2):
    peers = dict.fromkeys("AB", report({7: OTHER}, agrees_with="AB"))
    quorums = Quorums.flexible("ABCD", phase1=phase1, phase2=phase2)
    assert compared(**peers).verdict("C", quorums) is None


@pytest.mark.parametrize(("slot", "ends"), [(7, False), (8, True)])
def test_an_acknowledgment_ends_a_verdict_on_earlier_results_only(slot, ends):
    comparison = compared()
    comparison.acknowledge(slot + 1, SAME)
    verdict = comparison.unresolved(outvoted(results=(3, 7), cents=(3, 4)), "C", THREE, ["cents"])
    assert set(verdict.parts) == ({"cents"} if ends else {RESULTS, "cents"})


def test_an_agreement_does_not_end_a_verdict_if_the_peer_has_differed_again():
    comparison = compared(A=report(states={10: EQUAL, 12: UNEQUAL}))
    assert comparison.unresolved(outvoted(cents=(3, 4)), "C", THREE, ["cents"])


@pytest.mark.parametrize(
    ("peers", "distrusts", "cents"),
    [
        ({"A": {8: EQUAL}}, False, None),
        ({"A": {7: EQUAL}}, True, None),
        ({"A": {8: state(cents=0)}}, True, None),
        ({"D": {8: EQUAL}}, True, None),
        ({"A": {2: EQUAL, 9: UNEQUAL}}, True, (2, 8)),
        ({"A": {9: UNEQUAL}, "B": {9: EQUAL}}, False, None),
        ({"A": {9: UNEQUAL}, "B": {7: EQUAL}}, True, (0, 8)),
    ],
)
def test_outvoted_results_distrust_the_state_until_it_equals_one_of_the_quorum(
    peers, distrusts, cents
):
    comparison = compared(**{name: report(states=states) for name, states in peers.items()})
    verdict = comparison.extended_to_state(outvoted(results=(3, 7)), PARTS)
    assert (verdict.distrusts_state, verdict.parts.get("cents")) == (distrusts, cents)


def test_a_later_verdict_keeps_what_an_earlier_one_knew():
    earlier = replace(outvoted(results=(3, 7), cents=(1, 2)), was_state_equal=True)
    merged = outvoted(quorum="AD", results=(0, 9), notes=(4, 5)).merge(earlier)
    assert merged == replace(earlier, quorum=("A", "D"), parts=earlier.parts | {"notes": (4, 5)})
    assert merged.distrusts_state


def test_a_stored_verdict_adds_its_attributes_to_a_present_difference():
    present = Divergence(("C",), ("A",), Difference(3, 3, in_results=True))
    completed = outvoted(cents=(1, 2)).added_to(present)
    assert completed == replace(present, difference=Difference(3, 3, True, (), ("cents",)))


def test_a_peer_is_on_this_side_only_if_it_was_compared_in_all_that_differs():
    comparison = compared(A=report({7: OTHER}, {7: UNEQUAL}), B=report({9: SAME}))
    assert comparison.divergence("C", "ABC").own_side == ("C",)


def test_a_node_that_is_no_member_is_on_no_side():
    assert difference_in(compared(X=report({7: OTHER}))) is None


@pytest.mark.parametrize(
    ("quorum", "states", "is_recalled"),
    [("BC", {}, True), ("BC", {4: EQUAL}, True), ("BC", {5: EQUAL}, False), ("BD", {}, False)],
)
def test_a_node_recalls_the_verdict_that_it_took_part_in(quorum, states, is_recalled):
    comparison = compared(A=report(states=states, verdict=outvoted("A", quorum, cents=(3, 4))))
    assert (difference_in(comparison) is not None) == is_recalled


def test_the_side_against_a_recalled_verdict_has_its_quorum_and_who_was_compared_since():
    comparison = compared(
        A=report(verdict=outvoted("A", "BC", cents=(3, 4))),
        B=report({9: SAME}),
        D=report({9: SAME}, {5: EQUAL}),
        E=report({9: SAME}),
    )
    assert comparison.divergence("C", "ABCDE").own_side == ("B", "C", "D")


@pytest.mark.parametrize(
    ("of_d", "was_on_own_side", "is_distrusted"),
    [
        (report({9: OTHER}, verdict=outvoted("D", cents=(0, 1))), False, True),
        (report({9: OTHER}, verdict=HARMLESS), False, False),
        (report({9: OTHER}), True, False),
        (report(), True, True),
        (report(), False, False),
    ],
)
def test_a_node_is_distrusted_while_it_may_share_an_outvoted_state(
    of_d, was_on_own_side, is_distrusted
):
    verdict = replace(outvoted(cents=(3, 4)), own_side=("C", "D") if was_on_own_side else ("C",))
    distrusted = compared(A=report({9: SAME}), D=of_d).distrusted(verdict)
    assert distrusted == (("C", "D") if is_distrusted else ("C",))


@pytest.mark.parametrize(
    ("verdict", "of_b", "has_split"),
    [
        (outvoted(results=(3, 4)), THIRD, True),
        (outvoted(results=(3, 4)), OTHER, False),
        (outvoted(cents=(3, 4)), THIRD, False),
    ],
)
def test_other_results_in_its_quorum_suspend_only_a_verdict_on_results(verdict, of_b, has_split):
    comparison = compared(A=report({8: OTHER, 9: OTHER}), B=report({8: OTHER, 9: of_b}))
    assert comparison.has_split(verdict, THREE) == has_split


@pytest.mark.parametrize(
    ("of_d", "of_a", "is_outvoted"),
    [
        (report(verdict=outvoted("D", cents=(3, 4))), {}, True),
        (report(verdict=HARMLESS), {}, False),
        (report(states={9: UNEQUAL}), {9: EQUAL}, True),
        (report(states={9: UNEQUAL}), {8: EQUAL}, False),
        (report(states={9: EQUAL}), {9: EQUAL}, False),
    ],
)
def test_the_state_of_a_peer_is_outvoted_by_its_verdict_or_by_a_quorum(of_d, of_a, is_outvoted):
    comparison = compared(A=report(states=of_a), D=of_d)
    assert (comparison.outvoted_state_of("D", "C", THREE) is not None) == is_outvoted
    assert comparison.outvoted_state_of("E", "C", THREE) is None


def test_only_members_that_would_send_a_snapshot_count_before_one():
    comparison = compared(
        A=report(states={9: UNEQUAL}),
        B=report({4: SAME, 7: OTHER}, verdict=HARMLESS),
        D=report(states={2: state(notes=1)}, verdict=outvoted("D", notes=(0, 1))),
        X=report({1: OTHER}),
    )
    assert comparison.disagreement("C", "ABCD").parts == {"cents": (0, 8), RESULTS: (4, 6)}


# What is worth a scan.


@pytest.mark.parametrize(
    ("peer", "verdict", "doubts"),
    [
        (report({3: SAME, 8: OTHER}), None, {7}),
        (report({8: OTHER}, {8: EQUAL}), None, set()),
        (report({8: OTHER}, {8: UNEQUAL}), None, set()),
        (report(), outvoted(results=(1, 2), cents=(3, 5)), {5}),
        (report(verdict=outvoted("A", results=(1, 2))), None, {2}),
    ],
)
def test_a_part_is_in_doubt_until_it_was_compared_after_a_difference(peer, verdict, doubts):
    assert compared(A=peer).doubts("cents", verdict) == doubts


@pytest.mark.parametrize(
    ("of_a", "of_b", "slots"),
    [
        ({9: UNEQUAL}, {}, {8}),
        ({9: UNEQUAL}, {9: EQUAL}, set()),
        ({9: UNEQUAL}, {9: UNEQUAL}, set()),
        ({25: EQUAL, 30: UNEQUAL}, {25: EQUAL, 30: EQUAL}, {29}),
        ({30: UNEQUAL}, {30: UNEQUAL}, set()),
        ({30: UNEQUAL}, {30: state(notes=1)}, set()),
    ],
)
def test_a_disagreement_is_open_while_a_third_node_is_on_no_side(of_a, of_b, slots):
    comparison = compared(A=report(states=of_a), B=report(states=of_b))
    assert comparison.open_disagreements("cents") == comparison.doubts("cents", None) == slots


# Descriptions.


def test_merged_differences_cover_both():
    one = Difference(3, 5, True, ("pay",), ("cents",))
    other = Difference(4, 9, False, ("pad", "pay"), ("notes",))
    assert other.merge(one) == Difference(3, 9, True, ("pay", "pad"), PARTS)
    assert one.merge(other) == Difference(3, 9, True, ("pad", "pay"), ("notes", "cents"))


@pytest.mark.parametrize(("count", "has_others"), [(MAX_LISTED, False), (MAX_NAMES + 3, True)])
def test_a_description_says_if_it_omits_commands(count, has_others):
    many = Difference(3, 3, commands=tuple(map(str, range(count))))
    assert ("and others" in str(many.merge(many))) == has_others


@pytest.mark.parametrize(
    ("difference", "text"),
    [
        (Difference(3, 3, in_results=True), "the results differ in slot 3"),
        (Difference(3, 5, attributes=("cents",)), "the contents of cents differ in slots 3 to 5"),
    ],
)
def test_an_acknowledgment_is_suggested_only_if_no_state_differs(difference, text):
    description = str(Divergence(("C",), ("A", "B"), difference))
    assert f"(A, B) and C have diverged: {text}." in description
    assert ("paxos acknowledge" in description) == difference.in_results

"""One Prepare for all slots, and promises in pages: each page is a promise for its own slots."""

from __future__ import annotations

from log.by_hand import (
    A1,
    A2,
    B1,
    B2,
    B9,
    C1,
    after,
    chosen,
    commands,
    hear,
    leading,
    new_log,
    page,
    proposed,
    said,
    vote,
)
from log.log_world import SMALL
from paxos import Nack, Proposal
from paxos.log.entries import NO_OP, Limits
from paxos.log.events import LogStep
from paxos.log.messages import (
    EVERY_LATER_SLOT,
    AcceptIn,
    ChosenBelow,
    Decisions,
    Learn,
    PrepareFrom,
    PromiseFrom,
)
from paxos.log.slots import Promises
from paxos.node import Phase

TEA, MILK = Proposal(B1, commands("tea")), Proposal(C1, commands("milk"))


def accepted_in(*slots: int) -> list[AcceptIn[str]]:
    return [AcceptIn(slot, TEA) for slot in slots]


# Who promises.


def test_one_promise_without_votes_covers_every_slot() -> None:
    step = hear(new_log(), "B", PrepareFrom(B1, 0))
    assert said(step, PromiseFrom, to="B") == [PromiseFrom(B1, 0, EVERY_LATER_SLOT, 0)]


def test_a_promise_reports_votes_from_the_requested_slot_onward() -> None:
    log = after(new_log(), "B", *accepted_in(0, 2))
    (promise,) = said(hear(log, "B", PrepareFrom(B2, 1)), PromiseFrom)
    assert (promise.slot, promise.accepted) == (1, ((2, TEA),))


def test_a_page_ends_where_the_next_vote_would_no_longer_fit() -> None:
    log = after(new_log(), "B", *accepted_in(0, 1, 3, 5))
    (promise,) = said(hear(log, "B", PrepareFrom(B2, 0)), PromiseFrom)
    assert [slot for slot, _ in promise.accepted] == [0, 1, 3]
    assert promise.end == 5


def test_a_page_is_bounded_by_size_but_holds_at_least_one_vote() -> None:
    light = Limits[str](window=4, page_weight=1)
    log = after(new_log(limits=light), "B", *accepted_in(0, 1))
    (promise,) = said(hear(log, "B", PrepareFrom(B2, 0)), PromiseFrom)
    assert (promise.accepted, promise.end) == (((0, TEA),), 1)


def test_a_promise_starts_after_the_chosen_slots_of_its_sender() -> None:
    log = chosen(leading().append(("tea",)).node, 0)
    (promise,) = said(hear(log, "B", PrepareFrom(B2, 0)), PromiseFrom)
    assert (promise.slot, promise.chosen_below, promise.accepted) == (1, 1, ())


def test_a_duplicate_prepare_gets_an_identical_promise() -> None:
    one = hear(new_log(), "B", PrepareFrom(B1, 0))
    assert hear(one.node, "B", PrepareFrom(B1, 0)).messages == one.messages


def test_an_acceptor_ignores_a_prepare_for_a_ballot_it_has_voted_in() -> None:
    log = after(new_log(), "B", *accepted_in(1))
    assert hear(log, "B", PrepareFrom(B1, 0)) == LogStep(log)
    assert said(hear(log, "B", PrepareFrom(B1, 2)), PromiseFrom) != []


def test_a_lower_prepare_is_refused() -> None:
    log = after(new_log(), "B", PrepareFrom(B2, 0))
    assert said(hear(log, "C", PrepareFrom(C1, 5)), Nack, to="C") == [Nack(C1, B2)]


# Who asks.


def test_a_leader_prepares_once_for_all_slots() -> None:
    step = new_log().prepare()
    assert said(step, PrepareFrom, to="B") == [PrepareFrom(A1, 0)]
    log = leading()
    for n in range(SMALL.window):
        step = log.append((f"c{n}",))
        assert said(step, PrepareFrom) == []
        log = step.node
    assert log.proposer.next_slot == SMALL.window


def test_a_leader_adopts_the_reported_value_in_each_slot() -> None:
    log = new_log().prepare().node
    log = after(log, "A", page(log))
    step = hear(log, "B", page(log, accepted={0: TEA, 2: MILK}))
    assert proposed(step) == {0: TEA.value, 1: NO_OP, 2: MILK.value}


def test_promises_also_count_for_slots_after_a_chosen_slot() -> None:
    log = after(new_log(), "B", Decisions(1, (TEA,), 0), AcceptIn(2, TEA)).prepare().node
    log = after(log, "B", page(log, accepted={2: TEA}))
    assert proposed(hear(log, "C", page(log))) == {0: NO_OP, 2: TEA.value}


def test_of_two_reports_in_a_slot_the_higher_one_is_adopted() -> None:
    log = new_log().prepare().node
    log = after(log, "A", page(log, accepted={0: Proposal(A1, NO_OP)}))
    step = hear(log, "B", page(log, accepted={0: MILK}))
    assert proposed(step) == {0: MILK.value}


def test_the_first_page_prepares_only_the_slots_that_it_covers() -> None:
    log = new_log().prepare().node
    log = after(log, "A", page(log))
    step = hear(log, "B", page(log, 0, 2, accepted={0: TEA, 1: TEA}))
    assert step.node.leads
    assert sorted(proposed(step)) == [0, 1]
    assert proposed(step.node.append(("own",))) == {}


def test_the_next_page_is_requested_immediately_from_the_end_of_the_first() -> None:
    log = new_log().prepare().node
    log = after(log, "A", page(log))
    step = hear(log, "B", page(log, 0, 2, accepted={0: TEA, 1: TEA}))
    assert said(step, PrepareFrom, to="B") == [PrepareFrom(log.ballot, 2)]
    step = hear(step.node, "B", page(log, 2, accepted={2: MILK}))
    assert proposed(step) == {2: MILK.value}


def test_two_first_pages_of_different_length_prepare_only_what_both_cover() -> None:
    log = new_log().prepare().node
    log = after(log, "A", page(log, 0, 3, accepted={0: TEA}))
    step = hear(log, "B", page(log, 0, 1, accepted={0: TEA}))
    assert sorted(proposed(step)) == [0]


def test_a_late_promise_of_a_third_member_does_not_change_what_is_proposed() -> None:
    log = leading().append(("own",)).node
    log = after(log, "C", page(log, accepted={0: Proposal(B1, commands("other")), 2: TEA}))
    proposals = [node.proposer.proposal for node in log.slots.nodes]
    assert proposals == [Proposal(log.ballot, commands("own"))]


def test_a_duplicate_page_counts_once() -> None:
    log = new_log().prepare().node
    log = after(log, "B", page(log, 0, 2, accepted={0: TEA}), page(log, 0, 2, accepted={0: TEA}))
    assert not log.leads
    assert log.slots.promises.ranges == (("B", 0, 2),)


def test_a_page_of_another_ballot_does_not_count() -> None:
    log = new_log().prepare().node
    assert hear(log, "B", PromiseFrom(B9, 0, EVERY_LATER_SLOT, 0)).node is log


def test_a_page_after_the_ballot_was_lost_does_not_count() -> None:
    log = new_log().prepare().node
    log = after(log, "B", Nack(log.ballot, B9))
    log = after(log, "C", Nack(log.ballot, B9))
    assert log.phase is Phase.IDLE
    assert hear(log, "C", page(log)).node is log


def test_an_ended_ballot_leaves_no_state() -> None:
    log = leading().append(("tea",)).node.abandon()
    assert (log.slots.promises, log.proposer.open_weights) == (Promises(), ())


def test_a_higher_ballot_starts_with_no_open_slots() -> None:
    log = leading().append(("tea",)).node.prepare().node
    assert (log.leads, log.proposer.next_slot, log.proposer.open_weights) == (False, 0, ())


def test_learning_does_not_revive_an_abandoned_ballot() -> None:
    log = leading().append(("tea",)).node.append(("milk",)).node.abandon()
    log = after(log, "B", Decisions(0, (Proposal(A1, commands("tea")),), 1))
    assert (log.chosen_below, log.leads) == (1, False)


def test_only_the_first_ballot_after_a_transfer_is_marked_as_a_takeover() -> None:
    wanted = new_log().take_over_from(B1).prepare()
    assert said(wanted, PrepareFrom, to="C") == [PrepareFrom(A1, 0, B1)]
    own = wanted.node.abandon().prepare()
    assert said(own, PrepareFrom, to="C") == [PrepareFrom(A2, 0)]


def test_one_refusal_does_not_end_a_ballot() -> None:
    log = new_log().prepare().node
    assert after(log, "B", Nack(log.ballot, B9)).phase is Phase.PREPARING


def test_a_leader_rejected_by_a_quorum_steps_down() -> None:
    log = after(leading(), "B", Nack(A1, B9))
    assert log.leads
    log = after(log, "C", Nack(A1, B9))
    assert (log.leads, log.slots.promises) == (False, Promises())


def test_a_page_from_a_nonvoter_does_not_count() -> None:
    log = new_log().prepare().node
    assert hear(log, "X", page(log)).node is log


def test_a_page_is_truncated_where_the_configuration_is_unknown() -> None:
    log = new_log().prepare().node
    log = after(log, "A", page(log))
    votes = {0: TEA, SMALL.window + 1: MILK}
    log = after(log, "B", page(log, accepted=votes))
    assert log.slots.promises.ranges[1] == ("B", 0, SMALL.window + 1)
    assert log.slots.end == 1


def test_a_truncated_page_is_requested_again_once_the_log_advances() -> None:
    log = new_log().prepare().node
    log = after(log, "A", page(log))
    beyond = dict.fromkeys(range(SMALL.window + 2), TEA)
    log = after(log, "B", page(log, accepted=beyond))
    log = chosen(log, 0)
    step = log.send_again()
    assert said(step, PrepareFrom, to="B") == [PrepareFrom(log.ballot, SMALL.window)]


def test_nothing_is_requested_beyond_the_window() -> None:
    log = new_log().prepare().node
    step = hear(log, "B", page(log, accepted=dict.fromkeys(range(SMALL.window + 2), TEA)))
    assert step.messages == ()
    assert said(step.node.send_again(), PrepareFrom, to="B") == []


def test_a_truncated_page_is_requested_again_once_a_decision_frees_the_window() -> None:
    log = new_log().prepare().node
    log = after(log, "A", page(log))
    log = after(log, "B", page(log, accepted=dict.fromkeys(range(SMALL.window + 2), TEA)))
    step = vote(chosen(log, 0, voters="A"), "B", 0)
    assert said(step, PrepareFrom, to="B") == [PrepareFrom(log.ballot, SMALL.window)]


def test_a_page_beyond_the_window_only_reports_the_progress_of_its_sender() -> None:
    log = new_log().prepare().node
    late = page(log, 9, chosen_below=9, accepted={9: TEA})
    step = hear(log, "B", late)
    assert step.node.slots.promises == Promises()
    assert said(step, Learn, to="B") == [Learn(0)]


def test_a_promise_does_not_cover_slots_that_its_sender_has_trimmed() -> None:
    log = new_log().prepare().node
    log = after(log, "A", page(log))
    step = hear(log, "B", page(log, 2, chosen_below=2))
    assert not step.node.leads
    assert said(step, Learn, to="B") == [Learn(0)]


def test_a_candidate_leads_as_soon_as_it_has_learned_the_trimmed_slots() -> None:
    log = new_log().observe(B9).prepare().node
    log = after(log, "A", page(log))
    log = after(log, "B", page(log, 2, chosen_below=2))
    step = hear(log, "B", Decisions(0, (TEA, TEA), 2))
    assert step.node.leads
    assert step.node.chosen_below == 2


def test_a_candidate_repeats_its_request_for_trimmed_slots() -> None:
    log = new_log().prepare().node
    log = after(log, "A", page(log))
    log = after(log, "B", page(log, 2, chosen_below=2))
    assert said(log.send_again(), Learn, to="B") == [Learn(0)]


def test_a_leader_repeats_its_request_for_slots_that_a_member_has_trimmed() -> None:
    """Else it would stand before that slot forever, and all would follow it."""
    log = leading()
    log = after(log, "C", page(log, 2, chosen_below=2))
    assert log.leads
    assert said(log.send_again(), Learn, to="C") == [Learn(0)]


def test_a_leader_resends_prepare_only_for_slots_it_has_not_proposed_in() -> None:
    """For those before, a quorum has promised; and who has voted there stays silent."""
    log = leading().append(("tea",)).node
    assert said(log.send_again(), PrepareFrom, to="C") == [PrepareFrom(log.ballot, 1)]


def test_prepare_is_not_resent_to_a_member_that_promised_the_whole_window() -> None:
    assert said(leading(promised_by="ABC").send_again(), PrepareFrom) == []


def test_a_candidate_learns_from_a_leader_of_a_higher_ballot_and_gives_up() -> None:
    log = new_log().prepare().node
    log = after(log, "B", AcceptIn(0, Proposal(B9, NO_OP)), ChosenBelow(B9, 1))
    assert log.phase is Phase.IDLE


def test_a_node_without_a_ballot_has_nothing_to_retransmit() -> None:
    assert new_log().send_again().messages == ()


# The book of pages.


def test_contiguous_pages_merge_into_one_promise() -> None:
    promises = Promises().with_page("B", 0, 3).with_page("B", 3, 5)
    assert promises.ranges == (("B", 0, 5),)
    assert promises.for_slot(4) == ("B",)
    assert promises.for_slot(5) == ()


def test_a_duplicate_first_page_does_not_shrink_the_promise() -> None:
    promises = Promises().with_page("B", 0, 3).with_page("B", 3, 5)
    assert promises.with_page("B", 0, 3) == promises


def test_a_page_after_a_gap_does_not_cover_the_gap() -> None:
    promises = Promises().with_page("B", 0, 3).with_page("B", 5, 9)
    assert [slot for slot in range(10) if promises.for_slot(slot)] == [5, 6, 7, 8]


def test_pages_are_tracked_per_member() -> None:
    promises = Promises().with_page("C", 0, 3).with_page("B", 1, EVERY_LATER_SLOT)
    assert [member for member, _, _ in promises.ranges] == ["B", "C"]
    assert promises.for_slot(0) == ("C",)
    assert promises.for_all_from(1) == ("B",)
    assert not promises.holds_for_all_from(1)
    assert promises.of_members(("B",)).holds_for_all_from(1)
    assert promises.end_of("C") == 3
    assert promises.end_of("X") == 0

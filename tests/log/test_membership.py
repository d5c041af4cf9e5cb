"""Members come and go by entries of the log, which take effect one window later."""

from __future__ import annotations

import itertools
from dataclasses import replace

import pytest

from log.by_hand import (
    A1,
    B1,
    after,
    change,
    chosen,
    commands,
    fixed,
    hear,
    identity,
    leading,
    new_log,
    page,
    proposed,
    said,
    vote,
)
from log.clients import grown
from log.log_world import SMALL, LogWorld, configuration
from paxos import Envelope, EnvelopeRefused, MisuseError, Proposal, ProposalID
from paxos.log.entries import NO_OP, Change, Configuration, Configurations, Entry, Member
from paxos.log.events import Append, ChangeRefused, LogStep, MembersChanged, Removed
from paxos.log.log import Log
from paxos.log.messages import AcceptIn, ChosenBelow, Decisions, Learn, PrepareFrom, SavedBelow
from paxos.log.slots import LogState

W = SMALL.window


def caught_up(log: Log[str], *newcomers: str) -> Log[str]:
    for node_id in newcomers:
        log = after(log, node_id, Learn(log.chosen_below))
    return log


def changed(log: Log[str], *members: str, voters: str = "AB") -> Log[str]:
    """The log once a change to these members is chosen in the next slot."""
    log = caught_up(log, *members)
    slot = log.proposer.next_slot
    log = log.change_members(configuration(*members)).node
    return chosen(log, slot, voters=voters)


def deciders(log: Log[str], slot: int) -> tuple[str, ...]:
    return log.slots.at(slot).quorums.members


# When a change governs.


def test_a_membership_change_takes_effect_one_window_later() -> None:
    log = changed(leading(), *"ABD")
    assert log.chosen_below == 1
    assert deciders(log, W - 1) == ("A", "B", "C")
    assert deciders(log, W) == ("A", "B", "D")


def test_the_application_is_told_at_which_slot_a_change_takes_effect() -> None:
    log = caught_up(leading(), "D").change_members(configuration(*"ABD")).node
    step = vote(vote(log, "A", 0).node, "B", 0)
    assert MembersChanged(configuration(*"ABD"), W) in step.events


def test_an_idle_leader_fills_the_slots_before_a_pending_change() -> None:
    log = caught_up(leading(), "D").change_members(configuration(*"ABD")).node
    step = vote(vote(log, "A", 0).node, "B", 0)
    assert proposed(step) == dict.fromkeys(range(1, W), NO_OP)


def test_queued_commands_take_priority_over_no_ops() -> None:
    log = caught_up(leading(), "D").change_members(configuration(*"ABD")).node
    log = log.persist_began().append(("tea",)).node
    assert proposed(vote(vote(log, "A", 0).node, "B", 0))[1] == commands("tea")


def test_a_leader_needs_promises_from_the_new_members_before_proposing_to_them() -> None:
    log = changed(leading(), *"ADE")
    log = chosen(log, *range(1, W))
    assert log.chosen_below == log.proposer.next_slot == W
    assert proposed(log.append(("tea",))) == {}
    step = hear(log.append(("tea",)).node, "D", page(log, W))
    assert proposed(step) == {W: commands("tea")}


def test_new_members_are_asked_for_the_same_ballot_as_soon_as_the_change_is_chosen() -> None:
    log = caught_up(leading(), "D").change_members(configuration(*"ABD")).node
    step = vote(vote(log, "A", 0).node, "B", 0)
    assert said(step, PrepareFrom, to="D") == [PrepareFrom(log.ballot, 1)]


def test_each_slot_in_memory_is_prepared_by_its_own_configuration() -> None:
    log = after(new_log(), "B", AcceptIn(W, Proposal(B1, NO_OP)))
    log = after(log, "B", Decisions(0, (Proposal(B1, change(*"ADE")),), 1))
    assert deciders(log, W) == ("A", "D", "E")
    assert leading(log, promised_by="ABC").proposer.next_slot == W


def test_values_accepted_by_new_members_are_adopted() -> None:
    """A leader of the new members may have come before, under a lower ballot."""
    log = changed(leading(), *"ADE")
    log = chosen(log, *range(1, W))
    tea = Proposal(A1._replace(number=0), commands("tea"))
    assert proposed(hear(log, "D", page(log, W, accepted={W: tea}))) == {W: commands("tea")}


def test_votes_of_old_members_do_not_count_under_a_change() -> None:
    log = changed(leading(promised_by="ABC"), *"ABD")
    log = chosen(log, *range(1, W))
    log = after(log, "D", page(log, W))
    log = log.append(("tea",)).node
    assert chosen(log, W, voters="AC").chosen_below == W
    assert chosen(log, W, voters="AD").chosen_below == W + 1


def test_a_promise_of_new_members_does_not_count_for_slots_of_older_ones() -> None:
    """{A}, then {A, B, C}, then {A, D}: D says nothing of the slots that B and C decide."""
    log = leading(new_log(members="A"), promised_by="A")
    log = changed(log, *"ABC", voters="A")
    log = changed(caught_up(log, "D"), *"AD", voters="A")
    slots = range(log.chosen_below, log.proposer.next_slot)
    log = chosen(log, *slots, voters="A")
    assert deciders(log, log.chosen_below) == ("A", "B", "C")
    log = after(log, "D", page(log, log.chosen_below))
    assert proposed(log.append(("tea",))) == {}
    assert proposed(hear(log.append(("tea",)).node, "B", page(log, W))) != {}


def test_slots_beyond_the_window_are_prepared_again_when_their_members_change() -> None:
    """A laggard voted far ahead; then A and B promise under its old members, {A, B, C}."""
    far = W + 1
    log = after(new_log(), "A", AcceptIn(far, Proposal(A1._replace(number=0), NO_OP)))
    log = log.prepare().node
    old: dict[int, Proposal[Entry[str]]] = {
        0: Proposal(A1._replace(number=0), change(*"ABCDE")),
    }
    log = after(log, "B", page(log, accepted=old))
    log = after(log, "C", page(log, accepted=old))
    assert log.leads
    log = chosen(log, 0)
    assert deciders(log, far) == tuple("ABCDE")
    node = log.slots.at(far)
    assert node.proposer.phase is not log.phase
    assert node.proposer.promised_by == ("B", "C")


def test_a_removed_member_may_rejoin_with_a_new_incarnation() -> None:
    log = changed(leading(promised_by="ABC"), *"AB")
    again = Envelope(identity("C", "second"), "A", Learn(0))
    assert isinstance(log.admit(again).events[0], EnvelopeRefused)
    log = chosen(log, *range(1, W))
    assert log.admit(again).events == ()
    log = log.handle(again.sender, Learn(W)).node
    members = Configuration.of([*configuration(*"AB").members, Member("C", "second")])
    assert log.change_members(members).events == ()


def test_the_promise_of_a_member_that_left_is_forgotten() -> None:
    """It may come back with another disk, which has promised nothing."""
    log = changed(leading(promised_by="ABC"), *"AB")
    assert "C" in [member for member, _, _ in log.slots.promises.ranges]
    log = chosen(log, *range(1, W))
    assert [member for member, _, _ in log.slots.promises.ranges] == ["A", "B"]


def test_a_promise_from_an_old_incarnation_is_dropped_even_if_the_id_stays() -> None:
    """B prepares. A removes D, whose disk is lost, and adds it again; B learns both at once."""
    log = new_log("B", "ABCDE")
    log = log.observe(ProposalID(4, "A")).prepare().node
    log = after(log, "B", page(log))
    log = after(log, "D", page(log))
    again = Configuration.of([*configuration(*"ABCE").members, Member("D", "second")])
    entries = [change(*"ABCE"), *[NO_OP] * (W - 1), Change(again), *[NO_OP] * (W - 1)]
    chosen_by_a = tuple(Proposal[Entry[str]](ProposalID(4, "A"), entry) for entry in entries)
    log = after(log, "A", Decisions(0, chosen_by_a[: W - 1], 2 * W))
    log = after(log, "A", Decisions(W - 1, chosen_by_a[W - 1 :], 2 * W))
    assert log.chosen_below == 2 * W
    log = after(log, "C", page(log, 2 * W))
    assert not log.leads  # A may have got more chosen there, with D and E
    assert after(log, "E", page(log, 2 * W)).leads


def test_a_second_change_waits_until_the_first_takes_effect() -> None:
    log = leading(promised_by="ABC")
    for members in ("ABD", "ABE"):
        log = caught_up(log, *members).change_members(configuration(*members)).node
    log = caught_up(chosen(chosen(log, 0), *range(1, W - 1)), "E")
    assert log.proposer.changes == (configuration(*"ABE"),)
    step = vote(vote(log, "A", W - 1).node, "B", W - 1)
    assert proposed(step) == {W: change(*"ABE")}


def test_changes_of_an_earlier_release_may_take_effect_in_one_window() -> None:
    log = new_log()
    log = after(log, "B", Decisions(0, (Proposal(B1, change(*"ABD")),), 2))
    log = after(log, "B", Decisions(1, (Proposal(B1, change(*"ABE")),), 2))
    assert [deciders(log, slot)[-1] for slot in (W - 1, W, W + 1)] == ["C", "D", "E"]


def test_a_change_of_only_incarnations_or_addresses_takes_effect_immediately() -> None:
    """The same nodes decide, so nobody needs to wait, and no slot is filled with a no-op."""
    moved = Configuration((Member("A", "first", "a:1"), *configuration(*"BC").members))
    log = leading(promised_by="ABC").change_members(moved).node
    step = vote(vote(log, "A", 0).node, "B", 0)
    assert MembersChanged(moved, 0) in step.events
    assert proposed(step) == {}
    assert step.node.may_change_members


# Who may become a member.


def refusal(log: Log[str], members: Configuration) -> str:
    step = log.change_members(members)
    (event,) = step.events
    assert isinstance(event, ChangeRefused)
    assert step == LogStep(log, (), (event,))
    return event.reason


def test_only_a_leader_changes_the_members() -> None:
    assert refusal(new_log(), configuration(*"AB")) == "this node does not lead"


def test_an_unknown_node_cannot_become_a_member() -> None:
    assert refusal(leading(), configuration(*"ABD")).startswith("D has not caught up")


def test_a_node_more_than_a_window_behind_cannot_become_a_member() -> None:
    log = after(leading(), "D", Learn(0))
    for slot in range(W):
        log = chosen(log.append((f"c{slot}",)).node, slot)
    assert log.change_members(configuration(*"ABD")).events == ()
    log = chosen(log.append(("one more",)).node, W)
    assert refusal(log, configuration(*"ABD")).startswith("D has not caught up")
    assert caught_up(log, "D").change_members(configuration(*"ABD")).events == ()


def test_a_node_that_died_after_catching_up_cannot_become_a_member() -> None:
    """Once four are to decide, three must run. If it does not, none of the others may stop."""
    world = LogWorld("ABC", newcomers="D")
    leader = world.elect()
    assert world.run(2, until=lambda: bool(world.log(leader).proposer.learners))
    world.crash("D")
    world.run(3)
    world.change(leader, *"ABCD")
    (refused,) = [event for _, event in world.told(ChangeRefused)]
    assert refused.reason.startswith("D has not caught up")
    world.start("D")
    assert world.run(2, until=lambda: bool(world.log(leader).proposer.learners))
    world.change(leader, *"ABCD")
    assert world.run(4, until=lambda: world.members == tuple("ABCD"))


def test_a_member_that_lost_its_disk_cannot_come_back_under_its_id() -> None:
    wiped = Configuration.of([Member("A", "first"), Member("B", "second")])
    assert refusal(leading(), wiped).startswith("B lost its disk")


def test_a_departing_member_cannot_be_added_back_before_its_removal_takes_effect() -> None:
    """By then it may have been told that it is free, and have been switched off for good."""
    back = configuration(*"ABC")
    log = leading(promised_by="ABC").change_members(configuration(*"AB")).node
    log = chosen(chosen(log.change_members(back).node, 0), *range(1, W - 1))
    step = vote(vote(log, "A", W - 1).node, "B", W - 1)
    assert ChangeRefused(back, "C has not caught up yet: start it, and try again") in step.events
    assert proposed(caught_up(step.node, "C").change_members(back)) == {W: Change(back)}


def test_a_new_member_is_added_with_its_observed_incarnation() -> None:
    log = leading().handle(identity("D", "second"), Learn(0)).node
    assert refusal(log, configuration(*"ABD")).startswith("D has not caught up")
    second = Configuration.of([Member("A", "first"), Member("D", "second")])
    assert log.change_members(second).events == ()


def test_a_change_without_an_incarnation_uses_the_known_one() -> None:
    members = Configuration.of([Member("A", "first"), Member("B", ""), Member("D", "")])
    assert caught_up(leading(), "D").change_members(members).events == ()


def test_a_change_may_give_the_incarnation_of_an_unseen_member() -> None:
    members = Configuration.of([*configuration(*"AB").members, Member("C", "")])
    log = new_log(state=LogState(configurations=Configurations.fixed(members)))
    assert leading(log).change_members(configuration(*"ABC")).events == ()


def test_the_number_of_queued_changes_is_bounded_by_the_window() -> None:
    log = leading()
    for _ in range(W + 1):
        log = log.change_members(configuration(*"AB")).node
    assert refusal(log, configuration(*"AB")) == "too many changes are waiting"


def test_queued_changes_are_refused_when_leadership_ends() -> None:
    log = leading()
    for _ in range(2):
        log = log.change_members(configuration(*"AB")).node
    (event,) = log.abandon().drop_queue().events
    assert event == ChangeRefused(configuration(*"AB"), "this node no longer leads")


def test_a_replaced_disk_is_known_by_the_incarnation_in_the_configuration() -> None:
    log = new_log()
    assert log.slots.blank.incarnations == (("A", "first"), ("B", "first"), ("C", "first"))
    assert configuration("A").incarnation_of("A") == "first"
    assert configuration("A").incarnation_of("B") is None


def test_members_are_unique_and_sorted() -> None:
    with pytest.raises(MisuseError, match=r"^members must be unique and sorted by node ID"):
        Configuration((Member("B", "first"), Member("A", "first")))


def test_quorums_of_a_configuration_may_have_sizes_of_their_own() -> None:
    flexible = Configuration(configuration(*"ABCD").members, phase1=4, phase2=1)
    assert (flexible.quorums.phase1, flexible.quorums.phase2) == (4, 1)


def test_superseded_configurations_are_dropped() -> None:
    configurations = fixed("AB").having_chosen(3, change("B"), W).having_chosen(4, change("C"), W)
    assert [at for at, _ in configurations.from_slot(3 + W).steps] == [3 + W, 4 + W]
    assert configurations.newest == configuration("C")
    assert [member.node_id for member in configurations.from_slot(3 + W).members] == ["B", "C"]
    assert Configurations().steps == ()


# When a node is free.


def entries(log: Log[str], *then: Entry[str]) -> Decisions[str]:
    """What is chosen from where this log stands: these, and no-ops until the last one governs."""
    told = (*then, *[NO_OP] * (W - 1))
    below = log.chosen_below + len(told)
    return Decisions(log.chosen_below, tuple(Proposal(B1, each) for each in told), below)


def left(*members: str) -> Log[str]:
    """The log of C, in whose place others decide now, from slot `W` on."""
    log = new_log("C")
    log = after(log, "B", entries(log, change(*members)))
    assert log.configurations.start == log.chosen_below == W
    return log


def test_a_removed_node_is_released_once_every_quorum_has_saved_its_removal() -> None:
    log = after(left(*"ABDE"), "A", SavedBelow(W), SavedBelow(W))
    assert log.removal_saved_by == ("A",)
    step = hear(log, "D", SavedBelow(W))
    assert step.events == (Removed(),)
    assert hear(step.node, "B", SavedBelow(W)).events == ()


@pytest.mark.parametrize(("sender", "slot"), [("A", W - 1), ("F", W), ("C", W)])
def test_only_members_that_saved_all_its_slots_can_release_a_removed_node(
    sender: str, slot: int
) -> None:
    log = left(*"AB")
    assert hear(log, sender, SavedBelow(slot)).node is log
    assert hear(log, "A", SavedBelow(W)).events == (Removed(),)


def test_after_another_change_the_newest_members_must_release_a_removed_node() -> None:
    log = after(left(*"ABDE"), "A", SavedBelow(W))
    log = after(log, "B", entries(log, change(*"DEF")))
    assert (log.chosen_below, log.removal_saved_by) == (2 * W, ())
    log = after(log, "A", SavedBelow(2 * W))
    assert hear(after(log, "D", SavedBelow(2 * W)), "E", SavedBelow(2 * W)).events == (Removed(),)


def test_a_removed_node_that_is_being_added_back_is_not_told_to_stop() -> None:
    log = left(*"AB")
    log = after(log, "B", Decisions(W, (Proposal(B1, change(*"ABC")),), W + 1))
    assert hear(log, "A", SavedBelow(W)).events == ()
    log = after(log, "B", entries(log))
    assert (log.chosen_below, log.removal_saved_by) == (2 * W, None)


def test_a_node_that_was_never_a_member_gets_no_removal_event() -> None:
    log = new_log("D")
    log = after(log, "B", entries(log, change(*"AB")))
    assert log.removal_saved_by is None
    assert hear(log, "A", SavedBelow(W)).events == ()


def test_a_member_notifies_a_removed_node_once_the_change_takes_effect() -> None:
    log = changed(leading(promised_by="ABC"), *"AB")
    log = chosen(log, *range(1, W - 1))
    step = vote(vote(log, "A", W - 1).node, "B", W - 1)
    assert said(step, SavedBelow, to="C") == said(step, SavedBelow) == [SavedBelow(W)]


def test_a_leader_notifies_a_removed_node_even_if_the_change_is_immediate() -> None:
    log = leading(new_log(limits=replace(SMALL, window=1)), promised_by="ABC")
    log = log.change_members(configuration(*"AB")).node
    step = vote(vote(log, "A", 0).node, "B", 0)
    assert said(step, ChosenBelow, to="C") == [ChosenBelow(A1, 1)]


def test_a_removed_node_that_asks_is_notified_again() -> None:
    log = chosen(changed(leading(promised_by="ABC"), *"AB"), *range(1, W))
    assert said(hear(log, "C", Learn(W)), SavedBelow, to="C") == [SavedBelow(W)]
    assert said(hear(log, "B", Learn(W)), SavedBelow) == []


def test_no_removal_is_announced_before_the_first_change() -> None:
    assert said(hear(chosen(leading().append(("tea",)).node, 0), "D", Learn(0)), SavedBelow) == []


def test_a_node_that_learns_of_its_removal_from_a_snapshot_waits_for_release() -> None:
    members = fixed().having_chosen(0, change(*"AB"), W).from_slot(W)
    log = new_log("C").install(W, members).node
    assert hear(log, "A", SavedBelow(W)).events == (Removed(),)


# In a world.


def test_a_new_member_catches_up_and_then_votes() -> None:
    world = LogWorld("ABC", newcomers="D")
    world.append(world.elect(), "tea")
    assert world.run(5, until=lambda: "tea" in world.commands("D"))
    leader = world.leader
    other, _ = (node_id for node_id in "ABC" if node_id != leader)
    grown(world, *sorted([leader, other, "D"]))
    world.crash(other)
    world.append(leader, "milk")
    assert world.run(3, until=lambda: "milk" in world.commands("D"))


@pytest.mark.parametrize("seed", range(4))
def test_a_log_grows_from_one_node_to_five_and_shrinks_to_two(seed: int) -> None:
    world = LogWorld("A", newcomers="BCDE", seed=seed)
    grown(world, *"ABC")
    grown(world, *"ABCDE")
    grown(world, *"BDE")
    grown(world, *"DE")
    world.append(world.elect(), "tea")
    assert world.run(4, until=lambda: world.has_applied("tea", "DE"))


@pytest.mark.parametrize("seed", range(4))
def test_all_members_may_be_replaced_at_once(seed: int) -> None:
    world = LogWorld("ABC", newcomers="DEF", seed=seed)
    grown(world, *"DEF")
    for node_id in "ABC":
        world.crash(node_id)
    world.append(world.elect(), "tea")
    assert world.run(4, until=lambda: world.has_applied("tea", "DEF"))


def test_a_removed_leader_leads_until_its_last_slot_is_chosen_and_then_stops() -> None:
    world = LogWorld("ABC")
    leader = world.elect()
    others = tuple(node_id for node_id in "ABC" if node_id != leader)
    world.change(leader, *others)
    assert world.run(3, until=lambda: leader not in world.leaders)
    assert world.run(1, until=lambda: world.told(Removed) == [(leader, Removed())])
    assert world.run(5, until=lambda: world.leader in others)


def test_a_removed_follower_is_notified_immediately() -> None:
    world = LogWorld("ABC")
    leader = world.elect()
    removed = next(node_id for node_id in "ABC" if node_id != leader)
    world.change(leader, *sorted(set("ABC") - {removed}))
    assert world.run(0.5, until=lambda: bool(world.told(Removed)))
    assert world.told(Removed) == [(removed, Removed())]


@pytest.mark.parametrize("seed", range(10))
def test_a_released_node_is_not_added_back_by_a_pending_change(seed: int) -> None:
    world = LogWorld("ABC", seed=seed)
    leader = world.elect()
    removed = next(node_id for node_id in "ABC" if node_id != leader)
    world.change(leader, *sorted(set("ABC") - {removed}))
    assert world.run(1, until=lambda: bool(world.told(MembersChanged)))
    world.change(leader, *"ABC")
    world.run(3)
    assert world.told(Removed) == [(removed, Removed())]
    assert removed not in world.members


def test_a_node_that_was_removed_while_it_was_away_finds_out() -> None:
    """No leader speaks to it any more: it asks to lead, and learns from whoever refuses."""
    world = LogWorld("ABC")
    leader = world.elect()
    removed = next(node_id for node_id in "ABC" if node_id != leader)
    world.crash(removed)
    grown(world, *sorted(set("ABC") - {removed}))
    world.start(removed)
    assert world.run(4, until=lambda: bool(world.told(Removed)))
    assert world.told(Removed) == [(removed, Removed())]
    assert world.leader == leader


def switch_off_who_is_free(world: LogWorld, *gone: str) -> None:
    """Each one for good, and as soon as it says so."""

    def off() -> bool:
        for node_id, _ in world.told(Removed):
            if node_id in world.up:
                world.crash(node_id)
        return not set(gone) & set(world.up)

    assert world.run(5, until=off), f"{gone} do not go"


@pytest.mark.parametrize("seed", range(12))
def test_nothing_is_lost_if_the_old_members_stop_and_the_new_ones_lose_power(
    seed: int,
) -> None:
    """Below the slot from which the new ones decide, only the old ones could prepare."""
    world = LogWorld("ABC", newcomers="DEF", seed=seed)
    leader = world.elect()
    world.run(2, until=lambda: len(world.log(leader).proposer.learners) == 3)
    world.feed(leader, Append(("tea", "milk")))
    world.change(leader, *"DEF")
    switch_off_who_is_free(world, *"ABC")
    for node_id in "DEF":
        world.crash(node_id)
    for node_id in "DEF":
        world.start(node_id)
    world.append(world.elect(20), "sugar")
    assert world.run(4, until=lambda: world.has_applied("sugar", "DEF"))
    assert world.commands("D")[:2] == ["tea", "milk"]


@pytest.mark.parametrize("seed", range(12))
def test_a_member_may_be_lost_right_after_another_was_replaced(seed: int) -> None:
    """Perhaps these two alone had voted in the last slots, and knew that they were chosen."""
    world = LogWorld("ABC", newcomers="D", seed=seed)
    leader = world.elect()
    removed, other = (node_id for node_id in "ABC" if node_id != leader)
    world.run(2, until=lambda: bool(world.log(leader).proposer.learners))
    world.cut(leader, other)
    world.cut(leader, "D")
    world.feed(leader, Append(("tea",)))
    world.change(leader, *sorted([leader, other, "D"]))
    world.run(0.3)
    world.cut_links.clear()
    switch_off_who_is_free(world, removed)
    world.crash(leader)
    world.append(world.elect(20), "milk")
    assert world.run(4, until=lambda: world.has_applied("milk", [other, "D"]))
    assert world.commands("D") == ["tea", "milk"]


def test_a_removed_node_keeps_learning() -> None:
    world = LogWorld("ABC")
    leader = world.elect()
    removed = next(node_id for node_id in "ABC" if node_id != leader)
    grown(world, *sorted(set("ABC") - {removed}))
    world.append(leader, "tea")
    assert world.run(4, until=lambda: "tea" in world.commands(removed))


@pytest.mark.no_cover
def test_commands_are_chosen_throughout_a_membership_change() -> None:
    world = LogWorld("ABC", newcomers="DE", seed=3)
    world.elect()
    count = itertools.count()
    for members in ("ABCDE", "ADE", "ABD", "ABC"):
        for _ in range(30):
            if world.leader:
                world.feed(world.leader, Append((f"c{next(count)}",)))
                world.change(world.leader, *members)
            world.run(0.2)
    assert len(world.slot_of) > 60


def test_a_follower_learns_its_own_removal_from_its_leader() -> None:
    log = after(new_log("C"), "A", AcceptIn(0, Proposal(A1, change(*"AB"))))
    votes = [AcceptIn(slot, Proposal(A1, NO_OP)) for slot in range(1, W)]
    log = after(log, "A", *votes, ChosenBelow(A1, W))
    assert log.voters == ("A", "B")
    assert not log.is_member


def test_a_change_learned_from_a_peer_determines_the_quorums() -> None:
    log = after(new_log(), "B", Decisions(0, (Proposal(B1, change(*"ABDE")),), 1))
    assert deciders(log, W - 1) == ("A", "B", "C")
    assert deciders(log, W) == ("A", "B", "D", "E")

"""Who decides from the first slot on: nobody can look it up in the log, so all must agree on it."""

from __future__ import annotations

from functools import partial

import pytest

from log.by_hand import after, commands, envelope, hear, identity, leading, new_log, page, proposed
from log.log_disk import LogDisk
from log.log_world import SMALL, LogWorld, Made, as_it_is, configuration
from paxos import Envelope, EnvelopeRefused, MisuseError, Proposal, ProposalID, Timing
from paxos.log.entries import NO_OP, Change, Configuration, Configurations, Entry, Member
from paxos.log.events import LogStep, Removed
from paxos.log.log_node import LogNode
from paxos.log.messages import Decisions, Learn
from paxos.log.slots import LogState
from paxos.proof.rules.mutants import LOG_MUTANTS, log_node_without, log_without


def apart(*commands: str, made: Made = as_it_is) -> LogWorld:
    """A, of ABC, and D are up. D believes that it decides with A and B from the first slot on."""
    world = LogWorld("ABC", newcomers="D", made=made)
    for command in commands:
        world.append(world.elect(), command)
        world.run(2)
    for node_id in "ABCD":
        world.crash(node_id)
    world.disks["D"].disk = LogDisk(Configurations.fixed(configuration(*"ABD")), SMALL.window)
    for node_id in "AD":
        world.start(node_id)
    world.run(20)
    return world


@pytest.mark.parametrize("known", [[], ["tea", "milk", "salt"]], ids=["nothing", "some slots"])
def test_a_node_with_different_initial_members_gets_no_votes(known: list[str]) -> None:
    """Also not where others know more to be chosen than it does: then it would lead forever."""
    world = apart(*known)
    assert world.leader == ""
    world.start("B")
    world.append(world.elect(), "rice")
    assert world.run(20, until=lambda: world.has_applied("rice", "AB"))


def test_without_the_initial_member_check_a_node_forms_its_own_majority() -> None:
    breakage = LOG_MUTANTS["strangers-get-no-votes"]
    with pytest.raises(AssertionError):
        assert apart("tea", made=partial(log_node_without, breakage)).leader == ""


def test_a_ballot_ends_if_it_counted_a_promise_from_a_wiped_initial_member() -> None:
    """C hears the empty B before it learns which disk B had, and A has missed what came after.

    Led by the promises of these two, C would overwrite what B and itself have chosen.
    """
    window, old = SMALL.window, ProposalID(1, "B")
    initial = Configuration((Member("A", ""), Member("B", ""), Member("C", "")))
    entries: list[Entry[str]] = [Change(configuration(*"ABC")), *[NO_OP] * (window - 1)]
    votes = tuple(Proposal(old, entry) for entry in (*entries, commands("tea")))
    log = new_log("C", state=LogState(1, old, 0, votes, 0, Configurations.fixed(initial)))
    log = log.admit(Envelope(identity("B", "another"), "C", Learn(0))).node.prepare().node
    log = after(log, "B", page(log))
    log = after(log, "A", page(log, window, chosen_below=window))
    step = hear(log, "A", Decisions(0, votes[:window], window))
    assert not step.node.leads
    assert proposed(step) == {}


def test_a_leader_logs_no_incarnations_while_it_may_have_missed_a_change() -> None:
    """It would be made from the old members, and undo the change that comes to light."""
    initial = Configuration((Member("A", ""), Member("B", ""), Member("C", "")))
    state = LogState[str](configurations=Configurations.fixed(initial))
    log = new_log(state=state).admit(envelope("B", "A", Learn(0))).node.prepare().node
    log = after(log, "A", page(log))
    old = ProposalID(0, "C")
    log = after(log, "B", page(log, 0, 1, accepted={0: Proposal(old, commands("tea"))}))
    assert log.leads
    assert log.name_disks() == LogStep(log)
    assert not log.may_change_members
    hasty = log_without(LOG_MUTANTS["changes-wait-for-all-slots"], log)
    assert hasty.may_change_members
    grown = Change(Configuration((*initial.members, Member("D", "first"))))
    step = hear(log, "B", page(log, 1, accepted={1: Proposal(old, grown)}))
    assert proposed(step) == {1: grown}


def test_a_leader_logs_the_incarnations_of_the_initial_members() -> None:
    initial = Configuration((Member("A", ""), Member("B", "", "b:1"), Member("C", "")), 1, 3)
    state = LogState[str](configurations=Configurations.fixed(initial))
    log = leading(new_log(state=state).admit(envelope("B", "A", Learn(0))).node)
    named = (Member("A", "first"), Member("B", "first", "b:1"), Member("C", ""))
    assert proposed(log.name_disks())[0] == Change(Configuration(named, 1, 3))


def test_a_leader_logs_nothing_until_it_sees_the_member_with_an_unknown_incarnation() -> None:
    initial = Configuration((Member("A", "first"), Member("B", "first"), Member("C", "")))
    log = leading(new_log(state=LogState[str](configurations=Configurations.fixed(initial))))
    assert log.may_change_members
    assert log.name_disks() == LogStep(log)


def test_a_leader_logs_nothing_if_all_incarnations_are_known() -> None:
    log = leading()
    assert log.name_disks() == LogStep(log)


def test_custom_quorums_survive_an_address_change() -> None:
    cautious = Configuration(configuration(*"ABC").members, 1, 3)
    moved = cautious.with_members([Member("A", "first", "a:1"), *cautious.members[1:]])
    assert (moved.quorums.phase1, moved.quorums.phase2) == (1, 3)


def test_adding_members_to_custom_quorums_requires_new_quorum_sizes() -> None:
    cautious = Configuration(configuration(*"ABC").members, 1, 3)
    with pytest.raises(MisuseError, match="give phase1 and phase2 for 4 members"):
        cautious.with_members(configuration(*"ABCD").members)
    grown = cautious.with_members(configuration(*"ABCD").members, phase1=1, phase2=4)
    assert (grown.quorums.phase1, grown.quorums.phase2) == (1, 4)


def test_majorities_stay_majorities() -> None:
    initial = Configuration(configuration(*"ABC").members, 2, 2)
    assert initial.with_members(configuration(*"ABCDE").members) == configuration(*"ABCDE")


def test_a_remaining_member_keeps_its_known_incarnation() -> None:
    unnamed = [Member(each.node_id, "") for each in configuration(*"ABC").members]
    assert configuration(*"ABC").with_members(unnamed) == configuration(*"ABC")


def test_member_comparison_ignores_unknown_incarnations() -> None:
    members = configuration(*"ABC")
    unnamed = [Member(each.node_id, "") for each in members.members]
    assert members.names_same_as(unnamed)
    assert not members.names_same_as(unnamed[:2])
    assert not members.names_same_as([Member("A", "second"), *unnamed[1:]])
    assert not members.names_same_as([Member("A", "", "a:1"), *unnamed[1:]])


def test_a_new_member_that_missed_its_admission_learns_of_it_from_a_candidate() -> None:
    """It asks all members that it knows. These are gone, and who replaced them needs its vote."""
    world = LogWorld("ABC", newcomers="DEF")
    leader = world.elect()
    world.run(5)
    world.crash("F")
    world.change(leader, *"DEF")
    assert world.run(30, until=lambda: len(world.told(Removed)) == 3)
    for node_id in "ABCDE":
        world.crash(node_id)
    world.start("F")
    world.run(5)
    world.start("D")
    world.append(world.elect(), "tea")
    assert world.run(20, until=lambda: world.has_applied("tea", "DF"))


def test_a_member_with_an_unknown_incarnation_keeps_the_first_one_seen() -> None:
    members = Configuration.of([Member("A", "first"), Member("B", "")])
    log = new_log(state=LogState(configurations=Configurations.fixed(members)))
    log = log.admit(envelope("B", "A", Learn(0))).node
    assert log.slots.blank.incarnations == (("A", "first"), ("B", "first"))
    step = log.admit(Envelope(identity("B", "second"), "A", Learn(0)))
    assert isinstance(step.events[0], EnvelopeRefused)
    assert (step.node, step.messages) == (log, ())


def test_a_node_remembers_the_first_incarnation_seen_of_each_member() -> None:
    members = Configuration.of([Member("A", "first"), Member("B", "")])
    state = LogState[str](configurations=Configurations.fixed(members))
    node = LogNode[str].recover(identity("A"), state, limits=SMALL, timing=Timing(), now=0.0)
    node = node.step(envelope("B", "A", Learn(0)), 0.1).node
    step = node.step(Envelope(identity("B", "second"), "A", Learn(0)), 0.1)
    assert [type(event) for event in step.events] == [EnvelopeRefused]
    assert (step.node, step.messages) == (node, ())

"""A node that joins under the ID of a removed member is another member."""

from dataclasses import replace

import pytest

from log.by_hand import A1, after, fixed, hear, identity
from log.log_world import SMALL
from paxos import Proposal, Timing
from paxos.log.entries import NO_OP, Change, Configuration, Configurations, Member
from paxos.log.events import Removed
from paxos.log.log import Log
from paxos.log.log_node import LogNode
from paxos.log.messages import Decisions, Learn, SavedBelow
from paxos.log.slots import LogState
from paxos.machine import Tick

JOINED = "second-joined"
WITHOUT_C = fixed("AB").newest
EMPTY = LogState(configurations=fixed("AB"))


def with_c(incarnation):
    return Configuration.of([*WITHOUT_C.members, Member("C", incarnation)])


def new_c(incarnation):
    return Log.recover(identity("C", incarnation), EMPTY, SMALL)


def learn(log, entry):
    slot = log.chosen_below
    return after(log, "A", Decisions(slot, (Proposal(A1, entry),), slot + 1))


def by_replay(log, configuration):
    for entry in [Change(configuration), *[NO_OP] * SMALL.window]:
        log = learn(log, entry).persist_began().persist_ended().node
    return log


def by_snapshot(log, configuration):
    slot = log.chosen_below + 100
    return log.install(slot, Configurations(((slot, configuration),))).node


def by_restart(log, configuration):
    return Log.recover(log.identity, by_replay(log, configuration).durable, SMALL)


def is_removed(log):
    return Removed() in hear(log, "A", SavedBelow(log.configurations.start)).events


def test_a_new_node_is_not_removed_with_its_predecessor():
    for own, predecessor in [("second", "first"), (JOINED, "first"), (JOINED, "")]:
        for learn_addition in (by_replay, by_snapshot, by_restart):
            for learn_removal in (by_replay, by_snapshot):
                log = learn_addition(new_c(own), with_c(predecessor))
                assert not is_removed(learn_removal(log, WITHOUT_C))


@pytest.mark.parametrize("later", [WITHOUT_C, with_c("third")], ids=["unused", "reused"])
def test_a_node_learns_its_own_removal_from_a_snapshot_whoever_has_its_id_now(later):
    log = by_snapshot(by_replay(new_c(JOINED), with_c(JOINED)), later)
    assert log.removal_saved_by == ()


def test_a_joining_node_does_not_lead_with_the_members_from_its_settings():
    pending = learn(new_c(JOINED), Change(with_c(JOINED)))
    assert pending.is_member
    assert not pending.may_lead
    assert by_replay(new_c(JOINED), with_c(JOINED)).may_lead


def test_a_node_without_a_vote_also_learns_from_its_contacts():
    node = LogNode.recover(identity("C"), EMPTY, limits=SMALL, timing=Timing(), now=0.0)
    step = replace(node, contacts=("B", "C", "D")).step(Tick(), node.deadline)
    asked = [(envelope.recipient, envelope.message) for envelope in step.messages]
    assert asked == [(name, Learn(0)) for name in "ABD"]


def test_the_members_from_a_slot_omit_earlier_ones():
    old, new = (Configuration.of([Member(name, name)]) for name in "AB")
    configurations = Configurations(((0, old), (5, new)))
    assert configurations.members_from(4) == (*old.members, *new.members)
    assert configurations.members_from(5) == new.members

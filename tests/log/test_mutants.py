"""Every rule that a log adds is needed: without it, a world goes wrong, and the tests see it.

Most are found by one of a few storms: `weather(nodes, newcomers, seed)` runs one of them again. The
others need a leader that was deposed and does not know it; a scenario makes one.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Any

import pytest

from log.by_hand import A1, ByHand, commands, new_machine
from log.log_world import LogWorld, Made, as_it_is
from log.storm import weather
from paxos import Proposal, ProposalID
from paxos.log.events import Read, ReadReady
from paxos.log.messages import EVERY_LATER_SLOT, Confirmed, Decisions, PromiseFrom
from paxos.node import Phase
from paxos.proof.rules.mutants import LOG_MUTANTS, log_node_without

FOUND_BY_STORMS = [
    ("page-is-for-its-slots", "ABC", ""),
    ("trimmed-is-not-promised", "ABC", ""),
    ("promise-tells-of-every-slot", "ABC", ""),
    ("promise-holds-in-every-slot", "ABCDE", ""),
    ("no-promise-after-a-vote", "ABC", "DE"),
    ("begins-at-the-first-unchosen", "ABCDE", ""),
    ("holes-are-filled", "ABC", "DE"),
    ("adopts-in-every-slot", "ABC", ""),
    ("stays-in-its-window", "ABCDE", ""),
    ("one-slot-for-a-command", "ABC", ""),
    ("refused-was-never-proposed", "ABC", ""),
    ("chosen-by-the-ballot", "ABCDE", ""),
    ("vote-is-no-decision", "ABC", ""),
    ("slots-come-in-order", "ABC", ""),
    ("remembers-until-it-is-saved", "ABC", "DE"),
    ("change-waits-for-the-window", "ABC", "DE"),
    ("new-members-promise-first", "A", "BCDE"),
    ("old-members-stay", "ABC", "DE"),
    ("needed-until-it-is-saved", "ABC", "DE"),
    ("present-members-are-on-disk", "ABC", "DE"),
    ("members-change-in-the-log", "A", "BCDE"),
    ("read-waits-for-the-proposed", "ABC", ""),
    ("number-survives", "ABC", ""),
]
"""The rule that is missing, the members at first, and who may join them."""


def without(rule: str) -> Made:
    """Nodes that drop it."""
    return partial(log_node_without, LOG_MUTANTS[rule])


def twelve_storms(nodes: str, newcomers: str) -> None:
    """The world names its seed when one of them finds something."""
    for seed in range(12):
        weather(nodes, newcomers, seed)


def first_failing_seed(nodes: str, newcomers: str, made: Made) -> int:
    """Try enough seeds that finding a mutant which fails one run in five takes no luck."""
    for seed in range(50):
        try:
            weather(nodes, newcomers, seed, made=made)
        except AssertionError:
            return seed
    pytest.fail("no run catches the mutant")


@pytest.mark.long
@pytest.mark.parametrize(
    ("rule", "nodes", "newcomers"),
    [pytest.param(*case, id=case[0]) for case in FOUND_BY_STORMS],
)
def test_a_fault_run_catches_each_mutant(rule: str, nodes: str, newcomers: str) -> None:
    seed = first_failing_seed(nodes, newcomers, without(rule))
    weather(nodes, newcomers, seed)  # the correct log passes this run


@pytest.mark.long
def test_the_correct_log_passes_twelve_fault_runs() -> None:
    for nodes, newcomers in sorted({case[1:] for case in FOUND_BY_STORMS}):
        twelve_storms(nodes, newcomers)


class Deposed:
    """Five nodes: the old leader and one that is loyal to it are cut off from a new leader."""

    def __init__(self, made: Made = as_it_is) -> None:
        world = self.world = LogWorld("ABCDE", made=made)
        self.old = world.elect()
        self.successor, self.loyal, *rest = (n for n in "ABCDE" if n != self.old)
        self.ballot = world.log(self.old).ballot
        world.transfer(self.old, self.successor)
        assert world.run(1, until=lambda: world.log(self.successor).phase is Phase.PREPARING)
        for other in (self.successor, *rest):
            world.cut(self.old, other)
            world.cut(self.loyal, other)

    def new_leader_commits(self, command: str) -> None:
        """The old leader still believes that it leads."""
        world, successor = self.world, self.successor
        assert world.run(1, until=lambda: world.log(successor).leads)
        world.append(successor, command)
        assert world.run(1, until=lambda: command in world.slot_of)
        assert self.old in world.leaders


def deposed_leader_tells(made: Made) -> None:
    """It learns what the new leader got chosen, while another node voted for its own."""
    scene = Deposed(made)
    world, slot = scene.world, scene.world.log(scene.old).chosen_below
    world.append(scene.old, "own")
    scene.new_leader_commits("tea")
    chosen = world.disk(scene.successor).entries[slot]
    world.hear(scene.old, scene.successor, Decisions(slot, (chosen,), slot + 1))
    world.run(1)
    assert "own" not in world.commands(scene.loyal)


def old_leader_reads(made: Made) -> None:
    scene = Deposed(made)
    scene.new_leader_commits("tea")
    scene.world.read(scene.old)
    scene.world.run(0.2)


def old_answer_comes_late(made: Made) -> None:
    """It confirms a round that began before the new leader did."""
    scene = Deposed(made)
    scene.world.read(scene.old)
    scene.world.run(0.2)
    scene.new_leader_commits("tea")
    scene.world.read(scene.old)
    for late in sorted(set("ABCDE") - {scene.old, scene.loyal}):
        scene.world.hear(scene.old, late, Confirmed(scene.ballot, 1))
    scene.world.run(0.2)


def first_round_is_over_when_old_answers_come(made: Made) -> None:
    """As above, but the first round was confirmed, so the second read has a round of its own."""
    scene = Deposed(made)
    world = scene.world
    world.read(scene.old)
    world.hear(scene.old, scene.successor, Confirmed(scene.ballot, 1))
    assert world.run(0.2, until=lambda: len(world.reads_done) == 1)
    scene.new_leader_commits("tea")
    world.read(scene.old)
    late = next(n for n in "EDCBA" if n not in (scene.old, scene.loyal, scene.successor))
    world.hear(scene.old, late, Confirmed(scene.ballot, 1))
    world.run(0.2)


SCENES = [
    ("deposed-leader-is-silent", deposed_leader_tells),
    ("read-asks-a-quorum", old_leader_reads),
    ("late-read-has-its-own-round", old_answer_comes_late),
    ("read-round-is-used-once", first_round_is_over_when_old_answers_come),
]
every_scene = pytest.mark.parametrize(("rule", "scene"), SCENES, ids=[rule for rule, _ in SCENES])


@every_scene
def test_deposing_a_mutant_leader_causes_a_violation(rule: str, scene: Any) -> None:
    with pytest.raises(AssertionError, match=r"misses|learned"):
        scene(without(rule))


@every_scene
def test_deposing_a_correct_leader_causes_no_violation(rule: str, scene: Any) -> None:
    del rule
    scene(as_it_is)


@pytest.mark.parametrize(
    ("made", "answered"),
    [(as_it_is, []), (without("read-waits-for-all-promises"), [ReadReady(7, 4)])],
    ids=["as-it-is", "mutant"],
)
def test_a_leader_that_reads_too_early_misses_what_a_member_has_trimmed(
    made: Made, answered: list[ReadReady]
) -> None:
    """B knows that nine slots are chosen; the leader leads in the first three by a page of C."""
    machine = new_machine()
    machine._node = made(machine.node)
    node = ByHand(machine).candidate()
    tea = Proposal(ProposalID(0, "C"), commands("tea"))
    node.hear("B", PromiseFrom(A1, 9, EVERY_LATER_SLOT, 9))
    node.hear("C", PromiseFrom(A1, 0, 3, 0, ((0, tea), (1, tea), (2, tea))))
    node.give(Read(7))
    node.hear("B", Confirmed(A1, 1))
    slots = [replace(event, slot=4) for event in node.told(ReadReady) if event.slot < 9]
    assert slots == answered

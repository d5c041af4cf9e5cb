"""What leases are for and what they risk, in worlds whose clocks run at speeds of their own.

Every `LogWorld` checks every read. Each rule of a lease is dropped once, and then a read is stale.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import fields, replace
from typing import Any, Self

import pytest

from core.virtual_time import WINDOW
from log.clients import append_often
from log.log_world import LogWorld, Made, as_it_is
from log.storm import weather
from paxos import ProposalID
from paxos.log.messages import Confirm, PrepareFrom
from paxos.log.reads import Lease, ReadLeases
from paxos.node import Phase
from variants import first_quick

LEASE = Lease(WINDOW, 0.1)
WIDE = Lease(WINDOW, 0.5)
"""For clocks that run at half to one and a half times their speed."""


# Mutants.


class IgnoresClockDrift(ReadLeases):
    """As a leader it takes its own clock to be as fast as all others."""

    def granted(self, member: str, ballot: ProposalID, seconds: float) -> Self:
        grantors = {**dict(self.grantors), member: self.asked_at + seconds}
        return replace(self, grantors=tuple(sorted(grantors.items())))


class ForgetsLeasesOnRestart(ReadLeases):
    """A new process promises at once."""

    def forbid(self, prepare: PrepareFrom, now: float) -> bool:
        return ReadLeases.forbid(replace(self, silent_until=float("-inf")), prepare, now)


class KeepsLeaseAfterTransfer(ReadLeases):
    """It reads on under a lease that its successor need not wait for."""

    def give_up(self, ballot: ProposalID) -> Self:
        return self


def with_leases(kind: type[ReadLeases]) -> Made:
    def made(node: Any) -> Any:
        known = {field.name: getattr(node.leases, field.name) for field in fields(ReadLeases)}
        return replace(node, leases=kind(**known))

    return made


# Scenes, in which one node reads on, and another one comes to lead.


def read_on(world: LogWorld, old: str, windows: float = 2) -> None:
    """Let whoever else leads commit, and ask the old leader to read, again and again."""
    for n in range(int(windows * 60)):
        for node_id in world.leaders:
            if node_id != old:
                world.append(node_id, f"new {n}")
        world.read(old)
        world.run(1 / 60)
    assert any("new" in command for command in world.slot_of), "nobody else came to lead"


def leased(world: LogWorld, old: str) -> None:
    """Let it have a lease that is as young as can be."""
    world.run(1)
    number = world.read(old)
    assert world.run(1, until=lambda: number in world.reads_done)


def an_acceptor_restarts(made: Made) -> None:
    """The old leader has its lease from itself and from one other, which starts again."""
    world = LogWorld("ABC", made=made, lease=LEASE)
    old = world.elect()
    keeper, other = (node_id for node_id in "ABC" if node_id != old)
    world.cut(old, other)
    leased(world, old)
    world.cut(old, keeper)
    world.crash(keeper)
    world.start(keeper)
    read_on(world, old)


def the_leader_hands_over(made: Made) -> None:
    """And hears no more of what becomes of it."""
    world = LogWorld("ABC", made=made, lease=LEASE)
    old = world.elect()
    successor, other = (node_id for node_id in "ABC" if node_id != old)
    leased(world, old)
    world.transfer(old, successor)
    assert world.run(1, until=lambda: world.log(successor).phase is Phase.PREPARING)
    world.cut(old, successor)
    world.cut(old, other)
    read_on(world, old, 1)


def clocks_differ(made: Made, lease: Lease = WIDE) -> None:
    """The old leader's clock is slow, those of the others are fast, within the bound."""
    world = LogWorld("ABC", made=made, lease=lease)
    world.set_rates(A=0.5, B=1.5, C=1.5)
    world.run(1)
    for _ in range(40):
        if world.leader == "A":
            break
        if world.leader:
            world.transfer(world.leader, "A")
        world.run(1)
    world.run(5)  # what a lease hinders in a ballot that came by a transfer is over
    assert world.leader == "A", world
    leased(world, "A")
    world.cut("A", "B")
    world.cut("A", "C")
    read_on(world, "A")


SCENES: list[Any] = [
    pytest.param(ForgetsLeasesOnRestart, an_acceptor_restarts, id="restart"),
    pytest.param(KeepsLeaseAfterTransfer, the_leader_hands_over, id="hand-over"),
    pytest.param(IgnoresClockDrift, clocks_differ, id="clocks"),
]


@pytest.mark.parametrize(("mutant", "scene"), SCENES)
def test_each_lease_mutant_causes_a_stale_read(
    mutant: type[ReadLeases], scene: Callable[[Made], None]
) -> None:
    with pytest.raises(AssertionError, match="misses"):
        scene(with_leases(mutant))


@pytest.mark.parametrize("scene", [case.values[1] for case in SCENES])
def test_the_correct_leases_cause_no_stale_read_in_the_same_scenarios(
    scene: Callable[[Made], None],
) -> None:
    scene(as_it_is)


def test_clocks_that_exceed_the_drift_bound_cause_stale_reads() -> None:
    """That is what is risked, and nothing notices it but the clients."""
    with pytest.raises(AssertionError, match="misses"):
        clocks_differ(as_it_is, Lease(WINDOW, 0.01))


# Worlds without a fault of their clocks.


def test_a_leader_renews_its_lease_periodically_and_answers_all_reads() -> None:
    world = LogWorld("ABC", lease=LEASE)
    leader = world.elect()
    asked: list[Confirm] = []

    def loses(envelope: Any) -> bool:
        if isinstance(envelope.message, Confirm):
            asked.append(envelope.message)
        return False

    world.loses = loses
    for _ in range(200):
        world.read(leader)
        world.run(0.05)
    world.run(1)
    assert len(world.reads_done) == 200
    assert len({confirm.round for confirm in asked}) < 20


def test_leases_do_not_delay_the_next_leader() -> None:
    for seed in range(5):
        world = LogWorld("ABC", seed=seed, lease=LEASE)
        leased(world, world.elect())
        world.crash(world.leader)
        assert world.run(3, until=lambda world=world: bool(world.leader)), world  # type: ignore[misc] # bound at once
        append_often(world, 1)
        assert world.slot_of


@pytest.mark.long
@pytest.mark.no_cover
@pytest.mark.parametrize(("nodes", "newcomers"), [("ABC", ""), ("ABC", "DE"), ("ABCDE", "")])
@pytest.mark.parametrize("seed", first_quick(range(4)))
def test_leases_stay_safe_under_random_faults(nodes: str, newcomers: str, seed: int) -> None:
    weather(nodes, newcomers, seed, lease=LEASE)

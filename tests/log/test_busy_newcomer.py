"""When a node that joins a busy log counts as caught up."""

import pytest

from log.log_world import SMALL, LogWorld
from paxos.log.events import ChangeRefused

W = SMALL.window


@pytest.mark.long
@pytest.mark.parametrize("tenths", range(10))
def test_a_new_member_that_keeps_up_with_a_busy_log_can_be_added_at_any_time(tenths) -> None:
    """It asks for entries once per election timeout, in which many windows of slots pass."""
    world = LogWorld("ABC", newcomers="D")
    leader = world.elect()
    for step in range(40 + tenths):
        for number in range(W):
            world.append(leader, f"busy {step} {number}")
        world.run(0.1)
    world.change(leader, *"ABCD")
    assert not world.told(ChangeRefused)
    assert world.run(4, until=lambda: world.members == tuple("ABCD"))


def test_a_new_member_that_falls_far_behind_must_catch_up_again() -> None:
    world = LogWorld("ABC", newcomers="D")
    leader = world.elect()
    world.run(3)
    world.crash("D")
    for number in range(10 * W):
        world.append(leader, f"missed {number}")
        world.run(0.3)
    world.start("D")
    assert world.run(2, until=lambda: bool(world.log(leader).proposer.learners))
    world.change(leader, *"ABCD")
    assert world.told(ChangeRefused)

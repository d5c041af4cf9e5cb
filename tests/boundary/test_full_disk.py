"""The copy of the old state fails at the boundary."""

import pytest

from boundary.old_classes import Shop
from paxos.runtime import RefusedError
from paxos.runtime._recovery.classic_state import CLASSIC_STATE
from runtime.event_loop import in_event_loop


@in_event_loop
async def test_commands_name_the_nodes_that_cannot_save_until_a_quorum_has(old):
    async with old("shop") as nodes:
        obstacles = [nodes.root / name / CLASSIC_STATE for name in "BC"]
        for path in obstacles:
            path.touch()  # no directory can take its place
        await nodes.start("ABC", Shop)
        with pytest.raises(RefusedError, match=r"cannot be saved on B, C\. Free some disk space"):
            await nodes.call(Shop.add.call("jam"))
        obstacles[0].unlink()
        await nodes.until_converted("AB")
        assert await nodes.call(Shop.add.call("jam")) == 2

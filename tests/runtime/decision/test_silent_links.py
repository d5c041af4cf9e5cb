"""A single decision survives a proxy that loses connections without closing them."""

import asyncio

import pytest

from runtime.event_loop import in_event_loop, until
from runtime.loopback import Loopback


@pytest.mark.parametrize("idle_seconds", [0, 3])
@in_event_loop
async def test_nodes_replace_forgotten_connections_and_decide(
    three: Loopback, idle_seconds: float
) -> None:
    async with three.serve("ABC") as nodes:
        await until(lambda: all(all(node.world.peers.connected.values()) for node in nodes))
        await asyncio.sleep(idle_seconds)
        pipes = asyncio.get_running_loop().network.pipes
        assert len(pipes) == 12
        for pipe in pipes:
            pipe.receive = lambda _: None
            pipe._close_other_side = lambda: None
        async with asyncio.timeout(9):
            chosen = await nodes[0].decide(b"a value")
            assert [await node.chosen() for node in nodes] == [chosen] * 3

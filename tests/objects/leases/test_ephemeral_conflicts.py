"""An ephemeral key with two writers, of which one loses contact."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from itertools import count
from typing import Any

import pytest

from objects.local import on_local_nodes
from paxos.objects import UnknownOutcomeError, UnreachableError
from paxos.testing import AsyncLocalCluster
from paxos.testing._virtual_network import LATENCY

pytestmark = pytest.mark.long

EXPIRY = 7.5
RECOVERY = 2.0


@pytest.mark.parametrize("expected", ["other", None])
@pytest.mark.parametrize("current", ["own", "other", None])
def test_a_swap_with_a_lost_reply_keeps_the_committed_value(
    current: str | None, expected: str | None
) -> None:
    """The client's earlier value must not return if another write had displaced it."""

    async def run(local: AsyncLocalCluster) -> None:
        for step in range(2):
            name = f"step {step}"
            theirs = local.dict[str, str](name)
            async with local.connect(name, session_ttl=4) as client:
                ours = client.dict[str, str](name)
                await ours.set("key", "own", ephemeral=True)
                assert await theirs.compare_and_set("key", "own", current)
                client.timeout = 1
                lose_reply(local, client, name, step)
                with suppress(UnknownOutcomeError, UnreachableError):
                    is_set = await ours.compare_and_set("key", expected, "new", ephemeral=True)
                    assert is_set == (current == expected)
                value = await theirs.get("key")
                local.cut(name)
                await asyncio.sleep(EXPIRY)
                local.heal()
                await asyncio.sleep(RECOVERY)
                assert await theirs.get("key") == value, name

    on_local_nodes(run, nodes="A", seed=1)()


def lose_reply(local: AsyncLocalCluster, client: Any, name: str, step: int) -> None:
    execute, steps = client.client._execute, count()

    def counting(*arguments: Any) -> Any:
        if next(steps) == step:
            asyncio.get_running_loop().call_later(LATENCY / 4, local.cut, name)
        return execute(*arguments)

    client.client._execute = counting

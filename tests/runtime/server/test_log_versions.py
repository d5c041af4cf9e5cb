"""Rolling upgrades of commands: nodes get new code one by one, then it is activated."""

from __future__ import annotations

from contextlib import AsyncExitStack
from typing import Any, ClassVar

import pytest

from paxos import MisuseError
from paxos.runtime import LogClient, RefusedError, serve_log
from paxos.state_machine import UnknownCommandError, command
from runtime.event_loop import in_event_loop, until
from runtime.log_loopback import Ledger, LogLoopback


class NewLedger(Ledger):
    """The same machine, grown."""

    machine_name: ClassVar[str] = "Ledger"
    version: ClassVar[int] = 2

    @command(since=2)
    def take(self, name: str) -> int:
        self.counts[name] -= 1
        return self.counts[name]


TAKE = NewLedger.take.call("tea")


def serve_new(log: LogLoopback, node_id: str) -> Any:
    """Run this node with the new code."""
    return serve_log(log.cluster, log.data_dir(node_id), NewLedger, jitter=lambda: 0.5)


async def refusal(client: LogClient, version: int) -> str:
    """What speaks against this version just now; nothing if it is active."""
    try:
        await client.activate_version(version)
    except RefusedError as error:
        return str(error)
    return ""


async def until_refusal(client: LogClient, words: str) -> None:
    """Nodes take a moment to find each other."""
    while words not in (said := await refusal(client, 2)):
        assert said, "it was activated"


async def until_active(client: LogClient) -> None:
    while await refusal(client, 2):
        pass


@in_event_loop
async def test_a_rolling_upgrade_succeeds(log_of_three: LogLoopback) -> None:
    async with AsyncExitStack() as running, log_of_three.client() as client:
        nodes = {name: await running.enter_async_context(AsyncExitStack()) for name in "ABC"}
        for name, node in nodes.items():
            await node.enter_async_context(log_of_three.serve(name))
        assert await client.call(Ledger.add.call("tea")) == 1
        for name, node in nodes.items():
            await until_refusal(client, f"{name} knows version 1")
            await node.aclose()
            await node.enter_async_context(serve_new(log_of_three, name))
            with pytest.raises(UnknownCommandError):
                await client.call(TAKE)
        await until_active(client)
        assert await client.call(TAKE) == 0
        await client.activate_version(2)  # whoever heard no answer may ask once more


@in_event_loop
async def test_a_member_that_is_away_may_have_old_code(log_of_three: LogLoopback) -> None:
    new = [serve_new(log_of_three, name) for name in "ABC"]
    async with new[0] as one, new[1] as other, log_of_three.client() as client:
        await until_refusal(client, "on all nodes first: C is not connected")
        assert [each.status().active_version for each in (one, other)] == [1, 1]
        async with new[2]:
            await until_active(client)
            await until(lambda: {each.status().active_version for each in (one, other)} == {2})


@in_event_loop
async def test_an_unknown_version_stops_no_node(log_of_one: LogLoopback) -> None:
    async with log_of_one.serving("A"), log_of_one.client() as client:
        with pytest.raises(RefusedError, match=r"A knows version 1$"):
            await client.activate_version(2)
        with pytest.raises(MisuseError, match="versions start at 1"):
            await client.activate_version(0)
        assert await client.call(Ledger.add.call("tea")) == 1

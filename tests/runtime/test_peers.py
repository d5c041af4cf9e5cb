"""The links of a log node, and their queues."""

from __future__ import annotations

import asyncio
from typing import Any, cast

import pytest

from paxos import Envelope, Heartbeat, Identity, ProposalID
from paxos.log.messages import ChosenBelow
from paxos.runtime import Address
from paxos.runtime._net.hooks import ServerHooks
from paxos.runtime._net.outbound import LINGER, Peers
from runtime.event_loop import in_event_loop

A, A1 = Identity("shop", "A", "first"), ProposalID(1, "A")


class Mute:
    """Says nothing: nobody listens."""

    def __getattr__(self, name: str) -> Any:
        return lambda *_: b""


@in_event_loop
async def test_marks_that_wait_for_other_messages_share_one_timer(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Otherwise, each heartbeat would leave a timer behind, and each timer wakes the followers."""
    loop, timers = asyncio.get_running_loop(), 0
    call_later = loop.call_later

    def count(delay: float, *arguments: Any) -> asyncio.TimerHandle:
        nonlocal timers
        timers += delay == LINGER
        return call_later(delay, *arguments)

    monkeypatch.setattr(loop, "call_later", count)
    addresses = {name: Address("127.0.0.1", 1) for name in "AB"}
    async with asyncio.TaskGroup() as tasks:
        peers = Peers(A, addresses, cast(ServerHooks, Mute()), tasks, lambda: 0.5, None)
        peers.set_members(dict.fromkeys("AB", ""))
        for slot in range(10):
            peers.send([Envelope(A, "B", ChosenBelow(A1, slot))])
            peers.send([Envelope(A, "B", Heartbeat(A1, 0.0))])
        peers.stop()
    assert timers == 1

"""Clients that watch a query of an application's own machine: real nodes, in one event loop."""

from __future__ import annotations

from typing import Any

import pytest

from paxos import MisuseError
from paxos.runtime import UnreachableError, create_store, serve_log
from paxos.state_machine import StateMachine
from runtime.event_loop import in_event_loop
from runtime.log_loopback import Ledger, LogLoopback, leader_of

TEA = Ledger.count.call("tea")


@in_event_loop
async def test_a_watcher_receives_the_latest_result(log_of_three: LogLoopback) -> None:
    async with log_of_three.serving("ABC"), log_of_three.client() as client:
        answers = client.watch(TEA)
        for number in range(3):
            assert await anext(answers) == number
            await client.call(Ledger.add.call("tea"))
        await answers.aclose()


@in_event_loop
async def test_a_watcher_continues_when_its_node_stops(log_of_three: LogLoopback) -> None:
    async with log_of_three.serving("BC"), log_of_three.client("A") as watcher:
        async with log_of_three.serve("A") as server:
            answers = watcher.watch(TEA)
            assert await anext(answers) == 0
            assert not server.leads
        async with log_of_three.client() as client:
            await client.call(Ledger.add.call("tea"))
        assert await anext(answers) == 1
        await answers.aclose()


@in_event_loop
async def test_a_watcher_without_a_quorum_logs_a_warning(
    log_of_three: LogLoopback,
) -> None:
    async with log_of_three.serving("ABC") as servers:
        leader = leader_of(servers)
        assert leader is not None
        async with log_of_three.client(leader) as client:
            answer = await client.ask_when_changed(TEA.payload, None)
    async with log_of_three.serve("A"), log_of_three.client("A", pinned=True) as client:
        with pytest.raises(UnreachableError):
            await client.ask_when_changed(TEA.payload, answer, timeout=1.0)


@in_event_loop
async def test_a_command_cannot_be_watched(log_of_one: LogLoopback) -> None:
    async with log_of_one.client() as client:
        with pytest.raises(MisuseError, match="add is a command"):
            await anext(client.watch(Ledger.add.call("tea")))


class Strict(StateMachine):
    """Counts commands, and fails for each query that it does not know."""

    done = 0

    def apply(self, command: bytes) -> bytes:
        self.done += 1
        return b""

    def query(self, query: bytes) -> bytes:
        if query != b"how many":
            raise KeyError(query)
        return b"%d" % self.done

    def snapshot(self) -> Any:
        return iter([b"%d" % self.done])

    def restore(self, chunks: Any) -> None:
        self.done = int(b"".join(chunks))


@in_event_loop
async def test_long_polls_work_on_a_raw_bytes_state_machine(log_of_one: LogLoopback) -> None:
    create_store(log_of_one.cluster, "A", log_of_one.root / "strict")
    async with (
        serve_log(log_of_one.cluster, log_of_one.root / "strict", Strict),
        log_of_one.client() as client,
    ):
        assert await client.ask_when_changed(b"how many", None) == b"0"
        assert await client.ask_when_changed(b"how many", b"0") is None
        await client.command(b"")
        assert await client.ask_when_changed(b"how many", b"0") == b"1"

"""The reads of a class on real nodes, across a boundary and after a restore."""

import asyncio
from contextlib import aclosing

import pytest

from paxos.runtime import RefusedError, create_backup, serve_log
from paxos.state_machine import TypedStateMachine, command, query
from paxos.state_machine._once.recorded import recorded_of
from runtime.bootstrap.test_restore import restored, starting
from runtime.event_loop import in_event_loop, until


class Ledger(TypedStateMachine):
    counts: dict[str, int]

    @command
    def add(self, name: str) -> None:
        self.counts[name] = self.counts.get(name, 0) + 1

    @query
    def count(self, name: str) -> int:
        return self.counts.get(name, 0)


class Classic(Ledger):
    machine_name = "Ledger"
    runs_on_every_node = True


TEA = Ledger.count.call("tea")


@in_event_loop
async def test_a_watch_goes_on_across_the_boundary(log_of_three):
    log = log_of_three

    def serve(name, machine):
        return serve_log(log.cluster, log.data_dir(name), machine)

    async with starting(log, "ABC", Classic), log.client() as client:
        await client.call(Ledger.add.call("tea"))
    async with (
        serve("A", Ledger) as server,
        serve("B", Ledger),
        log.client("A", pinned=True) as watcher,
        log.client() as client,
        aclosing(watcher.watch(TEA)) as counts,
    ):
        async with serve("C", Classic):
            assert await anext(counts) == 1
            change = asyncio.ensure_future(anext(counts))
            await asyncio.wait([change], timeout=0.2)
            assert recorded_of(server.replica.machine) is None
        async with serve("C", Ledger):
            await until(lambda: recorded_of(server.replica.machine))
            await client.call(Ledger.add.call("tea"))
            assert await change == 2


class Sessions(TypedStateMachine):
    tokens: list[str]

    @command
    def log_in(self, token: str) -> None:
        self.tokens.append(token)

    @query
    def valid(self) -> list[str]:
        return self.tokens

    def on_new_cluster(self, position: int) -> None:
        self.tokens.clear()


class Broken(Sessions):
    machine_name = "Sessions"

    def on_new_cluster(self, position: int) -> None:
        raise ValueError("a bug")


async def restore_sessions(log, file):
    async with starting(log, "ABC", Sessions), log.client() as client:
        await client.call(Sessions.log_in.call("old"))
        await create_backup(log.cluster, file)
    return restored(log, file)


@in_event_loop
async def test_the_first_query_of_a_restored_cluster_sees_its_hook(log_of_three, tmp_path):
    log = await restore_sessions(log_of_three, tmp_path / "backup")
    async with starting(log, "ABC", Sessions), log.client("B", pinned=True) as client:
        assert await client.ask(Sessions.valid.call()) == []


@in_event_loop
async def test_only_stale_queries_are_answered_while_the_hook_fails(log_of_three, tmp_path):
    log = await restore_sessions(log_of_three, tmp_path / "backup")
    async with starting(log, "ABC", Broken), log.client("B", pinned=True) as client:
        with pytest.raises(RefusedError, match="on_new_cluster"):
            await client.ask(Sessions.valid.call(), timeout=30)
        assert await client.ask(Sessions.valid.call(), stale=True) == ["old"]

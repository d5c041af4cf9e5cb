"""Snapshots of real nodes while their log goes on."""

from __future__ import annotations

import pytest

from paxos.durable.write_ahead_log import WriteAheadLog
from paxos.runtime._driver.disk_thread import DiskThread
from paxos.service import Save
from paxos.store._disk_tasks import DropSnapshot
from runtime.event_loop import in_event_loop, in_real_time, until
from runtime.log_loopback import Ledger, LogLoopback

TEA = Ledger.add.call("tea")


@pytest.mark.long
@in_event_loop
async def test_a_node_that_took_a_snapshot_still_has_all_its_entries(
    log_with_d: LogLoopback,
) -> None:
    often = log_with_d.with_cluster(snapshot_entries=10)
    often.create_stores("D")
    async with often.serving("ABC") as servers, often.client() as client:
        for _ in range(25):
            await client.call(TEA)
        await until(lambda: all(each.status().snapshot_below >= 20 for each in servers.values()))
        assert [each.status().first_kept for each in servers.values()] == [0, 0, 0]
        async with often.serve("D") as newcomer:
            await until(lambda: newcomer.replica.digest == servers["A"].replica.digest)
            assert newcomer.status().first_kept >= 20  # an empty node gets a snapshot anyway


@pytest.mark.long
@in_event_loop
async def test_a_node_continues_if_its_snapshot_cannot_list_all_members(
    log_of_three: LogLoopback, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Many changes are in progress: it tries again when as many entries more have come."""
    often = log_of_three.with_cluster(snapshot_entries=10)
    async with often.serving("ABC") as servers, often.client() as client:
        with monkeypatch.context() as crowded:
            crowded.setattr(WriteAheadLog, "label_capacity", 0)
            for _ in range(15):
                await client.call(TEA)
            await until(lambda: caplog.text.count("failed a background job") >= len(servers))
        for _ in range(15):
            await client.call(TEA)
        await until(lambda: all(each.status().snapshot_below for each in servers.values()))


@in_real_time
async def test_a_job_waits_for_the_save_that_began_before_it(
    log_of_one: LogLoopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with log_of_one.serve("A") as server:
        begun: list[object] = []
        with monkeypatch.context() as quick:
            quick.setattr(DiskThread, "is_quick", True)
            quick.setattr(DiskThread, "perform", lambda _, work, __: begun.extend(work.args))
            server.world.save(Save(server.node.durable, ()))
            server.world.work(DropSnapshot())
        assert begun == [server.node.durable, DropSnapshot()]

"""What locks and jobs tell their users: notes, warnings, and errors about misuse."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any

import pytest

from objects.direct import DirectCluster, without_nodes
from objects.local import logged
from paxos.objects import LockLostError, MisuseError, UnreachableError
from paxos.testing import LocalCluster

BLOCKS = {
    "cluster.lock(...)": lambda cluster, **options: cluster.lock("x", **options),
    "cluster.semaphore(...)": lambda cluster, **options: cluster.semaphore("x", limit=2, **options),
    "rwlock.read()": lambda cluster, **options: cluster.rwlock("x").read(**options),
    "rwlock.write()": lambda cluster, **options: cluster.rwlock("x").write(**options),
    "election.lead(...)": lambda cluster, **options: cluster.election("x").lead(**options),
}


def test_every_kind_of_lock_shows_its_note(node: LocalCluster) -> None:
    for usage, make in BLOCKS.items():
        with make(node, note=usage):
            assert [claim.note for claim in node.contenders("x")] == [usage]
    held = node.acquire("x", note="handle")
    assert [claim.note for claim in node.contenders("x")] == ["handle"]
    held.release()


@without_nodes
async def test_misuse_of_a_lock_names_the_mistake(local: DirectCluster) -> None:
    for usage, make in BLOCKS.items():
        with pytest.raises(MisuseError) as raised:
            await make(local)
        assert str(raised.value).endswith(f"write `async with {usage} as held:`")
    mistakes: list[tuple[dict[str, Any], str]] = [
        ({"name": 7}, "the name of a lock must be UTF-8 text"),
        ({"name": "x", "note": 7}, "a note must be UTF-8 text"),
        ({"name": "x", "timeout": -1}, "`timeout` must be a non-negative number"),
        ({"name": "x", "on_lost": abs}, "`on_lost` must be a function without arguments"),
    ]
    for arguments, message in mistakes:
        with pytest.raises(MisuseError, match=message):
            await local.acquire(**arguments)
    with pytest.raises(MisuseError, match="a positive 64-bit integer, not -7"):
        local.semaphore("x", limit=-7)


@without_nodes
async def test_only_a_nested_block_that_may_wait_forever_logs_a_warning(
    local: DirectCluster, caplog: pytest.LogCaptureFixture
) -> None:
    async def enter(block: Any) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(0.05), block:
                pass

    async with local.lock("lock"):
        await enter(local.lock("another lock"))
        await enter(local.lock("lock", timeout=5))
        await asyncio.create_task(enter(local.lock("lock")))
        assert logged(caplog) == []
        await enter(local.lock("lock"))
    for outer in (local.rwlock("reader").read(), local.semaphore("two permits", limit=2)):
        async with outer:
            await enter(outer)
    assert logged(caplog) == [
        f"the lock {name!r} is not reentrant, and the caller already holds it: "
        "remove the nested block"
        for name in ("lock", "reader")
    ]


@without_nodes
async def test_lost_locks_are_logged_one_by_one_and_lost_jobs_in_one_message(
    local: DirectCluster, caplog: pytest.LogCaptureFixture
) -> None:
    async with local.connect("worker", session_ttl=2) as worker:
        queue = worker.queue[int]("jobs")
        await asyncio.gather(queue.put(1), queue.put(2))
        handles = [await queue.receive(), await queue.receive(), await worker.acquire("x")]
        worker.client.time_out("renew")
        await asyncio.sleep(2.2)
        assert [handle.is_lost for handle in handles] == [True] * 3
    assert logged(caplog) == [
        "the lock 'x' was lost: somebody else may have it by now",
        "2 received jobs were lost: other workers may have them by now",
    ]
    assert [record.error_type for record in caplog.records if "'x'" in record.message] == [
        LockLostError
    ]


def test_a_callback_may_be_a_built_in_without_a_signature(node: LocalCluster) -> None:
    with node.lock("x", on_lost=dict) as held:
        assert held.fencing_token > 0


@without_nodes
async def test_a_retry_for_a_taken_item_is_logged_with_its_cause(
    local: DirectCluster, caplog: pytest.LogCaptureFixture
) -> None:
    queue = local.queue[int]("jobs")
    await queue.put(7)
    local.client.fail("attempt", UnreachableError("no node is up"), times=1)
    async with queue.take_with_attempt() as delivery:
        assert delivery == (7, 1)
    assert logged(caplog) == ["no answer about a taken item, retrying: no node is up"]


@without_nodes
async def test_the_watch_of_an_election_names_it_in_an_outage(
    local: DirectCluster, caplog: pytest.LogCaptureFixture
) -> None:
    local.client.fail("first_in_line", UnreachableError("no node is up"))
    with pytest.raises(TimeoutError):
        await anext(local.election("scheduler").watch(timeout=0.5))
    assert "election 'scheduler'" in caplog.text

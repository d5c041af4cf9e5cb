"""What locks and jobs tell their users: notes, warnings, and errors about misuse."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any

import pytest

from objects.direct import DirectCluster, logged, without_nodes
from paxos.objects import LockLostError, MisuseError, UnreachableError

BLOCKS = {
    "cluster.lock(...)": lambda cluster, **options: cluster.lock("x", **options),
    "cluster.semaphore(...)": lambda cluster, **options: cluster.semaphore("x", limit=2, **options),
    "rwlock.read()": lambda cluster, **options: cluster.rwlock("x").read(**options),
    "rwlock.write()": lambda cluster, **options: cluster.rwlock("x").write(**options),
    "election.lead(...)": lambda cluster, **options: cluster.election("x").lead(**options),
}


@without_nodes
async def test_every_kind_of_lock_shows_its_note(local: DirectCluster) -> None:
    for usage, make in BLOCKS.items():
        async with make(local, note=usage):
            assert [claim.note for claim in await local.contenders("x")] == [usage]
    await local.acquire("x", note="handle")
    assert [claim.note for claim in await local.contenders("x")] == ["handle"]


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


def test_only_a_nested_block_that_may_wait_forever_is_warned(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def enter(block: Any) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(0.05), block:
                pass

    async def run(local: DirectCluster) -> None:
        async with local.lock("lock"):
            await enter(local.lock("another lock"))
            await enter(local.lock("lock", timeout=5))
            await asyncio.create_task(enter(local.lock("lock")))
            assert logged(caplog) == []
            await enter(local.lock("lock"))
        for outer in (local.rwlock("reader").read(), local.semaphore("two permits", limit=2)):
            async with outer:
                await enter(outer)

    without_nodes(run)()
    assert logged(caplog) == [
        f"the lock {name!r} is not reentrant, and the caller already holds it: "
        "remove the nested block"
        for name in ("lock", "reader")
    ]


def test_each_lost_lock_is_logged_but_lost_jobs_only_together(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def run(local: DirectCluster) -> None:
        async with local.connect("worker", session_ttl=2) as worker:
            queue = worker.queue[int]("jobs")
            await asyncio.gather(queue.put(1), queue.put(2))
            handles = [await queue.receive(), await queue.receive(), await worker.acquire("x")]
            worker.client.time_out("renew")
            await asyncio.sleep(2.2)
            assert [handle.is_lost for handle in handles] == [True] * 3

    without_nodes(run)()
    assert logged(caplog) == [
        "the lock 'x' was lost: somebody else may have it by now",
        "2 received jobs were lost: other workers may have them by now",
    ]
    assert [record.error_type for record in caplog.records if "'x'" in record.message] == [
        LockLostError
    ]


@without_nodes
async def test_a_callback_may_be_a_built_in_without_a_signature(local: DirectCluster) -> None:
    async with local.lock("x", on_lost=dict) as held:
        assert held.fencing_token == 1


def test_a_failing_callback_is_logged_with_its_error(caplog: pytest.LogCaptureFixture) -> None:
    async def run(local: DirectCluster) -> None:
        async with local.connect("worker") as worker:
            await worker.acquire("x", on_lost=lambda: 1 / 0)

    without_nodes(run)()
    assert logged(caplog) == ["the on_lost callback of a lock raised an exception"]
    assert "ZeroDivisionError" in caplog.text


def test_a_retry_for_a_taken_item_is_logged_with_its_cause(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def run(local: DirectCluster) -> None:
        queue = local.queue[int]("jobs")
        await queue.put(7)
        local.client.fail("attempt", UnreachableError("no node is up"), times=1)
        async with queue.take_with_attempt() as delivery:
            assert delivery == (7, 1)

    without_nodes(run)()
    assert logged(caplog) == ["no answer about a taken item, retrying: no node is up"]


def test_the_watch_of_an_election_names_it_in_an_outage(caplog: pytest.LogCaptureFixture) -> None:
    async def unreachable(*_: object, **__: object) -> None:
        raise UnreachableError("no node is up")

    async def run(local: DirectCluster) -> None:
        local.client.ask_when_changed = unreachable
        with pytest.raises(TimeoutError):
            await anext(local.election("scheduler").watch(timeout=0.5))

    without_nodes(run)()
    assert "election 'scheduler'" in caplog.text

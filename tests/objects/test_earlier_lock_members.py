"""Undocumented methods of `Locks` from earlier releases, which the library no longer calls."""

from __future__ import annotations

import pytest
from msgspec.msgpack import encode

from objects.direct import DirectCluster, without_nodes
from paxos.objects.records import Retry


@without_nodes
async def test_take_yields_the_encoded_item_and_its_attempt(local: DirectCluster) -> None:
    queue = local.queue[int]("jobs")
    for retry, attempt in [(None, 0), (Retry(), 1)]:
        await queue.put(7)
        async with local.locks.take("jobs", queue.kind, 1, retry) as taken:
            assert taken == (encode(7), attempt)
    with pytest.raises(TimeoutError):
        await local.locks.take("jobs", queue.kind, 0).__aenter__()


@without_nodes
async def test_forget_affects_only_the_given_key(local: DirectCluster) -> None:
    for key in ("web", "worker"):
        await local.dict[str, int]("alive").set(key, 1, ephemeral=True)
    for key in (encode("web"), encode("worker")):
        forgotten = await local.locks.forget("alive", key)
        assert [ephemeral.place for ephemeral in forgotten] == [("alive", key)]
    assert await local.locks.forget("alive") == []

"""Undocumented methods of `Locks` from earlier releases, which the library no longer calls."""

from __future__ import annotations

import pytest
from msgspec.msgpack import encode

from objects.direct import DirectCluster, without_nodes
from paxos.objects import ReceivedJob
from paxos.objects.lease_requests import LockRequest
from paxos.objects.machine import Objects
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


@pytest.mark.parametrize("for_handle", [False, True])
@without_nodes
async def test_a_block_passes_its_item_to_a_handle(local: DirectCluster, for_handle: bool) -> None:
    queue = local.queue[int]("jobs")
    await queue.put(7)
    async with local.locks.take_item("jobs", queue.kind, 1, None, for_handle=for_handle) as taken:
        _data, _attempt, hold = taken
        hold.has_handle = True
    assert (await queue.stats()).in_progress == 1
    await ReceivedJob(local.locks, hold, 7, 0).release()
    assert await queue.copy() == [7]


@pytest.mark.parametrize("token", [0, 5])
@pytest.mark.parametrize(
    "flag", ["in_line", "is_busy", "is_lost", "is_finishing", "is_acknowledged"]
)
def test_the_flags_of_a_request_are_writable(flag: str, token: int) -> None:
    request = LockRequest("lock", Objects.token_of.call, 1, token)
    for value in (True, False):
        setattr(request, flag, value)
        assert getattr(request, flag) is value

"""Undocumented members of earlier releases, which the library no longer calls itself."""

from __future__ import annotations

import asyncio
from functools import partial
from random import Random

import pytest
from msgspec.msgpack import encode

from objects.local import on_local_nodes
from paxos.objects.lease_client import Holder
from paxos.objects.machine import Objects
from paxos.testing import AsyncLocalCluster

KEY = encode("web")
PUT = partial(Objects.put_under.call, "alive", "dict[str, int]", KEY, encode(1))


def exchange(holder: Holder, objects: Objects) -> list[str]:
    """Apply the holder's calls until it has none, and return their names."""
    names = []
    while calls := holder.orders(0.0):
        for pending in calls:
            names.append(pending.call.name)
            pending.answered(pending.call.decode(objects.apply(pending.call.payload)), 0.0)
    return names


def new_objects() -> Objects:
    objects = Objects()
    objects.active_version = Objects.version
    return objects


@pytest.mark.parametrize("is_remembered", [False, True])
def test_a_forgotten_ephemeral_key_is_restored_only_after_remember(is_remembered: bool) -> None:
    async def run(local: AsyncLocalCluster) -> None:
        async with local.connect("web", session_ttl=2) as web:
            assert await web.locks.keep("alive", KEY, PUT)
            forgotten = await web.locks.forget("alive")
            assert [ephemeral.place for ephemeral in forgotten] == [("alive", KEY)]
            if is_remembered:
                web.locks.remember(forgotten)
            await asyncio.sleep(6)
            assert await local.dict[str, int]("alive").get("web") == (1 if is_remembered else None)
            assert web.news is web.poller

    on_local_nodes(run, nodes="A")()


@pytest.mark.parametrize("is_sent", [False, True])
def test_a_dropped_key_needs_no_lease(is_sent: bool) -> None:
    holder = Holder(10.0, Random(1))
    ephemeral = holder.keep("alive", KEY, PUT)
    if is_sent:
        assert exchange(holder, new_objects()) == ["open_lease", "put_under"]
    assert (ephemeral.place, ephemeral.is_there) == (("alive", KEY), is_sent)
    assert holder.forget("alive", encode("db")) == []
    holder.drop(ephemeral)
    assert holder.is_idle


def test_a_finished_item_is_not_released() -> None:
    objects = new_objects()
    objects.append("jobs", "queue", b"tea")
    holder = Holder(10.0, Random(1))
    request = holder.take("jobs", "queue")
    exchange(holder, objects)
    holder.finished(request)
    assert (request.is_acknowledged, holder.requests) == (True, [])
    holder.finished(request)
    holder.give_back(request)
    assert holder.is_idle

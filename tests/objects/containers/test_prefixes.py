"""Reading and watching by key prefix, and the timeouts of all calls that wait."""

from __future__ import annotations

import asyncio
import inspect
import random
import re
import sys
from contextlib import aclosing
from datetime import timedelta
from typing import Any

import pytest
from msgspec.msgpack import encode

from objects.local import on_local_nodes
from objects.waiting.test_reader import Direct
from paxos import MisuseError, Quorums, blocking
from paxos.objects import Changed, UnavailableError
from paxos.objects._client.contexts import timed
from paxos.objects._machine.history import has_prefix
from paxos.objects._machine.machine import Objects
from paxos.runtime import Cluster, UnreachableError
from paxos.state_machine import TypedStateMachine, query
from paxos.testing import AsyncLocalCluster, LocalCluster
from runtime.event_loop import in_event_loop
from runtime.loopback import free_addresses


def direct() -> Direct:
    cluster = Direct()
    cluster.state.active_version = Objects.version
    return cluster


@pytest.mark.parametrize("length", [0, 1, 31, 32, 255, 256, 65_535, 65_536])
@pytest.mark.parametrize("unit", ["a", "é", b"\xd9", b"\0"])
def test_a_prefix_matches_keys_with_any_length_header(unit: Any, length: int) -> None:
    key, raw = unit * length, unit.encode() if isinstance(unit, str) else unit
    for count in {0, 1, length, length + 1}:
        assert has_prefix(encode(key), raw * count) == key.startswith(unit * count)


@pytest.mark.parametrize("seed", range(5))
@in_event_loop
async def test_a_copy_has_the_matching_keys_in_insertion_order(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Objects, "page_items", 4)
    rng, cluster = random.Random(seed), direct()
    words = {"".join(rng.choices("aé/", k=rng.choice([0, 1, 3, 40]))): n for n in range(60)}
    texts, blobs = cluster.dict[str, int]("texts"), cluster.set[bytes]("blobs")
    for word, number in words.items():
        await texts.set(word, number)
        await blobs.add(word.encode())
    for prefix in ["", "a", "é/", "missing"]:
        matching = [(word, n) for word, n in words.items() if word.startswith(prefix)]
        assert [*(await texts.copy(prefix=prefix)).items()] == matching
        assert await blobs.copy(prefix=prefix.encode()) == {word.encode() for word, _ in matching}
    assert not cluster.state._views


@in_event_loop
async def test_a_watcher_is_sent_no_other_key_and_never_falls_behind(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Objects, "max_changes", 20)
    cluster, sent = direct(), list[tuple[bytes, bytes]]()
    answer = Objects.query

    def spy(state: Objects, call: bytes) -> bytes:
        sent.append((call, answer(state, call)))
        return sent[-1][1]

    monkeypatch.setattr(Objects, "query", spy)
    config = cluster.dict[str, int]("config")
    await config.set("secret", 0)
    await config.set("flags/a", 1)
    async with aclosing(config.watch(prefix="flags/")) as changes:
        assert await anext(changes) == Changed("flags/a", 1)
        following = asyncio.ensure_future(anext(changes))
        for number in range(100):
            await config.set("secret", number)
            await asyncio.sleep(0)
            await asyncio.sleep(0)
        await config.set("flags/b", 2)
        assert await following == Changed("flags/b", 2)
        await config.delete()
        removed = [await anext(changes), await anext(changes)]
    assert removed == [Changed("flags/a", None), Changed("flags/b", None)]
    assert not any(b"secret" in result for _, result in sent)
    assert sum(b"view" in call for call, _ in sent) == 1


@pytest.mark.parametrize(
    ("keys", "prefix"),
    [(str, b"a"), (str, 1), (str, "\ud800"), (bytes, "a"), (int, 1), (int, ""), (tuple[str], "a")],
)
@in_event_loop
async def test_a_prefix_of_the_wrong_type_is_refused(keys: Any, prefix: Any) -> None:
    cluster = direct()
    for shared in (cluster.dict[keys, int]("dict"), cluster.set[keys]("set")):
        with pytest.raises(MisuseError, match="`prefix`"):
            await shared.copy(prefix=prefix)
        with pytest.raises(MisuseError, match="`prefix`"):
            await anext(shared.watch(prefix=prefix))


@on_local_nodes
async def test_only_matching_changes_restart_the_timeout(local: AsyncLocalCluster) -> None:
    seen, now = local.set[str]("seen"), asyncio.get_running_loop().time

    async def write() -> None:
        for item in ["a1", "a2", "b1", "b2"]:
            await asyncio.sleep(2)
            await seen.add(item)

    changes, writer = seen.watch(prefix="a", timeout=5), asyncio.create_task(write())
    assert [(await anext(changes)).key for _ in range(2)] == ["a1", "a2"]
    silent_since = now()
    with pytest.raises(TimeoutError):
        await anext(changes)
    assert now() - silent_since == pytest.approx(5)
    await writer


@on_local_nodes
async def test_watchers_with_long_prefixes_do_not_overflow_a_poll(local: AsyncLocalCluster) -> None:
    seen, prefixes = local.set[str]("seen"), [f"{number}/".ljust(9000) for number in range(40)]
    changes = asyncio.gather(*(anext(seen.watch(prefix=it), None) for it in prefixes))
    await asyncio.sleep(1)
    for prefix in prefixes:
        await seen.add(prefix)
    assert await changes == [Changed(prefix, True) for prefix in prefixes]


class Constant(TypedStateMachine):
    @query
    def get(self) -> int:
        return 1


def test_every_call_that_waits_has_a_timeout() -> None:
    """A call can wait indefinitely if it returns a generator or a block."""
    waiting = {
        f"{name}.{method}": inspect.signature(function).parameters
        for name in blocking.__all__
        for method, function in inspect.getmembers(getattr(blocking, name), inspect.isfunction)
        if not method.startswith("_")
        and re.match(r"[\w.]*(Generator|ThreadBlock)", str(function.__annotations__.get("return")))
    }
    assert {"Dict.watch", "Queue.take", "ObjectCluster.lock"} <= waiting.keys()
    assert [name for name, parameters in waiting.items() if "timeout" not in parameters] == []


def test_the_call_timeout_may_be_a_timedelta() -> None:
    with free_addresses(1) as (address,):
        settings = Cluster("shop", {"A": address}, Quorums.majority("A"), is_log=True)
        cluster = blocking.connect(settings, timeout=timedelta(milliseconds=50))
        with cluster, pytest.raises(UnreachableError):
            cluster.counter("hits").get()


def test_every_watch_times_out_and_refuses_a_bad_timeout() -> None:
    with LocalCluster(nodes="A", machine=Constant) as cluster:
        for watch in [
            cluster.dict[str, int]("dict").watch,
            cluster.set[str]("set").watch,
            cluster.counter("counter").watch,
            cluster.election("election").watch,
            lambda timeout: cluster.watch(Constant.get.call(), timeout=timeout),
        ]:
            for timeout in (0, 0.5, timedelta(seconds=1)):
                with pytest.raises(TimeoutError, match=r"saw no change within [\d.]+ seconds"):
                    list(watch(timeout=timeout))
            for bad in (-1, float("nan"), True, "1"):
                with pytest.raises(MisuseError, match="`timeout`"):
                    next(watch(timeout=bad))


@pytest.mark.parametrize("timeout", [None, 60])
@pytest.mark.parametrize("kind", [TimeoutError, UnavailableError])
@in_event_loop
async def test_a_watch_passes_on_a_timeout_error_that_is_not_its_own(kind, timeout) -> None:
    error = kind("from a decoder")

    async def failing():
        yield 1
        raise error

    with pytest.raises(kind) as raised:
        _ = [it async for it in timed(failing(), timeout)]
    assert raised.value is error


@on_local_nodes
async def test_closing_a_watch_leaves_no_generator_to_the_event_loop(
    local: AsyncLocalCluster,
) -> None:
    """The loop would close it in a task, which is reported as destroyed if the loop stops first."""
    stock, seen, hits = local.dict[int, int]("dict"), local.set[int]("set"), local.counter("hits")
    await asyncio.gather(stock.set(1, 1), seen.add(1), hits.add())
    abandoned, hooks = [], sys.get_asyncgen_hooks()
    sys.set_asyncgen_hooks(finalizer=abandoned.append)
    try:
        for watched in (stock, seen, hits, local.election("election")):
            async with aclosing(watched.watch()) as changes:
                await anext(changes)
    finally:
        sys.set_asyncgen_hooks(*hooks)
    assert abandoned == []

"""One node in virtual time per test module, because starting it takes longer than most tests."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import aclosing
from functools import partial
from typing import Any

import pytest

from paxos.blocking import HeldLock, MisuseError, ObjectCluster
from paxos.objects._machine.machine import Objects
from paxos.testing import LocalCluster

VALUE_BYTES = 3000


@pytest.fixture(scope="module")
def shared_node() -> Iterator[LocalCluster]:
    with LocalCluster(nodes="A", seed=1, value_bytes=VALUE_BYTES) as cluster:
        yield cluster


@pytest.fixture
def node(shared_node: LocalCluster) -> Iterator[LocalCluster]:
    """The module's cluster of one node, without any objects."""
    yield shared_node
    shared_node.heal()
    for left in shared_node.list_objects():
        change(shared_node, Objects.delete.call(left.name, left.type))


@pytest.fixture(scope="module")
def released_lock(shared_node: LocalCluster) -> HeldLock:
    with shared_node.lock("released") as held:
        return held


def change(cluster: ObjectCluster, call: Any) -> Any:
    """Run a command of `Objects`, as any other client could."""
    return cluster._wait(cluster._inner.change(call))


def first_change(shared: Any, **options: Any) -> Any:
    """Return what the async `watch` of this blocking object yields first."""

    async def watch() -> Any:
        async with aclosing(shared._inner.watch(**options)) as changes:
            return await anext(changes)

    return shared._wait(watch())


def after_read(
    cluster: ObjectCluster, query: Any, action: Callable[[Any], Awaitable[object]]
) -> None:
    """Run `action` with the async client, between its next such query and whatever follows."""
    client = cluster._inner

    async def read_and_act(read: Any, call: Any, *arguments: Any, **options: Any) -> Any:
        result = await read(call, *arguments, **options)
        if call.name == query.name:
            del client.read, client.read_when_changed
            await action(client)
        return result

    client.read = partial(read_and_act, client.read)
    client.read_when_changed = partial(read_and_act, client.read_when_changed)


def record_commands(cluster: ObjectCluster) -> list[bytes]:
    """Return a list that receives each command that this client submits from now on."""
    client = cluster._inner.client
    submit = client.submit
    commands: list[bytes] = []

    async def record(command: bytes, *arguments: Any, **options: Any) -> bytes:
        commands.append(command)
        return await submit(command, *arguments, **options)

    client.submit = record
    return commands


def largest_size(write: Callable[[int], object]) -> int:
    """Find the largest size that `write` accepts, write that much, and return the size."""
    for size in range(VALUE_BYTES, 0, -1):
        try:
            write(size)
        except MisuseError:
            continue
        return size
    raise AssertionError("no size is accepted")

"""The preconditions of starting a node, and their error messages."""

from __future__ import annotations

import asyncio
import socket
import threading
from pathlib import Path
from typing import Any

import pytest

from paxos import FaultError, MisuseError, Quorums, durable
from paxos.runtime import Address, AddressTakenError, serve
from paxos.runtime._data_dir import create
from paxos.runtime._decision import server
from runtime.event_loop import (
    TOO_LONG,
    in_event_loop,
    in_real_time,
    no_files_left_open,
    on_real_sockets,
    open_files,
    turns,
    until,
)
from runtime.loopback import Loopback

pytestmark = pytest.mark.usefixtures("long_disk_timeouts")


async def start(shop: Loopback, node_id: str = "A") -> None:
    """Start a node, and demand that it does not start."""
    async with shop.serve(node_id):
        pytest.fail("the block began")


def listens(shop: Loopback) -> bool:
    """Whether somebody listens where node A should."""
    with socket.socket() as caller:
        return caller.connect_ex(shop.where("A")) == 0


@on_real_sockets
async def test_a_port_in_use_is_reported_before_the_block_starts(alone: Loopback) -> None:
    taken = f"{alone.address('A')} is taken"
    with (
        socket.create_server(alone.where("A")),
        pytest.raises(AddressTakenError, match=taken) as caught,
    ):
        await start(alone)
    assert isinstance(caught.value.__cause__, OSError)


@on_real_sockets
async def test_a_port_conflict_releases_the_store_for_the_next_attempt(alone: Loopback) -> None:
    with (
        no_files_left_open(),
        socket.create_server(alone.where("A")),
        pytest.raises(AddressTakenError),
    ):
        await start(alone)
    async with alone.serve("A") as (a,):
        await a.decide(b"a value")


@pytest.mark.parametrize("host", ["192.0.2.1", "no-such-host.invalid"])
@in_real_time
async def test_a_nonlocal_address_is_reported(alone: Loopback, host: str) -> None:
    elsewhere = alone.with_cluster(binds={"A": Address(host, 7000)}, insecure=True)
    with pytest.raises(MisuseError, match=f"cannot listen at {host}:7000: ") as caught:
        await start(elsewhere)
    assert not str(caught.value).endswith("None")


@in_event_loop
async def test_a_missing_store_is_reported(alone: Loopback) -> None:
    with pytest.raises(durable.LostError, match=str(alone.root / "Z")):
        await start(alone, "Z")


@in_event_loop
async def test_a_store_in_use_is_reported(alone: Loopback) -> None:
    async with alone.serve("A"):
        with pytest.raises(durable.LockedError, match=str(alone.data_dir("A"))):
            await start(alone)


@in_event_loop
async def test_a_store_of_another_cluster_is_reported(alone: Loopback) -> None:
    with pytest.raises(MisuseError, match="belongs to cluster shop, not bakery"):
        await start(alone.with_cluster(name="bakery"))
    async with alone.serve("A"):
        pass  # it was left as it was, and unlocked


@in_event_loop
async def test_a_store_of_an_unknown_node_is_reported(alone: Loopback) -> None:
    other = alone.with_cluster(addresses={"B": alone.address("A")}, quorums=Quorums.majority("B"))
    with pytest.raises(MisuseError, match="'A' is not a node of this cluster: B"):
        await start(other)


@in_event_loop
async def test_a_store_with_foreign_contents_is_reported(alone: Loopback) -> None:
    directory = alone.root / "else"
    durable.init(directory, durable.Owner("shop", "A", "first"), initial=b"a diary")
    with pytest.raises(FaultError, match=str(directory)):
        async with serve(alone.cluster, directory):
            pytest.fail("the block began")


@in_event_loop
async def test_a_store_that_is_too_small_for_the_cluster_is_refused_at_once(
    alone: Loopback,
) -> None:
    # Otherwise the first large value stops the node that accepts it, and with it all the others.
    larger = alone.with_cluster(value_bytes=100_000)
    with pytest.raises(MisuseError, match=str(alone.data_dir("A"))):
        await start(larger)


@in_event_loop
async def test_a_size_limit_below_the_accepted_value_is_refused_at_startup(alone: Loopback) -> None:
    # Otherwise the others hang up on this node whenever it tells them of that value: forever.
    async with alone.serve("A") as (a,):
        await a.decide(bytes(100))
    with pytest.raises(MisuseError, match=str(alone.data_dir("A"))):
        await start(alone.with_cluster(value_bytes=99))


@in_real_time
async def test_a_peer_whose_name_cannot_be_resolved_does_not_stop_a_node(pair: Loopback) -> None:
    nowhere = pair.with_cluster(
        addresses={"A": pair.address("A"), "B": Address("no..where", 7000)},
        quorums=Quorums.majority("A"),
        insecure=True,
    )
    async with nowhere.serve("A") as (a,):
        await a.decide(b"a value")


@in_real_time
async def test_a_disk_that_hangs_while_its_store_is_opened_does_not_stop_the_loop(
    alone: Loopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Opening ends with a write and a sync.
    go_on, in_time = threading.Event(), []
    open_store = create.open_store

    def open_slowly(*arguments: Any, **options: Any) -> durable.Store:
        in_time.append(go_on.wait(TOO_LONG))
        return open_store(*arguments, **options)

    monkeypatch.setattr(server, "open_store", open_slowly)
    asyncio.get_running_loop().call_soon(go_on.set)
    async with alone.serve("A"):
        pass
    assert in_time == [True]


@pytest.mark.parametrize("turn", range(8))
@in_real_time
async def test_a_start_that_is_cancelled_leaves_nothing_behind(
    alone: Loopback, monkeypatch: pytest.MonkeyPatch, turn: int
) -> None:
    opened, open_store = threading.Event(), create.open_store

    def open_and_tell(*arguments: Any, **options: Any) -> durable.Store:
        try:
            return open_store(*arguments, **options)
        finally:
            opened.set()

    monkeypatch.setattr(server, "open_store", open_and_tell)
    before = open_files().keys()
    starting = asyncio.create_task(run_until_cancelled(alone))
    await until(opened.is_set)
    await turns(turn)
    starting.cancel()
    with pytest.raises(asyncio.CancelledError):
        await starting
    async with asyncio.timeout(TOO_LONG):
        await until(lambda: open_files().keys() <= before)
    assert not listens(alone)


@on_real_sockets
async def test_a_start_that_is_cancelled_at_once_leaves_nothing_behind(alone: Loopback) -> None:
    before = open_files().keys()
    for turn in range(3):
        starting = asyncio.create_task(run_until_cancelled(alone))
        await turns(turn)
        starting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await starting
        async with asyncio.timeout(TOO_LONG):
            await until(lambda: open_files().keys() <= before)
    assert not listens(alone)


async def run_until_cancelled(shop: Loopback) -> None:
    async with shop.serve("A"):
        await asyncio.Event().wait()


@in_event_loop
async def test_a_node_may_start_again_in_the_same_loop(alone: Loopback) -> None:
    for _ in range(3):
        async with alone.serve("A") as (a,):
            assert (await a.decide(b"a value")).value == b"a value"


def test_a_data_directory_may_have_any_name(alone: Loopback, tmp_path: Path) -> None:
    directory = tmp_path / "Ünïcode and spaces"
    alone.data_dir("A").rename(directory)

    @in_event_loop
    async def run() -> None:
        async with serve(alone.cluster, directory) as a:
            assert (await a.decide(b"a value")).value == b"a value"

    run()

"""On loopback, a cluster under a new name does not start empty beside its old data."""

import asyncio
import fcntl
from contextlib import AsyncExitStack
from dataclasses import replace

import pytest

from paxos import MisuseError, Quorums
from paxos.runtime import Address, init_cluster, serve_log
from paxos.runtime._bootstrap.first_start import _other_name_of
from runtime.event_loop import in_event_loop
from support.ledger import Ledger


def renamed(log):
    """Give the directories their default names, and return the settings under a new name."""
    for node in log.cluster.addresses:
        log.data_dir(node).rename(log.root / f"shop-{node}")
    return replace(log.cluster, name="store")


async def start(cluster, root, nodes):
    async with AsyncExitStack() as stack:
        serving = [serve_log(cluster, root / f"store-{it}", Ledger, node_id=it) for it in nodes]
        await asyncio.gather(*map(stack.enter_async_context, serving))


@in_event_loop
async def test_a_renamed_node_refuses_to_start(log_of_three, tmp_path):
    cluster = renamed(log_of_three)
    with pytest.raises(MisuseError, match=r'shop-B holds cluster "shop".*paxos init --node B'):
        await start(cluster, tmp_path, "B")
    assert not (tmp_path / "store-B").exists()


@in_event_loop
async def test_one_init_starts_a_new_cluster_for_good(log_of_three, tmp_path):
    cluster = renamed(log_of_three)
    init_cluster(cluster, "C", tmp_path / "store-C")
    await start(cluster, tmp_path, "ABC")
    await start(cluster, tmp_path, "A")


@in_event_loop
async def test_a_cluster_at_another_address_starts(log_of_one, tmp_path):
    cluster = renamed(log_of_one)
    address = Address("127.0.0.2", cluster.addresses["A"].port)
    await start(replace(cluster, addresses={"A": address}), tmp_path, "A")


@in_event_loop
async def test_a_cluster_with_other_members_starts(log_of_three, tmp_path):
    cluster = renamed(log_of_three)
    alone = {"A": cluster.addresses["A"]}
    await start(replace(cluster, addresses=alone, quorums=Quorums.majority("A")), tmp_path, "A")


def test_the_old_directory_is_read_without_a_lock(log_of_one, tmp_path, monkeypatch):
    """Its node may be about to start."""
    cluster = renamed(log_of_one)
    monkeypatch.setattr(fcntl, "flock", lambda *_: pytest.fail("it was locked"))
    assert _other_name_of(cluster, tmp_path / "shop-A") == "shop"

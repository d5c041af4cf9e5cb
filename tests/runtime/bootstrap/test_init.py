"""Beyond loopback, only `paxos init` creates a cluster."""

import asyncio
import json
import shutil
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from pathlib import Path
from secrets import token_hex

import pytest

from paxos import MisuseError
from paxos._engine.peers import standing
from paxos.cli._host.init_requests import find_running, initialize, require_unknown
from paxos.objects import join
from paxos.runtime import (
    Address,
    LogClient,
    LogServer,
    UnreachableError,
    create_store,
    init_cluster,
    read_cluster_file,
    serve_log,
    write_cluster_file,
)
from paxos.runtime._bootstrap.first_start import WARN_AFTER
from paxos.runtime._bootstrap.protocol import decode_record
from paxos.runtime._decision.client import decide, knows
from runtime.access_kit import Secured
from runtime.event_loop import in_event_loop, on_real_sockets
from runtime.log_loopback import log_loopback
from support.hosts import Hosts, poll
from support.ledger import Ledger


@pytest.fixture
def exposed(log_of_three, monkeypatch):
    """The settings of nodes that listen on all interfaces."""
    monkeypatch.setenv("PAXOS_SECRET", token_hex())
    cluster = log_of_three.cluster
    binds = {node: Address("0.0.0.0", it.port) for node, it in cluster.addresses.items()}  # noqa: S104 - the subject
    return replace(cluster, binds=binds)


async def starts(cluster, root, meanwhile=None, seconds=60, nodes="ABC"):
    """Run these nodes, and return whether any gets through its bootstrap."""
    async with AsyncExitStack() as stack:
        serving = [serve_log(cluster, root / f"new-{it}", Ledger, node_id=it) for it in nodes]
        tasks = [asyncio.create_task(stack.enter_async_context(node)) for node in serving]
        if meanwhile is not None:
            await asyncio.sleep(1)
            await meanwhile()
        await asyncio.wait(tasks, timeout=seconds)
        for task in tasks:
            task.cancel()
        results = await asyncio.gather(*tasks, return_exceptions=True)
        return any(isinstance(result, LogServer) for result in results)


@pytest.mark.long
@on_real_sockets
async def test_empty_nodes_wait_and_name_both_causes(exposed, tmp_path, caplog):
    assert not await starts(exposed, tmp_path, seconds=2 * WARN_AFTER)
    assert "If the cluster is new, run `paxos init --node B`" in caplog.text
    assert "check its path and its volume" in caplog.text


@pytest.mark.long
@on_real_sockets
async def test_one_initialized_directory_starts_the_cluster_once(exposed, tmp_path):
    init_cluster(exposed, "C", tmp_path / "new-C")
    assert await starts(exposed, tmp_path)
    assert init_cluster(exposed, "C", tmp_path / "new-C") is None
    assert await starts(exposed, tmp_path)
    for node in "ABC":
        shutil.rmtree(tmp_path / f"new-{node}")
    assert not await starts(exposed, tmp_path, seconds=2 * WARN_AFTER)


@pytest.mark.long
@on_real_sockets
async def test_a_waiting_node_can_be_initialized(exposed, tmp_path):
    async def init():
        behind_nat = replace(exposed, addresses=exposed.addresses | {"B": Address("127.0.0.1", 1)})
        node, _ = await find_running(behind_nat, "B")
        await initialize(exposed, node)

    assert await starts(exposed, tmp_path, init)


@pytest.mark.long
@on_real_sockets
async def test_initializing_two_lost_members_forms_no_second_cluster(exposed, tmp_path):
    init_cluster(exposed, "A", tmp_path / "new-A")
    assert await starts(exposed, tmp_path)
    for node in "BC":
        shutil.rmtree(tmp_path / f"new-{node}")
        init_cluster(exposed, node, tmp_path / f"new-{node}")
    assert not await starts(exposed, tmp_path, seconds=2 * WARN_AFTER, nodes="BC")


@asynccontextmanager
async def with_stores(cluster, root, nodes):
    """Run these nodes like a program that creates each missing directory. Yield the first."""
    async with AsyncExitStack() as stack:
        servers = []
        for node in nodes:
            data_dir = root / f"new-{node}"
            if not data_dir.exists():
                create_store(cluster, node, data_dir)
            servers.append(await stack.enter_async_context(serve_log(cluster, data_dir, Ledger)))
        yield servers[0]


async def add(cluster, timeout=60):
    async with LogClient(cluster) as client:
        return await client.call(Ledger.add.call("tea"), timeout=timeout)


@in_event_loop
async def test_nodes_from_create_store_serve_once_all_have_started(log_of_three, tmp_path, caplog):
    cluster = log_of_three.cluster
    async with with_stores(cluster, tmp_path, "AB") as first:
        with pytest.raises(UnreachableError):
            await add(cluster, timeout=2 * standing.WARN_AFTER)
        assert "A is waiting for C" in first.not_ready_reason()
        assert "is waiting for C" in caplog.text
        async with with_stores(cluster, tmp_path, "C"):
            assert await add(cluster) == 1
        assert await add(cluster) == 2
    async with with_stores(cluster, tmp_path, "AB"):
        assert await add(cluster) == 3


@in_event_loop
async def test_create_store_for_two_lost_members_serves_no_second_cluster(log_of_three, tmp_path):
    cluster = log_of_three.cluster
    async with with_stores(cluster, tmp_path, "ABC"):
        await add(cluster)
    for node in "AB":
        shutil.rmtree(tmp_path / f"new-{node}")
    async with with_stores(cluster, tmp_path, "AB"):
        with pytest.raises(UnreachableError):
            await add(cluster, timeout=3)


def test_a_joining_node_cannot_start_a_cluster(log_with_d, tmp_path):
    with pytest.raises(MisuseError, match="joins an existing cluster"):
        init_cluster(log_with_d.cluster, "D", tmp_path / "new")


def test_the_stored_mark_is_still_read():
    fixture = json.loads((Path(__file__).parents[1] / "fixtures/initialized-1.json").read_text())
    assert decode_record(bytes.fromhex(fixture["record"])).is_initialized


@in_event_loop
async def test_a_node_of_a_single_decision_says_which_peers_it_has_met(three):
    async with three.serve("AB"):
        await decide(three.cluster, "A", b"tea")
        assert [await knows(three.cluster, "A", other, tls=None) for other in "BC"] == [True, False]


@in_event_loop
async def test_the_default_directory_is_next_to_the_file(log_of_one, tmp_path, monkeypatch):
    write_cluster_file(tmp_path / "cluster.toml", log_of_one.cluster)
    monkeypatch.chdir(tmp_path)
    settings = read_cluster_file("cluster.toml")
    (tmp_path / "elsewhere").mkdir()
    monkeypatch.chdir("elsewhere")
    async with join(settings, "A"):
        assert (tmp_path / "shop-A").is_dir()
    (tmp_path / "shop-A").rename("shop-A")
    with pytest.raises(MisuseError, match=f"elsewhere/shop-A, but .* {tmp_path}/shop-A"):
        await join(settings, "A").__aenter__()


@pytest.mark.long
def test_the_command_uses_the_directory_of_a_waiting_node(tmp_path):
    with Hosts.of(tmp_path, "A") as hosts:
        bind = f'bind = "0.0.0.0:{hosts.settings.nodes["A"].port}"\n'
        hosts.configure(replace(hosts.settings, top='secret_file = "secret"\n', more=bind))
        hosts.run("paxos secret secret")
        hosts.distribute("secret")
        hosts.start("A", "paxos node --node A volume")
        poll(lambda: "waits for `paxos init`" in hosts.log_of("A"))
        assert "another data directory" in hosts.refusal("paxos init --node A other", "A")
        hosts.run("paxos init --node A", "A")
        hosts.check()
        assert not hosts.data_dir("A").exists()
        assert "needs no `paxos init`" in hosts.refusal("paxos init --node A", "A")


@in_event_loop
async def test_a_peer_that_runs_but_does_not_answer_is_not_taken_for_a_new_one(pair):
    silent = []
    server = await asyncio.start_server(lambda _, writer: silent.append(writer), *pair.where("B"))
    with pytest.raises(MisuseError, match="cannot ask B whether A has run before"):
        await require_unknown(pair.cluster, "A")
    for writer in silent:
        writer.close()
    server.close()


@on_real_sockets
async def test_a_peer_that_fails_the_tls_handshake_is_not_taken_for_a_new_one(tmp_path):
    with log_loopback(tmp_path, "AB") as log:
        with_tls = Secured(log).tls_only.cluster
        async with log.serve("B"):
            with pytest.raises(MisuseError, match="cannot ask B whether A has run before"):
                await require_unknown(with_tls, "A")

"""Cluster IDs, the first entry of a cluster, and state machines that are added later."""

from __future__ import annotations

import asyncio
import shutil
from contextlib import AsyncExitStack
from dataclasses import replace

import pytest

import paxos
from paxos import Timing
from paxos._engine.cluster.identity import cluster_id_of
from paxos.log.entries import Commands, Member
from paxos.objects import connect, join, with_objects
from paxos.objects._machine.machine import Objects
from paxos.objects._node.combined import MARK
from paxos.runtime import (
    ClusterMismatchError,
    RefusedError,
    create_backup,
    create_backup_from_dir,
    create_store,
    read_cluster_file,
    restore,
    serve_log,
    write_cluster_file,
)
from paxos.state_machine import TypedStateMachine, UnknownCommandError, command
from paxos.state_machine._calls.sessions import (
    MAX_POSITION,
    ActivateVersion,
    OpenSession,
    Origin,
    encode_request,
)
from paxos.state_machine._replica.executor import OutdatedError
from paxos.state_machine._replica.replica import Replica, adapted
from paxos.state_machine._types.versions import BOOTSTRAP, knows, requested, version_of
from paxos.testing import LocalCluster
from runtime.event_loop import in_event_loop, until
from runtime.log_loopback import Ledger, change_members, log_loopback
from state_machine.machines import apply_next, plain, restarted

FAST = Timing(interval=0.01, window=0.1, backoff=0.01)
SHOP_ID = "150b119c070f0dc1"
ADD = Ledger.add.call("tea")
PUT = plain(MARK + Objects.put.call("stock", "dict[str, int]", b"bolt", b"3").payload)


class Bank(TypedStateMachine):
    money: int = 0

    @command
    def deposit(self, amount: int) -> None:
        self.money += amount


def entry(*requests):
    return Commands(tuple(map(encode_request, requests)))


def added(machine):
    return adapted(with_objects(machine), "paxos.objects")


@pytest.fixture
def one(tmp_path):
    with log_loopback(tmp_path, "A") as log:
        yield log.with_cluster(timing=FAST)


@pytest.fixture
def three(tmp_path):
    with log_loopback(tmp_path, "ABC") as log:
        yield log.with_cluster(timing=FAST)


# The origin.


def test_the_formats_of_the_origin_never_change():
    replica = Replica(Ledger)
    first = entry(ActivateVersion(BOOTSTRAP + 3 * MAX_POSITION + 7, 5))
    apply_next(replica, first)
    assert first.commands == (b"\x01\x93\xa8activate\xcf\x7f\xf3\0\0\0\0\0\x07\x05",)
    assert b"".join(replica.snapshot()).startswith(b"\x01\0\0\0\x05\xc1\x93\x05\x07\x03")
    assert added(Bank).version - with_objects(Bank).version == 0x2002104400000000


def test_the_first_origin_is_final_and_survives_a_snapshot():
    replica = Replica(Ledger)
    apply_next(replica, entry(ActivateVersion(BOOTSTRAP + 7, 5), ActivateVersion(BOOTSTRAP, 6)))
    copy = restarted(replica)
    assert copy.origin == Origin(cluster_id=5, position=7)
    assert apply_next(copy, entry(OpenSession(1)))[0].session == (1, 5)


@pytest.mark.parametrize("machine", [Ledger, with_objects(), added(Bank)])
def test_no_client_can_activate_an_origin(machine):
    assert not knows(machine.version, requested(BOOTSTRAP, machine.version))


def test_a_cluster_without_an_origin_derives_its_id_from_its_name():
    replica = Replica(Ledger)
    assert cluster_id_of(replica, "shop") == ""
    apply_next(replica, plain(ADD.payload))
    assert cluster_id_of(replica, "shop") == cluster_id_of(restarted(replica), "shop") == SHOP_ID


@in_event_loop
async def test_initialized_nodes_agree_on_an_id_although_one_starts_late(three):
    async with three.serving("AB") as servers, three.client() as client:
        await client.call(ADD)
        async with three.serve("C") as late:
            await until(lambda: late.cluster_id)
            assert late.replica.origin is not None
            assert late.cluster_id == servers["A"].cluster_id == client.cluster_id
            assert (await client.node_info()).library_version == paxos.__version__


def test_objects_are_active_although_a_node_crashes_before_their_first_use():
    with LocalCluster(Ledger, seed=1) as cluster:
        cluster.crash("C")
        assert cluster.counter("starts").add() == 1


@pytest.mark.parametrize("way", ["restart", "backup", "backup-data-dir"])
@in_event_loop
async def test_a_joined_cluster_that_never_wrote_an_object_can_run_its_machine_alone(one, way):
    cluster, data_dir, backup = one.cluster, one.data_dir("A"), one.root / "shop.backup"
    async with join(cluster, "A", data_dir=data_dir, machine=Ledger) as program:
        await program.call(ADD)
        assert await program.dict[str, int]("stock").copy() == {}
        await create_backup(cluster, backup)  # the data directory has a snapshot now
        await program.call(ADD)
    if way == "backup-data-dir":
        create_backup_from_dir(data_dir, backup, Ledger)
    if way != "restart":
        cluster, data_dir = replace(cluster, name="shop-2"), one.data_dir("restored")
        restore(backup, cluster, "A", data_dir)
    async with serve_log(cluster, data_dir, Ledger) as server, server.client() as client:
        assert await client.call(ADD) == (2 if way == "backup" else 3)
        assert server.status().active_version == 1


@in_event_loop
async def test_the_first_write_to_an_object_is_refused_while_a_node_runs_without_objects(three):
    def start(node):
        return join(three.cluster, node, data_dir=three.data_dir(node), machine=Ledger)

    async with start("A") as program, start("B"):
        await program.call(ADD)
        async with three.serve("C") as plain_node:
            await until(lambda: plain_node.cluster_id)
            program.timeout = 2
            with pytest.raises(RefusedError, match=r"C knows version 1$"):
                await program.counter("starts").add()
            assert plain_node.replica.machine.counts == {"tea": 1}
        program.timeout = 10
        assert await program.counter("starts").add() == 1  # all initial members had objects


@in_event_loop
async def test_a_watch_that_begins_before_the_first_write_misses_no_change(one):
    async with join(one.cluster, "A", data_dir=one.data_dir("A"), machine=Ledger) as program:
        stock = program.dict[str, int]("stock")
        changes = aiter(stock.watch())
        first = asyncio.ensure_future(anext(changes))
        await program.call(ADD)
        await program.call(ADD)
        await stock.set("bolt", 1)
        await stock.set("bolt", 2)
        assert [(await first).value, (await anext(changes)).value] == [1, 2]
        await changes.aclose()


def test_a_local_client_that_returns_gets_a_new_session():
    with LocalCluster(seed=1) as cluster:
        with cluster.connect("worker") as worker:
            worker.counter("jobs").add()
            cluster.cut("worker")
        cluster.heal()
        with cluster.connect("worker") as worker:
            assert worker.counter("jobs").add() == 2


# Second clusters.


async def enter(block):
    async with block:
        pass


@in_event_loop
async def test_every_kind_of_call_fails_in_another_cluster(one):
    async with connect(one.cluster) as old:
        stock = old.dict[str, int]("stock")
        async with join(one.cluster, "A", data_dir=one.data_dir("A"), machine=Ledger):
            await stock.set("bolt", 1)
        async with join(one.cluster, "A", data_dir=one.data_dir("new"), machine=Ledger) as new:
            for attempt in (
                lambda: stock.set("bolt", 2),
                lambda: stock.get("bolt"),
                lambda: anext(aiter(stock.watch())),
                lambda: enter(old.lock("invoices")),
                lambda: enter(old.queue[str]("jobs").take()),
                lambda: old.call(ADD),
                lambda: old.ask(Ledger.count.call("tea"), stale=True),
                lambda: anext(old.watch(Ledger.count.call("tea"))),
                old.client.status,
            ):
                with pytest.raises(ClusterMismatchError, match="cluster ID mismatch"):
                    await attempt()
            assert await new.dict[str, int]("stock").copy() == {}


@pytest.mark.parametrize("node_id", ["A", None])
@pytest.mark.parametrize("has_file", [True, False])
@in_event_loop
async def test_only_a_node_configured_to_bootstrap_alone_refuses_to_grow(
    tmp_path, caplog, has_file, node_id
):
    with log_loopback(tmp_path, "A", joining="B") as log:
        both, file = replace(log.cluster, timing=FAST), tmp_path / "cluster.toml"
        alone = replace(both, addresses={"A": both.addresses["A"]}, joining=frozenset())
        members = [Member(node, "", str(address)) for node, address in both.addresses.items()]
        write_cluster_file(file, alone)
        first = read_cluster_file(file) if has_file else alone
        async with (
            serve_log(first, log.data_dir("A"), Ledger, node_id=node_id) as server,
            serve_log(both, log.data_dir("B"), Ledger, node_id="B"),
            server.client() as client,
        ):
            await until(lambda: server._service.is_connected("B"))
            if has_file and node_id:
                with pytest.raises(RefusedError, match="would bootstrap a second cluster"):
                    await client.change_members(members)
                write_cluster_file(file, both)
            await change_members(client, members)
            assert len(server.status().members) == 2
    assert ("would bootstrap" in caplog.text) == bool(node_id and not has_file)


@in_event_loop
async def test_reinitialized_nodes_refuse_calls_once_an_original_member_contacts_them(three):
    async with three.serving("ABC") as servers, three.client() as client:
        await client.call(ADD)
        known = servers["C"].node.log.configurations
        while not all(member.incarnation for member in known.members):
            await client.call(ADD)
            known = servers["C"].node.log.configurations
    for node in "AB":
        shutil.rmtree(three.data_dir(node))
        create_store(three.cluster, node, three.data_dir(node))
    async with three.serving("AB") as servers, three.serve("C"), three.client("A") as client:
        await until(lambda: all("second" in each.not_ready_reason() for each in servers.values()))
        with pytest.raises(RefusedError, match="C knows another data directory of"):
            await client.call(ADD)


# A state machine that is added later.


def test_an_added_machine_changes_nothing_until_it_is_activated():
    old, new = Replica(with_objects()), Replica(added(Ledger))
    for each in (PUT, plain(ADD.payload), entry(ActivateVersion(version_of(2, 1), 1))):
        assert apply_next(old, each) == apply_next(new, each)
    assert (old.digest, old.state_digest()) == (new.digest, new.state_digest())
    assert restarted(old, added(Ledger)).state_digest() == new.state_digest()


def test_only_the_added_machine_can_run_after_its_activation():
    activation = entry(ActivateVersion(requested(1, added(Ledger).version), 1))
    for other in (with_objects(), added(Bank)):
        with pytest.raises(OutdatedError, match="added machine"):
            apply_next(Replica(other), activation)
    replica = Replica(added(Ledger))
    for each in (PUT, activation, plain(ADD.payload)):
        apply_next(replica, each)
    copy = restarted(replica, added(Ledger))
    assert ADD.decode(apply_next(copy, plain(ADD.payload))[0].value()) == 2


@in_event_loop
async def test_the_first_command_activates_a_machine_that_all_members_have_added(tmp_path):
    with log_loopback(tmp_path, "AB", joining="C") as log:
        cluster, running = replace(log.cluster, timing=FAST), {}

        async def start(node, **options):
            if node in running:
                await running[node].aclose()
            running[node] = await stack.enter_async_context(AsyncExitStack())
            block = join(cluster, node, data_dir=log.data_dir(node), **options)
            return await running[node].enter_async_context(block)

        async with AsyncExitStack() as stack:
            await start("A")
            await (await start("B")).counter("starts").add()
            first = await start("A", machine=Ledger)
            with pytest.raises(UnknownCommandError):
                await first.call(ADD)
            await start("B", machine=Ledger)
            assert await first.call(ADD) == 1
            newcomer = await start("C", machine=Ledger)
            await until(lambda: newcomer.server.replica.machine.own.counts == {"tea": 1})

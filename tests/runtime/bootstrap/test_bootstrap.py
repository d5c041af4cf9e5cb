"""Bootstrapping a cluster on its first start, with real sockets and disks."""

from __future__ import annotations

import asyncio
import logging
import shutil
import socket
from collections.abc import Generator
from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec
import pytest

from paxos import durable
from paxos._engine.cluster.bootstrap import BootstrapPlan, BootstrapRecord
from paxos.durable import LockedError
from paxos.durable.store import STATE_FILE
from paxos.errors import MisuseError
from paxos.log.entries import Member
from paxos.proof.sim.disk_state import old
from paxos.proof.sim.simulated_disk import SimulatedDisk
from paxos.runtime import TLS, LogClient, LogServer, RefusedError, log_status, serve_log
from paxos.runtime._bootstrap import first_start
from paxos.runtime._bootstrap.first_start import discover_members, inspect_bootstrap, prepare
from paxos.runtime._bootstrap.protocol import SilentError, ask
from runtime.config.test_tls import ours, tls
from runtime.event_loop import in_event_loop, on_real_sockets, until
from runtime.log_loopback import Ledger, LogLoopback, log_loopback

__all__ = ["ours", "tls"]  # fixtures


@pytest.fixture
def three(tmp_path: Path) -> Generator[LogLoopback]:
    """Addresses for A, B and C, whose directories are missing."""
    with log_loopback(tmp_path, "ABC") as made:
        for name in "ABC":
            shutil.rmtree(made.data_dir(name))
        yield made


async def started(
    stack: AsyncExitStack, log: LogLoopback, names: str, **options: Any
) -> list[LogServer]:
    """Start these nodes at the same time, with whatever their directories hold."""
    serving = [
        serve_log(
            log.cluster, log.data_dir(name), Ledger, node_id=name, jitter=lambda: 0.5, **options
        )
        for name in names
    ]
    return await asyncio.gather(*map(stack.enter_async_context, serving))


async def add(log: LogLoopback, name: str) -> int:
    async with LogClient(log.cluster) as client:
        return await client.call(Ledger.add.call(name), timeout=60)


@in_event_loop
async def test_three_nodes_without_data_directories_bootstrap_a_cluster(three: LogLoopback) -> None:
    async with AsyncExitStack() as stack:
        servers = await started(stack, three, "ABC")
        assert await add(three, "tea") == 1
        disks = {each.identity.node_id: each.identity.incarnation for each in servers}
        assert {name: disk for name, disk, _ in servers[0].status().members} == disks


@in_event_loop
async def test_an_empty_volume_counts_as_a_missing_data_directory(three: LogLoopback) -> None:
    for name in "ABC":
        (three.data_dir(name) / "lost+found").mkdir(parents=True)
    async with AsyncExitStack() as stack:
        await started(stack, three, "ABC")
        assert await add(three, "tea") == 1


@in_event_loop
async def test_an_interrupted_bootstrap_resumes(three: LogLoopback) -> None:
    prepare(three.cluster, "B", three.data_dir("B"))
    async with AsyncExitStack() as stack:
        await started(stack, three, "ABC")
        assert await add(three, "tea") == 1


@in_event_loop
async def test_two_wiped_disks_of_three_do_not_bootstrap_again(three: LogLoopback) -> None:
    async with AsyncExitStack() as stack:
        await started(stack, three, "ABC")
        await add(three, "tea")
    for name in "AB":
        shutil.rmtree(three.data_dir(name))
    async with AsyncExitStack() as stack:
        await started(stack, three, "C")
        for name in "AB":
            with pytest.raises(
                MisuseError, match=rf"{name} was already bootstrapped .* by C\). Start it"
            ):
                await started(stack, three, name)
            with pytest.raises(
                MisuseError, match=rf"{name} was already bootstrapped .* by C\). Start it"
            ):
                await discover_members(three.cluster, name)


@in_event_loop
async def test_a_node_whose_log_was_deleted_does_not_bootstrap_again(three: LogLoopback) -> None:
    async with AsyncExitStack() as stack:
        await started(stack, three, "ABC")
    for file in three.data_dir("A").iterdir():
        if file.is_file():  # as `rm shop-A/*` does
            file.unlink()
    async with AsyncExitStack() as stack:
        await started(stack, three, "BC")
        with pytest.raises(MisuseError, match="A was already bootstrapped"):
            await started(stack, three, "A")


@in_event_loop
async def test_the_first_node_reports_which_peers_it_is_waiting_for(
    three: LogLoopback, caplog: pytest.LogCaptureFixture
) -> None:
    async with AsyncExitStack() as stack:
        waiting = asyncio.create_task(started(stack, three, "A"))
        await until(lambda: "A is waiting for B and C" in caplog.text)
        (record,) = [each for each in caplog.records if "is waiting for" in each.getMessage()]
        assert record.levelno == logging.WARNING
        assert "the last copy of the data may be there" in record.getMessage()
        assert "For a new cluster, this is normal" in record.getMessage()
        with pytest.raises(RefusedError, match="A is waiting for B and C"):
            await log_status(three.cluster, "A")
        waiting.cancel()
        await asyncio.wait([waiting])


@in_event_loop
async def test_a_cluster_file_with_a_joining_node_does_not_bootstrap(three: LogLoopback) -> None:
    begun = three.with_cluster(
        joining=frozenset("C"), quorums=type(three.cluster.quorums).majority("AB")
    )
    async with AsyncExitStack() as stack:
        with pytest.raises(
            MisuseError, match="remove every joins = true, move any data directory of C aside"
        ):
            await started(stack, begun, "A")


@in_event_loop
async def test_a_new_member_needs_no_init_step(three: LogLoopback) -> None:
    begun = three.with_cluster(
        joining=frozenset("C"), quorums=type(three.cluster.quorums).majority("AB")
    )
    begun.create_stores("AB")
    async with AsyncExitStack() as stack:
        *_, new = await started(stack, begun, "ABC")
        assert new.identity.node_id == "C"


@in_event_loop
async def test_a_new_member_may_start_before_the_log_begins(three: LogLoopback) -> None:
    quorums = type(three.cluster.quorums).majority("AB")
    initial_members = {name: three.cluster.addresses[name] for name in "AB"}
    two = three.with_cluster(addresses=initial_members, quorums=quorums)
    async with AsyncExitStack() as stack:
        waiting = asyncio.create_task(started(stack, two, "A"))
        await until((three.data_dir("A") / "founding" / "state").exists)
        joining = three.with_cluster(joining=frozenset("C"), quorums=quorums)
        (new,) = await started(stack, joining, "C")
        assert not new.node.log.is_member
        await started(stack, two, "B")
        await waiting


@in_event_loop
async def test_a_joining_node_that_is_expected_as_an_initial_member_is_refused(
    three: LogLoopback, caplog: pytest.LogCaptureFixture
) -> None:
    joining = three.with_cluster(
        joining=frozenset("C"), quorums=type(three.cluster.quorums).majority("AB")
    )
    async with AsyncExitStack() as stack:
        waiting = asyncio.create_task(started(stack, three, "A"))
        await until(lambda: "A is waiting for B and C" in caplog.text)
        with pytest.raises(MisuseError, match="A expects C to be an initial member: remove"):
            await started(stack, joining, "C")
        waiting.cancel()
        await asyncio.wait([waiting])


@in_event_loop
async def test_a_disk_that_joined_a_plan_cannot_immediately_become_a_joining_node(
    three: LogLoopback,
) -> None:
    joining = three.with_cluster(
        joining=frozenset("C"), quorums=type(three.cluster.quorums).majority("AB")
    )
    prepare(three.cluster, "C", three.data_dir("C"))
    with durable.open(three.data_dir("C") / "founding") as store:
        card = BootstrapRecord(
            "C", "disk", plan=BootstrapPlan(0, three.cluster.initial_configuration)
        )
        store.save(msgspec.msgpack.encode(card))
    async with AsyncExitStack() as stack:
        with pytest.raises(MisuseError, match="If C is one, remove joins = true"):
            await started(stack, joining, "C")
        joining.create_stores("AB")  # the cluster was bootstrapped without C
        await started(stack, joining, "AB")
        (new,) = await started(stack, joining, "C")
        assert not new.node.log.is_member


@in_event_loop
async def test_a_first_start_under_a_wrong_name_does_not_block_the_next(three: LogLoopback) -> None:
    prepare(three.cluster, "B", three.data_dir("A"))
    async with AsyncExitStack() as stack:
        await started(stack, three, "ABC")
        assert await add(three, "tea") == 1


@in_event_loop
async def test_bootstrap_next_to_an_initialized_node_names_the_remedy(
    three: LogLoopback,
) -> None:
    three.create_stores("A")
    async with AsyncExitStack() as stack:
        await started(stack, three, "A")
        with pytest.raises(MisuseError, match="with `create_store`"):
            await started(stack, three, "B")


@in_event_loop
async def test_two_processes_cannot_bootstrap_from_one_data_directory(three: LogLoopback) -> None:
    async with AsyncExitStack() as stack:
        waiting = asyncio.create_task(started(stack, three, "A"))
        await until((three.data_dir("A") / "founding" / "state").exists)
        with pytest.raises(LockedError):
            await started(stack, three, "A")
        waiting.cancel()
        await asyncio.wait([waiting])


@in_event_loop
async def test_a_node_does_not_start_in_another_nodes_data_directory(three: LogLoopback) -> None:
    three.create_stores("B")
    other = replace(three, root=three.root)
    with pytest.raises(MisuseError, match="belongs to node B, not A"):
        async with serve_log(other.cluster, other.data_dir("B"), Ledger, node_id="A"):
            pass


@pytest.mark.long
@on_real_sockets
async def test_bootstrap_works_with_tls(three: LogLoopback, tls: TLS) -> None:
    async with AsyncExitStack() as stack:
        await started(stack, three, "ABC", tls=tls)
        async with three.client(tls=tls.connecting) as client:
            assert await client.call(Ledger.add.call("tea"), timeout=60) == 1


@pytest.mark.long
@on_real_sockets
async def test_garbage_input_does_not_disturb_a_bootstrapping_node(
    three: LogLoopback, caplog: pytest.LogCaptureFixture
) -> None:
    async with AsyncExitStack() as stack:
        waiting = asyncio.create_task(started(stack, three, "AB"))
        await until(lambda: "A is waiting for C" in caplog.text)
        for noise in (b"SSH-2.0-OpenSSH_9.2\r\n", b"\xff" * 100, b""):
            async with three.speaking("A", noise) as speaker:
                speaker.writer.write_eof()
                assert await speaker.is_hung_up_on()
        await started(stack, three, "C")
        await waiting
        assert await add(three, "tea") == 1


@in_event_loop
async def test_an_invalid_address_counts_as_an_unreachable_peer(three: LogLoopback) -> None:
    with pytest.raises(SilentError, match="'nowhere' is not an address"):
        await ask(three.cluster, Member("A", "", "nowhere"), None)


@in_event_loop
async def test_a_leftover_bootstrap_record_is_removed_before_the_node_votes(
    three: LogLoopback,
) -> None:
    prepare(three.cluster, "A", three.data_dir("A"))
    three.create_stores("A")
    async with serve_log(three.cluster, three.data_dir("A"), Ledger):
        assert not (three.data_dir("A") / "founding").exists()


def test_a_data_directory_in_use_is_not_prepared_again(three: LogLoopback) -> None:
    prepare(three.cluster, "A", three.data_dir("A"))
    with pytest.raises(MisuseError, match="is in use"):
        prepare(three.cluster, "A", three.data_dir("A"))


def test_the_bootstrap_record_survives_a_power_cut(three: LogLoopback) -> None:
    disk = SimulatedDisk()
    prepare(three.cluster, "A", Path("/A"), disk=disk)
    disk.power_cut(old)
    assert inspect_bootstrap(Path("/A"), disk) is not None


@in_event_loop
async def test_a_bootstrapping_node_of_another_cluster_is_logged(
    three: LogLoopback, caplog: pytest.LogCaptureFixture
) -> None:
    other = replace(three.cluster, name="other")
    async with AsyncExitStack() as stack:
        serving = [
            asyncio.create_task(
                stack.enter_async_context(
                    serve_log(cluster, three.data_dir(name), Ledger, node_id=name)
                )
            )
            for cluster, name in ((three.cluster, "A"), (other, "B"))
        ]
        await until(
            lambda: "the peer rejected this node: this is cluster other, not" in caplog.text
        )
        for task in serving:
            task.cancel()
        await asyncio.wait(serving)
    said = next(each for each in caplog.records if "this is cluster other" in each.getMessage())
    assert said.levelno == logging.WARNING


@pytest.mark.parametrize(("names", "warnings"), [("A", 0), ("AB", 1), ("ABC", 0)])
@in_event_loop
async def test_only_a_cluster_of_two_is_told_once_that_it_survives_no_failure(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, names: str, warnings: int
) -> None:
    with log_loopback(tmp_path, names) as log:
        for name in names:
            shutil.rmtree(log.data_dir(name))
        for _ in range(2):
            async with AsyncExitStack() as stack:
                await started(stack, log, names)
    assert caplog.text.count("A: a cluster of two members survives no failure") == warnings


@in_event_loop
async def test_a_bootstrap_names_only_the_earlier_directories_of_its_own_node(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with log_loopback(tmp_path, "AB") as log:
        log.data_dir("A").rename(tmp_path / "old-A")
        log.data_dir("B").rename(tmp_path / "old-B")
        (tmp_path / "empty-A").mkdir()
        (tmp_path / "file-A").touch()
        async with AsyncExitStack() as stack:
            await started(stack, log, "AB")
    assert f"but A has other data in {tmp_path / 'old-A'}. If" in caplog.text


def erase_header(file: Path) -> None:
    with file.open("r+b") as opened:
        opened.write(bytes(512))


@pytest.mark.parametrize("damage", [Path.unlink, erase_header])
@in_event_loop
async def test_a_node_that_must_be_replaced_is_told_that_this_needs_a_quorum(
    tmp_path: Path, damage: Any
) -> None:
    with log_loopback(tmp_path, "A") as log:
        async with AsyncExitStack() as stack:
            await started(stack, log, "A")
            await add(log, "tea")
        damage(log.data_dir("A") / STATE_FILE)
        async with AsyncExitStack() as stack:
            with pytest.raises(durable.StorageError, match=r"replace.* needs a quorum"):
                await started(stack, log, "A")


@on_real_sockets
async def test_a_single_node_opens_its_port_only_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    accepted: list[bool] = []

    async def save(*arguments: Any, real: Any = first_start._save) -> None:
        address = one.cluster.addresses["A"]
        with socket.socket() as probe:
            accepted.append(probe.connect_ex((address.host, address.port)) == 0)
        await real(*arguments)

    monkeypatch.setattr(first_start, "_save", save)
    with log_loopback(tmp_path, "A") as one:
        shutil.rmtree(one.data_dir("A"))
        async with AsyncExitStack() as stack:
            await started(stack, one, "A")
            assert await add(one, "tea") == 1
    assert set(accepted) == {False}

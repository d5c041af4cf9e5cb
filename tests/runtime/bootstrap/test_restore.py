"""New clusters that start from a backup."""

from __future__ import annotations

import asyncio
import resource
import shutil
from collections.abc import AsyncGenerator, Generator, Iterable
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from paxos.durable import LockedError
from paxos.durable.disk import Directory, real_disk
from paxos.errors import FaultError, MisuseError
from paxos.objects import connect
from paxos.objects._machine.machine import Objects
from paxos.objects._node.combined import MachineWithObjects, with_objects
from paxos.objects._node.empty_machine import EmptyMachine
from paxos.runtime import (
    LogServer,
    UnreachableError,
    create_backup,
    create_backup_from_dir,
    serve_log,
)
from paxos.runtime._bootstrap.restore import SLOTS_A_SECOND, restore
from paxos.state_machine import StateMachine
from paxos.state_machine._classes.key_values import KeyValues
from paxos.state_machine._replica.replica import Make
from runtime.backup.test_backup import counts_in
from runtime.event_loop import in_event_loop, until
from runtime.log_loopback import Ledger, LogLoopback
from variants import first_quick

NOW = 1_800_000_000
FIRST_SLOT = NOW * SLOTS_A_SECOND


class Plain(StateMachine):
    """A list of commands, as bytes."""

    def __init__(self) -> None:
        self.commands: list[bytes] = []
        self.began_at = b""

    def apply(self, command: bytes) -> bytes:
        self.commands.append(command)
        return self.began_at

    def snapshot(self) -> Iterable[bytes]:
        return [self.began_at, *self.commands]

    def restore(self, chunks: Iterable[bytes]) -> None:
        self.began_at, *self.commands = chunks

    def on_new_cluster(self, position: int) -> None:
        self.began_at = str(position).encode()


def restored(log: LogLoopback, file: Path, names: str = "ABC", now: float = NOW) -> LogLoopback:
    """Restore these initial members at their old addresses."""
    new = replace(log.with_cluster(name="shop-2"), root=log.root / "new")
    new.root.mkdir(exist_ok=True)
    for name in names:
        restore(file, new.cluster, name, new.data_dir(name), clock=lambda: now)
    return new


@asynccontextmanager
async def starting(
    log: LogLoopback, names: str, make: Make[StateMachine] = Ledger
) -> AsyncGenerator[list[LogServer]]:
    """Start these nodes at the same time, as for the first time."""
    async with AsyncExitStack() as running:
        serving = [serve_log(log.cluster, log.data_dir(name), make) for name in names]
        yield await asyncio.gather(*map(running.enter_async_context, serving))


async def begin(log: LogLoopback, names: str, make: Make[StateMachine] = Ledger) -> None:
    """Start these nodes once, and stop them."""
    async with starting(log, names, make):
        pass


@in_event_loop
async def test_a_log_is_restored_on_three_machines_and_keeps_working(
    log_of_three: LogLoopback, tmp_path: Path
) -> None:
    file = tmp_path / "backup"
    async with log_of_three.serving("ABC"), log_of_three.client() as client:
        for _ in range(3):
            await client.call(Ledger.add.call("tea"))
        await create_backup(log_of_three.cluster, file)
        await client.call(Ledger.add.call("tea"))
    new = restored(log_of_three, file, "AB")
    later = restored(log_of_three, file, "C", NOW + 2)
    async with starting(later, "ABC") as servers, new.client() as client:
        assert await client.call(Ledger.add.call("tea")) == 4
        firsts = {each.status().first_kept for each in servers}
        assert firsts == {(NOW + 2) * SLOTS_A_SECOND}
        await until(lambda: len({each.replica.digest for each in servers}) == 1)
    async with later.serving("BC"), new.client() as client:
        assert await client.call(Ledger.add.call("tea")) == 5


@pytest.mark.long
@in_event_loop
async def test_the_last_data_directory_can_be_restored_as_a_cluster(
    log_of_three: LogLoopback, tmp_path: Path
) -> None:
    async with log_of_three.serving("ABC") as servers, log_of_three.client() as client:
        for _ in range(20):
            await client.call(Ledger.add.call("tea"))
        known = servers["C"].status().applied_below
    shutil.rmtree(log_of_three.data_dir("A"))
    shutil.rmtree(log_of_three.data_dir("B"))
    found = create_backup_from_dir(log_of_three.data_dir("C"), tmp_path / "backup", Ledger)
    assert found.chosen_below >= known
    count = counts_in(tmp_path / "backup")["tea"]
    assert 0 < count <= 20
    new = restored(log_of_three, tmp_path / "backup")
    async with starting(new, "ABC"), new.client() as client:
        assert await client.call(Ledger.add.call("tea")) == count + 1


@pytest.mark.long
@in_event_loop
async def test_clients_and_nodes_of_the_lost_log_are_refused(
    log_of_three: LogLoopback, tmp_path: Path
) -> None:
    async with log_of_three.serving("ABC"), log_of_three.client() as client:
        await client.call(Ledger.add.call("tea"))
        await create_backup(log_of_three.cluster, tmp_path / "backup")
    new = restored(log_of_three, tmp_path / "backup")
    await begin(new, "ABC")
    async with new.serving("AC"), log_of_three.serve("B") as old:
        async with log_of_three.client("A", pinned=True) as client:
            with pytest.raises(UnreachableError, match="this is cluster shop-2, not shop"):
                await client.call(Ledger.add.call("tea"), timeout=1)
        assert not old.status().leader


@pytest.mark.parametrize("own", first_quick([Ledger, KeyValues, EmptyMachine]))
@in_event_loop
async def test_every_object_is_restored(own: Any, log_of_one: LogLoopback, tmp_path: Path) -> None:
    make = with_objects(own)
    async with (
        serve_log(log_of_one.cluster, log_of_one.data_dir("A"), make) as server,
        connect(log_of_one.cluster) as cluster,
    ):
        await cluster.dict[str, int]("stock").set("bolt", 3)
        await cluster.counter("hits").add(5)
        await cluster.set[str]("seen").add("a")
        await cluster.queue[str]("jobs").put("wash")
        if own is KeyValues:
            await cluster.call(KeyValues.put.call("tea", "hot"))
        if own is Ledger:
            await cluster.call(Ledger.add.call("tea"))
        async with cluster.lock("invoices") as held:
            await create_backup(log_of_one.cluster, tmp_path / "backup")
        before = server.replica.machine
    new = restored(log_of_one, tmp_path / "backup", "A")
    async with (
        starting(new, "A", make) as (server,),
        connect(new.cluster) as cluster,
    ):
        after = server.replica.machine
        assert isinstance(before, MachineWithObjects)
        assert isinstance(after, MachineWithObjects)
        if own is Ledger:  # its snapshot also has the position in the log
            assert await cluster.ask(Ledger.count.call("tea")) == 1
        else:
            assert [*after.own.snapshot()] == [*before.own.snapshot()]
        entries = {name: each.entries for name, each in before.objects.objects.items()}
        assert {name: each.entries for name, each in after.objects.objects.items()} == entries
        assert not await cluster.contenders("invoices")
        async with cluster.lock("invoices", timeout=5) as again:
            assert again.fencing_token > max(held.fencing_token, FIRST_SLOT)
        stock = cluster.dict[str, int]("stock")
        known = Objects.since.call("stock", stock.kind, before.objects.last)
        assert await cluster.read(known) is None  # a watcher would read the dict again


@pytest.mark.long
@in_event_loop
async def test_a_restored_bytes_machine_is_notified_of_the_new_log(
    log_of_one: LogLoopback, tmp_path: Path
) -> None:
    async with (
        serve_log(log_of_one.cluster, log_of_one.data_dir("A"), Plain),
        log_of_one.client() as client,
    ):
        assert await client.command(b"one") == b""
    create_backup_from_dir(log_of_one.data_dir("A"), tmp_path / "backup", Plain)
    new = restored(log_of_one, tmp_path / "backup", "A")
    async with starting(new, "A", Plain) as (server,), new.client() as client:
        assert await client.command(b"two") == str(FIRST_SLOT).encode()
        machine = server.replica.machine
        assert isinstance(machine, Plain)
        assert machine.commands == [b"one", b"two"]


@in_event_loop
async def test_another_state_machine_is_refused(log_of_one: LogLoopback, tmp_path: Path) -> None:
    async with log_of_one.serving("A"):
        await create_backup(log_of_one.cluster, tmp_path / "backup")
    new = restored(log_of_one, tmp_path / "backup", "A")
    with pytest.raises(MisuseError, match="the state of Ledger, not of Plain"):
        await begin(new, "A", Plain)
    await begin(new, "A")  # with the right one, it works


@pytest.mark.long
@in_event_loop
async def test_an_interrupted_restore_is_repeated(
    log_of_one: LogLoopback, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with log_of_one.serving("A"), log_of_one.client() as client:
        await client.call(Ledger.add.call("tea"))
        await create_backup(log_of_one.cluster, tmp_path / "backup")
    new = restored(log_of_one, tmp_path / "backup", "A")
    renamed, rename = 0, Path.replace

    def crashing(path: Path, to: Path) -> Path:
        nonlocal renamed
        renamed += 1
        if renamed == crash_at:
            raise FaultError("the power is gone")
        return rename(path, to)

    for crash_at in range(1, 5):  # noqa: B007 - `crashing` uses it
        renamed = 0
        with monkeypatch.context() as patch:
            patch.setattr(Path, "replace", crashing)
            with pytest.raises(FaultError, match="the power is gone"):
                await begin(new, "A")
        assert not (new.data_dir("A") / "state").exists()
    async with starting(new, "A"), new.client() as client:
        assert await client.call(Ledger.add.call("tea")) == 2


@in_event_loop
async def test_members_with_different_backups_do_not_bootstrap(
    log_of_three: LogLoopback, tmp_path: Path
) -> None:
    async with log_of_three.serving("ABC"), log_of_three.client() as client:
        await create_backup(log_of_three.cluster, tmp_path / "one")
        await client.call(Ledger.add.call("tea"))
        await create_backup(log_of_three.cluster, tmp_path / "other")
    restored(log_of_three, tmp_path / "one", "AB")
    new = restored(log_of_three, tmp_path / "other", "C")
    starts = [asyncio.create_task(begin(new, name)) for name in "ABC"]
    ended, waiting = await asyncio.wait(starts, return_when=asyncio.FIRST_EXCEPTION)
    for each in waiting:
        each.cancel()
    await asyncio.gather(*waiting, return_exceptions=True)
    assert all("with the same file" in str(each.exception()) for each in ended)
    assert not [*new.root.glob("*/state")]


@in_event_loop
async def test_a_restore_is_refused_where_it_would_do_harm(
    log_of_three: LogLoopback, tmp_path: Path
) -> None:
    async with log_of_three.serving("ABC"):
        await create_backup(log_of_three.cluster, tmp_path / "backup")
    new = restored(log_of_three, tmp_path / "backup")
    for changes, node_id, directory, reason in (
        ({"name": "shop"}, "A", new.data_dir("other"), 'cluster = "shop-2"'),
        ({}, "A", new.data_dir("A"), "is in use"),
        ({}, "A", log_of_three.data_dir("A"), "is in use"),
        ({"joining": frozenset("B")}, "B", new.data_dir("other"), "B is not an initial member"),
        ({"is_log": False}, "A", new.data_dir("other"), "single-decision cluster"),
        ({}, "X", new.data_dir("other"), "'X' is not a node"),
    ):
        with pytest.raises(MisuseError, match=reason):
            restore(tmp_path / "backup", new.with_cluster(**changes).cluster, node_id, directory)
        assert not new.data_dir("other").exists()


@in_event_loop
async def test_a_restored_directory_and_its_parents_survive_a_power_cut(
    log_of_one: LogLoopback, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with log_of_one.serving("A"):
        await create_backup(log_of_one.cluster, tmp_path / "backup")
    synced, sync = set[Path](), Directory.sync

    def noting(directory: Directory) -> None:
        synced.add(directory.path)
        sync(directory)

    monkeypatch.setattr(Directory, "sync", noting)
    new = log_of_one.with_cluster(name="shop-2").cluster
    restore(tmp_path / "backup", new, "A", tmp_path / "disks" / "shop" / "A")
    above = tmp_path / "disks" / "shop" / "A" / "founding"
    assert synced >= {tmp_path, *above.parents[:3], above}


@in_event_loop
async def test_two_concurrent_starts_build_one_log(log_of_one: LogLoopback, tmp_path: Path) -> None:
    async with log_of_one.serving("A"):
        await create_backup(log_of_one.cluster, tmp_path / "backup")
    new = restored(log_of_one, tmp_path / "backup", "A")
    with Directory(real_disk(), new.data_dir("A")) as earlier:
        assert earlier.lock()
        with pytest.raises(LockedError, match="another start of this node is still in progress"):
            await begin(new, "A")
    await begin(new, "A")


@contextmanager
def files_of_at_most(size: int) -> Generator[None]:
    """No file grows beyond this size (bytes), as on a full disk."""
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)


@in_event_loop
async def test_a_copy_that_runs_out_of_space_is_removed_and_blocks_startup(
    log_of_one: LogLoopback, tmp_path: Path
) -> None:
    async with log_of_one.serving("A"):
        made = await create_backup(log_of_one.cluster, tmp_path / "backup")
    new = log_of_one.with_cluster(name="shop-2")
    directory = tmp_path / "new"
    with files_of_at_most(made.size), pytest.raises(MisuseError, match=r"cannot .*: File too"):
        restore(tmp_path / "backup", new.cluster, "A", directory)
    assert not sum(each.stat().st_size for each in directory.rglob("*") if each.is_file())
    with pytest.raises(MisuseError, match="is incomplete: run `paxos restore` again"):
        async with serve_log(new.cluster, directory, Ledger, node_id="A"):
            pass
    restore(tmp_path / "backup", new.cluster, "A", directory)


@in_event_loop
async def test_a_failed_copy_keeps_the_copy_from_an_earlier_attempt(
    log_of_one: LogLoopback, tmp_path: Path
) -> None:
    """It may be all that is left, and is restored from its place."""
    copy = tmp_path / "new" / "founding" / "backup"
    copy.parent.mkdir(parents=True)
    async with log_of_one.serving("A"):
        made = await create_backup(log_of_one.cluster, copy)
    cluster, whole = log_of_one.with_cluster(name="shop-2").cluster, copy.read_bytes()
    with files_of_at_most(made.size), pytest.raises(MisuseError, match="File too large"):
        restore(copy, cluster, "A", tmp_path / "new")
    assert copy.read_bytes() == whole
    restore(copy, cluster, "A", tmp_path / "new")
    assert copy.read_bytes() == whole

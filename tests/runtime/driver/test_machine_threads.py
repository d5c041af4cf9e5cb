"""A state machine that is bound to its thread gets every command, however a node loads it."""

import asyncio
import gc
import sqlite3
import threading
from collections.abc import Generator, Iterable
from contextlib import AsyncExitStack
from functools import cached_property
from pathlib import Path
from typing import Any, ClassVar

import pytest

from paxos import blocking
from paxos.runtime import LogServer, create_backup, create_backup_from_dir, serve_log
from paxos.runtime._bootstrap.restore import restore
from paxos.runtime._driver import loading
from paxos.state_machine import (
    CommandError,
    MachineError,
    StateMachine,
    TypedStateMachine,
    command,
)
from runtime.event_loop import in_real_time
from runtime.log_loopback import LogLoopback

# A node discards machines without closing them.
pytestmark = pytest.mark.filterwarnings("ignore:unclosed database:ResourceWarning")


@pytest.fixture(autouse=True)
def collect_machines() -> Generator[None]:
    """Let those warnings come while they are ignored, and not in a later test."""
    yield
    gc.collect()


def new_database() -> sqlite3.Connection:
    database = sqlite3.connect(":memory:", isolation_level=None)
    database.execute("create table items(item)")
    return database


class Items(StateMachine):
    """A list that works on any thread. Each command returns all of it."""

    def __init__(self) -> None:
        self.items: list[bytes] = []

    def add(self, item: bytes) -> None:
        self.items.append(item)

    def apply(self, command: bytes) -> bytes:
        self.add(command.strip())
        if command == b"bug":
            raise ZeroDivisionError
        return b"".join(self.snapshot())

    def snapshot(self) -> Iterable[bytes]:
        return self.items

    def restore(self, chunks: Iterable[bytes]) -> None:
        for chunk in chunks:
            self.add(chunk)


class OpensLazily(Items):
    @cached_property
    def database(self) -> sqlite3.Connection:
        return new_database()

    def add(self, item: bytes) -> None:
        self.database.execute("insert into items values(?)", [item])

    def snapshot(self) -> Iterable[bytes]:
        for (item,) in self.database.execute("select item from items order by rowid"):
            yield item


class OpensAtOnce(OpensLazily):
    def __init__(self) -> None:
        self.database = new_database()


class ReopensToRestore(OpensAtOnce):
    def restore(self, chunks: Iterable[bytes]) -> None:
        self.database = new_database()
        super().restore(chunks)


class RejectsOnErrors(OpensAtOnce):
    def add(self, item: bytes) -> None:
        try:
            super().add(item)
        except sqlite3.Error as error:
            raise CommandError("invalid item") from error


class KeepsAnIndex(OpensLazily):
    def add(self, item: bytes) -> None:
        super().add(item)
        self.items.append(item)

    def snapshot(self) -> Iterable[bytes]:
        return self.items


class ThreadLocal(Items):
    """On another thread, it raises nothing, and just looks empty."""

    def __init__(self) -> None:
        self.local = threading.local()

    def add(self, item: bytes) -> None:
        self.local.items = [*self.snapshot(), item]

    def snapshot(self) -> Iterable[bytes]:
        return getattr(self.local, "items", [])

    def has_converted(self, chunks: Iterable[bytes]) -> bool:
        return True


class ChecksInCommands(Items):
    def __init__(self) -> None:
        super().__init__()
        self.thread = threading.current_thread()

    def apply(self, command: bytes) -> bytes:
        assert threading.current_thread() is self.thread
        return super().apply(command)


OTHERS = OpensLazily, ReopensToRestore, RejectsOnErrors, KeepsAnIndex, ThreadLocal, ChecksInCommands
each_bound_machine = pytest.mark.parametrize(
    "make", [OpensAtOnce, *(pytest.param(make, marks=pytest.mark.long) for make in OTHERS)]
)


def serve(log: LogLoopback, make: type[StateMachine], node_id: str = "A") -> Any:
    return serve_log(log.cluster, log.data_dir(node_id), make)


async def run_once(log: LogLoopback, make: type[StateMachine], *commands: bytes) -> bytes:
    """Start the only node, run these commands, and return the last result."""
    async with serve(log, make), log.client() as client:
        results = [await client.command(each) for each in commands]
    return results[-1]


async def take_snapshot(log: LogLoopback, make: type[StateMachine]) -> None:
    async with serve(log, make):
        await create_backup(log.cluster, log.root / "snapshot")


@each_bound_machine
@in_real_time
async def test_no_restart_skips_a_command(log_of_one: LogLoopback, make: type[Items]) -> None:
    assert await run_once(log_of_one, make, b"a") == b"a"
    assert await run_once(log_of_one, make, b"b") == b"ab"
    await take_snapshot(log_of_one, make)
    assert await run_once(log_of_one, make, b"c") == b"abc"
    with pytest.raises(CommandError, match="ZeroDivisionError"):
        await run_once(log_of_one, make, b"bug")
    assert await run_once(log_of_one, make, b"d") == b"abcd"


@each_bound_machine
@in_real_time
async def test_a_restored_backup_skips_no_command(
    log_of_one: LogLoopback, tmp_path: Path, make: type[Items]
) -> None:
    await run_once(log_of_one, make, b"a")
    await take_snapshot(log_of_one, make)
    await run_once(log_of_one, make, b"b")
    create_backup_from_dir(log_of_one.data_dir("A"), tmp_path / "backup", make)
    new = LogLoopback(log_of_one.with_cluster(name="shop-2").cluster, tmp_path / "new")
    new.root.mkdir()
    restore(tmp_path / "backup", new.cluster, "A", new.data_dir("A"))
    assert await run_once(new, make, b"c") == b"abc"


@each_bound_machine
@pytest.mark.long
@in_real_time
async def test_a_snapshot_of_a_peer_skips_no_command(
    log_of_three: LogLoopback, make: type[Items], caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO")
    log = log_of_three.with_cluster(snapshot_entries=50)
    async with AsyncExitStack() as stack:
        peers = [await stack.enter_async_context(serve(log, make, name)) for name in "AB"]
        client = await stack.enter_async_context(log.client())
        padded = b"a".ljust(60_000)  # only full segments are trimmed
        while not all(peer.status().first_kept for peer in peers):
            await asyncio.gather(*(client.command(padded) for _ in range(15)))
        late: LogServer = await stack.enter_async_context(serve(log, make, "C"))
        await late.read_barrier()
        expected = await client.command(b"b")
        await late.read_barrier()
        assert b"".join(late.machine.snapshot()) == expected
    assert "has installed a snapshot" in caplog.text


class Calculator(TypedStateMachine):
    runs_on_every_node = True  # on the thread that has made it

    total: int = 0
    database: ClassVar[sqlite3.Connection]

    def __init__(self) -> None:
        Calculator.database = new_database()

    @command
    def add(self, number: int) -> int:
        (self.total,) = self.database.execute("select ? + ?", [self.total, number]).fetchone()
        return self.total


@pytest.mark.long
def test_a_typed_machine_under_a_blocking_join_skips_no_command(log_of_one: LogLoopback) -> None:
    settings = log_of_one.with_cluster(snapshot_entries=10).cluster
    totals: list[int] = []
    for _ in range(3):
        data_dir = log_of_one.data_dir("A")
        with blocking.join(settings, "A", machine=Calculator, data_dir=data_dir) as cluster:
            totals += [cluster.call(Calculator.add.call(1)) for _ in range(7)]
    assert totals == list(range(1, 22))


@in_real_time
async def test_the_event_loop_runs_during_the_restore_of_an_unbound_machine(
    log_of_one: LogLoopback,
) -> None:
    loop = asyncio.get_running_loop()

    class NeedsTheLoop(Items):
        def restore(self, chunks: Iterable[bytes]) -> None:
            has_run = threading.Event()
            loop.call_soon_threadsafe(has_run.set)
            assert has_run.wait(10)
            super().restore(chunks)

    await run_once(log_of_one, NeedsTheLoop, b"a")
    await take_snapshot(log_of_one, NeedsTheLoop)
    assert await run_once(log_of_one, NeedsTheLoop, b"b") == b"ab"


@in_real_time
async def test_a_replay_can_be_cancelled_between_two_slow_commands(
    log_of_one: LogLoopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    replayed: list[bytes] = []

    class Cancels(Items):
        machine_name = "Items"

        def add(self, item: bytes) -> None:
            replayed.append(item)
            asyncio.get_running_loop().call_soon(starting.cancel)

    async with serve(log_of_one, Items), log_of_one.client() as client:
        await asyncio.gather(*(client.command(b"a") for _ in range(5)))
    monkeypatch.setattr(loading, "perf_counter", lambda: len(replayed))  # a second for each
    starting = asyncio.create_task(run_once(log_of_one, Cancels, b"never"))
    await asyncio.wait([starting])
    assert replayed == [b"a"]
    assert await run_once(log_of_one, Items, b"b") == b"aaaaab"


@in_real_time
async def test_a_command_that_stops_its_node_is_applied_after_a_restart(
    log_of_one: LogLoopback,
) -> None:
    class Full(Items):
        machine_name = "Items"

        def add(self, item: bytes) -> None:
            raise MachineError("the database is full")

    with pytest.raises(MachineError, match="the database is full"):
        await run_once(log_of_one, Full, b"a")
    assert await run_once(log_of_one, Items, b"b") == b"ab"

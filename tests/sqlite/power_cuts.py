"""Runs a machine with its own storage on simulated disks, and cuts the power at any disk call.

    cd tests && ../.venv/bin/python -m sqlite.power_cuts 0 2000   # the seeds from 0 to 1999

The nodes are real ones, in virtual time. The storage is a journal, and has nothing of SQLite.
"""

import asyncio
import random
import struct
import sys
from collections import Counter
from contextlib import closing, contextmanager
from pathlib import Path
from unittest.mock import patch
from zlib import crc32

from msgspec import msgpack

from operations.sequences import sweep, sweep_parser
from paxos.durable import Owner
from paxos.durable.disk import Directory
from paxos.log.entries import Configurations
from paxos.proof.sim.disk_state import Drawn
from paxos.proof.sim.simulated_disk import SimulatedDisk
from paxos.runtime._data_dir import recover
from paxos.state_machine import CommandError, Outbox, _receipts, command
from paxos.state_machine._on_disk import DiskStateMachine, receipts_of
from paxos.state_machine._storage import Progress, Storage
from paxos.store import create_log_store
from paxos.testing import AsyncLocalCluster, run_in_virtual_time

FRAME = struct.Struct(">II")

seen = Counter()
"""How often the current run has reached each situation."""


class Journal(Storage):
    """A list of names. Each commit appends all of it to a file, with a chained checksum."""

    def __init__(self, place):
        self.is_durable = place is not None
        self.names = []
        self._place = place
        self._pages = {}
        self._progress = Progress(0, 0)
        self._committed = []
        self._is_loaded = False
        self._size = 0
        self._checksum = 0

    def _directory(self):
        Directory.make(self._place.disk, Path(self._place.directory))
        return Directory(self._place.disk, Path(self._place.directory))

    def open(self):
        with self._directory() as directory:
            if self._is_loaded:
                directory.rename("loaded", "journal")
            elif not directory.holds("journal"):
                directory.create("journal")
            file = directory.open("journal")
            data = file.read(file.size)
        self._size = 0
        self._checksum = 0
        while self._size + FRAME.size <= len(data):
            checksum, length = FRAME.unpack_from(data, self._size)
            body = data[self._size + FRAME.size :][:length]
            if not body or crc32(body, self._checksum) != checksum:
                break
            self.names, progress, self._pages = msgpack.decode(body)
            self._progress = Progress(*progress)
            self._size += FRAME.size + length
            self._checksum = checksum
        self._committed = self.names.copy()
        return self._progress

    @contextmanager
    def savepoint(self):
        before = self.names.copy()
        try:
            yield
        except BaseException:
            self.names = before
            raise

    def has_changed(self):
        return self.names != self._committed

    def change(self, command):
        before = self.names.copy()
        try:
            return command()
        except CommandError:
            raise
        except BaseException:
            self.names = before
            raise

    def read(self, query):
        return query()

    def migrate(self, version):
        self.names.append(f"migration {version}")

    def why_migrations_fail(self, versions, *, has_time_limit):
        return ""

    def commit(self, progress, receipts):
        if receipts:
            self._pages[progress.commands] = receipts
        if progress != self._progress:
            self._append("journal", progress)

    def _append(self, name, progress):
        body = msgpack.encode((self.names, progress, self._pages))
        self._checksum = crc32(body, self._checksum)
        with self._directory() as directory:
            file = directory.open(name, writable=True)
            file.write(self._size, FRAME.pack(self._checksum, len(body)) + body)
        self._size += FRAME.size + len(body)
        self._progress = progress
        self._committed = self.names.copy()

    def receipts_after(self, commands):
        seen["replays from receipts"] += 1
        return next((page for last, page in self._pages.items() if last > commands), b"")

    def forget_receipts(self, commands):
        self._pages = {last: page for last, page in self._pages.items() if last > commands}

    def sync(self):
        with self._directory() as directory:
            directory.open("journal", writable=True).sync()
            directory.sync()

    def export(self):
        return iter([msgpack.encode(name) for name in self._committed])

    def load(self, chunks, progress):
        seen["copies loaded"] += 1
        self.names = [msgpack.decode(chunk) for chunk in chunks]
        with self._directory() as directory, closing(directory.create("loaded")) as file:
            self._append("loaded", progress)
            file.sync()
        self._is_loaded = True

    def close(self):
        pass


class Register(DiskStateMachine):
    mail: Outbox[str]

    @classmethod
    def _new_storage(cls, place):
        return Journal(place)

    @command
    def add(self, name: str) -> int:
        names = names_of(self)
        names.append(name)
        self.mail.put(name)
        if name.startswith("refused"):
            raise CommandError(f"kept at {len(names)}")
        if name.startswith("bug"):
            raise KeyError(name)
        return len(names)


def names_of(machine):
    return receipts_of(machine).storage.names


class Cluster(AsyncLocalCluster):
    """A cluster with short logs, whose nodes fail in the middle of their disk work."""

    def __init__(self, seed):
        self.rng = random.Random(seed)
        entries = self.rng.choice([3, 5, 12])
        super().__init__(Register, seed=seed, value_bytes=1024, snapshot_entries=entries)
        self._replica_check.warn = lambda _: None  # its copies would commit the storages
        self._failures = {}

    def _create_store(self, node):
        settings = self._own_settings
        self._disks[node] = SimulatedDisk()
        create_log_store(
            f"/{node}",
            Owner("local", node, f"disk of {node}"),
            Configurations.fixed(settings.initial_configuration),
            window=settings.log_limits.window,
            secret=self.rng.randbytes(16),
            segment_bytes=4096,
            manifest_bytes=4096,
            disk=self._disks[node],
        )

    def doom(self, node, calls):
        """Let a node die just before one of its next disk calls."""
        disk = self._disks[node]
        remaining = iter(range(calls, -1, -1))

        def before_call(_method):
            if next(remaining, None) == 0:
                self._die(node)

        disk.fault = before_call

    def _die(self, node):
        # The process runs on until `bury`, but nothing that it writes or sends has any effect.
        self._failures.setdefault(node, self._disks[node].state)
        self._disks[node].fault = None
        self._network.switch_off(self._hosts[node])

    async def bury(self, node):
        self._die(node)
        await self.crash(node)
        self._disks[node] = SimulatedDisk(self._failures.pop(node))
        if self.rng.random() < 0.7:
            seen["power cuts"] += 1
            self._disks[node].power_cut(Drawn(self.rng))
        else:
            seen["kills"] += 1

    async def fail_some(self):
        victims = self.rng.sample(self.nodes, self.rng.choice([1, 1, 1, 2, 3]))
        for node in victims:
            self.doom(node, self.rng.randrange(100))
        await asyncio.sleep(0.1)
        for node in victims:
            await self.bury(node)
        await asyncio.sleep(self.rng.choice([0, 0.1, 1.0]))
        for node in victims:
            if self.rng.random() < 0.4:  # during its recovery, or while it catches up
                self.doom(node, self.rng.randrange(400))
                await self.start(node)
                await asyncio.sleep(0.3)
                await self.bury(node)
        await self.start(*victims)
        await asyncio.sleep(self.rng.random() / 2)


async def write(cluster, writer, positions, stop):
    for number in range(1000):
        if stop.is_set():
            return
        name = f"{cluster.rng.choice(['ok'] * 6 + ['refused', 'bug'])} {writer}{number:0>60}"
        try:
            positions[name] = await cluster.call(Register.add.call(name), timeout=60)
        except CommandError as error:
            if name.startswith("refused"):
                positions[name] = int(str(error).removeprefix("kept at "))
        await asyncio.sleep(cluster.rng.random() / 10)


async def run(seed):
    positions = {}
    stop = asyncio.Event()
    async with Cluster(seed) as cluster:
        writers = [asyncio.create_task(write(cluster, name, positions, stop)) for name in "xy"]
        try:
            for _ in range(3):
                await cluster.fail_some()
            stop.set()
            await asyncio.gather(*writers)
        finally:
            for writer in writers:
                writer.cancel()
        expected = ["migration 1", *sorted(positions, key=positions.get)]
        assert sorted(positions.values()) == list(range(2, len(expected) + 1))
        for node in cluster.nodes:
            program = cluster.program(node)
            assert await program.read_local(Register, names_of, timeout=30) == expected
            assert not program.server._monitor.has_findings
        assert await cluster.queue[str]("mail").size() == len(positions)
        assert len({cluster.program(node).server.replica.digest for node in cluster.nodes}) == 1


def run_seed(seed):
    """Check that each command is applied exactly once on each node, and return what happened."""
    seen.clear()
    commit_bytes = random.Random(seed).choice([1, 2000, _receipts.COMMIT_BYTES])
    with (
        patch.object(recover, "KEPT_BESIDE_STORAGE", 1),
        patch.object(_receipts, "COMMIT_BYTES", commit_bytes),
    ):
        run_in_virtual_time(run(seed))
    return seen.copy()


if __name__ == "__main__":
    sys.exit(sweep(run_seed, sweep_parser().parse_args()))

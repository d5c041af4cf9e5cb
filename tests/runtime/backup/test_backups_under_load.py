"""Backups of data directories that are changing, and of large states."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Generator
from contextlib import suppress
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from paxos._engine.cluster.bootstrap import BootstrapPlan
from paxos.durable import Owner
from paxos.log.entries import Configuration, Member
from paxos.runtime import BackupError, create_backup_from_dir, read_backup
from paxos.runtime._bootstrap.first_start import BOOTSTRAP_DIR
from paxos.runtime._bootstrap.from_backup import begin_restored
from runtime.backup.test_backup import counts_in
from runtime.bootstrap.test_restore import FIRST_SLOT, restored
from runtime.event_loop import in_real_time
from runtime.log_loopback import Ledger, LogLoopback, log_loopback

NAMES = [str(number) * 100_000 for number in range(10)]
"""Long ones, so that the nodes begin new segments and drop old ones all the time."""

COPIES = 25


def found_alone(log: LogLoopback, file: Path) -> None:
    """Begin a log of one node with this backup."""
    new = restored(log, file, "A")
    directory, members = new.data_dir("A"), Configuration.of([Member("A", "of A")])
    plan = BootstrapPlan(0, members, read_backup(file).id, FIRST_SLOT)
    owner = Owner("shop-2", "A", "of A")
    begin_restored(directory, directory / BOOTSTRAP_DIR, owner, plan, new.cluster, Ledger)


@pytest.fixture
def place(tmp_path: Path) -> Generator[Path]:
    """A directory in memory, if the system has one: thousands of syncs would show nothing here."""
    memory = Path("/dev/shm")  # noqa: S108 - only tests run here
    with TemporaryDirectory(dir=memory if memory.is_dir() else tmp_path) as directory:
        yield Path(directory)


@pytest.mark.long
@pytest.mark.parametrize("again", range(4))
@in_real_time
async def test_a_copied_directory_is_backed_up_and_restored_or_refused_with_the_reason(
    place: Path, again: int
) -> None:
    """One client adds the names in turn. So a copy is whole if no name is a round ahead."""
    copy = place / "copy"
    backups: list[Path] = []
    refused: list[str] = []

    def create_backup(number: int) -> None:
        file = place / f"backup-{number}"
        directory = busy.data_dir("ABC"[number % 3])
        if number % 2:  # somebody has copied it by hand
            with suppress(shutil.Error):  # a file is gone
                shutil.copytree(directory, copy)
            directory = copy
        try:
            create_backup_from_dir(directory, file, Ledger)
        except BackupError as error:
            refused.append(str(error))
        else:
            backups.append(file)
        shutil.rmtree(copy, ignore_errors=True)

    with log_loopback(place, "ABC") as made:
        busy = made.with_cluster(snapshot_entries=20, value_bytes=200_000)
        async with busy.serving("ABC"), busy.client() as client:

            async def add_forever() -> None:
                for number in count():
                    await client.call(Ledger.add.call(NAMES[number % len(NAMES)]))

            loading = asyncio.create_task(add_forever())
            for number in range(again, again + COPIES):
                await asyncio.to_thread(create_backup, number)
            loading.cancel()
        for file in backups:  # only now, because the load would compete with these checks
            counts = counts_in(file)
            found = [counts.get(name, 0) for name in NAMES]
            assert found == sorted(found, reverse=True)
            assert found[0] <= found[-1] + 1
            found_alone(busy, file)
            shutil.rmtree(place / "new")
    assert all("damaged at byte" in reason for reason in refused), refused
    assert len(refused) < COPIES / 2, refused

"""What the simulated disks keep in a power cut, and what a restore needs them to keep."""

import os
from itertools import count, product

import pytest

from operations.disks import DISKS
from operations.hosts import simulated
from paxos import Quorums
from paxos.proof.rules.breakage import UNBROKEN
from paxos.proof.sim.disk_state import SECTOR_BYTES, TORN, Mixture, new, old
from paxos.runtime import Address, Cluster, read_backup, restore
from paxos.runtime._backup.format import sync_directory, write_backup
from paxos.runtime._backup.metadata import LogBackup
from paxos.runtime._bootstrap.first_start import BOOTSTRAP_DIR, inspect_bootstrap
from paxos.runtime._bootstrap.from_backup import BACKUP
from paxos.state_machine._calls.sessions import DEFAULT_LIMITS
from paxos.state_machine._classes.key_values import KeyValues


@pytest.fixture
def disks():
    with simulated(0, UNBROKEN):
        yield DISKS.get()


@pytest.fixture
def volume(tmp_path):
    (tmp_path / "volume").mkdir()
    return tmp_path / "volume"


@pytest.fixture
def after_power_cut(disks, volume):
    copies = (volume.with_name(str(number)) for number in count())

    def cut(survivor, source=volume):
        copy = next(copies)
        disks.copy_after_power_cut(source, copy, survivor)
        return copy

    return cut


def files_in(directory):
    return {file.name: file.read_bytes() for file in directory.iterdir()}


def write_synced(path, data):
    with path.open("wb", buffering=0) as file:
        file.write(data)
        os.fsync(file.fileno())


def test_a_synced_file_is_lost_unless_its_directory_is_synced(volume, after_power_cut):
    write_synced(volume / "kept", b"1")
    sync_directory(volume)
    write_synced(volume / "lost", b"2")
    assert files_in(after_power_cut(old)) == {"kept": b"1"}
    assert files_in(after_power_cut(new)) == {"kept": b"1", "lost": b"2"}


def test_an_unsynced_write_may_be_torn(volume, after_power_cut):
    write_synced(volume / "file", b"a" * 2 * SECTOR_BYTES)
    sync_directory(volume)
    (volume / "file").write_bytes(b"b" * 2 * SECTOR_BYTES)
    torn = after_power_cut(Mixture([True, *TORN]))  # the first cell is the directory entry
    assert files_in(torn) == {"file": b"b" * SECTOR_BYTES + b"a" * SECTOR_BYTES}


def test_a_power_cut_can_undo_what_has_survived_a_kill(disks, volume, after_power_cut):
    write_synced(volume / "before", b"1")
    sync_directory(volume)
    (volume / "before").rename(volume / "after")
    killed = volume.with_name("killed")
    disks.copy(volume, killed)
    disks.forget(volume)
    assert files_in(killed) == {"after": b"1"}
    assert files_in(after_power_cut(old, killed)) == {"before": b"1"}


def test_no_power_cut_leaves_a_restored_directory_without_its_backup(
    disks, volume, after_power_cut
):
    """The node could not start, and a second restore would find the directory in use."""
    file = volume.with_name("backup")
    metadata = LogBackup("old", "A", "KeyValues", 1_800_000_000, 30, 0, 1, DEFAULT_LIMITS)
    write_backup(file, metadata, KeyValues().snapshot())
    cluster = Cluster("new", {"A": Address("127.0.0.1", 1)}, Quorums.majority("A"), is_log=True)
    survivors = []

    def cut_in_every_way():
        patterns = product([False, True], repeat=3)
        survivors.extend(after_power_cut(Mixture(pattern)) / "data" for pattern in patterns)

    disks.before_sync = cut_in_every_way
    restore(file, cluster, "A", volume / "data")
    prepared = [path for path in survivors if inspect_bootstrap(path) is not None]
    assert prepared
    for path in prepared:
        assert read_backup(path / BOOTSTRAP_DIR / BACKUP).cluster == "old"

"""A backup or a restore syncs each file and name before anything depends on it."""

import io
import os
import stat
from pathlib import Path

import pytest

from paxos.durable.disk import Directory
from paxos.durable.store import STATE_FILE
from paxos.runtime import read_backup, restore, serve_log
from paxos.runtime._backup.format import write_backup
from runtime.backup.test_backup_file import ABOUT
from runtime.backup.test_kept_backups import OURS, about, write
from runtime.event_loop import in_event_loop
from runtime.log_loopback import Ledger


@pytest.fixture
def steps(monkeypatch):
    """Each sync with the inode and size of its file, and each rename with its new name."""
    steps = []

    def replace(source, target, real=os.replace, **options):
        steps.append(Path(target))
        real(source, target, **options)

    def sync_directory(directory):
        steps.append(sync_of(directory.path))

    monkeypatch.setattr(os, "fsync", lambda handle: steps.append(sync_of(handle)))
    monkeypatch.setattr(os, "replace", replace)
    monkeypatch.setattr(Directory, "sync", sync_directory)
    return steps


def sync_of(file):
    status = os.stat(file)  # noqa: PTH116 - it may be a descriptor
    return status.st_ino, 0 if stat.S_ISDIR(status.st_mode) else status.st_size


def test_a_whole_backup_is_synced_before_it_gets_its_name(tmp_path, steps):
    file = tmp_path / "backup"
    write(file, about(OURS, 10))
    assert steps == [sync_of(file), file, sync_of(tmp_path)]


@pytest.mark.parametrize("name", ["real/backup", "link"])
def test_the_name_of_a_kept_backup_is_synced_before_the_old_name_is_reused(tmp_path, steps, name):
    file = tmp_path / "real" / "backup"
    file.parent.mkdir()
    (tmp_path / "link").symlink_to(file)
    write(file, about(OURS, 20))
    steps.clear()
    write(tmp_path / name, about(OURS, 10))
    kept = file.with_name(f"backup.{OURS}")
    assert steps == [sync_of(file), kept, sync_of(file.parent), file, sync_of(file.parent)]


def test_a_buffered_stream_has_passed_on_the_whole_backup():
    pipe = io.BytesIO()
    with io.BufferedWriter(pipe) as stream:
        written = write_backup(stream, ABOUT, [b"state"])
        assert read_backup(io.BytesIO(pipe.getvalue())) == written


def test_a_restore_syncs_its_copy_and_then_the_name_before_it_records_the_backup(
    log_of_one, tmp_path, steps, monkeypatch
):
    monkeypatch.setattr(f"{restore.__module__}.prepare", lambda *_, **__: steps.append("record"))
    write_backup(tmp_path / "backup", ABOUT, Ledger().snapshot())
    steps.clear()
    restore(tmp_path / "backup", log_of_one.with_cluster(name="new").cluster, "A", tmp_path / "new")
    copy = tmp_path / "new" / "founding" / "backup"
    expected = [sync_of(copy), copy, sync_of(copy.parent), "record"]
    assert [step for step in steps if step in expected] == expected


@in_event_loop
async def test_the_state_file_of_a_restored_log_is_moved_last_and_between_syncs(
    log_of_one, tmp_path, steps
):
    data_dir = tmp_path / "new"
    cluster = log_of_one.with_cluster(name="new").cluster
    write_backup(tmp_path / "backup", ABOUT, Ledger().snapshot())
    restore(tmp_path / "backup", cluster, "A", data_dir)
    async with serve_log(cluster, data_dir, Ledger, node_id="A"):
        pass
    moved = steps.index(data_dir / STATE_FILE)
    assert steps[moved - 1] == steps[moved + 1] == sync_of(data_dir)
    assert any(isinstance(step, Path) and step.parent == data_dir for step in steps[:moved])

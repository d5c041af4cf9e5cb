"""A backup or a restore reports a directory that the disk failed to sync."""

import errno
import os
import stat

import pytest

from paxos import Quorums
from paxos.durable.errors import DiskError
from paxos.durable.store import STATE_FILE
from paxos.runtime import Address, Cluster, restore, serve_log
from paxos.runtime._backup.format import BackupError, sync_directory, write_backup
from paxos.runtime._backup.metadata import LogBackup
from paxos.state_machine._calls.sessions import DEFAULT_LIMITS
from paxos.state_machine._classes.key_values import KeyValues
from runtime.event_loop import in_event_loop

METADATA = LogBackup("shop", "A", "KeyValues", 1_800_000_000, 30, 0, 1, DEFAULT_LIMITS)


def ignored_errors(function, directory):
    """Return the error numbers of this function of `os` that `sync_directory` does not raise."""
    ignored = set()
    for number in errno.errorcode:

        def fail(*_, number=number):
            raise OSError(number, os.strerror(number))

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(os, function, fail)
            try:
                sync_directory(directory)
            except OSError:
                continue
        ignored.add(number)
    return ignored


def fail_directory_syncs(monkeypatch, is_failing):
    """Report EIO for each directory for which `is_failing` is true, given its entries."""

    def fsync(handle):
        is_directory = stat.S_ISDIR(os.fstat(handle).st_mode)
        if is_directory and is_failing(set(os.listdir(handle))):  # noqa: PTH208 - a handle
            raise OSError(errno.EIO, os.strerror(errno.EIO))

    monkeypatch.setattr(os, "fsync", fsync)


def test_only_a_directory_that_may_not_be_opened_is_skipped(tmp_path):
    assert ignored_errors("open", tmp_path) == {errno.EACCES, errno.EPERM, errno.EISDIR}


def test_only_a_sync_that_is_not_supported_is_skipped(tmp_path):
    unsupported = {errno.EBADF, errno.EINVAL, errno.ENOSYS, errno.ENOTSUP, errno.EOPNOTSUPP}
    assert ignored_errors("fsync", tmp_path) == unsupported


def test_a_backup_fails_if_its_directory_cannot_be_synced(tmp_path, monkeypatch):
    fail_directory_syncs(monkeypatch, lambda _: True)
    with pytest.raises(BackupError, match="Input/output error"):
        write_backup(tmp_path / "backup", METADATA, KeyValues().snapshot())


@in_event_loop
async def test_a_restored_log_stays_invalid_if_its_files_cannot_be_synced(tmp_path, monkeypatch):
    cluster = Cluster("new", {"A": Address("127.0.0.1", 1)}, Quorums.majority("A"), is_log=True)
    data_dir = tmp_path / "data"
    write_backup(tmp_path / "backup", METADATA, KeyValues().snapshot())
    restore(tmp_path / "backup", cluster, "A", data_dir)
    fail_directory_syncs(monkeypatch, lambda names: names > {"founding", "lock"})
    with pytest.raises(DiskError, match="Input/output error"):
        async with serve_log(cluster, data_dir, KeyValues, node_id="A"):
            pass
    assert not (data_dir / STATE_FILE).exists()

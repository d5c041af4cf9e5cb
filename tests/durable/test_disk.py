"""The real disk implements `Disk`, and is rejected on unsupported platforms."""

from __future__ import annotations

import errno
import fcntl
import os
import stat
from pathlib import Path

import pytest

from paxos.durable.disk import MacDisk, PosixDisk, real_disk
from paxos.errors import MisuseError


def test_a_file_is_written_read_and_renamed(tmp_path: Path) -> None:
    disk = PosixDisk()
    disk.make_dir(tmp_path / "directory")
    disk.make_dir(tmp_path / "directory")  # is there, and that is well
    directory = disk.open_dir(tmp_path / "directory")
    file = disk.create_file(tmp_path / "directory" / "old")
    assert disk.write_at(file, 2, b"data") == 4
    disk.sync(file)
    disk.rename(tmp_path / "directory" / "old", tmp_path / "directory" / "new")
    disk.sync_dir(directory)
    assert disk.size(file) == 6
    assert disk.read_at(file, 1, 4) == b"\0dat"
    assert disk.read_at(file, 4, 100) == b"ta"
    disk.close(file)
    disk.close(directory)
    assert [path.name for path in (tmp_path / "directory").iterdir()] == ["new"]


def test_creating_a_file_empties_it(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"old")
    disk = PosixDisk()
    file = disk.create_file(tmp_path / "file")
    assert disk.size(file) == 0
    disk.close(file)


def test_a_file_opened_for_reading_refuses_a_write(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"old")
    disk = PosixDisk()
    file = disk.open_file(tmp_path / "file", writable=False)
    with pytest.raises(OSError, match="Bad file descriptor"):
        disk.write_at(file, 0, b"new")
    disk.close(file)


def test_opening_never_creates(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        PosixDisk().open_file(tmp_path / "file", writable=True)
    with pytest.raises(FileNotFoundError):
        PosixDisk().open_dir(tmp_path / "directory")
    assert not list(tmp_path.iterdir())


def test_a_file_cannot_be_opened_as_a_directory(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"")
    with pytest.raises(NotADirectoryError):
        PosixDisk().open_dir(tmp_path / "file")


@pytest.mark.parametrize(
    ("first", "second", "is_granted"),
    [(True, True, True), (True, False, False), (False, True, False), (False, False, False)],
)
def test_only_shared_locks_can_be_held_together(
    tmp_path: Path, *, first: bool, second: bool, is_granted: bool
) -> None:
    disk = PosixDisk()
    one, two = disk.open_dir(tmp_path), disk.open_dir(tmp_path)
    assert disk.lock(one, shared=first)
    assert disk.lock(two, shared=second) is is_granted
    disk.close(one)
    assert disk.lock(two, shared=second)
    disk.close(two)


def test_an_exclusive_lock_can_become_a_shared_one(tmp_path: Path) -> None:
    disk = PosixDisk()
    one, two = disk.open_dir(tmp_path), disk.open_dir(tmp_path)
    assert disk.lock(one, shared=False)
    assert disk.lock(one, shared=True)
    assert disk.lock(two, shared=True)
    disk.close(one)
    disk.close(two)


def test_a_lock_is_released_even_if_closing_its_file_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    disk, close = PosixDisk(), os.close
    one, two = disk.open_dir(tmp_path), disk.open_dir(tmp_path)
    assert disk.lock(one, shared=False)

    def close_and_fail_once(handle: int) -> None:
        monkeypatch.undo()
        close(handle)
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(os, "close", close_and_fail_once)
    with pytest.raises(OSError, match="Input/output error"):
        disk.close(one)
    assert disk.lock(two, shared=False)
    disk.close(two)


def test_sync_issues_the_system_call(monkeypatch: pytest.MonkeyPatch) -> None:
    calls: list[tuple[str, int]] = []
    for name in ("fsync", "fdatasync"):
        monkeypatch.setattr(os, name, lambda handle, name=name: calls.append((name, handle)))
    disk = PosixDisk()
    disk.sync(3)
    disk.sync_dir(4)
    assert calls == [("fdatasync", 3), ("fsync", 4)]


def test_linux_has_a_real_disk() -> None:
    assert type(real_disk("linux")) is PosixDisk


def test_the_real_disk_is_refused_on_windows_with_a_reason() -> None:
    with pytest.raises(MisuseError, match="Windows cannot sync a directory"):
        real_disk("win32")


def test_sync_flushes_the_drive_cache_on_macos(monkeypatch: pytest.MonkeyPatch) -> None:
    calls: list[tuple[int, int]] = []
    monkeypatch.setattr(fcntl, "fcntl", lambda handle, command: calls.append((handle, command)))
    disk = real_disk("darwin")
    assert isinstance(disk, MacDisk)
    disk.sync(3)
    disk.sync_dir(4)
    assert calls == [(3, 51), (4, 51)]


def test_a_new_file_is_accessible_only_to_its_owner(tmp_path: Path) -> None:
    disk = PosixDisk()
    disk.close(disk.create_file(tmp_path / "file"))
    assert stat.S_IMODE((tmp_path / "file").stat().st_mode) == 0o600

"""A large file is freed in steps on another thread, because the disk must keep saving votes."""

import errno
import os
import sys
from types import SimpleNamespace

import pytest

from paxos.durable import _freeing, disk
from paxos.durable.disk import Directory, PosixDisk

LARGE = 100

on_linux = pytest.mark.skipif(sys.platform != "linux", reason="only Linux reopens a deleted file")


@pytest.fixture
def closed_later(monkeypatch):
    """The sizes of the files that were handed to a thread."""
    sizes = []

    def thread(target, args, **_):
        sizes.append(os.fstat(*args).st_size)
        return SimpleNamespace(start=lambda: target(*args))

    monkeypatch.setattr(disk, "LARGE_FILE_BYTES", LARGE)
    monkeypatch.setattr(disk, "Thread", thread)
    return sizes


@pytest.fixture
def synced_sizes(closed_later, monkeypatch):
    """The size of the file at each `fsync`."""
    del closed_later  # it makes the thread run at once
    sizes = []
    monkeypatch.setattr(_freeing, "STEP_BYTES", 40)
    monkeypatch.setattr(os, "fsync", lambda handle: sizes.append(os.fstat(handle).st_size))
    return sizes


def write(directory, size):
    file = directory.create("file")
    file.write(0, bytes(size))
    file.close()


@pytest.mark.parametrize(("size", "expected"), [(LARGE - 1, []), (LARGE, [LARGE])])
def test_only_a_large_file_is_freed_in_the_background(tmp_path, closed_later, size, expected):
    with Directory(PosixDisk(), tmp_path) as directory:
        write(directory, size)
        assert not closed_later
        directory.remove("file")
        assert directory.names() == ()
    assert closed_later == expected


def test_the_last_reader_of_a_removed_file_does_not_free_it(tmp_path, closed_later):
    with Directory(PosixDisk(), tmp_path) as directory:
        write(directory, LARGE)
        reader = directory.open("file")
        directory.remove("file")
        closed_later.clear()
        assert reader.read_at(0, LARGE) == bytes(LARGE)
        reader.close()
        assert closed_later == [LARGE]


@on_linux
def test_a_file_is_freed_in_steps_once_its_last_reader_has_ended(tmp_path, synced_sizes):
    with Directory(PosixDisk(), tmp_path) as directory:
        write(directory, LARGE)
        readers = [directory.open("file"), directory.open("file")]
        directory.remove("file")
        for reader in readers:
            assert reader.read_at(0, LARGE) == bytes(LARGE)
            reader.close()
    assert synced_sizes == [80, 40, 0]


@pytest.mark.usefixtures("closed_later")
def test_another_program_can_still_read_a_removed_file(tmp_path):
    with Directory(PosixDisk(), tmp_path) as directory:
        write(directory, LARGE)
        with (tmp_path / "file").open("rb") as file:
            directory.remove("file")
            assert file.read() == bytes(LARGE)


@pytest.mark.usefixtures("closed_later")
def test_a_hard_link_keeps_a_removed_file_whole(tmp_path):
    with Directory(PosixDisk(), tmp_path) as directory:
        write(directory, LARGE)
        (tmp_path / "link").hardlink_to(tmp_path / "file")
        directory.remove("file")
    assert (tmp_path / "link").read_bytes() == bytes(LARGE)


@on_linux
def test_a_file_system_without_leases_frees_a_file_at_once(
    tmp_path, synced_sizes, closed_later, monkeypatch
):
    def refuse(*_):
        raise OSError(errno.EINVAL, "Invalid argument")

    monkeypatch.setattr("fcntl.fcntl", refuse)
    with Directory(PosixDisk(), tmp_path) as directory:
        write(directory, LARGE)
        directory.remove("file")
    assert (closed_later, synced_sizes) == ([LARGE], [])


def test_a_file_that_cannot_be_reopened_is_freed_at_once(
    tmp_path, synced_sizes, closed_later, monkeypatch
):
    monkeypatch.setattr(_freeing, "sys", SimpleNamespace(platform="darwin"))
    with Directory(PosixDisk(), tmp_path) as directory:
        write(directory, LARGE)
        directory.remove("file")
    assert (closed_later, synced_sizes) == ([LARGE], [])


def test_a_full_disk_gets_its_space_at_once(tmp_path, closed_later, monkeypatch):
    monkeypatch.setattr(os, "fstatvfs", lambda _: SimpleNamespace(f_bavail=LARGE - 1, f_frsize=1))
    with Directory(PosixDisk(), tmp_path) as directory:
        write(directory, LARGE)
        directory.remove("file")
    assert not closed_later


def test_a_file_is_freed_even_if_no_thread_can_start(tmp_path, monkeypatch):
    handles = []

    def thread(args, **_):
        handles.extend(args)
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(disk, "LARGE_FILE_BYTES", LARGE)
    monkeypatch.setattr(disk, "Thread", thread)
    with Directory(PosixDisk(), tmp_path) as directory:
        write(directory, LARGE)
        directory.remove("file")
        with pytest.raises(OSError, match="Bad file descriptor"):
            os.fstat(*handles)


def test_no_thread_is_started_under_gevent(tmp_path, closed_later, monkeypatch):
    """It would be a greenlet, which might never run."""
    monkeypatch.setitem(sys.modules, "gevent.os", os)
    with Directory(PosixDisk(), tmp_path) as directory:
        write(directory, LARGE)
        directory.remove("file")
    assert not closed_later

"""A reservation keeps other processes out of a directory, but not this one's stores."""

import errno
import fcntl
import os
from contextlib import closing

import pytest

from paxos.durable.disk import LOCK_FILE, Directory, PosixDisk, Reservation
from paxos.durable.errors import LostError, UnsupportedError
from runtime.event_loop import no_files_left_open


def can_lock(path):
    with Directory(PosixDisk(), path) as directory:
        return directory.lock()


def can_lock_in_a_child(path):
    child = os.fork()
    if not child:
        try:
            os._exit(0 if can_lock(path) else 1)
        finally:
            os._exit(2)
    return {0: True, 1: False}[os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])]


def test_a_directory_has_one_reservation_at_a_time(tmp_path):
    with no_files_left_open():
        with closing(Reservation.take(tmp_path)):
            assert Reservation.take(tmp_path) is None
        Reservation.take(tmp_path).close()


def test_another_process_is_locked_out_until_the_reservation_is_closed(tmp_path):
    with closing(Reservation.take(tmp_path)):
        assert can_lock(tmp_path)  # closing a store must not end the reservation
        assert not can_lock_in_a_child(tmp_path)
    assert can_lock_in_a_child(tmp_path)


def test_the_stores_of_this_process_still_exclude_each_other(tmp_path):
    with closing(Reservation.take(tmp_path)), Directory(PosixDisk(), tmp_path) as directory:
        assert directory.lock()
        assert not can_lock(tmp_path)


def test_an_open_store_prevents_a_reservation(tmp_path):
    Reservation.take(tmp_path).close()
    with Directory(PosixDisk(), tmp_path) as directory:
        assert directory.lock()
        assert Reservation.take(tmp_path) is None


def test_a_reservation_concerns_only_its_own_directory(tmp_path):
    other = tmp_path / "other"
    other.mkdir()
    with closing(Reservation.take(tmp_path)), Directory(PosixDisk(), other) as directory:
        assert directory.lock()
        assert Reservation.take(other) is None


def test_a_reservation_adds_only_the_lock_file(tmp_path):
    Reservation.take(tmp_path).close()
    assert [path.name for path in tmp_path.iterdir()] == [LOCK_FILE]


def test_a_missing_directory_is_not_created(tmp_path):
    with pytest.raises(LostError, match="missing: open failed"):
        Reservation.take(tmp_path / "missing")


def test_a_file_system_without_locks_is_refused(tmp_path, monkeypatch):
    def refuse(*_):
        raise OSError(errno.ENOLCK, "No locks available")

    monkeypatch.setattr(fcntl, "flock", refuse)
    with no_files_left_open(), pytest.raises(UnsupportedError, match="lock: lock failed"):
        Reservation.take(tmp_path)

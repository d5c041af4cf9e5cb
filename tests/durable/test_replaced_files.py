"""A store notices what another program has done to its file."""

import shutil

import pytest

from durable.stores import OWNER
from paxos import durable
from paxos.durable.disk import Directory, PosixDisk, real_disk
from paxos.durable.state_file import BLOCK_BYTES, MAX_SERIAL_FOUND, encode_slot


@pytest.mark.parametrize("change", ["nothing", "delete", "swap"])
def test_a_later_save_is_kept(tmp_path, change):
    durable.init(tmp_path, OWNER, initial=b"")
    file = tmp_path / "state"
    with durable.open(tmp_path) as store:
        if change == "delete":
            file.unlink()
        elif change == "swap":
            shutil.copy(file, tmp_path / "copy").replace(file)
        store._restore_file()
        store.save(b"later")
    assert durable.inspect(tmp_path).state == b"later"


def test_a_deleted_file_is_not_replaced(tmp_path):
    with Directory(real_disk(), tmp_path) as directory:
        file = directory.create("file")
        directory.remove("file")
        assert not file.is_replaced()


def test_a_short_write_is_completed(tmp_path):
    class Short(PosixDisk):
        def write_at(self, file, offset, data):
            return super().write_at(file, offset, data[:2])

    with Directory(Short(), tmp_path) as directory:
        directory.create("file").write(0, b"tea")
    assert (tmp_path / "file").read_bytes() == b"tea"


def test_slots_with_impossibly_high_serial_numbers_are_corrupt(tmp_path):
    durable.init(tmp_path, OWNER, initial=b"")
    with (tmp_path / "state").open("r+b") as file:
        file.seek(BLOCK_BYTES)
        for slot in 0, 1:
            file.write(encode_slot(slot, BLOCK_BYTES, MAX_SERIAL_FOUND + slot, b"", saved=True))
    with pytest.raises(durable.CorruptError, match="impossibly high"):
        durable.open(tmp_path)

"""A backup with the padding and the hash that `etcdctl snapshot save` requires."""

import hashlib
import io

import pytest

from paxos.runtime._backup.format import BackupError, read_backup, write_backup
from runtime.backup.test_backup_file import ABOUT


def padded_backup(size):
    file = io.BytesIO()
    written = write_backup(file, ABOUT, [bytes(size)])
    body = file.getvalue() + b"\x80"
    body += bytes(-len(body) % 512)
    return written, body + hashlib.sha256(body).digest()


def test_a_backup_is_read_with_any_amount_of_padding():
    for size in *range(512), 65_300, 200_000:
        written, data = padded_backup(size)
        assert read_backup(io.BytesIO(data)) == written


def test_damage_anywhere_in_a_padded_backup_is_detected():
    _, data = padded_backup(10)
    for position in range(len(data)):
        damaged = bytearray(data)
        damaged[position] ^= 1
        with pytest.raises(BackupError):
            read_backup(io.BytesIO(damaged))

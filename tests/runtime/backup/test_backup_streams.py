"""Backups through streams, and what a killed backup leaves behind."""

from __future__ import annotations

import io
import os
import stat
import subprocess
import sys
from dataclasses import replace

import pytest

from paxos import MisuseError
from paxos.runtime import BackupError, create_backup, read_backup, restore
from paxos.runtime._backup import create
from paxos.runtime._backup.format import on_disk, write_backup
from paxos.runtime._backup.scratch import PREFIX, scratch_dir
from runtime.backup.test_backup_file import ABOUT, STATE
from runtime.event_loop import in_event_loop


def image(state=STATE) -> bytes:
    write_backup(stream := io.BytesIO(), ABOUT, state)
    return stream.getvalue()


@pytest.mark.parametrize("size", [0, 1, *range((64 << 10) - 200, (64 << 10) + 1, 20), 200_000])
def test_a_stream_carries_the_same_bytes_as_a_file(size, tmp_path) -> None:
    written = write_backup(tmp_path / "file", ABOUT, [bytes(size)])
    assert image([bytes(size)]) == (tmp_path / "file").read_bytes()
    assert read_backup(io.BytesIO(image([bytes(size)]))) == written


def test_short_writes_of_an_unbuffered_stream_lose_nothing() -> None:
    class Short(io.BytesIO):
        def write(self, data):
            return super().write(data[:7])

    write_backup(stream := Short(), ABOUT, [b"state"])
    assert stream.getvalue() == image([b"state"])


def test_a_backup_is_not_written_to_a_terminal() -> None:
    ours, theirs = os.openpty()
    with open(ours, "rb"), open(theirs, "wb") as terminal:  # noqa: PTH123 - these are descriptors
        for target in (terminal, os.ttyname(theirs)):
            with pytest.raises(MisuseError, match="terminal"):
                write_backup(target, ABOUT, [b"state"])


def test_a_stream_that_was_cut_off_restores_nothing(log_of_one, tmp_path) -> None:
    cluster, whole = replace(log_of_one.cluster, name="shop-2"), image([b"state"])
    (parent := tmp_path / "empty").mkdir()
    for end in range(len(whole)):
        with pytest.raises(BackupError):
            restore(io.BytesIO(whole[:end]), cluster, "A", parent / "new")
        assert not [*parent.iterdir()]


@in_event_loop
async def test_a_partially_written_stream_is_not_retried(log_of_one, monkeypatch) -> None:
    def replaced(*_):
        yield b""
        raise create._ReplacedError("the node has a newer snapshot")

    monkeypatch.setattr(create, "snapshot_chunks", replaced)
    async with log_of_one.serve("A"):
        with pytest.raises(BackupError, match="the output is incomplete"):
            await create_backup(log_of_one.cluster, io.BytesIO())


KILLED = """
import os, sys
from pathlib import Path
from paxos.runtime._backup.scratch import scratch_dir
with scratch_dir(Path(sys.argv[1])) as scratch:
    (scratch / "half").write_bytes(b"half")
    os._exit(0)
"""


@pytest.mark.long
def test_the_next_backup_removes_the_leftovers_of_a_killed_one(tmp_path) -> None:
    subprocess.run([sys.executable, "-c", KILLED, tmp_path], check=True)
    assert [*tmp_path.rglob("half")]
    write_backup(tmp_path / "backup", ABOUT, STATE)
    assert [*tmp_path.iterdir()] == [tmp_path / "backup"]


def test_a_backup_leaves_the_files_of_a_running_one_alone(tmp_path) -> None:
    with scratch_dir(tmp_path) as running:
        write_backup(tmp_path / "backup", ABOUT, STATE)
        assert running.is_dir()


def test_a_scratch_directory_is_private_and_replaces_only_abandoned_ones(tmp_path) -> None:
    locks = {"abandoned": b"\n", "abandoned-early": b"\n", "not-locked-yet": b""}
    for name, content in locks.items():
        (tmp_path / f"{PREFIX}{name}.lock").write_bytes(content)
    (tmp_path / f"{PREFIX}abandoned" / "half").mkdir(parents=True)
    with scratch_dir(tmp_path) as scratch:
        assert stat.S_IMODE(scratch.stat().st_mode) == 0o700
        assert scratch.with_suffix(".lock").read_bytes() == locks["abandoned"]
    assert [path.name for path in tmp_path.iterdir()] == [f"{PREFIX}not-locked-yet.lock"]


def test_a_stream_is_saved_near_a_directory_that_does_not_exist_yet(tmp_path) -> None:
    with on_disk(io.BytesIO(image()), tmp_path / "new" / "node") as saved:
        assert saved.is_relative_to(tmp_path)
        assert saved.read_bytes() == image()
    assert not [*tmp_path.iterdir()]


def test_a_stream_that_fails_while_it_is_saved_is_reported(tmp_path) -> None:
    class Broken(io.BytesIO):
        def read(self, size):
            raise OSError(0, "the pipe broke")

    message = "cannot copy the backup to .*node: the pipe broke"
    with pytest.raises(BackupError, match=message), on_disk(Broken(), tmp_path / "node"):
        pass


def test_a_named_pipe_is_written_to_and_not_replaced(tmp_path) -> None:
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    with os.fdopen(os.open(pipe, os.O_RDONLY | os.O_NONBLOCK), "rb") as reader:
        write_backup(pipe, ABOUT, [b"state"])
        assert reader.read() == image([b"state"])
    assert pipe.is_fifo()


def test_a_leftover_that_cannot_be_opened_does_not_prevent_a_backup(tmp_path) -> None:
    (tmp_path / f"{PREFIX}odd.lock").mkdir()
    assert write_backup(tmp_path / "backup", ABOUT, [b"state"]) == read_backup(tmp_path / "backup")

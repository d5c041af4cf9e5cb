"""The backup file format: a file is either complete or refused."""

from __future__ import annotations

import hashlib
import io
import stat
import tracemalloc
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from paxos.errors import MisuseError
from paxos.runtime._backup import format as backup_format
from paxos.runtime._backup.format import (
    BackupChunks,
    BackupError,
    is_backup,
    read_backup,
    without_sessions,
    write_backup,
    write_stream,
)
from paxos.runtime._backup.metadata import LogBackup
from paxos.state_machine._calls.sessions import DEFAULT_LIMITS
from paxos.state_machine._replica.snapshots import (
    CHUNK_BYTES,
    PartKind,
    chunks_of,
    machine_parts,
    parts_in,
)

ABOUT = LogBackup(
    cluster="shop",
    node_id="A",
    machine="Ledger",
    taken_at=1_800_000_000,
    chosen_below=30,
    undecided=2,
    active_version=1,
    limits=DEFAULT_LIMITS,
)
STATE = [b"one", b"", bytes(CHUNK_BYTES), b"two"]


@pytest.fixture
def file(tmp_path: Path) -> Path:
    write_backup(tmp_path / "backup", ABOUT, STATE)
    return tmp_path / "backup"


def test_a_backup_holds_what_was_written(file: Path) -> None:
    found = read_backup(file)
    assert replace(found, size=0, digest=b"") == ABOUT
    assert [*machine_parts(BackupChunks(file, found.size))] == STATE


def test_damage_to_any_byte_is_detected(tmp_path: Path) -> None:
    file = tmp_path / "backup"
    write_backup(file, ABOUT, [b"one", b"two"])
    image = file.read_bytes()
    for at in range(len(image)):
        file.write_bytes(image[:at] + bytes([image[at] ^ 1]) + image[at + 1 :])
        with pytest.raises(BackupError):
            read_backup(file)


def test_a_truncated_or_extended_file_is_refused(tmp_path: Path) -> None:
    file = tmp_path / "backup"
    write_backup(file, ABOUT, [b"one", b"two"])
    image = file.read_bytes()
    for part in (*(image[:end] for end in range(len(image))), image + b"\0"):
        file.write_bytes(part)
        with pytest.raises(BackupError):
            read_backup(file)


@pytest.mark.parametrize("parts", [1, 256])
def test_a_large_state_is_never_in_memory_as_a_whole(tmp_path: Path, parts: int) -> None:
    part = PartKind.MACHINE, bytes((8 << 20) // parts)
    snapshot = [*chunks_of([(PartKind.SESSIONS, b"one"), *[part] * parts])]
    tracemalloc.start()
    try:
        written = write_stream(tmp_path / "backup", ABOUT, without_sessions(snapshot))
        _, most = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert written.size > 10 * most


@pytest.mark.parametrize("size", [1, 7, 1000])
def test_sessions_are_left_out(size: int) -> None:
    """Wherever the pieces of a snapshot end."""
    sessions = [(PartKind.SESSIONS, part) for part in (b"first", b"", b"second")]
    machine = [(PartKind.MACHINE, part) for part in (b"", b"one", b"two")]
    for parts in ([*sessions, *machine], machine, sessions, []):
        stream = b"".join(chunks_of(parts))
        cut = [stream[at : at + size] for at in range(0, len(stream), size)]
        left = [part for part in parts if part in machine]
        assert [*parts_in(without_sessions(cut))] == left


def test_a_newer_format_is_reported(file: Path) -> None:
    image = bytearray(file.read_bytes())
    image[15] = 9
    file.write_bytes(image)
    with pytest.raises(BackupError, match="format 9, but this library reads formats 1 to"):
        read_backup(file)


def test_a_backup_that_fails_leaves_the_earlier_one(file: Path) -> None:
    before = file.read_bytes()

    def failing() -> Iterator[bytes]:
        yield b"one"
        raise BackupError("the node is gone")

    with pytest.raises(BackupError, match="the node is gone"):
        write_backup(file, ABOUT, failing())
    assert file.read_bytes() == before
    assert [*file.parent.iterdir()] == [file]


def test_a_backup_replaces_an_earlier_one_or_an_empty_file(file: Path) -> None:
    write_backup(file, ABOUT, [b"newer"])
    assert [*machine_parts(BackupChunks(file, read_backup(file).size))] == [b"newer"]
    empty = file.with_name("empty")
    empty.touch()
    assert write_backup(empty, ABOUT, [b"one"]) == read_backup(empty)


def test_a_backup_replaces_no_other_file(tmp_path: Path) -> None:
    file = tmp_path / "cluster.toml"
    file.write_text('cluster = "shop"')
    with pytest.raises(MisuseError, match="exists and is not a backup"):
        write_backup(file, ABOUT, [b"one"])
    with pytest.raises(MisuseError, match="is a directory"):
        write_backup(tmp_path, ABOUT, [b"one"])
    assert file.read_text() == 'cluster = "shop"'


def test_a_backup_of_the_first_format_is_still_readable() -> None:
    file = Path(__file__).parents[1] / "fixtures" / "backup-1"
    found = read_backup(file)
    assert replace(found, size=0, digest=b"") == ABOUT
    assert [*machine_parts(BackupChunks(file, found.size))] == [b"one", b"", b"two"]


def test_the_id_of_a_backup_never_changes() -> None:
    """Nodes of different releases compare it when they start from a backup."""
    found = read_backup(Path(__file__).parents[1] / "fixtures" / "backup-1")
    assert found.id == "dd564507e10f5ff737a4c8d0b5a68c2c245a645eebfed0a8fee7a1f85bfee46a"


def test_only_its_owner_can_read_a_backup(file: Path) -> None:
    assert stat.S_IMODE(file.stat().st_mode) == 0o600


def test_a_backup_through_a_symlink_replaces_the_file_behind_it(file: Path) -> None:
    link = file.with_name("link")
    link.symlink_to(file)
    written = write_backup(link, ABOUT, [b"newer"])
    assert link.is_symlink()
    assert read_backup(file) == written


def with_metadata(image: bytes, metadata: bytes) -> bytes:
    """Return a backup of no state with this metadata, and a valid checksum."""
    body = image[:16] + metadata + len(metadata).to_bytes(4, "big")
    return body + hashlib.blake2b(body, digest_size=32).digest()


@pytest.mark.parametrize(
    ("damage", "reason"),
    [
        (lambda image: image[1:], "is not a backup: pass a file created by `paxos backup`"),
        (lambda image: image[:-1], "is damaged or incomplete: use another backup"),
        (lambda image: image.replace(b"two", b"owt"), "is damaged: its state does not match"),
        (lambda image: with_metadata(image, b"\x01"), "has invalid metadata: Expected"),
    ],
)
def test_a_refusal_names_the_file_and_what_is_wrong(
    file: Path, damage: Callable[[bytes], bytes], reason: str
) -> None:
    file.write_bytes(damage(file.read_bytes()))
    with file.open("rb") as named:
        sources = [(file, file), (named, file), (io.BytesIO(file.read_bytes()), "the stream")]
        for source, name in sources:
            with pytest.raises(BackupError) as raised:
                read_backup(source)
            assert str(raised.value).startswith(f"{name} {reason}")


def test_an_os_error_names_the_file_and_the_cause(tmp_path: Path) -> None:
    missing = tmp_path / "missing" / "backup"
    assert not is_backup(missing)
    with pytest.raises(BackupError, match=r"cannot read .*backup: No such file"):
        read_backup(missing)
    with pytest.raises(BackupError, match=r"cannot copy .*backup: No such file"):
        read_backup(missing, copy_to=io.BytesIO())
    with pytest.raises(BackupError, match=r"cannot write .*backup: No such file"):
        write_backup(missing, ABOUT, STATE)
    with pytest.raises(BackupError, match=r"cannot write .*x: File name too long"):
        write_backup(tmp_path / ("x" * 300), ABOUT, STATE)


def test_a_backup_that_reads_back_differently_leaves_the_earlier_one(
    file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    earlier = read_backup(file)
    monkeypatch.setattr(backup_format, "read_backup", lambda _: earlier)
    with pytest.raises(BackupError, match="backup failed verification after writing"):
        write_backup(file, ABOUT, [b"newer"])
    assert read_backup(file) == earlier

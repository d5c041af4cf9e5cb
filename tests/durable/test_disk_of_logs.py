"""The simulated and the real disk agree on the operations that only a log uses."""

from __future__ import annotations

from pathlib import Path

import pytest

from durable.stores import OWNER, SECRET
from paxos.durable import write_ahead_log
from paxos.durable.disk import Directory, Disk, PosixDisk
from paxos.durable.errors import ForeignError, LostError
from paxos.proof.sim.disk_state import new, old
from paxos.proof.sim.simulated_disk import SimulatedDisk


@pytest.fixture(params=["simulated", "real"])
def place(request: pytest.FixtureRequest, tmp_path: Path) -> tuple[Disk, Path]:
    """A disk, and a directory on it."""
    disk: Disk = SimulatedDisk() if request.param == "simulated" else PosixDisk()
    directory = Path("/log") if request.param == "simulated" else tmp_path / "log"
    disk.make_dir(directory)
    return disk, directory


def test_the_names_in_a_directory_are_listed_in_order(place: tuple[Disk, Path]) -> None:
    disk, path = place
    with Directory(disk, path) as directory:
        for name in ("b", "a", "c"):
            directory.create(name)
        directory.remove("c")
        assert directory.names() == ("a", "b")


def test_a_removed_file_is_readable_while_it_is_open(place: tuple[Disk, Path]) -> None:
    disk, path = place
    with Directory(disk, path) as directory:
        file = directory.create("file")
        file.write(0, b"content")
        directory.remove("file")
        assert file.read_at(3, 4) == b"tent"
        with pytest.raises(LostError):
            directory.open("file")


def test_a_removed_file_can_be_created_again(place: tuple[Disk, Path]) -> None:
    disk, path = place
    with Directory(disk, path) as directory:
        directory.create("file").write(0, b"content")
        directory.remove("file")
        assert directory.create("file").size == 0


def test_a_missing_path_cannot_be_removed_or_listed(place: tuple[Disk, Path]) -> None:
    disk, path = place
    with Directory(disk, path) as directory, pytest.raises(LostError):
        directory.remove("file")
    with pytest.raises(FileNotFoundError):
        disk.names(path / "directory")


def test_a_directory_is_not_removed(place: tuple[Disk, Path]) -> None:
    disk, path = place
    disk.make_dir(path / "directory")
    with Directory(disk, path) as directory, pytest.raises((ForeignError, PermissionError)):
        directory.remove("directory")


def test_a_file_closes_once_and_before_its_directory(place: tuple[Disk, Path]) -> None:
    disk, path = place
    with Directory(disk, path) as directory:
        file = directory.create("file")
        file.close()
        file.close()
    directory.close()
    if isinstance(disk, SimulatedDisk):
        assert disk.open_handles == 0


def test_a_removal_that_is_not_synced_may_be_undone() -> None:
    for survivor, names in ((old, ("file",)), (new, ())):
        disk = SimulatedDisk()
        disk.make_dir(Path("/log"))
        directory = disk.open_dir(Path("/log"))
        disk.create_file(Path("/log/file"))
        disk.sync_dir(disk.open_dir(Path("/")))
        disk.sync_dir(directory)
        disk.remove_file(Path("/log/file"))
        disk.power_cut(survivor)
        assert disk.names(Path("/log")) == names


def test_a_log_works_on_the_real_disk(tmp_path: Path) -> None:
    directory = tmp_path / "log"
    write_ahead_log.init(directory, OWNER, secret=SECRET, label=b"label", segment_bytes=16 * 512)
    for life in range(3):
        found: list[bytes] = []
        with write_ahead_log.open(
            directory, replay=lambda at, payload, found=found: found.append(payload)
        ) as log:
            assert len(found) == 4 * life
            positions = [log.append(bytes([life]) * 3000, b"head") for _ in range(4)]
            assert log.read(positions[-1], 3000) == bytes([life]) * 3000
    with write_ahead_log.open(directory) as log:
        snapshot = log.write_snapshot()
        snapshot.add(b"stream")
        log.commit(b"new", first=log.segments.stop - 1, snapshot=snapshot)
    report = write_ahead_log.inspect(directory)
    assert (report.label, report.segments) == (b"new", 1)
    assert sorted(path.name for path in directory.iterdir()) == [
        "lock",
        f"segment-{log.segments.start:08d}",
        f"segment-{log.segments.stop:08d}",
        "snapshot-00000001",
        "state",
    ]

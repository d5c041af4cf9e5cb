"""The simulated disk behaves like a real one, and injects the faults that it is given."""

from __future__ import annotations

import errno
from collections.abc import Callable
from pathlib import Path
from random import Random

import pytest

from paxos import MisuseError, durable
from paxos.durable.disk import LOCK_FILE, Disk, PosixDisk
from paxos.proof.sim.disk_state import SECTOR_BYTES, TORN, DiskState, Drawn, Mixture, new, old
from paxos.proof.sim.simulated_disk import DiskCall, FailingCall, SimulatedDisk

FILE = Path("/file")
OLD, NEW = b"o" * SECTOR_BYTES, b"n" * SECTOR_BYTES


def with_file(content: bytes = OLD) -> SimulatedDisk:
    """Return a disk with a file whose content and name are durable."""
    disk = SimulatedDisk()
    disk.create_file(FILE)
    return SimulatedDisk(disk.state.flush().with_content(FILE, content))


def answer(call: Callable[[], object]) -> object:
    """What a call returns, or the errno that it fails with."""
    try:
        return call()
    except OSError as error:
        return f"errno {error.errno}"


NO_HANDLE = (999_999, 999_999)


class Both:
    """The simulated disk and the real one, which receive the same calls."""

    def __init__(self, root: Path, random: Random) -> None:
        self.disks: tuple[tuple[Disk, Path], ...] = (
            (SimulatedDisk(), Path("/")),
            (PosixDisk(), root),
        )
        self.random = random
        self.handles: list[tuple[int, int]] = []

    def ask(self, what: Callable[[Disk, Path, int], object], handle: tuple[int, int]) -> None:
        """Assert that both disks give the same result."""
        answers = [
            answer(lambda: what(disk, root, number))  # noqa: B023 - called at once
            for (disk, root), number in zip(self.disks, handle, strict=True)
        ]
        assert answers[0] == answers[1]

    def open(self, what: Callable[[Disk, Path], int]) -> None:
        """Assert that both disks open it, or that both fail in the same way."""
        answers = [answer(lambda: what(disk, root)) for disk, root in self.disks]  # noqa: B023 - as above
        if any(isinstance(each, str) for each in answers):
            assert answers[0] == answers[1]
        else:
            self.handles.append((answers[0], answers[1]))  # type: ignore[arg-type] - no str here

    def step(self) -> None:
        """Make a random call."""
        draw = self.random
        name = draw.choice(["a", "b", "folder", "folder/a", "folder/b", "a/x/y", "nowhere/a"])
        folder = draw.choice(["folder", "folder", "a/x/y", "nowhere/a"])
        file = draw.choice(["a", "b", "folder/a", "a/x"])
        other = str(Path(file).parent / draw.choice(["a", "b", "c", "folder"]))
        flag, offset, length = draw.random() < 0.5, draw.randrange(1500), draw.randrange(1200)
        data = draw.randbytes(length)
        on_handles: list[Callable[[Disk, int], object]] = [
            lambda disk, handle: disk.write_at(handle, offset, data),
            lambda disk, handle: disk.read_at(handle, offset, length),
            lambda disk, handle: disk.lock(handle, shared=flag),
            lambda disk, handle: disk.sync(handle),
            lambda disk, handle: disk.sync_dir(handle),
        ]
        on_names: list[Callable[[Disk, Path], object]] = [
            lambda disk, root: disk.make_dir(root / folder),
            lambda disk, root: disk.rename(root / file, root / other),
        ]
        opening: list[Callable[[Disk, Path], int]] = [
            lambda disk, root: disk.open_dir(root / name),
            lambda disk, root: disk.create_file(root / name),
            lambda disk, root: disk.open_file(root / name, writable=flag),
        ]
        match draw.randrange(5):
            case 0 | 1:
                handle = draw.choice([*self.handles, NO_HANDLE])
                what = draw.choice(on_handles)
                self.ask(lambda disk, _, number: what(disk, number), handle)
            case 2:
                act = draw.choice(on_names)
                self.ask(lambda disk, root, _: act(disk, root), NO_HANDLE)
            case 3:
                self.open(draw.choice(opening))
            case _:
                self.close_one()

    def close_one(self) -> None:
        """Close one handle, and try to close it again."""
        if self.handles:
            handle = self.handles.pop(self.random.randrange(len(self.handles)))
            for _ in range(2):
                self.ask(lambda disk, _, number: disk.close(number), handle)

    def compare_files(self) -> None:
        """Assert that both disks hold the same files with the same content."""
        (simulated, _), (_, root) = self.disks
        assert isinstance(simulated, SimulatedDisk)
        files = [path for path in root.rglob("*") if path.is_file() and path.name != LOCK_FILE]
        real = {path.relative_to(root): path for path in files}
        assert [path.relative_to("/") for path in simulated.state.paths] == sorted(real)
        for name, path in real.items():
            assert simulated.state.content(Path("/") / name) == path.read_bytes()


@pytest.mark.parametrize("seed", range(20))
def test_the_simulated_disk_behaves_like_the_real_one(tmp_path: Path, seed: int) -> None:
    both = Both(tmp_path, Random(seed))
    for _ in range(300):
        both.step()
    both.compare_files()
    while both.handles:
        both.close_one()


def test_the_disk_reports_the_size_of_a_file() -> None:
    disk = with_file(b"1234567")
    assert disk.size(disk.open_file(FILE, writable=False)) == 7


def test_a_directory_has_no_size_and_no_content() -> None:
    disk = SimulatedDisk()
    with pytest.raises(IsADirectoryError):
        disk.size(disk.open_dir(Path("/")))


def test_only_files_are_renamed_and_only_within_their_directory() -> None:
    disk = with_file()
    disk.make_dir(Path("/folder"))
    for before, after in ((Path("/folder"), Path("/other")), (FILE, Path("/folder/file"))):
        with pytest.raises(MisuseError, match="expected a file in one directory"):
            disk.rename(before, after)


def test_a_kill_releases_handles_and_keeps_written_data() -> None:
    disk = with_file()
    file = disk.open_file(FILE, writable=True)
    folder = disk.open_dir(Path("/"))
    assert disk.lock(folder, shared=False)
    disk.write_at(file, 0, NEW)
    disk.kill()
    assert disk.open_handles == 0
    with pytest.raises(OSError, match="Bad file descriptor"):
        disk.sync(file)
    assert disk.lock(disk.open_dir(Path("/")), shared=False)
    assert disk.state.content(FILE) == NEW


@pytest.mark.parametrize(("survivor", "left"), [(old, OLD), (new, NEW), (Mixture(TORN), NEW)])
def test_a_power_cut_keeps_the_selected_unsynced_data(survivor: object, left: bytes) -> None:
    disk = with_file()
    disk.write_at(disk.open_file(FILE, writable=True), 0, NEW)
    disk.power_cut(survivor)  # type: ignore[arg-type] - pytest's parameters have no types
    assert disk.state.content(FILE) == left
    assert disk.open_handles == 0


def test_a_power_cut_leaves_what_was_synced() -> None:
    disk = with_file()
    file = disk.open_file(FILE, writable=True)
    disk.write_at(file, 0, NEW)
    disk.sync(file)
    disk.power_cut(old)
    assert disk.state.content(FILE) == NEW


def test_the_same_seed_gives_the_same_power_cut() -> None:
    disk = with_file(OLD * 50)
    disk.write_at(disk.open_file(FILE, writable=True), 0, NEW * 50)
    cuts = [disk.state.power_cut(Drawn(Random(seed))) for seed in (1, 1, 2)]
    assert cuts[0] == cuts[1] != cuts[2]


def test_a_fault_precedes_the_call_and_a_failed_sync_is_not_retried() -> None:
    disk = with_file()
    file = disk.open_file(FILE, writable=True)
    disk.write_at(file, 0, NEW)
    disk.fault = FailingCall(0, errno.EIO)
    with pytest.raises(OSError, match="Input/output error"):
        disk.sync(file)
    disk.sync(file)  # succeeds, and brings nothing to the disk
    assert {state.content(FILE) for state in disk.state.power_cuts()} == {OLD, NEW}


def test_a_failed_directory_sync_is_not_retried_either() -> None:
    disk = SimulatedDisk()
    folder = disk.open_dir(Path("/"))
    disk.create_file(FILE)
    disk.fault = FailingCall(0, errno.EIO)
    with pytest.raises(OSError, match="Input/output error"):
        disk.sync_dir(folder)
    disk.sync_dir(folder)
    assert {state.lookup(FILE) for state in disk.state.power_cuts()} == {None, 0}


def test_writes_and_reads_may_be_short() -> None:
    disk = with_file()
    file = disk.open_file(FILE, writable=True)
    disk.taken_by_a_write = 2
    assert disk.write_at(file, 0, b"1234") == 2
    assert disk.read_at(file, 0, 4) == b"12oo"
    disk.given_by_a_read = 3
    assert disk.read_at(file, 0, 4) == b"12o"


def test_a_write_that_fails_may_have_written_something() -> None:
    disk = with_file()
    file = disk.open_file(FILE, writable=True)
    disk.fault = FailingCall(0, errno.ENOSPC)
    disk.taken_by_a_failing_write = 2
    with pytest.raises(OSError, match="No space"):
        disk.write_at(file, 0, b"1234")
    assert disk.read_at(file, 0, 4) == b"12oo"


def test_only_one_call_fails_and_each_is_counted() -> None:
    fault = FailingCall(2, errno.EIO)
    assert [fault("sync") for _ in range(5)] == [None, None, errno.EIO, None, None]


def test_rot_corrupts_the_last_synced_data_with_new_contents() -> None:
    disk = with_file(OLD * 3)
    file = disk.open_file(FILE, writable=True)
    disk.write_at(file, SECTOR_BYTES, NEW * 2)
    disk.sync(file)
    disk.write_at(file, SECTOR_BYTES, b"x" * SECTOR_BYTES)
    disk.rot(2)  # of two sectors, this is the first again
    content = disk.state.content(FILE)
    assert content[:SECTOR_BYTES] == OLD
    assert content[2 * SECTOR_BYTES :] == NEW
    assert content[SECTOR_BYTES : 2 * SECTOR_BYTES] not in {OLD, NEW, b"x" * SECTOR_BYTES}
    assert len(list(disk.state.power_cuts())) == 1


def test_bit_rot_requires_synced_data() -> None:
    with pytest.raises(MisuseError, match="nothing was ever synced"):
        SimulatedDisk().rot()


def test_a_store_detects_bit_rot() -> None:
    disk = SimulatedDisk()
    folder = Path("/store")
    durable.init(folder, durable.Owner("c", "n", "i"), initial=b"", disk=disk)
    with durable.open(folder, disk=disk) as store:
        store.save(b"a")
    disk.rot()
    with pytest.raises(durable.CorruptError):
        durable.open(folder, disk=disk)


def test_a_recording_has_every_call_and_state_including_partial_writes() -> None:
    disk = with_file(OLD * 3)
    file = disk.open_file(FILE, writable=True)
    with disk.recorded() as record:
        disk.write_at(file, 500, b"n" * 600)
        disk.sync(file)
    assert record.calls == [DiskCall("write_at", FILE), DiskCall("sync", FILE)]
    assert [str(call) for call in record.calls] == ["write_at /file", "sync /file"]
    assert record.methods == ["write_at", "sync"]
    assert [state.content(FILE).count(b"n") for state in record.moments] == [0, 12, 524, 600, 600]
    assert record.after == [0, 1, 1, 1, 2]


def test_calls_are_recorded_only_inside_the_block() -> None:
    disk = with_file()
    with disk.recorded() as first, pytest.raises(MisuseError, match="being recorded"):
        disk.moments_of(lambda: None)
    disk.open_dir(Path("/"))
    assert not first.calls
    assert disk.moments_of(lambda: None) == [disk.state]


def test_recording_changes_nothing() -> None:
    def states(*, recorded: bool) -> DiskState:
        disk = with_file()
        file = disk.open_file(FILE, writable=True)

        def write() -> None:
            disk.write_at(file, 700, b"n" * 900)

        if recorded:
            disk.moments_of(write)
        else:
            write()
        return disk.state

    assert states(recorded=True) == states(recorded=False)

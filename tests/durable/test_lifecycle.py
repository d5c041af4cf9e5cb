"""The lifecycle of a store on a real disk, from `init` to `close`."""

from __future__ import annotations

import subprocess
import sys
from copy import deepcopy
from pathlib import Path

import pytest

from durable.stores import CAPACITY, DIRECTORY, FILE_BYTES, OWNER, store_with
from paxos import durable
from paxos.durable import Answer
from paxos.durable.errors import ForeignError
from paxos.durable.store import StoreExistsError
from paxos.errors import MisuseError
from paxos.proof.sim.simulated_disk import SimulatedDisk

HOLD_THE_STORE_OPEN = """
import sys
from paxos import durable
with durable.open(sys.argv[1]):
    print("open", flush=True)
    sys.stdin.read()
"""


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """Return a directory with a fresh store."""
    durable.init(tmp_path / "store", OWNER, initial=b"initial")
    return tmp_path / "store"


def bytes_in(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def test_the_last_saved_state_survives_reopening(directory: Path) -> None:
    for state in (b"first", b"second", b"", b"fourth"):
        with durable.open(directory) as store:
            store.save(state)
            assert store.state == state
        with durable.open(directory) as store:
            assert store.state == state


def test_a_fresh_store_holds_the_initial_state(directory: Path) -> None:
    with durable.open(str(directory)) as store:
        assert store.state == b"initial"
        assert store.owner == OWNER
        assert store.report.answer is Answer.FRESH


def test_a_store_is_one_file_that_never_grows(directory: Path) -> None:
    with durable.open(directory) as store:
        for n in range(10):
            store.save(bytes(n))
    sizes = {name: len(content) for name, content in bytes_in(directory).items()}
    assert sizes == {"lock": 0, "state": FILE_BYTES}


@pytest.mark.parametrize("slot_bytes", [4096, 8192, 1 << 20])
def test_a_state_may_fill_its_slot(tmp_path: Path, slot_bytes: int) -> None:
    durable.init(tmp_path / "store", OWNER, initial=b"", slot_bytes=slot_bytes)
    with durable.open(tmp_path / "store") as store:
        assert store.capacity == slot_bytes // 512 * 488
        full = bytes(n % 251 for n in range(store.capacity))
        store.save(full)
    with durable.open(tmp_path / "store") as store:
        assert store.state == full


def test_an_oversized_state_is_rejected_and_the_store_stays_usable(directory: Path) -> None:
    with durable.open(directory) as store:
        store.save(b"kept")
        before = bytes_in(directory)
        with pytest.raises(MisuseError, match=f"{CAPACITY + 1} bytes.*4096 bytes holds {CAPACITY}"):
            store.save(bytes(CAPACITY + 1))
        assert bytes_in(directory) == before
        assert store.state == b"kept"
        store.save(b"next")
        assert store.state == b"next"


def test_init_creates_the_directory_or_uses_an_empty_one(tmp_path: Path) -> None:
    (tmp_path / "there").mkdir()
    for name in ("there", "new"):
        durable.init(tmp_path / name, OWNER, initial=b"")
        assert durable.inspect(tmp_path / name).answer is Answer.FRESH


def test_init_needs_the_parent_directory(tmp_path: Path) -> None:
    with pytest.raises(durable.LostError):
        durable.init(tmp_path / "missing" / "store", OWNER, initial=b"")


def test_init_leaves_a_store_alone(directory: Path) -> None:
    before = bytes_in(directory)
    with pytest.raises(StoreExistsError, match="open it"):
        durable.init(directory, OWNER, initial=b"other")
    assert bytes_in(directory) == before


def test_init_overwrites_the_leftovers_of_an_unfinished_init(tmp_path: Path) -> None:
    (tmp_path / "state.new").write_bytes(b"half done" * 5000)
    with pytest.raises(durable.LostError):
        durable.open(tmp_path)
    durable.init(tmp_path, OWNER, initial=b"whole")
    with durable.open(tmp_path) as store:
        assert store.state == b"whole"


@pytest.mark.parametrize("slot_bytes", [-4096, 0, 512, 4095, 4097, (1 << 20) + 4096, 1 << 40])
def test_init_refuses_slots_that_share_a_block_or_are_too_large(
    tmp_path: Path, slot_bytes: int
) -> None:
    with pytest.raises(MisuseError, match=f"multiple of 4096.*not {slot_bytes}"):
        durable.init(tmp_path / "store", OWNER, initial=b"", slot_bytes=slot_bytes)
    assert not (tmp_path / "store").exists()


def test_init_refuses_an_initial_state_that_does_not_fit(tmp_path: Path) -> None:
    with pytest.raises(MisuseError, match="larger slots"):
        durable.init(tmp_path / "store", OWNER, initial=bytes(CAPACITY + 1))
    assert not (tmp_path / "store").exists()


@pytest.mark.parametrize("name", ["", "n" * 65, "é" * 33, "\ud800"])
def test_a_name_must_fit_and_be_utf_8(name: str) -> None:
    for names in ((name, "n", "i"), ("c", name, "i"), ("c", "n", name)):
        with pytest.raises(MisuseError, match="1 to 64 bytes of UTF-8"):
            durable.Owner(*names)


@pytest.mark.parametrize("name", ["n", "n" * 64, "é" * 32, "\0", "n\0"])
def test_long_and_unusual_names_round_trip(tmp_path: Path, name: str) -> None:
    owner = durable.Owner(name, name, name)
    durable.init(tmp_path / "store", owner, initial=b"")
    with durable.open(tmp_path / "store") as store:
        assert store.owner == owner


def test_a_missing_directory_is_lost_and_stays_missing(tmp_path: Path) -> None:
    with pytest.raises(durable.LostError, match="init only for a new node"):
        durable.open(tmp_path / "missing")
    assert durable.inspect(tmp_path / "missing").answer is Answer.LOST
    assert not (tmp_path / "missing").exists()


def test_a_missing_file_is_lost_and_stays_missing(tmp_path: Path) -> None:
    with pytest.raises(durable.LostError) as caught:
        durable.open(tmp_path)
    assert caught.value.path == tmp_path / "state"
    assert durable.inspect(tmp_path).answer is Answer.LOST
    assert not list(tmp_path.iterdir())


def test_a_file_in_place_of_the_directory_is_foreign(tmp_path: Path) -> None:
    (tmp_path / "store").write_bytes(b"")
    assert durable.inspect(tmp_path / "store").answer is Answer.FOREIGN
    with pytest.raises(ForeignError):
        durable.open(tmp_path / "store")
    with pytest.raises(ForeignError):
        durable.init(tmp_path / "store", OWNER, initial=b"")


def test_a_directory_in_place_of_the_file_is_foreign(tmp_path: Path) -> None:
    (tmp_path / "state").mkdir()
    with pytest.raises(ForeignError):
        durable.open(tmp_path)
    with pytest.raises(StoreExistsError):
        durable.init(tmp_path, OWNER, initial=b"")


def test_somebody_elses_file_is_foreign_and_left_alone(tmp_path: Path) -> None:
    (tmp_path / "state").write_bytes(b"my diary\n" * 1000)
    assert durable.inspect(tmp_path).answer is Answer.FOREIGN
    with pytest.raises(ForeignError, match="not a store"):
        durable.open(tmp_path)
    with pytest.raises(StoreExistsError):
        durable.init(tmp_path, OWNER, initial=b"")
    assert (tmp_path / "state").read_bytes() == b"my diary\n" * 1000


@pytest.mark.parametrize(
    ("cluster", "node_id", "complaint"),
    [
        ("other", None, "cluster 'cluster', not to 'other'"),
        (None, "b", "node 'a', not to 'b'"),
        ("cluster", "", "node 'a', not to ''"),
    ],
)
def test_the_store_of_another_node_is_foreign_and_left_alone(
    directory: Path, cluster: str | None, node_id: str | None, complaint: str
) -> None:
    before = bytes_in(directory)
    with pytest.raises(ForeignError, match=complaint):
        durable.open(directory, cluster=cluster, node_id=node_id)
    assert bytes_in(directory) == before


def test_the_store_of_the_expected_node_opens(directory: Path) -> None:
    durable.open(directory, cluster="cluster", node_id="a").close()


def test_inspect_reports_everything_and_changes_nothing(directory: Path) -> None:
    with durable.open(directory) as store:
        store.save(b"saved")
    before = bytes_in(directory)
    assert durable.inspect(directory) == durable.Report(
        Answer.SOUND, "both slots are whole", locked=False, owner=OWNER, state=b"saved"
    )
    assert bytes_in(directory) == before


def test_concurrent_inspections_do_not_block_each_other() -> None:
    disk = SimulatedDisk(store_with(b"saved"))
    assert disk.lock(disk.open_dir(DIRECTORY), shared=True)
    assert not durable.inspect(DIRECTORY, disk=disk).locked


def test_a_second_process_fails_immediately_to_open_the_store(directory: Path) -> None:
    with subprocess.Popen(
        [sys.executable, "-c", HOLD_THE_STORE_OPEN, str(directory)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    ) as other:
        assert other.stdout is not None
        assert other.stdout.readline() == b"open\n"
        with pytest.raises(durable.LockedError, match="another process has this store open"):
            durable.open(directory)
        with pytest.raises(durable.LockedError):
            durable.init(directory, OWNER, initial=b"")
        assert durable.inspect(directory).locked
        other.communicate()
    durable.open(directory).close()
    assert not durable.inspect(directory).locked


def test_the_lock_is_released_after_close_or_a_failed_open(directory: Path) -> None:
    store = durable.open(directory)
    with pytest.raises(durable.LockedError):
        durable.open(directory)
    store.close()
    with pytest.raises(ForeignError):
        durable.open(directory, node_id="other")
    durable.open(directory).close()


def test_using_a_closed_store_raises(directory: Path) -> None:
    store = durable.open(directory)
    store.close()
    store.close()
    with pytest.raises(MisuseError, match="closed: open it again"):
        store.save(b"late")
    with pytest.raises(MisuseError, match="closed: open it again"):
        _ = store.state
    assert store.owner == OWNER


def test_a_deep_copy_of_an_open_store_is_independent() -> None:
    disk = SimulatedDisk(store_with(b"first"))
    with durable.open(DIRECTORY, disk=disk) as store:
        copied, its_disk = deepcopy((store, disk))
        copied.save(b"second")
        store.save(b"another")
    with durable.open(DIRECTORY, disk=SimulatedDisk(its_disk.state)) as found:
        assert found.state == b"second"

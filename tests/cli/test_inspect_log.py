"""`paxos inspect` reads the data directory of a log node, and changes nothing."""

from __future__ import annotations

from base64 import b64encode
from pathlib import Path

import pytest

from durable.stores import SECRET
from paxos._engine.cluster.rollback_detection import PeerDisks
from paxos._wire.protocol import RefusalKind
from paxos.cli import main
from paxos.store import create_log_store, open_log_store
from store.stores import INITIAL, OWNER, append
from support.command_line import Capture, told

SEGMENT_BYTES = 16 * 512


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """Twenty slots in several segments, and a snapshot of the first ten."""
    path = tmp_path / "A"
    create_log_store(path, OWNER, INITIAL, window=4, secret=SECRET, segment_bytes=SEGMENT_BYTES)
    with open_log_store(path) as store:
        append(store, 20, size=1000)
        store.save_snapshot(10, INITIAL, [b"a snapshot"])
        store.trim()
    return path


def contents(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def segments(directory: Path) -> list[Path]:
    """The segments in use. The last file is the spare."""
    return sorted(directory.glob("segment-*"))[:-1]


def damage(path: Path, at: int) -> None:
    image = bytearray(path.read_bytes())
    image[at] ^= 1
    path.write_bytes(image)


def test_inspect_describes_a_healthy_log(directory: Path, capsys: Capture) -> None:
    assert main(["inspect", str(directory), "--json"]) == 0
    found = told(capsys)
    assert found["answer"] == "sound"
    assert found["owner"]["node_id"] == "A"
    assert (found["snapshot_below"], found["snapshot_bytes"]) == (10, 10)
    assert 0 < found["first_kept"] <= 10
    assert (found["chosen_below"], found["promised"], found["window"]) == (20, "1.A", 4)
    assert found["segments"] == len(segments(directory))
    assert [each["node"] for each in found["members"]] == ["A", "B", "C"]
    assert "a mark, chosen below 20, at byte" in found["last_record"]


def test_a_data_directory_that_peers_refuse_is_reported(directory: Path, capsys: Capture) -> None:
    disks = PeerDisks(own=(OWNER.node_id, OWNER.incarnation))
    saved = disks.refused(RefusalKind.STALE_DIRECTORY)
    assert saved is not None
    with open_log_store(directory) as store:
        store.keep_note(saved.note)
    assert main(["inspect", str(directory), "--json"]) == 1
    found = told(capsys)
    assert found["chosen_below"] == 20
    assert "its node runs from a stale data directory" in found["error"]


def test_the_text_output_describes_a_healthy_log(directory: Path, capsys: Capture) -> None:
    assert main(["inspect", str(directory)]) == 0
    said = capsys.readouterr().out
    for part in (
        'node A of cluster "shop"',
        "snapshot of all slots below 10",
        "all slots below 20",
    ):
        assert part in said


def test_a_new_log_is_fresh(tmp_path: Path, capsys: Capture) -> None:
    create_log_store(tmp_path / "A", OWNER, INITIAL, window=4, secret=SECRET)
    assert main(["inspect", str(tmp_path / "A"), "--json"]) == 0
    found = told(capsys)
    assert (found["answer"], found["records"], found["chosen_below"]) == ("fresh", 0, 0)


def test_corruption_is_reported_with_its_file_offset_and_last_good_record(
    directory: Path, capsys: Capture
) -> None:
    first = segments(directory)[0]
    damage(first, 512 * 8)
    assert main(["inspect", str(directory), "--json"]) == 1
    found = told(capsys)
    assert found["answer"] == "corrupt"
    assert f"{first}: damaged at byte" in found["error"]
    assert f"of {first.name}" in found["last_record"]
    assert found["records"] > 0
    assert found["first_kept"] > 0  # the undamaged parts are still reported


def test_the_secret_of_a_log_is_not_printed(directory: Path, capsys: Capture) -> None:
    """Anyone who knows it can make damage look harmless: see `write_ahead_log.init`."""
    for at in (0, 512 * 8, 4):  # intact, a corrupt batch, a corrupt header
        if at:
            damage(segments(directory)[0], at)
        for options in ((), ("--json",)):
            main(["inspect", str(directory), *options])
            said = capsys.readouterr()
            assert said.out
            for way in (SECRET.decode(), SECRET.hex(), b64encode(SECRET[:15]).decode()):
                assert way not in said.out + said.err


def test_corruption_in_a_snapshot_is_reported(directory: Path, capsys: Capture) -> None:
    (snapshot,) = directory.glob("snapshot-*")
    damage(snapshot, snapshot.stat().st_size - 1)
    assert main(["inspect", str(directory), "--json"]) == 1
    assert f"{snapshot}: damaged at byte" in told(capsys)["error"]


def test_a_torn_write_is_reported_and_harmless(tmp_path: Path, capsys: Capture) -> None:
    """The last sector of a multi-sector write never reached the disk."""
    directory = tmp_path / "A"
    create_log_store(
        directory, OWNER, INITIAL, window=4, secret=SECRET, segment_bytes=SEGMENT_BYTES
    )
    with open_log_store(directory) as store:
        append(store, 2)
        segment = directory / "segment-00000001"
        before = segment.read_bytes()
        append(store, 1, size=600)
    after = segment.read_bytes()
    last = max(at for at in range(0, len(after), 512) if after[at:][:512] != before[at:][:512])
    segment.write_bytes(after[:last] + before[last:])
    assert main(["inspect", str(directory), "--json"]) == 0
    found = told(capsys)
    assert found["torn"] is True
    assert found["chosen_below"] == 2


def test_inspect_does_not_modify_the_log(directory: Path) -> None:
    damage(segments(directory)[-1], SEGMENT_BYTES - 1)
    before = contents(directory)
    main(["inspect", str(directory)])
    assert contents(directory) == before


def test_a_log_in_use_can_be_inspected(directory: Path, capsys: Capture) -> None:
    with open_log_store(directory) as store:
        assert main(["inspect", str(directory), "--json"]) == 0
        assert store.state.chosen_below == 20
    assert told(capsys)["in_use"] is True

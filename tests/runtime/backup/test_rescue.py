"""Backups of damaged data directories, and of several survivors."""

import errno
import io
import os
import random
import shutil
from collections import Counter
from itertools import combinations, permutations

import pytest

from engine.service_cluster import Cluster, add, configurations_of, new_archive
from paxos import MisuseError, Proposal, ProposalID
from paxos._wire.rpc import Answered
from paxos.durable import CorruptError
from paxos.durable.disk import PosixDisk
from paxos.durable.store import STATE_FILE
from paxos.log.entries import NO_OP, Change, Commands
from paxos.log.slots import LogState
from paxos.runtime import BackupError, create_backup_from_dir
from paxos.runtime._backup.create import rescue
from paxos.runtime._backup.format import BackupChunks
from paxos.state_machine._calls.sessions import Origin
from paxos.state_machine._replica.snapshots import machine_parts
from paxos.store import open_log_store
from runtime.backup.test_backup import counts_in
from support.ledger import ClassicLedger, Ledger

SEED = int(os.environ.get("PAXOS_SEED", "0"))


def rescued(root, names, *, salvage=False):
    """Return the result, and the names in the ledger of the backup."""
    result = rescue(
        [root / name for name in names], root / "backup", ClassicLedger, salvage=salvage
    )
    ledger = ClassicLedger()
    ledger.restore(machine_parts(BackupChunks(root / "backup", result.backup.size)))
    return result, set(ledger.counts)


def stop(cluster):
    for archive in cluster.archives.values():
        archive.store.close()


def run_log(root, count, names="ABC", make=ClassicLedger, **options):
    """Write the names `<0>`, `<1>` and so on, one per slot."""
    root.mkdir(exist_ok=True)
    cluster = Cluster(names, make, root=root, **options).elect(names[0])
    for slot in range(count):
        assert cluster.call(names[0], add(name=f"<{slot}>"))
    stop(cluster)


def prefix(count):
    return {f"<{slot}>" for slot in range(count)}


def entry(name):
    return Commands((add(name=name).request,))


def write_votes(root, node_id, *saves, members="ABC"):
    """Each save has a ballot number, the entries from slot 0 on, and how many are chosen."""
    configurations = configurations_of(members)
    with new_archive(node_id, configurations, root).store as store:
        for number, entries, chosen_below in saves:
            ballot = ProposalID(number, "A")
            votes = tuple(Proposal(ballot, each) for each in entries)
            store.save(
                LogState(
                    promised=ballot,
                    votes=votes,
                    chosen_below=chosen_below,
                    configurations=configurations,
                )
            )


def flip(file, offset, bit=0):
    data = bytearray(file.read_bytes())
    data[offset] ^= 1 << bit
    file.write_bytes(data)


def damage(directory, pattern, text):
    (file,) = [file for file in directory.glob(pattern) if text in file.read_bytes()]
    flip(file, file.read_bytes().index(text))


def contents(directory):
    return {file: (file.read_bytes(), file.stat().st_mtime_ns) for file in directory.iterdir()}


def used_offsets(file):
    """Return the offsets of all bytes but free sectors, and the zeros that pad the others."""
    data = file.read_bytes()
    offsets = []
    for start in range(0, len(data), 512):
        sector = data[start : start + 512]
        if sector != sector[:64] * 8:
            offsets += range(start, start + len(sector.rstrip(b"\0")))
    return offsets


# One damaged directory.


@pytest.mark.long
@pytest.mark.parametrize(
    ("count", "snapshot_entries"),
    [(100, 1000), (50, 20), (190, 100)],
    ids=["no snapshot", "whole log", "trimmed log"],
)
def test_after_any_of_200_bit_flips_the_rescue_is_a_prefix_or_says_why_not(
    tmp_path, count, snapshot_entries
):
    print("seed", SEED)  # noqa: T201 - pytest shows it after a failure
    rng = random.Random(SEED)
    cluster = Cluster(make=ClassicLedger, root=tmp_path, snapshot_entries=snapshot_entries).elect()
    for slot in range(count + 2):
        if slot == count:  # the last entries are never chosen
            cluster.silent.add("A")
        cluster.call("A", add(name=f"<{slot}>"))
        cluster.run(0.05)
    is_trimmed = cluster.archives["A"].store.first_kept > 0
    stop(cluster)
    directory = tmp_path / "A"
    whole, _ = rescued(tmp_path, "A")
    assert (whole.backup.chosen_below, whole.backup.undecided) == (count + 2, 2)

    places = [(file, at) for file in sorted(directory.iterdir()) for at in used_offsets(file)]
    outcomes = Counter()
    for file, offset in rng.sample(places, 200):
        bit = rng.randrange(8)
        flip(file, offset, bit)
        before = contents(directory)
        reason = ""
        try:
            result, names = rescued(tmp_path, "A", salvage=True)
        except BackupError as error:
            reason = str(error)
        assert contents(directory) == before
        flip(file, offset, bit)
        if reason:
            assert str(file) in reason
            is_first_entry = b"<0>" in file.read_bytes()[offset - offset % 512 :][:512]
            is_snapshot = file.name.startswith("snapshot")
            assert is_snapshot if is_trimmed else is_first_entry and snapshot_entries > count
            outcomes["refused"] += 1
        else:
            backup = result.backup
            assert names == prefix(backup.chosen_below)
            assert backup.chosen_below - backup.undecided <= count
            is_whole = backup.chosen_below == count + 2
            assert is_whole or result.damage
            outcomes["whole" if is_whole else "shorter"] += 1
    print(dict(outcomes))  # noqa: T201 - pytest shows it after a failure


@pytest.mark.parametrize("pattern", ["segment-*", "snapshot-*"])
def test_redundant_damage_needs_the_option_and_loses_nothing(tmp_path, pattern):
    run_log(tmp_path, 8, snapshot_entries=5)
    damage(tmp_path / "A", pattern, b"<2>")
    with pytest.raises(BackupError, match=f"{tmp_path}/A/.*add --salvage"):
        rescued(tmp_path, "A")
    assert rescued(tmp_path, "A", salvage=True)[1] == prefix(8)


def test_records_are_rescued_up_to_a_lost_one_or_from_another_directory(tmp_path):
    run_log(tmp_path, 8, make=Ledger)
    damage(tmp_path / "A", "segment-*", b"<5>")
    for names, count in ("A", 5), ("AB", 8):
        rescue([tmp_path / name for name in names], tmp_path / "backup", Ledger, salvage=True)
        assert set(counts_in(tmp_path / "backup")) == prefix(count)


def test_the_slots_after_a_lost_entry_are_reported(tmp_path, caplog):
    run_log(tmp_path, 8, "A")
    damage(tmp_path / "A", "segment-*", b"<5>")
    backup = create_backup_from_dir(tmp_path / "A", io.BytesIO(), ClassicLedger, salvage=True)
    assert backup.chosen_below == 5
    assert "Slots 5 to 7 could not be recovered" in caplog.text
    with pytest.raises(CorruptError):  # a voter stays strict
        open_log_store(tmp_path / "A")


def test_a_vote_that_a_lost_write_may_have_replaced_is_undecided_and_last(tmp_path):
    later = [entry("chosen"), entry("next")]
    write_votes(tmp_path, "A", (1, [entry("replaced")], 0), (2, later[:1], 0), (2, later, 2))
    damage(tmp_path / "A", "segment-*", b"chosen")
    result, _ = rescued(tmp_path, "A", salvage=True)
    assert (result.backup.chosen_below, result.backup.undecided) == (1, 1)


@pytest.mark.parametrize("offset", [20, 4096 + 30, 8192 + 30, 8192 - 1, 12288 - 1])
def test_one_bad_sector_of_the_state_file_loses_nothing(tmp_path, offset):
    run_log(tmp_path, 8, "A", snapshot_entries=5)
    flip(tmp_path / "A" / STATE_FILE, offset)
    assert rescued(tmp_path, "A", salvage=True)[1] == prefix(8)


@pytest.mark.parametrize("size", [None, 0, 700, 5000])
def test_a_truncated_or_missing_file_gives_a_prefix_or_a_reason(tmp_path, size):
    run_log(tmp_path, 70, "A", snapshot_entries=40)
    for file in sorted((tmp_path / "A").glob("s*-*")):
        data = file.read_bytes()
        file.unlink()
        if size is not None:
            file.write_bytes(data[:size])
        result, names = rescued(tmp_path, "A", salvage=True)
        assert prefix(40) <= names == prefix(result.backup.chosen_below)
        assert names == prefix(70) or not result.has_quorum
        file.write_bytes(data)
    os.truncate(tmp_path / "A" / STATE_FILE, 700)
    with pytest.raises(BackupError, match="both copies of the manifest"):
        rescued(tmp_path, "A", salvage=True)


def test_a_sector_that_the_disk_cannot_read_is_skipped(tmp_path, monkeypatch):
    run_log(tmp_path, 8, "A", snapshot_entries=5)
    read_at = PosixDisk.read_at

    def failing(disk, file, offset, length):
        if offset <= 1024 < offset + length:
            raise OSError(errno.EIO, "Input/output error")
        return read_at(disk, file, offset, length)

    monkeypatch.setattr(PosixDisk, "read_at", failing)
    assert rescued(tmp_path, "A", salvage=True)[1] == prefix(8)


# Several directories.


def test_the_highest_ballot_wins_over_the_longest_log(tmp_path):
    write_votes(tmp_path, "A", (1, [entry("deposed"), entry("unanswered")], 0))
    write_votes(tmp_path, "B", (2, [entry("acknowledged")], 0))
    for order in permutations("AB"):
        result, names = rescued(tmp_path, order)
        assert (names, result.backup.undecided) == ({"acknowledged", "unanswered"}, 2)


@pytest.mark.long
@pytest.mark.parametrize("run", range(10))
def test_any_quorum_has_every_acknowledged_write_and_fewer_directories_warn(tmp_path, run):
    print("seed", SEED)  # noqa: T201 - pytest shows it after a failure
    rng = random.Random(SEED + run)
    cluster = Cluster("ABCDE", ClassicLedger, root=tmp_path, snapshot_entries=15).elect()
    calls = {}
    for step in range(60):
        for node_id in [name for name in "ABCDE" if cluster[name].leads]:
            name = f"{node_id}{step}"
            calls[name] = cluster.send(node_id, add(name=name))
        if rng.random() < 0.15:
            cluster.silent = set(rng.sample("ABCDE", 2))
        cluster.run(rng.random())
    stop(cluster)
    acknowledged = {
        name for name, call in calls.items() if isinstance(cluster.replies.get(call), Answered)
    }
    assert acknowledged
    for survivors in combinations("ABCDE", 3):
        result, names = rescued(tmp_path, survivors)
        assert acknowledged <= names
        assert not result.warnings()
        result, _ = rescued(tmp_path, survivors[:2])
        assert "writes may be missing" in result.warnings()[-1]


def test_damaged_directories_fill_each_others_gaps(tmp_path):
    run_log(tmp_path, 9)
    damage(tmp_path / "A", "segment-*", b"<2>")
    damage(tmp_path / "B", "segment-*", b"<6>")
    result, names = rescued(tmp_path, "AB", salvage=True)
    assert (names, result.has_quorum) == (prefix(9), False)


def test_two_copies_of_one_directory_are_no_quorum(tmp_path):
    run_log(tmp_path, 2)
    shutil.copytree(tmp_path / "A", tmp_path / "copy")
    assert not rescued(tmp_path, ["A", "copy"])[0].has_quorum


@pytest.mark.parametrize(("later", "has_quorum"), [(2, True), (3, False)])
def test_the_quorum_is_that_of_the_members_in_effect(tmp_path, later, has_quorum):
    entries = [Change(configurations_of("BCD").newest), *[NO_OP] * later]
    for node_id in "AB":
        write_votes(tmp_path, node_id, (1, entries, 0))
    assert rescued(tmp_path, "AB")[0].has_quorum == has_quorum


@pytest.mark.parametrize("snapshot_entries", [2, 1000])
def test_directories_with_different_cluster_ids_are_refused(tmp_path, snapshot_entries):
    for number in 1, 2:
        options = {"origin": Origin(number, 0), "snapshot_entries": snapshot_entries}
        run_log(tmp_path / str(number), 3, "A", **options)
    with pytest.raises(MisuseError, match=r"cluster 0+1, but .* belongs to 0+2"):
        rescued(tmp_path, ["1/A", "2/A"])


def test_directories_with_only_the_name_in_common_are_refused(tmp_path):
    for node_id in "AB":
        run_log(tmp_path, 2, node_id)
    with pytest.raises(MisuseError, match="nothing shows that"):
        rescued(tmp_path, "AB")


def test_directories_that_have_diverged_are_refused(tmp_path):
    for node_id in "AB":
        write_votes(tmp_path, node_id, (1, [entry(node_id)], 1))
    with pytest.raises(BackupError, match="different chosen entries in slot 0"):
        rescued(tmp_path, "AB")

"""Which data directories may be merged into a backup, and when they are a quorum."""

import pytest

from durable.stores import SECRET
from engine.service_cluster import SLOTS, Cluster, add, configurations_of
from paxos import MisuseError, Proposal, ProposalID
from paxos._engine.cluster.rollback_detection import PeerDisks
from paxos._engine.divergence.findings import Span
from paxos._engine.divergence.verdict import NodeHistory, QuorumVerdict
from paxos._engine.events import SnapshotWanted
from paxos.durable import Owner
from paxos.durable.note_file import NOTE_FILE, encode_note
from paxos.durable.store import STATE_FILE
from paxos.log import Configuration, Configurations, Member
from paxos.log.entries import JOINED_SUFFIX, NO_OP, Change
from paxos.log.slots import LogState
from paxos.runtime import BackupError
from paxos.runtime._backup.survivor import Survivor
from paxos.runtime._data_dir.verdict import VerdictFile
from paxos.state_machine._calls.sessions import Origin
from paxos.store import create_log_store, open_log_store
from runtime.backup.test_rescue import (
    damage,
    entry,
    flip,
    prefix,
    rescued,
    run_log,
    stop,
    write_votes,
)
from support.ledger import ClassicLedger

ABC = configurations_of("ABC")
UNNAMED = Configurations.fixed(Configuration.of(Member(name, "") for name in "ABC"))
JOINER = f"new{JOINED_SUFFIX}"


def write_log(root, name, entries=(NO_OP,), members=ABC, *, leader="A", **owner):
    """Write a directory with these votes, of which none is known to be chosen."""
    owner = Owner(owner.get("cluster", "shop"), name, owner.get("incarnation", f"of {name}"))
    create_log_store(
        root / name, owner, members, window=SLOTS, secret=SECRET, segment_bytes=1 << 15
    )
    ballot = ProposalID(1, leader)
    votes = tuple(Proposal(ballot, each) for each in entries)
    with open_log_store(root / name) as store:
        store.save(LogState(promised=ballot, votes=votes, configurations=members))


def has_quorum(root, names, **options):
    return rescued(root, names, **options)[0].has_quorum


# Which entries win.


@pytest.mark.parametrize("order", ["AB", "BA"])
def test_the_node_decides_between_ballots_with_one_number(tmp_path, order):
    write_log(tmp_path, "A", [entry("deposed")], leader="A")
    write_log(tmp_path, "B", [entry("acknowledged")], leader="B")
    assert rescued(tmp_path, order)[1] == {"acknowledged"}


def test_a_quorum_fills_the_gap_before_an_entry_that_a_damaged_log_knows_to_be_chosen(tmp_path):
    entries = [entry("<0>"), entry("<1>")]
    write_votes(tmp_path, "A", (1, entries[:1], 0), (1, entries, 2))
    damage(tmp_path / "A", "segment-*", b"<0>")
    for name in "BC":
        write_votes(tmp_path, name, (1, entries, 0))
    assert rescued(tmp_path, "ABC", salvage=True)[1] == prefix(2)


def leave_b_behind(root):
    """B has the first two of 90 entries. A has a snapshot, and has trimmed its log."""
    cluster = Cluster(make=ClassicLedger, root=root, snapshot_entries=80).elect()
    for slot in range(90):
        if slot == 2:
            cluster.silent.add("B")
        cluster.call("A", add(name=f"<{slot}>"))
    cluster.give("A", SnapshotWanted())
    cluster.run(0.1)
    assert cluster.archives["A"].store.first_kept > 2
    stop(cluster)


def test_the_newest_snapshot_bridges_the_gap_after_a_short_log(tmp_path):
    leave_b_behind(tmp_path)
    for order in "AB", "BA":
        result, names = rescued(tmp_path, order)
        assert (names, result.has_quorum) == (prefix(90), True)


# Which directories count for a quorum.


def test_a_trimmed_log_does_not_count_for_the_slots_that_it_lacks(tmp_path):
    leave_b_behind(tmp_path)
    verdict = QuorumVerdict(("A",), ("B", "C"), {"counts": Span(0, 1)})
    VerdictFile(tmp_path / "A", "of A").write(NodeHistory(verdict))
    result, names = rescued(tmp_path, "AB")
    assert (names, result.has_quorum) == (prefix(2), False)


@pytest.mark.parametrize(
    ("members", "incarnation", "counts"),
    [(ABC, "of B", True), (ABC, "other", False), (UNNAMED, "any", True), (UNNAMED, JOINER, False)],
    ids=["listed", "replaced", "initial", "not added yet"],
)
def test_only_the_incarnation_that_is_a_member_counts(tmp_path, members, incarnation, counts):
    with_a = Configuration.of([Member("A", "of A"), *members.newest.members[1:]])
    write_log(tmp_path, "A", members=Configurations.fixed(with_a))
    write_log(tmp_path, "B", members=Configurations.fixed(with_a), incarnation=incarnation)
    assert has_quorum(tmp_path, "AB") == counts


def test_a_stale_copy_does_not_count(tmp_path):
    run_log(tmp_path, 2)
    disks = PeerDisks(own=("B", "of B"))
    disks.is_outdated = True
    (tmp_path / "B" / NOTE_FILE).write_bytes(encode_note(1, disks.encode()))
    assert not has_quorum(tmp_path, "AB")
    assert has_quorum(tmp_path, "AC")


@pytest.mark.parametrize(("phase1", "phase2", "suffices"), [(3, 1, False), (2, 3, True)])
def test_the_quorum_is_that_of_phase_1(tmp_path, phase1, phase2, suffices):
    members = Configurations.fixed(Configuration(ABC.newest.members, phase1, phase2))
    for name in "AB":
        write_log(tmp_path, name, members=members)
    assert has_quorum(tmp_path, "AB") == suffices


def test_a_quorum_of_later_members_does_not_make_up_for_earlier_slots(tmp_path):
    write_log(tmp_path, "A", [Change(configurations_of("A").newest), *[NO_OP] * SLOTS])
    assert not has_quorum(tmp_path, "A")


@pytest.mark.parametrize("order", ["AD", "DA"])
def test_the_initial_members_are_not_taken_from_a_node_that_joins(tmp_path, order):
    write_log(tmp_path, "A")
    write_log(tmp_path, "D", members=configurations_of("A"), incarnation=JOINER)
    assert not has_quorum(tmp_path, order)


# Which directories belong together.


@pytest.mark.parametrize("order", ["ABC", "CAB", "ACB"])
def test_a_directory_with_another_cluster_name_is_refused_in_any_place(tmp_path, order):
    for name, cluster in {"A": "shop", "B": "shop", "C": "bank"}.items():
        write_log(tmp_path, name, cluster=cluster)
    with pytest.raises(MisuseError, match="only the data directories of one cluster"):
        rescued(tmp_path, order)


def test_another_cluster_id_is_found_in_the_snapshot_of_a_third_directory(tmp_path):
    run_log(tmp_path / "1", 2, origin=Origin(1, 0), names="A")
    run_log(tmp_path / "2", 90, origin=Origin(2, 0), names="A", snapshot_entries=80)
    with pytest.raises(MisuseError, match=r"cluster 0+1, but .* belongs to 0+2"):
        rescued(tmp_path, ["1/A", "1/A", "2/A"])


@pytest.mark.parametrize("order", [["old/A", "A"], ["A", "old/A"]])
def test_a_directory_that_has_not_learned_the_cluster_id_is_merged(tmp_path, order):
    run_log(tmp_path, 2, "A", origin=Origin(1, 0))
    (tmp_path / "old").mkdir()
    write_votes(tmp_path / "old", "A", members="A")
    assert rescued(tmp_path, order)[1] == prefix(2)


def test_a_change_of_members_shows_that_a_new_node_belongs_to_the_cluster(tmp_path):
    change = Change(Configuration.of([Member("A", "of A"), Member("D", JOINER)]))
    write_log(tmp_path, "A", [change], configurations_of("A"))
    write_log(tmp_path, "D", [], UNNAMED, incarnation=JOINER)
    assert rescued(tmp_path, "AD")[0].backup.chosen_below == 1


# What damage leaves in doubt.


@pytest.mark.parametrize("fault", ["missing segment", "end of a segment", "newest writes"])
def test_lost_writes_are_noticed_wherever_they_were(tmp_path, fault):
    run_log(tmp_path, 70, "A")
    data_dir = tmp_path / "A"
    first, last = data_dir / "segment-00000001", data_dir / "segment-00000002"
    if fault == "missing segment":
        last.unlink()
    if fault == "end of a segment":
        flip(first, first.stat().st_size - 500)
    if fault == "newest writes":
        damage(data_dir, "segment-*", b"<69>")
    result, names = rescued(tmp_path, "A", salvage=True)
    assert names < prefix(70)
    assert (result.backup.is_suspect, result.has_quorum) == (True, False)


def test_a_directory_that_changes_while_it_is_salvaged_is_refused(tmp_path, monkeypatch):
    def read_and_commit(survivor, read=Survivor._read_segments):
        read(survivor)
        with open_log_store(tmp_path / "A") as store:
            store.belong_to("Ledger")

    run_log(tmp_path, 2, "A")
    monkeypatch.setattr(Survivor, "_read_segments", read_and_commit)
    with pytest.raises(BackupError, match="changed while it was read"):
        rescued(tmp_path, "A", salvage=True)


@pytest.mark.parametrize("offset", [20, 8192 + 30], ids=["header", "newer manifest"])
def test_a_damaged_state_file_leaves_the_backup_in_doubt(tmp_path, offset):
    run_log(tmp_path, 8, "A", snapshot_entries=5)
    flip(tmp_path / "A" / STATE_FILE, offset)
    assert not has_quorum(tmp_path, "A", salvage=True)


def test_no_vote_is_known_to_be_chosen_if_a_lost_manifest_may_have_listed_a_snapshot(tmp_path):
    run_log(tmp_path, 8, "A", snapshot_entries=5)
    flip(tmp_path / "A" / STATE_FILE, 8192 + 30)
    backup = rescued(tmp_path, "A", salvage=True)[0].backup
    assert (backup.chosen_below, backup.undecided) == (8, 8)


@pytest.mark.parametrize("offset", [4096 + 30, 8192 + 30])
def test_a_segment_that_only_a_lost_manifest_has_listed_is_read(tmp_path, offset):
    run_log(tmp_path, 70, "A")
    flip(tmp_path / "A" / STATE_FILE, offset)
    result, names = rescued(tmp_path, "A", salvage=True)
    assert (names, result.backup.undecided) == (prefix(70), 1)


def test_the_slots_of_a_damaged_snapshot_are_reported_as_lost(tmp_path):
    leave_b_behind(tmp_path)
    damage(tmp_path / "A", "snapshot-*", b"<0>")
    result, names = rescued(tmp_path, "AB", salvage=True)
    assert (names, result.known_below) == (prefix(2), 90)


def test_an_older_snapshot_replaces_a_damaged_one(tmp_path):
    cluster = Cluster(make=ClassicLedger, root=tmp_path).elect()
    for slot in range(90):
        cluster.call("A", add(name=f"<{slot}>"))
        if slot in {80, 85}:
            cluster.give("A" if slot == 85 else "B", SnapshotWanted())
            cluster.run(0.1)
    stop(cluster)
    damage(tmp_path / "A", "snapshot-*", b"<0>")
    assert rescued(tmp_path, "AB", salvage=True)[1] == prefix(90)

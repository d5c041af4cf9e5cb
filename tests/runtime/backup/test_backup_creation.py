"""What a new backup says about its source, and what happens if the source is unusable."""

import asyncio
import io
import tempfile
import time
from dataclasses import replace
from types import SimpleNamespace
from typing import ClassVar

import msgspec
import pytest

from engine.service_cluster import Cluster, add
from paxos import MisuseError
from paxos._wire.rpc import AskForSnapshot, AskToActivate, Overloaded, SnapshotPart
from paxos.durable.store import STATE_FILE
from paxos.runtime import (
    TLS,
    BackupError,
    UnreachableError,
    create_backup,
    create_backup_from_dir,
    read_backup,
    serve_log,
)
from paxos.runtime._backup import create
from paxos.state_machine._calls.sessions import DEFAULT_LIMITS, SessionLimits
from paxos.state_machine._replica.snapshots import decode_description, encode_description
from paxos.testing import run_in_virtual_time
from runtime.backup.test_backup import counts_in
from runtime.config.test_tls import Certificate
from runtime.event_loop import on_real_sockets
from runtime.log_loopback import Ledger
from runtime.peers.test_operator_mistakes import GrowingCluster
from support.ledger import ClassicLedger

COUNTS = {"milk": 1, "tea": 3}


class Ledger2(ClassicLedger):
    machine_name = "Ledger2"
    version: ClassVar[int] = 2


def node_with_tea(**options):
    """Return a single-node cluster that has activated version 2, and holds `COUNTS`."""
    cluster = Cluster("A", Ledger2, **options).elect()
    cluster["A"].replica.machine.counts["milk"] = 1  # no entry has it, as after trimming the log
    cluster.call("A", AskToActivate(0, 2))
    for sequence in range(3):
        cluster.call("A", add(sequence))
    return cluster


def check_description(backup, started):
    assert (backup.cluster, backup.node_id, backup.machine) == ("shop", "A", "Ledger2")
    assert (backup.chosen_below, backup.active_version, backup.limits) == (4, 2, DEFAULT_LIMITS)
    assert int(started) <= backup.taken_at <= time.time()


# From a running cluster.


class Download:
    """Connects a backup to a node's service, and passes each part through `alter`."""

    cluster_id = "00000000000000aa"

    def __init__(self, alter=lambda part, _: part):
        self.node = node_with_tea(piece_bytes=16)
        self.alter = alter
        self.offsets = []

    async def snapshot_part(self, reader, below, offset, **_):
        call = AskForSnapshot(0, reader, below, offset)
        reply = self.node.call("A", call)
        if isinstance(reply, Overloaded):  # the node has to take a snapshot first
            reply = self.node.call("A", call)
        assert isinstance(reply, SnapshotPart)
        self.offsets.append(offset)
        return self.alter(reply, self.offsets)

    async def status(self):
        return self.node["A"].status()

    def to(self, file, below=4):
        cluster_file = SimpleNamespace(name="shop")
        return asyncio.run(create._fetch(self, cluster_file, file, below, timeout=1.0))


def test_an_online_backup_requests_each_part_once_and_describes_its_source(tmp_path):
    started = time.time()
    download = Download()
    written = download.to(tmp_path / "backup")
    check_description(written, started)
    assert written.undecided == 0
    assert counts_in(tmp_path / "backup") == COUNTS
    assert download.offsets == [*range(0, download.node.archives["A"].store.snapshot.size, 16)]


def test_a_backup_counts_all_slots_of_a_snapshot_that_is_newer_than_it_needs(tmp_path):
    assert Download().to(tmp_path / "backup", below=1).chosen_below == 4


@pytest.mark.parametrize(
    "damage", [lambda data: bytes(len(data)), lambda _: b""], ids=["zeros", "empty"]
)
def test_a_damaged_snapshot_does_not_become_a_backup(tmp_path, damage):
    def alter(part, _):
        return msgspec.structs.replace(part, data=damage(part.data))

    with pytest.raises(BackupError, match="does not match its digest: back up again"):
        Download(alter).to(tmp_path / "backup")
    assert not [*tmp_path.iterdir()]


def test_a_backup_starts_again_if_the_node_replaces_its_snapshot(tmp_path):
    def first_is_older(part, offsets):
        if len(offsets) > 1:
            return part
        older = msgspec.structs.replace(decode_description(part.description), chosen_below=1)
        return msgspec.structs.replace(part, description=encode_description(older))

    download = Download(first_is_older)
    download.to(tmp_path / "backup")
    assert download.offsets[:3] == [0, 16, 0]
    assert read_backup(tmp_path / "backup").chosen_below == 4


def test_a_backup_of_a_crashed_node_fails_instead_of_using_another_node():
    async def main():
        async with GrowingCluster(nodes="ABC", seed=1) as cluster:
            follower = "B" if await cluster.leader() == "A" else "A"
            await cluster.crash(follower)
            loop = asyncio.get_running_loop()
            started = loop.time()
            with pytest.raises(UnreachableError):
                await create_backup(cluster.file, io.BytesIO(), node_id=follower, timeout=0.1)
            assert loop.time() - started < 0.2

    run_in_virtual_time(main())


@pytest.mark.long
@on_real_sockets
async def test_a_backup_connects_with_the_given_tls_context(log_of_one, tmp_path):
    certificate = Certificate.make(tmp_path, "shop")
    tls = TLS(certificate.listening(certificate), certificate.connecting(certificate))
    cluster = log_of_one.cluster
    async with serve_log(cluster, log_of_one.data_dir("A"), Ledger, tls=tls):
        written = await create_backup(cluster, io.BytesIO(), node_id="A", tls=tls.connecting)
    assert written.node_id == "A"


def test_a_single_decision_cluster_has_no_backup(log_of_one):
    cluster = replace(log_of_one.cluster, is_log=False)
    with pytest.raises(MisuseError, match="only a log has backups"):
        run_in_virtual_time(create_backup(cluster, io.BytesIO()))


# From a data directory.


@pytest.fixture
def crashed(tmp_path):
    """The directory of a node with a snapshot, whose last vote is not known to be chosen."""
    store = node_with_tea(root=tmp_path, snapshot_entries=3).archives["A"].store
    store.belong_to("Ledger2")
    yield tmp_path / "A"
    store.close()


def test_a_backup_of_a_directory_has_its_snapshot_its_votes_and_its_limits(crashed, tmp_path):
    started = time.time()
    unused = SessionLimits(sessions=7)
    written = create_backup_from_dir(crashed, tmp_path / "backup", Ledger2, sessions=unused)
    check_description(written, started)
    assert written.undecided == 1
    assert counts_in(tmp_path / "backup") == COUNTS


def test_a_directory_is_backed_up_only_with_its_own_state_machine(crashed):
    assert create.machine_in(crashed) == "Ledger2"
    with pytest.raises(MisuseError, match="A holds the state of Ledger2, not of Ledger"):
        create_backup_from_dir(crashed, io.BytesIO(), Ledger)


def test_a_directory_without_a_node_is_refused(tmp_path):
    with pytest.raises(MisuseError, match=f"{tmp_path.name} is not the data directory of a node"):
        create_backup_from_dir(tmp_path, io.BytesIO(), Ledger)


def test_the_directory_of_a_single_decision_node_has_no_state_machine(alone):
    with pytest.raises(MisuseError, match="A is not the data directory of a log node"):
        create.machine_in(alone.data_dir("A"))


def test_a_node_without_a_snapshot_is_backed_up_with_the_given_session_limits(log_of_one):
    limits = SessionLimits(sessions=7)
    written = create_backup_from_dir(
        log_of_one.data_dir("A"), io.BytesIO(), Ledger, sessions=limits
    )
    assert (written.limits, written.chosen_below, written.undecided) == (limits, 0, 0)


def test_an_error_names_the_directory_that_cannot_hold_the_temporary_copy(
    log_of_one, tmp_path, monkeypatch
):
    missing = tmp_path / "missing"
    with pytest.raises(BackupError, match=r"temporary copy of .*A in .*missing: No such file"):
        create_backup_from_dir(log_of_one.data_dir("A"), missing / "backup", Ledger)
    monkeypatch.setattr(tempfile, "tempdir", str(missing))
    with pytest.raises(BackupError, match="in TMPDIR: No such file"):
        create_backup_from_dir(log_of_one.data_dir("A"), io.BytesIO(), Ledger)


def test_a_damaged_directory_is_reported_under_its_own_name(log_of_one, tmp_path):
    data_dir = log_of_one.data_dir("A")
    for path in data_dir.iterdir():
        path.write_bytes(b"damaged")
    with pytest.raises(BackupError, match="no backup was written, because") as raised:
        create_backup_from_dir(data_dir, tmp_path / "backup", Ledger)
    assert str(data_dir) in str(raised.value)
    assert [*tmp_path.iterdir()] == [data_dir]


def fail_copies(monkeypatch, count):
    """Make the next copies fail as if the node had deleted the file. Return the list of them."""
    copy = create._copy_backward
    failed = []

    def vanishing(source, target):
        if len(failed) < count:
            failed.append(source.name)
            raise FileNotFoundError(source)
        copy(source, target)

    monkeypatch.setattr(create, "_copy_backward", vanishing)
    return failed


def test_a_directory_is_copied_again_if_a_file_vanishes(log_of_one, monkeypatch):
    failed = fail_copies(monkeypatch, create.MAX_COPIES - 1)
    assert create_backup_from_dir(log_of_one.data_dir("A"), io.BytesIO(), Ledger).node_id == "A"
    assert len(failed) == create.MAX_COPIES - 1


def test_a_backup_fails_if_files_keep_vanishing(log_of_one, monkeypatch):
    failed = fail_copies(monkeypatch, create.MAX_COPIES)
    with pytest.raises(BackupError, match="no backup was written"):
        create_backup_from_dir(log_of_one.data_dir("A"), io.BytesIO(), Ledger)
    assert len(failed) == create.MAX_COPIES


def test_the_newest_segment_is_copied_before_the_older_ones(tmp_path, monkeypatch):
    """Then only the tail of the log can be missing from the copy."""
    for name in ("log-2", "log-3", STATE_FILE, "log-1"):
        (tmp_path / name).touch()
    copied = []
    monkeypatch.setattr(create, "_copy_backward", lambda source, _: copied.append(source.name))
    create._copy(tmp_path, tmp_path / "copy")
    assert copied == [STATE_FILE, "log-3", "log-2", "log-1"]


def test_the_copy_of_a_segment_that_is_being_filled_has_no_gap(tmp_path, monkeypatch):
    class Filling(io.BytesIO):
        """The node writes two pieces after each read."""

        def read(self, size):
            piece = super().read(size)
            self.getbuffer()[:] = self.getvalue().replace(b".", b"x", 2)
            return piece

    monkeypatch.setattr(create, "PIECE_BYTES", 1)
    segment = SimpleNamespace(open=lambda _: Filling(b"......"))
    create._copy_backward(segment, tmp_path / "copy")
    assert (tmp_path / "copy").read_bytes() == b"xxxx.."

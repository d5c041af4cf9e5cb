"""What a restored cluster takes from its backup, and what may change before its first start."""

import stat
from dataclasses import replace

import msgspec
import pytest

from paxos import MisuseError, Quorums
from paxos.runtime import read_backup, rename_restored, restore, serve_log
from paxos.runtime._backup.format import write_backup
from paxos.runtime._bootstrap.first_start import inspect_bootstrap, prepare
from paxos.state_machine._calls.sessions import SessionLimits
from runtime.backup.test_backup_creation import Ledger2
from runtime.backup.test_backup_file import ABOUT
from runtime.event_loop import in_event_loop

LIMITS = SessionLimits(sessions=7)


@pytest.fixture
def backup(tmp_path):
    about = msgspec.structs.replace(
        ABOUT, cluster="lost", machine="Ledger2", active_version=2, limits=LIMITS
    )
    write_backup(tmp_path / "backup", about, Ledger2().snapshot())
    return tmp_path / "backup"


@pytest.fixture
def data_dir(tmp_path):
    return tmp_path / "new"


def only_member(cluster, name):
    addresses = {name: cluster.addresses["A"]}
    return replace(cluster, addresses=addresses, quorums=Quorums.majority(name))


@in_event_loop
async def test_a_restored_node_has_the_version_and_limits_of_its_backup(
    log_of_one, backup, data_dir
):
    restore(backup, log_of_one.cluster, "A", data_dir)
    serving = serve_log(log_of_one.cluster, data_dir, Ledger2, node_id="A", sessions=LIMITS)
    async with serving as server:
        assert (server.replica.machine.active_version, server.replica.limits) == (2, LIMITS)


def test_no_slot_is_reused_if_the_clock_is_behind(log_of_one, backup, data_dir):
    written = restore(backup, log_of_one.cluster, "A", data_dir, clock=lambda: 0)
    assert inspect_bootstrap(data_dir).first_slot > written.chosen_below


def test_only_its_owner_can_read_a_restored_directory(log_of_one, backup, data_dir):
    restore(backup, log_of_one.cluster, "A", data_dir)
    paths = data_dir, data_dir / "founding", data_dir / "founding" / "backup"
    assert [stat.S_IMODE(path.stat().st_mode) for path in paths] == [0o700, 0o700, 0o600]


def test_a_start_that_has_joined_nothing_does_not_prevent_a_restore(log_of_three, backup, data_dir):
    prepare(log_of_three.cluster, "A", data_dir)
    written = restore(backup, log_of_three.cluster, "A", data_dir)
    assert inspect_bootstrap(data_dir).state == written.id


@in_event_loop
async def test_a_copy_that_was_exchanged_after_the_restore_is_refused(log_of_one, backup, data_dir):
    written = restore(backup, log_of_one.cluster, "A", data_dir)
    other = msgspec.structs.replace(written, chosen_below=written.chosen_below + 1)
    write_backup(data_dir / "founding" / "backup", other, Ledger2().snapshot())
    with pytest.raises(MisuseError, match="differs from the backup of the other members"):
        async with serve_log(log_of_one.cluster, data_dir, Ledger2, node_id="A"):
            pass


def test_a_second_restore_is_refused_before_it_replaces_the_copy(log_of_one, backup, data_dir):
    written = restore(backup, log_of_one.cluster, "A", data_dir)
    write_backup(backup, written, [b"another state"])
    with pytest.raises(MisuseError, match="is in use"):
        restore(backup, log_of_one.cluster, "A", data_dir)
    assert read_backup(data_dir / "founding" / "backup") == written


def test_a_renamed_node_keeps_its_backup_and_its_first_slot(log_of_one, backup, data_dir):
    restore(backup, log_of_one.cluster, "A", data_dir)
    before = inspect_bootstrap(data_dir)
    rename_restored(only_member(log_of_one.cluster, "D"), "D", data_dir)
    after = inspect_bootstrap(data_dir)
    assert (after.state, after.first_slot) == (before.state, before.first_slot)
    assert after.initial_members != before.initial_members


@pytest.mark.parametrize("case", ["was one of three", "becomes one of three", "has no backup"])
def test_only_a_restored_node_that_is_alone_is_renamed(log_of_three, backup, data_dir, case):
    three = log_of_three.cluster
    alone = only_member(three, "A")
    if case == "has no backup":
        prepare(alone, "A", data_dir)
    else:
        restore(backup, three if case == "was one of three" else alone, "A", data_dir)
    renamed = three if case == "becomes one of three" else only_member(three, "B")
    with pytest.raises(MisuseError, match="cannot rename"):
        rename_restored(renamed, "B", data_dir)

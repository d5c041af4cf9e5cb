"""A backup of data directories says when its state may be incomplete or wrong."""

import errno
import io
from functools import partial

import pytest

from engine.service_cluster import Cluster, add
from paxos import MisuseError
from paxos._engine.divergence.findings import Span
from paxos._engine.divergence.verdict import RESULTS, NodeHistory, QuorumVerdict
from paxos._engine.events import SnapshotWanted
from paxos._history.heap_checks import CHECKS_HEAPS, without_heap_checks
from paxos._wire.rpc import Submit
from paxos.log import Commands
from paxos.objects import with_objects
from paxos.runtime import BackupError, create_backup_from_dir
from paxos.runtime._backup import create
from paxos.runtime._backup.create import MAX_DAMAGE_SHOWN, Rescue, rescue
from paxos.runtime._backup.format import BackupChunks
from paxos.runtime._data_dir.verdict import VerdictFile
from paxos.state_machine import ActivateVersion, ClientRequest, command, encode_request
from paxos.state_machine._calls.sessions import MAX_POSITION
from paxos.state_machine._replica.snapshots import machine_parts
from paxos.state_machine._types.versions import BOOTSTRAP
from replay.machines import Schedule
from runtime.backup.test_backup_file import ABOUT
from runtime.backup.test_rescue import damage, prefix, rescued, run_log, stop, write_votes
from runtime.bootstrap.test_restore import Plain
from runtime.event_loop import in_event_loop
from support.ledger import ClassicLedger

# Damage.


def test_a_backup_of_an_intact_quorum_is_not_in_doubt(tmp_path):
    run_log(tmp_path, 4)
    result, _ = rescued(tmp_path, "AB", salvage=True)
    assert (result.backup.is_suspect, result.has_quorum, result.warnings()) == (False, True, [])


@pytest.mark.parametrize("damaged", "ABC")
def test_damage_in_any_directory_is_reported_and_makes_the_backup_suspect(tmp_path, damaged):
    run_log(tmp_path, 4)
    damage(tmp_path / damaged, "segment-*", b"<1>")
    result, _ = rescued(tmp_path, "ABC", salvage=True)
    (warning,) = result.warnings()
    assert str(tmp_path / damaged) in warning
    assert result.backup.is_suspect


def test_nothing_is_written_if_nothing_can_be_salvaged(tmp_path):
    run_log(tmp_path, 4, "A")
    damage(tmp_path / "A", "segment-*", b"<0>")
    with pytest.raises(BackupError, match="neither a snapshot nor the start of the log"):
        rescued(tmp_path, "A", salvage=True)
    assert not (tmp_path / "backup").exists()


@pytest.mark.parametrize("order", ["AB", "BA"])
def test_lost_slots_are_counted_up_to_the_end_of_the_longest_log(tmp_path, order):
    cluster = Cluster(make=ClassicLedger, root=tmp_path).elect()
    for slot in range(8):
        if slot == 2:
            cluster.silent.add("B")
        cluster.call("A", add(name=f"<{slot}>"))
    stop(cluster)
    damage(tmp_path / "A", "segment-*", b"<4>")
    result, _ = rescued(tmp_path, order, salvage=True)
    assert (result.backup.chosen_below, result.known_below) == (4, 8)


@pytest.mark.parametrize(("names", "warns"), [("A", False), ("AB", True), ("ABC", False)])
def test_several_directories_that_are_no_quorum_cause_a_warning(tmp_path, names, warns, caplog):
    run_log(tmp_path, 1, "ABCDE")
    create_backup_from_dir([tmp_path / name for name in names], io.BytesIO(), ClassicLedger)
    assert ["writes may be missing" in line for line in caplog.messages] == [True] * warns


@pytest.mark.parametrize(("more", "summary"), [(0, []), (3, ["3 more places are damaged"])])
def test_much_damage_hides_no_difference(more, summary):
    shown = ["damage"] * MAX_DAMAGE_SHOWN
    result = Rescue(ABOUT, True, shown + ["more"] * more, ABOUT.chosen_below, ["a difference"])
    assert result.warnings() == [*shown, *summary, "a difference"]


def test_a_directory_that_cannot_be_read_needs_salvage(tmp_path, monkeypatch):
    def fail(*_):
        raise OSError(errno.EIO, "Input/output error")

    run_log(tmp_path, 2, "A")
    monkeypatch.setattr(create, "_copy_backward", fail)
    with pytest.raises(BackupError, match=r"Input/output error.*--salvage"):
        rescued(tmp_path, "A")
    assert rescued(tmp_path, "A", salvage=True)[1] == prefix(2)


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EDQUOT])
def test_a_lack_of_room_for_the_copy_has_a_remedy(tmp_path, monkeypatch, number):
    def fail(*_):
        raise OSError(number, "no room")

    run_log(tmp_path, 2, "A")
    monkeypatch.setattr(create, "_copy_backward", fail)
    with pytest.raises(OSError, match=r"cannot copy .* to .*: no room. Free space there") as raised:
        rescued(tmp_path, "A")
    assert raised.value.errno == number


def test_an_empty_list_of_directories_is_refused():
    with pytest.raises(MisuseError, match="at least one data directory"):
        create_backup_from_dir([], io.BytesIO(), ClassicLedger)


# Outvoted nodes.


def outvote(root, names, part="counts", *, was_state_equal=False):
    """Run a log in which only these nodes have a snapshot, with the additional name `wrong`."""
    cluster = Cluster(make=ClassicLedger, root=root).elect()
    for slot in range(4):
        cluster.call("A", add(name=f"<{slot}>"))
    verdict = QuorumVerdict(tuple(names), ("A",), {part: Span(0, 1)}, was_state_equal)
    for name in names:
        cluster[name].replica.machine.counts["wrong"] = 1
        cluster.give(name, SnapshotWanted())
        cluster.run(0.1)
        VerdictFile(root / name, f"of {name}").write(NodeHistory(verdict))
    stop(cluster)


@pytest.mark.parametrize(
    ("names", "is_used"), [("C", True), ("BC", True), ("AC", False), ("CA", False), ("BCA", False)]
)
def test_an_outvoted_state_is_the_last_resort_and_makes_the_backup_suspect(
    tmp_path, names, is_used
):
    outvote(tmp_path, "BC")
    result, found = rescued(tmp_path, names)
    assert found - prefix(4) == ({"wrong"} if is_used else set())
    assert result.backup.is_suspect
    said = ["may have that state" in warning for warning in result.differences]
    assert said == [is_used for name in names if name != "A"]


@pytest.mark.parametrize("was_state_equal", [False, True])
def test_other_results_cause_a_warning_unless_the_state_was_equal(
    tmp_path, was_state_equal, caplog
):
    outvote(tmp_path, "C", RESULTS, was_state_equal=was_state_equal)
    backup = create_backup_from_dir(tmp_path / "C", io.BytesIO(), ClassicLedger)
    assert backup.is_suspect == ("outvoted" in caplog.text) == (not was_state_equal)


# A class that has changed.


class OtherResult(ClassicLedger):
    machine_name = "Ledger"

    @command
    def add(self, name: str) -> int:
        self.counts[name] = self.counts.get(name, 0) + 1
        return 0


class OtherState(ClassicLedger):
    machine_name = "Ledger"

    @command
    def add(self, name: str) -> int:
        self.counts[name] = 2
        return 1


@pytest.mark.parametrize("make", [ClassicLedger, OtherResult, OtherState])
@in_event_loop
async def test_a_replay_that_differs_from_the_run_makes_the_backup_suspect(log_of_one, make):
    async with log_of_one.serving("A", ClassicLedger), log_of_one.client() as client:
        await client.call(ClassicLedger.add.call("tea"))
    result = rescue([log_of_one.data_dir("A")], io.BytesIO(), make)
    differs = make is not ClassicLedger
    assert (result.backup.is_suspect, len(result.warnings())) == (differs, differs)


# A state that cannot be restored.


class Failing(Plain):
    def restore(self, chunks):
        raise ValueError("cannot parse")


class Forgetful(Plain):
    def restore(self, chunks):
        self.began_at, *self.commands, _ = chunks


class Reordering(Plain):
    def restore(self, chunks):
        super().restore(chunks)
        self.commands.reverse()


@pytest.mark.parametrize("make", [Failing, Forgetful, Reordering])
def test_a_state_that_cannot_be_restored_needs_salvage_and_is_suspect(tmp_path, make):
    run_log(tmp_path, 2, "A", make=make)
    with pytest.raises(BackupError, match="could not be restored"):
        rescue([tmp_path / "A"], tmp_path / "backup", make)
    assert not (tmp_path / "backup").exists()
    result = rescue([tmp_path / "A"], tmp_path / "backup", make, salvage=True)
    assert result.backup.is_suspect


def test_a_state_of_bytes_is_saved_whole_after_its_check(tmp_path):
    run_log(tmp_path, 2, "A", make=Plain)
    backup = create_backup_from_dir(tmp_path / "A", tmp_path / "backup", Plain)
    assert len([*machine_parts(BackupChunks(tmp_path / "backup", backup.size))]) == 3
    assert not backup.is_suspect


# Heaps that an earlier release has not checked.

JOBS = [Schedule.add.call("ship", 2500), Schedule.add.call("bill", 1500), Schedule.run.call()]


def run_schedule(root, calls, make=Schedule, **options):
    cluster = Cluster("A", make, root=root, **options).elect()
    for call in calls:
        cluster.call("A", Submit(0, encode_request(ClientRequest(None, 0, 0, call.payload))))
    cluster.run(0.1)
    stop(cluster)


def finished_jobs(root, *, check_heaps):
    backup = create_backup_from_dir(root / "A", root / "backup", Schedule, check_heaps=check_heaps)
    schedule = Schedule()
    schedule.restore(machine_parts(BackupChunks(root / "backup", backup.size)))
    return schedule.done


def test_commands_that_the_check_of_heaps_undoes_cause_a_warning(tmp_path, caplog):
    run_schedule(tmp_path, JOBS, partial(without_heap_checks, Schedule))
    assert finished_jobs(tmp_path, check_heaps=True) == []
    assert "may have lost acknowledged commands" in caplog.text


@pytest.mark.parametrize("snapshot_entries", [2, 1000])
def test_without_the_check_the_commands_are_replayed_from_the_start(tmp_path, snapshot_entries):
    run_schedule(tmp_path, JOBS, snapshot_entries=snapshot_entries)
    assert finished_jobs(tmp_path, check_heaps=False) == ["bill", "ship"]


def test_without_the_check_a_trimmed_log_still_starts_from_its_snapshot(tmp_path):
    run_log(tmp_path, 90, "A", snapshot_entries=80)
    backup = create_backup_from_dir(tmp_path / "A", io.BytesIO(), ClassicLedger, check_heaps=False)
    assert backup.chosen_below == 90


def test_a_heap_that_is_still_invalid_is_not_saved(tmp_path):
    run_schedule(tmp_path, JOBS[:2])
    with pytest.raises(BackupError, match="still contains an invalid value"):
        finished_jobs(tmp_path, check_heaps=False)


@pytest.mark.parametrize("objects", [CHECKS_HEAPS - 1, CHECKS_HEAPS])
def test_only_a_log_that_began_without_the_check_is_replayed_without_it(tmp_path, objects):
    origin = encode_request(ActivateVersion(BOOTSTRAP + objects * MAX_POSITION, 1))
    write_votes(tmp_path, "A", (1, [Commands((origin,))], 1))
    back_up = partial(rescue, [tmp_path / "A"], io.BytesIO(), with_objects(ClassicLedger))
    if objects < CHECKS_HEAPS:
        assert back_up(check_heaps=False).backup.chosen_below == 1
    else:
        with pytest.raises(MisuseError, match="always checked heaps"):
            back_up(check_heaps=False)

"""A backup never destroys a better one."""

import errno
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from itertools import count, product
from pathlib import Path
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from paxos.runtime import create_backup, create_backup_from_dir, read_backup
from paxos.runtime._backup import format as backup_format
from paxos.runtime._backup.format import BackupError, write_backup
from paxos.runtime._backup.metadata import LogBackup
from paxos.state_machine._calls.sessions import DEFAULT_LIMITS
from runtime.event_loop import TIMEOUT, in_event_loop
from runtime.log_loopback import Ledger

OURS = "00000000000000aa"
THEIRS = "00000000000000bb"


def about(cluster_id, below, undecided=0, *, is_suspect=False):
    backup = LogBackup("shop", "A", "Ledger", 1_800_000_000, below, undecided, 1, DEFAULT_LIMITS)
    return replace(backup, cluster_id=cluster_id, is_suspect=is_suspect)


def write(file, backup):
    return write_backup(file, backup, [repr(backup).encode()])


def backups_in(directory):
    return {path.name: read_backup(path) for path in directory.iterdir()}


@pytest.mark.parametrize(
    ("old", "new", "kept_as"),
    [
        (about(OURS, 10), about(OURS, 20), None),
        (about(OURS, 10), about(OURS, 10), None),
        (about(OURS, 10, 5), about(OURS, 10, 5), None),
        (about(OURS, 10), about(OURS, 15, 5), None),
        (about(OURS, 10, is_suspect=True), about(OURS, 20, is_suspect=True), None),
        (about("", 0), about("", 0), None),
        (about(OURS, 20), about(OURS, 10), OURS),
        (about(OURS, 10), about(OURS, 20, 15), OURS),
        (about(OURS, 20, 15), about(OURS, 10), OURS),
        (about(OURS, 10), about(OURS, 20, is_suspect=True), OURS),
        (about(OURS, 10), about(THEIRS, 1 << 40), OURS),
        (about(OURS, 10), about("", 20), OURS),
        (about("", 10), about(OURS, 20), "unknown"),
        (about("", 10), about("", 20), "unknown"),
        (about("../elsewhere", 10), about(OURS, 20), "unknown"),
    ],
)
def test_a_backup_is_kept_unless_the_new_one_has_all_its_entries(tmp_path, old, new, kept_as):
    old = write(tmp_path / "backup", old)
    new = write(tmp_path / "backup", new)
    kept = {f"backup.{kept_as}": old} if kept_as else {}
    assert backups_in(tmp_path) == {"backup": new, **kept}


@pytest.mark.parametrize(
    ("change", "state"),
    [({"cluster": "other"}, b"same"), ({"node_id": "B"}, b"other"), ({"chosen_below": 9}, b"same")],
    ids=["name", "state", "slot"],
)
def test_a_backup_that_only_looks_like_the_new_one_is_kept(tmp_path, change, state):
    old = write_backup(tmp_path / "backup", about(OURS, 10, 5), [b"same"])
    write_backup(tmp_path / "backup", replace(about(OURS, 10, 5), **change), [state])
    assert read_backup(tmp_path / f"backup.{OURS}") == old


@pytest.mark.parametrize(
    ("first", "second", "kept"),
    [
        (about(OURS, 10), about(OURS, 20), ["second"]),
        (about(OURS, 20), about(OURS, 10), ["first"]),
        (about(OURS, 10), about(OURS, 20, 15), ["first", "second"]),
        (about(OURS, 10), about(OURS, 20, is_suspect=True), ["first", "second"]),
        (about(OURS, 20, 15), about(OURS, 10), ["first", "second"]),
    ],
)
@pytest.mark.parametrize("last", [about(OURS, 1), about(THEIRS, 1)], ids=["older", "foreign"])
def test_a_kept_backup_gives_way_only_to_one_with_all_its_entries(
    tmp_path, first, second, kept, last
):
    file = tmp_path / "backup"
    written = {}
    for name, backup in {"first": first, "second": second}.items():
        file.unlink(missing_ok=True)
        written[name] = write(file, backup)
        write(file, last)
    file.unlink()
    found = backups_in(tmp_path)
    assert [found[name] for name in sorted(found)] == [written[name] for name in kept]


def test_an_empty_file_is_not_kept(tmp_path):
    (tmp_path / "backup").touch()
    write(tmp_path / "backup", about(OURS, 10))
    assert backups_in(tmp_path).keys() == {"backup"}


@pytest.mark.long
def test_no_order_of_backups_loses_the_best_of_a_cluster(tmp_path):
    kinds = [about(OURS, 10), about(OURS, 20), about(THEIRS, 15), about("", 30), about("", 40)]
    for number, order in enumerate(product(kinds, repeat=4)):
        directory = tmp_path / str(number)
        directory.mkdir()
        written = {write(directory / "backup", backup) for backup in order}
        found = backups_in(directory)
        lost = {(backup.cluster_id, backup.chosen_below) for backup in written - {*found.values()}}
        assert lost <= ({(OURS, 10)} if about(OURS, 20) in order else set()), order


@pytest.mark.parametrize("step", [0, 1])
def test_two_schedules_that_share_a_name_keep_one_file_each(tmp_path, step):
    for night, cluster_id in product(range(5), [OURS, THEIRS]):
        write(tmp_path / "backup", about(cluster_id, 10 + step * night))
    assert backups_in(tmp_path).keys() == {"backup", f"backup.{OURS}", f"backup.{THEIRS}"}


def test_the_warning_says_which_file_has_what(tmp_path, caplog):
    for below in (20, 10):
        write(tmp_path / "backup", about(OURS, below))
    assert f"backup.{OURS} has all slots below 20 of" in caplog.text
    assert "backup has all slots below 10 of" in caplog.text


def test_the_warning_describes_the_better_backup_that_was_already_kept(tmp_path, caplog):
    for below in (30, 20, 10):
        write(tmp_path / "backup", about(OURS, below))
    assert f"backup.{OURS} has all slots below 30 of" in caplog.messages[-1]


def test_the_warning_says_what_is_in_doubt(tmp_path, caplog):
    write(tmp_path / "backup", about(OURS, 10))
    write(tmp_path / "backup", about(THEIRS, 20, 3, is_suspect=True))
    _, new = caplog.messages[0].split(f"{tmp_path}/backup has")
    assert all(text in new for text in (THEIRS, "3 not known to be chosen", "damaged or diverged"))


def test_a_damaged_backup_is_kept(tmp_path):
    file = tmp_path / "backup"
    write(file, about(OURS, 10))
    damaged = file.read_bytes()[:-1]
    file.write_bytes(damaged)
    write(file, about(OURS, 20))
    assert (tmp_path / "backup.unknown").read_bytes() == damaged


def test_another_file_with_the_name_for_keeping_is_not_replaced(tmp_path):
    notes = tmp_path / f"backup.{OURS}"
    notes.write_text("notes")
    old = write(tmp_path / "backup", about(OURS, 20))
    write(tmp_path / "backup", about(OURS, 10))
    assert notes.read_text() == "notes"
    assert read_backup(tmp_path / f"backup.{OURS}.2") == old


def test_a_backup_is_kept_without_hard_links(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "link", Mock(side_effect=OSError(errno.EPERM, "not supported")))
    old = write(tmp_path / "backup", about(OURS, 20))
    new = write(tmp_path / "backup", about(OURS, 10))
    assert backups_in(tmp_path) == {"backup": new, f"backup.{OURS}": old}


@pytest.mark.parametrize("has_links", [True, False])
@pytest.mark.parametrize("fault", [KeyboardInterrupt(), OSError(errno.EIO, "I/O error")], ids=repr)
def test_a_backup_that_ends_at_any_step_loses_no_better_one(tmp_path, has_links, fault):
    for failing_step in count():
        file = tmp_path / str(failing_step) / "backup"
        file.parent.mkdir()
        write(file, about(OURS, 15))
        write(file, about(THEIRS, 1))
        best = write(file, about(OURS, 20))
        steps = fail_while_replacing(file, best, failing_step, fault, has_links=has_links)
        new = write(file, about(OURS, 10))
        found = backups_in(file.parent)
        assert (found["backup"], found[f"backup.{OURS}"]) == (new, best)
        assert len(found) == 3
        if steps <= failing_step:
            break
    assert failing_step >= 5


def fail_while_replacing(file, best, failing_step, fault, *, has_links):
    """Write a worse backup, and return the number of steps. Check what a kill would leave."""

    def step(call, *arguments, **options):
        assert best in [read_backup(path) for path in file.parent.glob("backup*")]
        if next(steps) == failing_step:
            raise fault
        return call(*arguments, **options)

    steps = count()
    with pytest.MonkeyPatch.context() as patch, suppress(KeyboardInterrupt, BackupError):
        if not has_links:
            patch.setattr(os, "link", Mock(side_effect=OSError(errno.EPERM, "not supported")))
        for name in "fsync", "link", "replace":
            patch.setattr(os, name, partial(step, getattr(os, name)))
        write(file, about(OURS, 10))
    return next(steps)


def test_backups_that_finish_together_take_turns(tmp_path, monkeypatch):
    def keep_slowly(*arguments):
        kept = keep_earlier(*arguments)
        if not has_checked.is_set():
            has_checked.set()
            has_other_finished.wait(0.2)  # it must not, so a busy host cannot fail this
        return kept

    keep_earlier = backup_format.keep_earlier
    monkeypatch.setattr(backup_format, "keep_earlier", keep_slowly)
    has_checked = threading.Event()
    has_other_finished = threading.Event()
    with ThreadPoolExecutor() as pool:
        worse = pool.submit(write, tmp_path / "backup", about(OURS, 10))
        has_checked.wait(TIMEOUT)
        better = write(tmp_path / "backup", about(OURS, 20))
        has_other_finished.set()
        worse.result()
    assert backups_in(tmp_path) == {"backup": better}


def test_the_id_of_a_backup_is_that_which_earlier_releases_derive():
    backup = read_backup(Path(__file__).parents[1] / "fixtures/backup-with-cluster-id")
    assert backup.cluster_id == OURS
    assert backup.id == "58203f7faf082dc8d99d5013a69c760fe0f3ecfe5830d1ff8c020d216fa63c8f"


@pytest.mark.parametrize("source", ["any node", "one node", "data directory"])
@in_event_loop
async def test_a_backup_records_its_cluster_id(log_of_one, tmp_path, source):
    file = tmp_path / "backup"
    async with log_of_one.serving("A") as servers, log_of_one.client() as client:
        await client.call(Ledger.add.call("tea"))
        cluster_id = servers["A"].cluster_id
        if source != "data directory":
            await create_backup(log_of_one.cluster, file, node_id={"one node": "A"}.get(source))
    if source == "data directory":
        create_backup_from_dir(log_of_one.data_dir("A"), file, Ledger)
    assert read_backup(file).cluster_id == cluster_id != ""

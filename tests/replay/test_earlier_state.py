"""`paxos backup --no-heap-checks` recovers the state that a node must not repair by itself."""

import asyncio
import subprocess
import sys
from pathlib import Path

import pytest

from paxos import MisuseError, blocking
from paxos.objects import with_objects
from paxos.runtime import (
    BackupError,
    create_backup,
    create_backup_from_dir,
    read_cluster_file,
    restore,
)
from replay import machines
from replay.machines import Schedule
from replay.test_unchecked_heaps import JOBS, WARNING, finished

pytestmark = pytest.mark.long


def back_up(directory, *options):
    command = [sys.executable, "-m", "paxos", "backup", "shop.backup", *options]
    command += ["--with", f"{machines.__file__}:Schedule"]
    command += [f"--data-dir={path}" for path in directory.glob("shop-?")]
    run = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    assert run.returncode == 0, run.stderr
    return run.stderr


def restored_jobs(cluster_file):
    path = Path(cluster_file)
    path.write_text(path.read_text().replace('"shop"', '"restored"'))
    cluster = read_cluster_file(path)
    for node_id in cluster.addresses:
        restore(
            path.with_name("shop.backup"), cluster, node_id, path.with_name(f"restored-{node_id}")
        )
    return finished(cluster_file)


@pytest.mark.parametrize("cluster_file", ["ABC"], indirect=True)
def test_three_nodes_warn_and_recover_from_a_backup(in_release, cluster_file, tmp_path, caplog):
    in_release("0.5.0", "serve", cluster_file, "Schedule", [*JOBS, None])
    assert finished(cluster_file) == []
    assert WARNING in caplog.text
    assert WARNING in back_up(tmp_path)
    back_up(tmp_path, "--no-heap-checks")
    assert restored_jobs(cluster_file) == ["bill", "ship"]


def test_a_snapshot_that_lacks_the_commands_is_skipped(in_release, cluster_file, tmp_path):
    in_release("0.5.0", "serve", cluster_file, "Schedule", [*JOBS, None])
    in_release("0.6.0", "serve", cluster_file, "Schedule", [None])
    with blocking.join(cluster_file, "A", machine=Schedule, timeout=60):
        asyncio.run(create_backup(read_cluster_file(cluster_file), tmp_path / "online.backup"))
    back_up(tmp_path, "--no-heap-checks")
    assert restored_jobs(cluster_file) == ["bill", "ship"]


@pytest.mark.parametrize(
    ("release", "error", "text"),
    [("0.5.0", BackupError, "Widen its annotation"), ("0.6.0", MisuseError, "always checked")],
)
def test_an_unusable_state_is_refused(in_release, cluster_file, tmp_path, release, error, text):
    in_release(release, "serve", cluster_file, "Schedule", JOBS[:2])
    with pytest.raises(error, match=text):
        create_backup_from_dir(
            tmp_path / "shop-A", tmp_path / "backup", with_objects(Schedule), check_heaps=False
        )


def test_a_wider_annotation_keeps_values_that_are_still_in_the_heap(in_release, cluster_file):
    class Wider(Schedule):
        machine_name = "Schedule"
        due: list[tuple[int | float, str]]

    in_release("0.5.0", "serve", cluster_file, "Schedule", JOBS[:2])
    with blocking.join(cluster_file, "A", machine=Wider, timeout=60) as cluster:
        cluster.call(Wider.run.call())
        assert cluster.ask(Wider.finished.call()) == ["bill", "ship"]

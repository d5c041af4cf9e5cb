"""Backups are streamed, and a restored node holds only one copy of its state."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from msgspec.structs import replace

from deploy.test_deployments import TIMEOUT, wait_for
from paxos import Quorums
from paxos.objects._node.combined import with_objects
from paxos.runtime import Cluster, write_cluster_file
from paxos.runtime._backup.format import write_backup
from paxos.state_machine._classes.application import name_of
from paxos.state_machine._classes.key_values import KeyValues
from runtime.backup.test_backup_file import ABOUT
from runtime.loopback import free_addresses

VALUES = ["x" * 40_000] * 512 + ["x" * 1000] * 64_000
"""The large ones are one part of a snapshot. So no piece is small by chance."""

STATE = sum(map(len, VALUES))

MEASURED = """
import re, sys
from pathlib import Path
from paxos.cli import main
try:
    main(sys.argv[1:])
finally:
    print(*re.findall("VmHWM.*", Path("/proc/self/status").read_text()), file=sys.stderr)
"""
"""Runs `paxos`, and prints its peak memory usage."""


ONE_ARENA = {"MALLOC_ARENA_MAX": "1"}
"""Otherwise glibc may keep memory that one thread has freed, and give new memory to the next."""


def peak_of(directory: Path, *words: str, meanwhile: Callable[[], object] | None = None) -> int:
    """Return a command's peak memory in bytes. A node is stopped after `meanwhile` has run."""
    log = directory / "command.log"
    with log.open("wb") as written:
        command = [sys.executable, "-c", MEASURED, *words]
        process = subprocess.Popen(
            command, cwd=directory, stdout=written, stderr=written, env=os.environ | ONE_ARENA
        )
    try:
        if meanwhile is not None:
            wait_for(lambda: "leads with ballot" in log.read_text(), directory)
            meanwhile()
            process.send_signal(signal.SIGTERM)
        assert process.wait(TIMEOUT) == 0, log.read_text()
    finally:
        process.kill()
        process.wait()
    (kilobytes,) = re.findall(r"VmHWM:\s+(\d+) kB", log.read_text())
    return int(kilobytes) << 10


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells the peak of one process")
def test_only_a_node_holds_the_state_in_memory_and_only_once(tmp_path: Path) -> None:
    machine = with_objects(KeyValues)()
    machine.own.values = {f"key {number}": value for number, value in enumerate(VALUES)}
    about = replace(ABOUT, machine=name_of(machine), active_version=machine.active_version)
    write_backup(tmp_path / "old", about, machine.snapshot())
    with free_addresses(1) as (address,):
        cluster = Cluster("new", {"A": address}, Quorums.majority("A"), is_log=True)
        write_cluster_file(tmp_path / "cluster.toml", cluster)
        commands = [peak_of(tmp_path, "restore", "old", "--node", "A", "A")]

        def create_backup() -> None:
            (tmp_path / "elsewhere").mkdir()
            cluster_file = str(tmp_path / "cluster.toml")
            words = "backup", "new", "--cluster", cluster_file
            commands.append(peak_of(tmp_path / "elsewhere", *words))

        bootstrapping = peak_of(tmp_path, "node", "A", meanwhile=lambda: None)
        starting = peak_of(tmp_path, "node", "A", meanwhile=create_backup)
    assert max(commands) < STATE * 3 / 4
    assert bootstrapping < starting + STATE / 2

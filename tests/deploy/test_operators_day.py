"""An operator's day, using the commands from the documentation.

Three nodes start. One disk is lost and replaced, certificates are renewed, the nodes are restarted
in turn, and a backup is restored elsewhere. Meanwhile, clients use keys, locks and queues.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Iterable
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from pathlib import Path

import pytest

from deploy.test_deployments import BIN, TIMEOUT, is_ready, named, of_systemd, wait_for
from paxos import Quorums
from paxos.runtime import (
    Address,
    Cluster,
    LogClient,
    TLSFiles,
    read_cluster_file,
    write_cluster_file,
)
from paxos.state_machine._classes.key_values import KeyValues
from runtime.event_loop import in_real_time
from runtime.loopback import free_addresses
from runtime.metrics.test_health import BESIDE
from runtime.object_load import object_load

LONGEST_WAIT = 2.0
"""The maximum latency of a write in seconds, whatever the operator does."""


@dataclass
class Machines:
    """The machines of a cluster. All have the same file in /etc/paxos."""

    root: Path
    running: dict[str, subprocess.Popen[bytes]] = field(
        default_factory=dict[str, "subprocess.Popen[bytes]"]
    )

    def __post_init__(self) -> None:
        (self.root / "var").mkdir(parents=True)

    @property
    def file(self) -> Path:
        return self.root / "cluster.toml"

    @property
    def cluster(self) -> Cluster:
        return read_cluster_file(self.file)

    def write(self, cluster: Cluster, addresses: dict[str, Address], joining: str = "") -> None:
        """Write the cluster file, and make the certificates that are missing."""
        certificates = self.root / "certificates"
        files = (certificates / name for name in ("authority.pem", "{node}.pem", "{node}.key"))
        initial_members = Quorums.majority(sorted(addresses.keys() - set(joining)))
        made = replace(
            cluster, addresses=addresses, quorums=initial_members, joining=frozenset(joining)
        )
        write_cluster_file(self.file, replace(made, http=BESIDE, tls=TLSFiles(*files)))
        self.paxos("certs")

    def run(self, *words: str) -> subprocess.CompletedProcess[str]:
        command = [BIN / "paxos", *words, "--cluster", self.file]
        return subprocess.run(
            command,
            cwd=self.root,
            capture_output=True,
            text=True,
            check=False,
        )

    def paxos(self, *words: str) -> str:
        done = self.run(*words)
        assert done.returncode == 0, (words, done.stdout, done.stderr)
        return done.stdout

    def start(self, *names: str) -> None:
        """Start these nodes as the unit of systemd does, and wait until they are ready."""
        for name in names:
            command = of_systemd().commands["A"]
            places = {"/opt/paxos/bin": str(BIN), "/etc/paxos": str(self.root)}
            places |= {"/var/lib/paxos/A": str(self.data_dir(name))}
            for place, here in places.items():
                command = [word.replace(place, here) for word in command]
            command[command.index("--node") + 1] = name
            with (self.root / f"{name}.log").open("ab") as log:
                self.running[name] = subprocess.Popen(command, stdout=log, stderr=log)

    def wait(self, *names: str) -> None:
        pages = [BESIDE.at(self.cluster.addresses[name]) for name in names]
        wait_for(lambda: all(is_ready(page.host, page.port) for page in pages), self.root)

    def data_dir(self, name: str) -> Path:
        return self.root / "var" / name

    def stop(self, *names: str) -> None:
        for name in names:
            self.running[name].send_signal(signal.SIGTERM)
        assert [self.running.pop(name).wait(TIMEOUT) for name in names] == [0] * len(names)

    def kill_all(self) -> None:
        for process in self.running.values():
            process.kill()
            process.wait()


class Writer:
    """A client that writes one key after the other."""

    def __init__(self, cluster: Cluster) -> None:
        self.written: list[str] = []
        self.longest = 0.0
        self._cluster = cluster

    async def run(self) -> None:
        async with LogClient(self._cluster) as client:
            while True:
                key, began = f"key {len(self.written)}", time.monotonic()
                await client.call(KeyValues.put.call(key, "written"), timeout=TIMEOUT)
                self.longest = max(self.longest, time.monotonic() - began)
                self.written.append(key)


async def missing(cluster: Cluster, keys: Iterable[str]) -> list[str]:
    """The keys that the cluster does not have."""
    async with LogClient(cluster) as client:
        return [key for key in keys if await client.ask(KeyValues.get.call(key)) != "written"]


def a_day(machines: Machines, addresses: dict[str, Address], writer: Writer) -> list[str]:
    """What the operator does. Returns what was written before the backup."""
    machines.running["C"].kill()
    machines.running.pop("C").wait()
    shutil.rmtree(machines.data_dir("C"))
    left = {name: address for name, address in addresses.items() if name != "C"}
    machines.write(machines.cluster, left, joining="D")
    machines.start("D")
    machines.paxos("members", "--add", "D", "--remove", "C", "--timeout", str(TIMEOUT))
    machines.wait("A", "B", "D")

    for name in "ABD":  # a renewed certificate needs no restart
        for path in (machines.root / "certificates").glob(f"{name}.*"):
            path.unlink()
    machines.paxos("certs")
    wait_for(lambda: machines.run("status").returncode == 0, machines.root)  # fails in an election

    for name in "ABD":  # a rolling restart
        machines.stop(name)
        machines.start(name)
        machines.wait(name)
    before = list(writer.written)
    machines.paxos("backup", str(machines.root / "shop.backup"))
    return before


@pytest.mark.long
@in_real_time
async def test_the_operator_workflow_runs_end_to_end(tmp_path: Path) -> None:
    with free_addresses(7) as places, ExitStack() as stack:
        addresses = dict(zip("ABCD", places, strict=False))
        machines = Machines(tmp_path / "here")
        stack.callback(machines.kill_all)
        initial_members = {name: addresses[name] for name in "ABC"}
        template = tmp_path / "template.toml"
        template.write_text(named(of_systemd().files["cluster.toml"]))
        machines.write(read_cluster_file(template), initial_members)
        await asyncio.to_thread(machines.start, *"ABC")
        await asyncio.to_thread(machines.wait, *"ABC")

        writer = Writer(machines.cluster)
        writing = asyncio.create_task(writer.run())
        async with object_load(machines.cluster):
            before = await asyncio.to_thread(a_day, machines, addresses, writer)
        writing.cancel()
        await asyncio.wait([writing])
        assert await missing(machines.cluster, writer.written) == []
        await asyncio.to_thread(machines.stop, *"ABD")

        elsewhere = Machines(tmp_path / "elsewhere")
        stack.callback(elsewhere.kill_all)
        fresh = dict(zip("XYZ", places[4:], strict=True))
        elsewhere.write(replace(machines.cluster, name="shop-2"), fresh, joining="YZ")
        backup, directory = str(machines.root / "shop.backup"), str(elsewhere.data_dir("X"))
        await asyncio.to_thread(elsewhere.paxos, "restore", backup, "--node", "X", directory)
        await asyncio.to_thread(elsewhere.start, *"XYZ")
        await asyncio.to_thread(elsewhere.wait, "X")
        for name in "YZ":
            adding = ("members", "--add", name, "--timeout", str(TIMEOUT))
            await asyncio.to_thread(elsewhere.paxos, *adding)
        await asyncio.to_thread(elsewhere.wait, *"XYZ")
        assert before
        assert await missing(elsewhere.cluster, before) == []
    # Timing is meaningless on a busy host.
    is_busy = os.getloadavg()[0] > 2 * (os.cpu_count() or 1)
    assert writer.longest < LONGEST_WAIT or is_busy

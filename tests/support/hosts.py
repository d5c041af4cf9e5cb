"""A cluster of real `paxos node` processes, in which each host is a directory."""

# ruff: noqa: T201 - pytest shows the transcript of a test that fails

from __future__ import annotations

import asyncio
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import time
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path

from paxos import PaxosError
from paxos.cli._cluster.key_values import all_keys
from paxos.cli._status.replies import members_in, problems_in, survey
from paxos.runtime import Address, LogClient, find_cluster
from paxos.state_machine._classes.key_values import KeyValues
from runtime.loopback import free_addresses

ADMIN = "admin"
TIMEOUT = 90.0
ENVIRONMENT = {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}


@dataclass(frozen=True)
class Settings:
    """The contents of a cluster file."""

    name: str
    nodes: dict[str, Address]
    joining: frozenset[str] = frozenset()
    more: str = ""
    top: str = ""

    def __str__(self):
        text = f'cluster = "{self.name}"\nmode = "log"\nlimits.snapshot_entries = 200\n'
        text += self.top
        for node, address in self.nodes.items():
            text += f'[nodes.{node}]\naddress = "{address}"\n'
            if node in self.joining:
                text += "joins = true\n"
        return text + self.more

    def with_joiner(self, node, address):
        return replace(self, nodes=self.nodes | {node: address}, joining=self.joining | {node})

    def without(self, node):
        nodes = {name: address for name, address in self.nodes.items() if name != node}
        joining = self.joining - {node}
        if joining == nodes.keys():
            joining -= {next(iter(nodes))}
        return replace(self, nodes=nodes, joining=joining)


class Hosts:
    """The hosts of a cluster and of its administrator, and the writes that were acknowledged."""

    def __init__(self, root, settings):
        self.root = root
        self.processes = {}
        self.acknowledged = set()
        self._earlier_logs = []
        self.configure(settings)

    @classmethod
    @contextmanager
    def of(cls, root, nodes, name="shop"):
        """Configure these nodes on free ports, and kill those that still run at the end."""
        with free_addresses(len(nodes)) as addresses:
            settings = Settings(name, dict(zip(nodes, addresses, strict=True)))
            with closing(cls(root, settings)) as hosts:
                yield hosts

    def close(self):
        self.stop(*self.processes, by=signal.SIGKILL)
        for log in sorted(self.root.glob("*/log")):
            print(f"--- {log}\n{log.read_text()[-2000:]}")
        for data_dir in self.root.glob("*/shop*/"):  # they are large
            shutil.rmtree(data_dir)

    def path(self, host, name=""):
        (self.root / host).mkdir(exist_ok=True)
        return self.root / host / name

    def data_dir(self, node):
        return self.path(node, f"{self.settings.name}-{node}")

    def configure(self, settings):
        """Put this cluster file on all of its hosts."""
        self.settings = settings
        for host in (ADMIN, *settings.nodes):
            self.path(host, "cluster.toml").write_text(str(settings))

    def distribute(self, *names):
        """Copy files from the administrator to each node."""
        for node in self.settings.nodes:
            for name in (name.format(node=node) for name in names):
                self.path(node, name).parent.mkdir(exist_ok=True)
                shutil.copy(self.path(ADMIN, name), self.path(node, name))

    def attempt(self, script, host=ADMIN):
        print(f"{host}$ {script}")
        assert "10.0.0." not in script, "replace the addresses of the example"
        return subprocess.run(
            ["/bin/bash", "-ec", script],
            cwd=self.path(host),
            env=ENVIRONMENT,
            umask=0o022,
            capture_output=True,
            text=True,
            timeout=TIMEOUT,
            check=False,
        )

    def run(self, script, host=ADMIN):
        result = self.attempt(script, host)
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    def refusal(self, script, host=ADMIN):
        result = self.attempt(script, host)
        assert result.returncode == 1, result.stdout + result.stderr
        assert "Traceback" not in result.stderr
        return result.stderr

    def start(self, host, command=None):
        command = command or f"paxos node --node {host}"
        print(f"{host}$ {command} &")
        assert host not in self.processes
        if self.path(host, "log").exists():
            self._earlier_logs.append(self.log_of(host))
        with self.path(host, "log").open("w") as log:
            self.processes[host] = subprocess.Popen(
                ["/bin/bash", "-c", f"exec {command}"],
                cwd=self.path(host),
                env=ENVIRONMENT,
                umask=0o022,
                stdout=log,
                stderr=log,
            )

    def start_all(self):
        for node in self.settings.nodes:
            if node not in self.processes:
                self.start(node)
        self.wait_until_healthy()

    def stop(self, *hosts, by=signal.SIGTERM):
        for host in hosts:
            self.processes[host].send_signal(by)
        for host in hosts:
            self.wait_for_exit(host)

    def wait_for_exit(self, host):
        code = self.processes[host].wait(TIMEOUT)
        del self.processes[host]
        log = self.log_of(host)
        # The traceback of a user's command is no crash. A chain counts as its first traceback.
        expected = r"( was undone after .*|(following exception|exception occurred):\n)\nTraceback"
        assert "Traceback" not in re.sub(expected, "", log), log
        return code

    def lose(self, node):
        self.stop(node, by=signal.SIGKILL)
        shutil.rmtree(self.data_dir(node))

    def log_of(self, host):
        return self.path(host, "log").read_text()

    def all_logs(self):
        """Return what all nodes have logged, also before their restarts."""
        latest = [log.read_text() for log in sorted(self.root.glob("*/log"))]
        return "".join(self._earlier_logs + latest)

    def has_started(self, host, address):
        """Wait until a node listens or exits, and return whether it listens."""
        process = self.processes[host]
        poll(lambda: process.poll() is not None or _is_listening(address))
        return process.poll() is None

    @property
    def cluster(self):
        return find_cluster(self.path(ADMIN, "cluster.toml"))

    def statuses(self):
        cluster = self.cluster
        _, statuses = asyncio.run(survey(cluster, self.running, all_members=False, seconds=10))
        return statuses

    @property
    def running(self):
        return [node for node in self.cluster.addresses if node in self.processes]

    def wait_until_healthy(self):
        """Wait until each running node of the cluster file has a leader."""

        def is_healthy():
            for node in self.running:
                assert self.processes[node].poll() is None, self.log_of(node)
            return not problems_in(self.statuses(), self.running, ())

        poll(is_healthy)

    async def write_key(self, cluster, key, timeout):
        async with LogClient(cluster) as client:
            await client.call(KeyValues.put.call(key, ""), timeout=timeout)

    async def read_keys(self):
        async with LogClient(self.cluster) as client:
            return await all_keys(lambda call: client.ask(call, timeout=TIMEOUT))

    def try_write(self, cluster, timeout):
        key = os.urandom(8).hex()
        with suppress(PaxosError):
            asyncio.run(self.write_key(cluster, key, timeout))
            self.acknowledged.add(key)
        return key in self.acknowledged

    def check(self):
        """Check that the nodes of the file are one cluster, which has every acknowledged write."""
        self.wait_until_healthy()
        assert self.try_write(self.cluster, TIMEOUT)
        assert self.acknowledged <= set(asyncio.run(self.read_keys()))
        poll(lambda: members_in(self.statuses()) == sorted(self.settings.nodes))
        for node in self.running:
            assert "paxos repair" not in self.log_of(node), "a false alarm"
            assert "from the first run" not in self.log_of(node), "a false alarm"

    def add(self, node, address):
        self.configure(self.settings.with_joiner(node, address))
        self.start(node)
        self.run(f"paxos members --add {node} --timeout 60")

    def remove(self, node):
        self.run(f"paxos members --remove {node} --timeout 60")
        if node in self.processes:
            self.wait_for_exit(node)
            assert "removed" in self.log_of(node)
        self.configure(self.settings.without(node))

    def restore_as(self, name):
        """Back up and stop the cluster, and prepare the data directories of a new one."""
        self.run("paxos backup last.backup")
        self.stop(*self.processes, by=signal.SIGKILL)
        self.configure(replace(self.settings, name=name, joining=frozenset()))
        self.distribute("last.backup")
        for node in self.settings.nodes:
            self.run(f"paxos restore last.backup --node {node} {name}-{node}", node)


def _is_listening(address):
    with socket.socket() as probe:
        return probe.connect_ex((address.host, address.port)) == 0


def poll(condition, timeout=TIMEOUT):
    """Wait for a condition that depends on another process."""
    deadline = time.monotonic() + timeout
    delay = 0.01
    while not condition():
        assert time.monotonic() < deadline, "the condition is still false"
        time.sleep(delay)
        delay = min(2 * delay, 0.05)

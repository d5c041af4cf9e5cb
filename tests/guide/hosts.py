"""Hosts with the addresses of the manual. Each is a directory and a network namespace.

The namespaces have no name, and no route to anywhere else. They end with their processes.
"""

# ruff: noqa: T201 - pytest shows the transcript of a test that fails

import os
import shutil
import signal
import subprocess
from contextlib import ExitStack, suppress
from pathlib import Path
from subprocess import DEVNULL, PIPE

import pytest

from support.hosts import ADMIN, ENVIRONMENT, TIMEOUT, poll

ADDRESSES = {"A": "10.0.0.1", "B": "10.0.0.2", "C": "10.0.0.3", "D": "10.0.0.4", ADMIN: "10.0.0.9"}
SWITCH = "switch"
PROGRAMS = "curl", "ip", "nsenter", "setpriv", "unshare"


def skip_without_namespaces():
    if missing := [name for name in PROGRAMS if not shutil.which(name)]:
        pytest.skip(f"hosts in network namespaces need {', '.join(missing)}")
    links = "ip link add name hub type bridge && ip link add name one type veth peer name two"
    probe = ["unshare", "--net", "sh", "-c", links]
    result = subprocess.run(probe, capture_output=True, text=True, check=False)
    if result.returncode:
        pytest.skip(f"cannot create network namespaces, which needs root: {result.stderr.strip()}")


class Hosts(ExitStack):
    """Four hosts for nodes and one for clients, on one switch. No `PAXOS_` variable is set."""

    def __init__(self, root):
        super().__init__()
        self.root = root
        self.processes = {}
        self._holders = {}
        self._log_starts = {}

    def __enter__(self):
        with ExitStack() as on_failure:
            on_failure.callback(self.close)
            self._create(SWITCH)
            self.run("ip link add name hub up type bridge", SWITCH)
            for host, address in ADDRESSES.items():
                pid = self._create(host)
                cable = f"name to-{host} up master hub type veth peer name eth0 netns {pid}"
                self.run(f"ip link add {cable}", SWITCH)
                self.run(f"ip address add {address}/24 dev eth0; ip link set eth0 up", host)
                self.run("ip link set lo up", host)
            on_failure.pop_all()
        self.callback(self._stop_all)
        return self

    def _create(self, host):
        """Start a process that holds a new namespace until its input closes."""
        command = ["unshare", "--net", "sh", "-c", "echo created; exec cat"]
        holder = self.enter_context(subprocess.Popen(command, stdin=PIPE, stdout=PIPE))
        assert holder.stdout.readline() == b"created\n"  # else, commands would change this host
        self._holders[host] = holder.pid
        self.path(host).mkdir()
        return holder.pid

    def _stop_all(self):
        self.stop(*self.processes, by=signal.SIGKILL)
        for log in sorted(self.root.glob("*/log")):
            print(f"--- {log}\n{log.read_text()[-2000:]}")

    def path(self, host, name=""):
        return self.root / host / name

    def save(self, name, text):
        for host in ADDRESSES:
            self.path(host, name).write_text(text)

    def distribute(self, name, source=ADMIN):
        for host in ADDRESSES.keys() - {source}:
            self.path(host, name).parent.mkdir(exist_ok=True)
            shutil.copy(self.path(source, name), self.path(host, name))

    def plug(self, host, *, is_in):
        self.run(f"ip link set to-{host} {'up' if is_in else 'down'}", SWITCH)

    def spawn(self, script, host, **streams):
        print(f"{host}$ {script}")
        enter = "nsenter", f"--net=/proc/{self._holders[host]}/ns/net"
        with_this_process = "setpriv", "--pdeathsig=TERM"  # even if the test is killed
        return subprocess.Popen(
            [*enter, *with_this_process, "bash", "-ec", script],
            cwd=self.path(host),
            env=ENVIRONMENT | {"PYTHONUNBUFFERED": "1"},
            umask=0o022,
            text=True,
            process_group=0,
            **{"stdin": DEVNULL} | streams,
        )

    def attempt(self, script, host=ADMIN):
        """Return the exit status of a script, and all its output."""
        with self.spawn(script, host, stdout=PIPE, stderr=subprocess.STDOUT) as process:
            try:
                output, _ = process.communicate(timeout=TIMEOUT)
            finally:
                kill(process)
        print(output, end="")
        return process.returncode, output

    def run(self, script, host=ADMIN):
        status, output = self.attempt(script, host)
        assert status == 0, output
        return output

    def start(self, script, host, **streams):
        """Start the host's one background program."""
        assert host not in self.processes
        with self.path(host, "log").open("a") as log:
            self._log_starts[host] = log.tell()
            self.processes[host] = self.spawn(script, host, stdout=log, stderr=log, **streams)

    def stop(self, *hosts, by=signal.SIGTERM):
        for host in hosts:
            self.processes[host].send_signal(by)
        for host in hosts:
            with self.processes.pop(host) as process:
                try:
                    process.wait(TIMEOUT)
                finally:
                    kill(process)

    def log_of(self, host):
        """Return what the host's latest background program has printed."""
        return self.path(host, "log").read_bytes()[self._log_starts[host] :].decode()

    def is_listening(self, host, port):
        sockets = Path(f"/proc/{self._holders[host]}/net/tcp").read_text()
        return f":{port:04X} 00000000:0000 0A" in sockets

    def wait_for(self, condition):
        """Wait, but fail at once if a background program has exited."""

        def holds():
            for host, process in self.processes.items():
                assert process.poll() is None, self.log_of(host)
            return condition()

        poll(holds)

    def wait_for_log(self, host, text):
        self.wait_for(lambda: text in self.log_of(host))

    def retry(self, script, host=ADMIN):
        """Wait until a script succeeds."""
        self.wait_for(lambda: self.attempt(script, host)[0] == 0)


def kill(process):
    """Kill a process of `spawn`, and its children."""
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)

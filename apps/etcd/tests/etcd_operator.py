"""An operator who knows only etcdctl and etcd's guides, and a client that keeps writing."""

import os
import re
import shutil
import subprocess
import threading
from contextlib import ExitStack, suppress
from itertools import count

import pytest

from etcd_cluster import (
    BROKEN,
    PAXOS_ETCD,
    Endpoint,
    RequestError,
    b64,
    check_logs,
    eventually,
    run,
    text,
)
from runtime.loopback import free_addresses

NAMES = [f"infra{number}" for number in range(4)]
TOKEN = "--initial-cluster-token=etcd-cluster-1"  # noqa: S105 - it only names the cluster
# The `member` commands of etcdctl 3.4 ignore ETCDCTL_COMMAND_TIMEOUT.
ETCDCTL = "etcdctl", "--dial-timeout=30s", "--command-timeout=30s"

needs_etcdctl = pytest.mark.skipif(shutil.which("etcdctl") is None, reason="needs etcdctl")


def run_patiently(*command, **options):
    """Run a command. As etcd's guide says, repeat it while a member is not ready for it."""

    def final_result():
        status, output = run(*command, **options)
        if status and re.search("unhealthy|in sync with|no leader|not leader", output):
            raise RequestError({"code": status, "message": f"{command}\n{output}"})
        return status, output

    status, output = eventually(final_result)
    assert status == 0, f"{command}\n{output}"
    return output


class Operator:
    def __init__(self, root, *tls_flags):
        self.root = root
        self.tls_flags = tls_flags
        self.processes = {}
        self.members = []
        self._log_starts = {}
        self._reserved = ExitStack()
        self.client_ports = {name: self.new_address().port for name in NAMES}
        scheme = "https" if tls_flags else "http"
        self.peer_urls = {name: f"{scheme}://{self.new_address()}" for name in NAMES}

    def new_address(self):
        return self._reserved.enter_context(free_addresses(1))[0]

    def __getitem__(self, name):
        return Endpoint(self.client_ports[name])

    def close(self):
        self.kill(*self.processes)
        self._reserved.close()
        check_logs(self.root.glob("*.log"))

    # Processes.

    def initial_cluster(self, names):
        return "--initial-cluster=" + ",".join(f"{it}={self.peer_urls[it]}" for it in names)

    def spawn(self, name, arguments, variables=()):
        self.kill(name)
        environment = {"PATH": os.environ["PATH"], **dict(variables)}
        with (self.root / f"{name}.log").open("ab") as log:
            self._log_starts[name] = log.tell()
            self.processes[name] = subprocess.Popen(
                [*PAXOS_ETCD, *arguments], cwd=self.root, env=environment, stderr=log, umask=0o022
            )

    def start(self, name, *flags, variables=()):
        usual = [
            f"--name={name}",
            f"--listen-client-urls={self[name].url}",
            f"--advertise-client-urls={self[name].url}",
            f"--listen-peer-urls={self.peer_urls[name]}",
            f"--initial-advertise-peer-urls={self.peer_urls[name]}",
        ]
        self.spawn(name, [*usual, *self.tls_flags, *flags], variables)

    def kill(self, *names):
        for name in self.processes.keys() & names:
            process = self.processes.pop(name)
            process.kill()
            process.wait()

    def wipe(self, *names):
        self.kill(*names)
        for name in names:
            shutil.rmtree(self.root / f"{name}.etcd", ignore_errors=True)

    def last_words(self, name):
        """Wait for a node to exit, and return what it has logged since its last start."""
        self.processes[name].wait(60)
        self.kill(name)
        return (self.root / f"{name}.log").read_bytes()[self._log_starts[name] :].decode()

    def wait_for(self, *names, serializable=False):
        def serves(name):
            assert self.processes[name].poll() is None, self.last_words(name)
            return self[name]("kv/range", key=b64("ready"), serializable=serializable)

        for name in names:
            eventually(lambda name=name: serves(name))

    # Procedures.

    @property
    def running(self):
        return [name for name in self.members if name in self.processes]

    def etcdctl(self, *arguments, through=()):
        urls = ",".join(self[name].url for name in through or self.running[:1])
        command = *ETCDCTL, f"--endpoints={urls}", *arguments
        return run_patiently(*command, cwd=self.root)

    def id_of(self, name):
        self.wait_for(self.running[0])
        return re.search(f"(\\w+), started, {name},", self.etcdctl("member", "list"))[1]

    def bootstrap(self, names):
        self.members = list(names)
        for name in names:
            self.start(name, self.initial_cluster(names), TOKEN)
        self.wait_for(*names)

    def add(self, name, *, learner=False, promote_through=()):
        url = f"--peer-urls={self.peer_urls[name]}"
        output = self.etcdctl("member", "add", name, url, f"--learner={learner}")
        self.start(name, variables=re.findall(r'(ETCD_\w+)="(.*)"', output))
        self.wait_for(name, serializable=learner)
        member_id = re.search(r"Member +(\w+) added", output)[1]
        assert self.id_of(name) == member_id
        if learner:
            self.etcdctl("member", "promote", member_id, through=promote_through)
            self.wait_for(name)
        self.members.append(name)

    def remove(self, name):
        self.etcdctl("member", "remove", self.id_of(name))
        self.members.remove(name)
        if name in self.processes:
            assert "permanently removed" in self.last_words(name)
        self.wait_for(*self.running)

    def replace(self, name):
        self.wipe(name)
        self.remove(name)
        self.add(name)

    def move_leader(self, name):
        self.etcdctl("move-leader", self.id_of(name), through=self.running)

    def restore(self, names, *flags):
        """Restore `snapshot.db`, and start the nodes with these flags."""
        self.members = list(names)
        for name in names:
            options = f"--name={name}", self.initial_cluster(names), TOKEN
            command = *PAXOS_ETCD, "snapshot", "restore", "snapshot.db", *options
            status, output = run(*command, cwd=self.root, umask=0o022)
            assert status == 0, output
            self.start(name, *flags)
        self.wait_for(*names)

    def check(self, keys):
        """The running members are one cluster, of the right voters, and have these keys."""
        cluster_ids = set()
        for name in self.running:
            node = self[name]
            listed = eventually(lambda node=node: node("cluster/member/list", linearizable=True))
            voters = {
                it["name"]: it["peerURLs"] for it in listed["members"] if "isLearner" not in it
            }
            assert voters == {it: [self.peer_urls[it]] for it in self.members}
            found = eventually(lambda node=node: node("kv/range", key=b64("w"), range_end=b64("x")))
            assert not set(keys) - {text(it["key"]) for it in found.get("kvs", ())}
            cluster_ids.add(found["header"]["cluster_id"])
        assert len(cluster_ids) == 1


class Writer:
    """Writes new keys through every client port, whatever kind of node is behind it."""

    def __init__(self, operator):
        self.acknowledged = []
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=self._write, args=[operator[it]]) for it in NAMES]
        for thread in self._threads:
            thread.start()

    def _write(self, node):
        for number in count():
            if self._stop.wait(0.05):
                return
            key = f"w{node.port}-{number}"
            with suppress(*BROKEN, RequestError, ValueError):
                node.put(key, "")
                self.acknowledged.append(key)

    def so_far(self):
        """Wait for one more write, and return all acknowledged keys."""
        before = len(self.acknowledged)
        eventually(lambda: len(self.acknowledged) > before)
        return list(self.acknowledged)

    def close(self):
        self._stop.set()
        for thread in self._threads:
            thread.join()

"""The servers and client processes of `breadth.py`. Each starts when it is first used."""

import itertools
import json
import os
import resource
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack, suppress
from functools import cached_property
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

from breadth_clients import LARGE, VALUE, keys
from commits import cpu_seconds, etcd_command

from paxos.runtime._sockets.listen import free_addresses

HERE = Path(__file__).parent
CLIENT = (sys.executable, str(HERE / "breadth_clients.py"))
PAXOS = (sys.executable, "-m", "paxos")
NODES = "ABC"
TEXT = "dict[str, str]"

MAX_WAIT = 120
"""Seconds that a command may take."""

TURN_SECONDS = 0.05
"""How long a client repeats an operation, before the next system has its turn."""

SETTLE_SECONDS = 1.0
"""The time for a killed node to start and catch up."""


class Cost(NamedTuple):
    """Seconds per operation."""

    wall: float
    cpu: float
    """Of all servers and clients."""


class Sizes(NamedTuple):
    """How many keys a system starts with."""

    transaction: int = 100
    """In the dict that transactions change."""

    large: int = LARGE


class Client:
    """A process of `breadth_clients.py`."""

    def __init__(self, system: System, interface: str, where: str) -> None:
        self._system = system
        self._interface = interface
        self._has_orders = False
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": None}
        self._process = system.start(*CLIENT, interface, where, text=True, bufsize=1, **pipes)

    def run(self, operation: str, size: int = 0, callers: int = 1, seconds: float = 0) -> int:
        """Repeat an operation, and return how often it has run."""
        self._process.stdin.write(json.dumps([operation, size, callers, seconds]) + "\n")
        answer = self._process.stdout.readline()
        if not answer:
            raise RuntimeError(f"{self._interface}.{operation} has failed")
        return int(answer)

    def turn(self, operation: str, size: int, callers: int = 1) -> Cost:
        return self._system.timed(lambda: self.run(operation, size, callers, TURN_SECONDS))

    def scan(self, operation: str, orders: int) -> Cost:
        """Take a turn, on orders that the first such turn adds."""
        if not self._has_orders:
            self.run("add_orders", orders)
            self._has_orders = True
        return self.turn(operation, orders)

    def filled(self) -> Client:
        """Write what the operations read."""
        self.run("set", 100)
        self.run("set", 250_000)
        self.run("update", self._system.sizes.transaction)
        self.run("fill", 100)
        self.run("fill", self._system.sizes.large)
        return self


class System:
    """Processes that share a directory, and end with `stack`."""

    def __init__(self, stack: ExitStack, sizes: Sizes, source: Path | None = None) -> None:
        """`source` is the directory that contains the package `paxos`."""
        self.sizes = sizes
        self.directory = Path(stack.enter_context(TemporaryDirectory()))
        self.serial = itertools.count()
        self.nodes: dict[str, Any] = {}
        self._stack = stack
        self._processes: list[Any] = []
        self._environment = {k: v for k, v in os.environ.items() if not k.startswith("PAXOS_")}
        if source is not None:
            paths = [str(source), *filter(None, [os.environ.get("PYTHONPATH")])]
            self._environment["PYTHONPATH"] = os.pathsep.join(paths)

    def start(self, *command: str, **options: Any) -> Any:
        options = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL} | options
        process = subprocess.Popen(
            command, cwd=self.directory, env=self._environment, start_new_session=True, **options
        )
        self._stack.enter_context(process)
        self._stack.callback(_kill, process)
        self._processes.append(process)
        return process

    def run(self, *command: str, check: bool = True) -> subprocess.CompletedProcess[bytes]:
        done = subprocess.run(
            command,
            cwd=self.directory,
            env=self._environment,
            capture_output=True,
            timeout=MAX_WAIT,
            check=False,
        )
        if check and done.returncode:
            raise RuntimeError(f"{shlex.join(command)}: {done.stderr.decode()}")
        return done

    def timed(self, work: Callable[[], object]) -> Cost:
        """Measure some work. It returns its number of operations, unless that is 1."""
        cpu = self._cpu()
        began = time.perf_counter()
        result = work()
        wall = time.perf_counter() - began
        count = result if isinstance(result, int) else 1
        return Cost(wall / count, (self._cpu() - cpu) / count)

    def _cpu(self) -> float:
        """Return the CPU time of the processes, their children, and all finished commands."""
        parents = [each.pid for each in self._processes if each.poll() is None]
        lists = [Path(f"/proc/{pid}/task/{pid}/children").read_text() for pid in parents]
        children = map(int, " ".join(lists).split())
        finished = resource.getrusage(resource.RUSAGE_CHILDREN)
        return sum(map(cpu_seconds, [*parents, *children])) + finished.ru_utime + finished.ru_stime

    def start_again(self, names: Iterable[str]) -> None:
        for name in names:
            self.nodes[name] = self.start(*self.nodes[name].args)

    def time_failover(self, leader: str, write: Callable[[], object]) -> Cost:
        """Kill the leader, and time the next write."""
        _kill(self.nodes[leader])
        cost = self.timed(write)
        self.start_again([leader])
        time.sleep(SETTLE_SECONDS)
        return cost

    def time_restart(self, write: Callable[[], object]) -> Cost:
        """Kill all nodes, and time their start and the first write."""
        for process in self.nodes.values():
            _kill(process)

        def start_and_write() -> None:
            self.start_again(list(self.nodes))
            write()

        return self.timed(start_and_write)


def _kill(process: Any) -> None:
    if process.poll() is None:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


class Paxos(System):
    """One release of the library."""

    def _write_cluster_file(self, name: str) -> str:
        """Create a directory with a cluster file, and return the cluster's URL."""
        addresses = dict(zip(NODES, free_addresses(len(NODES)), strict=True))
        lines = [f'cluster = "{name}"', 'mode = "log"']
        lines += [f'nodes.{node}.address = "{address}"' for node, address in addresses.items()]
        (self.directory / name).mkdir()
        (self.directory / name / "cluster.toml").write_text("\n".join(lines))
        return f"paxos://{','.join(map(str, addresses.values()))}/{name}"

    def _start_cluster(self, name: str, *options: str) -> str:
        url = self._write_cluster_file(name)
        command = (*PAXOS, "node", "--cluster", f"{name}/cluster.toml", *options, "--node")
        self.nodes = {node: self.start(*command, node) for node in NODES}
        self.run(*PAXOS, "objects", "list", "--cluster", url, "--timeout", str(MAX_WAIT))
        return url

    @cached_property
    def url(self) -> str:
        """That of three `paxos node` processes."""
        url = self._start_cluster("objects")
        self._environment["PAXOS_CLUSTER"] = "objects/cluster.toml"
        return url

    @cached_property
    def _filled_url(self) -> str:
        _ = self.with_asyncio
        return self.url

    @cached_property
    def with_asyncio(self) -> Client:
        return Client(self, "Objects", self.url).filled()

    @cached_property
    def blocking(self) -> Client:
        return Client(self, "Blocking", self._filled_url)

    @cached_property
    def joined(self) -> Client:
        """The client inside the leader of a cluster under `join`."""
        self._write_cluster_file("joined")
        leader, *_ = [Client(self, "Joined", node) for node in NODES]
        leader.run("lead")
        return leader.filled()

    def _client_of_class(self, name: str) -> Client:
        self._start_cluster(name, "--with", f"{HERE / 'breadth_classes.py'}:{name}")
        client = Client(self, "OwnClass", name)
        client.run("set", 100)
        return client

    @cached_property
    def in_memory(self) -> Client:
        return self._client_of_class("InMemory")

    @cached_property
    def in_sqlite(self) -> Client:
        return self._client_of_class("InSQLite")

    @cached_property
    def plugins(self) -> Client:
        self.start(*CLIENT, "worker", self.url)
        return Client(self, "Plugins", self.url)

    def command(self, line: str) -> Cost:
        """Time a `paxos` command."""
        _ = self._filled_url
        return self.timed(lambda: self.run(*PAXOS, *shlex.split(line)))

    def state(self) -> Cost:
        _ = self.in_memory
        return self._on_cluster("InMemory", "state", "rows", "100")

    def sql(self) -> Cost:
        _ = self.in_sqlite
        return self._on_cluster("InSQLite", "sql", "select value from entries where key = '100'")

    def _on_cluster(self, name: str, *command: str) -> Cost:
        return self.timed(lambda: self.run(*PAXOS, *command, "--cluster", f"{name}/cluster.toml"))

    def backup(self) -> Cost:
        (self.directory / "backup").unlink(missing_ok=True)
        return self.command("backup backup")

    def restore(self) -> Cost:
        if not (self.directory / "backup").exists():
            self.backup()
        name = f"restored{next(self.serial)}"
        self._write_cluster_file(name)
        return self.command(f"restore backup --cluster {name}/cluster.toml --node A {name}/A")

    def dump(self) -> Cost:
        (self.directory / "dump.jsonl").unlink(missing_ok=True)
        return self.command("objects dump dump.jsonl")

    def load(self) -> Cost:
        row = {"name": f"loaded{next(self.serial)}", "type": TEXT, "value": VALUE.decode()}
        lines = [json.dumps(row | {"key": key}) + "\n" for key in keys(LARGE)]
        (self.directory / "load.jsonl").write_text("".join(lines))
        return self.command("objects load load.jsonl")

    def failover(self) -> Cost:
        self.command("transfer A")
        self.blocking.run("set", 100)
        return self.time_failover("A", lambda: self.blocking.run("set", 100))

    def restart(self) -> Cost:
        _ = self._filled_url
        write = ("objects", "set", "text", "key", "v", "--type", TEXT, "--timeout", str(MAX_WAIT))
        return self.time_restart(lambda: self.run(*PAXOS, *write))


class Etcd(System):
    """Three etcd nodes with default settings, except that they allow larger transactions."""

    @cached_property
    def _endpoints(self) -> dict[str, str]:
        addresses = free_addresses(2 * len(NODES))
        peers = dict(zip(NODES, addresses[::2], strict=True))
        clients = dict(zip(NODES, addresses[1::2], strict=True))
        for node in NODES:
            command = etcd_command(self.directory, node, peers, peers[node], clients[node])
            self.nodes[node] = self.start(*command, "--max-txn-ops=1000000")
        endpoints = {node: str(address) for node, address in clients.items()}
        self._write(endpoints.values())
        return endpoints

    def _write(self, endpoints: Iterable[str]) -> None:
        """Retry a write with short timeouts, so that it ends soon after an election."""
        options = ("--dial-timeout=50ms", "--command-timeout=100ms", "put", "first", "1")
        command = ("etcdctl", f"--endpoints={','.join(endpoints)}", *options)
        deadline = time.monotonic() + MAX_WAIT
        while self.run(*command, check=time.monotonic() > deadline).returncode:
            pass

    def _leader(self) -> str:
        for node, endpoint in self._endpoints.items():
            command = ("etcdctl", f"--endpoints={endpoint}", "endpoint", "status", "-w", "json")
            (status,) = [row["Status"] for row in json.loads(self.run(*command).stdout)]
            if status["leader"] == status["header"]["member_id"]:
                return node
        raise RuntimeError("etcd has no leader")

    @cached_property
    def _endpoint(self) -> str:
        """That of the first leader."""
        return self._endpoints[self._leader()]

    @cached_property
    def client(self) -> Client:
        return Client(self, "Etcd", self._endpoint.rpartition(":")[2]).filled()

    def command(self, line: str) -> Cost:
        """Time an `etcdctl` command."""
        _ = self.client
        options = (f"--endpoints={self._endpoint}", *shlex.split(line))
        return self.timed(lambda: self.run("etcdctl", *options))

    def backup(self) -> Cost:
        return self.command("snapshot save backup")

    def restore(self) -> Cost:
        if not (self.directory / "backup").exists():
            self.backup()
        return self.command(f"snapshot restore backup --data-dir restored{next(self.serial)}")

    def failover(self) -> Cost:
        leader = self._leader()
        others = [endpoint for node, endpoint in self._endpoints.items() if node != leader]
        return self.time_failover(leader, lambda: self._write(others))

    def restart(self) -> Cost:
        _ = self.client
        return self.time_restart(lambda: self._write(self._endpoints.values()))


class Redis(System):
    """One server that syncs each write."""

    @cached_property
    def plugins(self) -> Client:
        (address,) = free_addresses(1)
        options = ("--save", "", "--appendonly", "yes", "--appendfsync", "always")
        self.start("redis-server", "--bind", address.host, "--port", str(address.port), *options)
        ping = ("redis-cli", "-h", address.host, "-p", str(address.port), "ping")
        deadline = time.monotonic() + MAX_WAIT
        while self.run(*ping, check=time.monotonic() > deadline).returncode:
            time.sleep(0.05)
        self.start(*CLIENT, "worker", f"redis://{address}")
        return Client(self, "Plugins", f"redis://{address}")

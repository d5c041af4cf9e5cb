"""A host that runs a web program with a command line of the manual, and two other nodes."""

import json
import os
import signal
import subprocess
import threading
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException
from itertools import count
from pathlib import Path

from examples.nodes import HOST, ROOT, free_ports
from paxos.durable.store import STATE_FILE
from paxos.runtime._data_dir.running import RUNNING_FILE
from support.hosts import ENVIRONMENT, poll

REQUEST_TIMEOUT = 25
"""Seconds. This is less than gunicorn gives a worker."""

PLAIN_NODE = """import os, signal
from paxos import blocking
cluster = blocking.join("cluster.toml", os.environ["NODE"])
signal.pause()"""


BOOT_MARKERS = {
    "flask_shop.py": """
open(f"booted-{os.getpid()}", "w").close()
""",
    "shop/app.py": """
@asynccontextmanager
async def marking(app):
    async with lifespan(app):
        open(f"booted-{os.getpid()}", "w").close()
        yield

app.router.lifespan_context = marking
""",
}
"""Appended to the programs that use the cluster while they boot, to show when that is over."""


class Group:
    """A shell command, and all processes that it starts."""

    def __init__(self, command, directory, log, **environment):
        with log.open("a") as output:
            self.leader = subprocess.Popen(
                ["/bin/bash", "-c", f"exec env {command}"],
                cwd=directory,
                env=os.environ | ENVIRONMENT | environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )

    def parents(self):
        """Return the parent of each live process, without the helper of `multiprocessing`."""
        parents = {}
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                state, parent, group = (process / "stat").read_text().rpartition(")")[2].split()[:3]
                if int(group) != self.leader.pid or state == "Z":
                    continue
                if "resource_tracker" not in (process / "cmdline").read_text():
                    parents[int(process.name)] = int(parent)
        return parents

    def send(self, number):
        with suppress(ProcessLookupError):
            os.killpg(self.leader.pid, number)

    def kill(self):
        self.send(signal.SIGKILL)
        self.leader.wait()
        poll(lambda: not self.parents())


class WebHost:
    """The web server of host A, and the nodes that run outside it."""

    def __init__(self, directory, program, command):
        self.directory = directory
        self.program = directory / Path(program).name
        code = (ROOT / "examples" / program).read_text()
        self.program.write_text(code + BOOT_MARKERS.get(program, ""))
        self.has_node = command.startswith("NODE=A ")
        self.server = None
        self._nodes = {}
        self._port, *ports = free_ports(4)
        self._command = command.replace("8000", self._port)
        settings = 'cluster = "shop"\nmode = "log"\n'
        for node, port in zip("ABC", ports, strict=True):
            settings += f'nodes.{node}.address = "{HOST}:{port}"\n'
        (directory / "cluster.toml").write_text(settings)

    def close(self):
        self.kill_nodes(*self._nodes)
        if self.server is not None:
            self.server.kill()
            print(self.log[-8000:])  # noqa: T201 - pytest shows it if the test fails

    def start(self):
        self.server = Group(self._command, self.directory, self.directory / "log")

    def start_nodes(self, *nodes):
        for node in set(nodes) - self._nodes.keys():
            log = self.directory / f"{node}.log"
            self._nodes[node] = Group(f"python -c '{PLAIN_NODE}'", self.directory, log, NODE=node)

    def kill_nodes(self, *nodes):
        for node in set(nodes) & self._nodes.keys():
            self._nodes.pop(node).kill()

    @property
    def log(self):
        return (self.directory / "log").read_text()

    @property
    def master(self):
        parents = self.server.parents()
        (master,) = [pid for pid, parent in parents.items() if parent not in parents]
        return master

    def processes(self):
        return set(self.server.parents())

    def workers(self):
        parents = self.server.parents()
        return {pid for pid, parent in parents.items() if parent in parents}

    def has_booted(self):
        booting = self.workers()
        if booting and "--preload" in self._command:
            booting = {self.master}
        return booting and all((self.directory / f"booted-{pid}").exists() for pid in booting)

    def holders(self):
        """Return the server's processes that have the node's store open."""
        holders = set()
        for pid in self.processes():
            for descriptor in Path(f"/proc/{pid}/fd").glob("*"):
                with suppress(OSError):
                    if descriptor.readlink().name == STATE_FILE:
                        holders.add(pid)
        return holders

    def has_node_stopped_cleanly(self):
        return not (self.directory / "shop-A" / RUNNING_FILE).exists()

    def request(self, method, path, body=None):
        """Return the status and the body. The status is 0 if the connection fails."""
        headers = {"Content-Type": "application/x-www-form-urlencoded"}
        with closing(HTTPConnection(HOST, int(self._port), timeout=REQUEST_TIMEOUT)) as connection:
            try:
                connection.request(method, path, body, headers)
                response = connection.getresponse()
                return response.status, response.read()
            except (ConnectionError, HTTPException) as error:
                return 0, error

    def readiness(self):
        status, _ = self.request("GET", "/readyz")
        return status


class Customer:
    """Keeps writing through the web server, and remembers what was acknowledged."""

    def __init__(self, host, write):
        """`write` returns its status, and the path and the value by which to check it."""
        self.statuses = []
        self._host = host
        self._write = write
        self._acknowledged = []
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self):
        for number in count():
            if self._stop.wait(0.1):
                return
            status, check = self._write(self._host, f"item-{number}")
            if status == 200:
                self._acknowledged.append(check)
            self.statuses.append(status)

    def wait_for(self, status):
        """Wait until a write that has yet to begin gets this status."""
        first = len(self.statuses) + 1
        poll(lambda: status in self.statuses[first:] or not self._thread.is_alive())
        assert self._thread.is_alive(), "a request has hung"

    def close(self):
        self._stop.set()
        self._thread.join()

    def check_writes(self):
        for path, value in self._acknowledged:
            poll(lambda: self._read(path) == value)  # noqa: B023 - called at once

    def _read(self, path):
        status, body = self._host.request("GET", path)
        return json.loads(body) if status == 200 else None


@contextmanager
def web_host(directory, program, command, write):
    with ExitStack() as stack:
        host = WebHost(directory, program, command)
        customer = stack.enter_context(closing(Customer(host, write)))
        stack.callback(host.close)
        yield host, customer

"""Runs `examples/shop` on local hosts, each of which is a directory and a web server."""

import json
import os
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path

from examples.nodes import HOST, ROOT, free_ports
from paxos.durable.store import STATE_FILE
from support.hosts import TIMEOUT, poll

SHOP = ROOT / "examples" / "shop"
SCRIPTS = Path(sys.executable).parent


def uvicorn(port):
    return ["uvicorn", f"--port={port}", "--no-access-log", "--timeout-worker-healthcheck=90"]


def gunicorn(port):
    return ["gunicorn", f"--bind={HOST}:{port}", "-k", "asgi", "--no-control-socket", "-t", "90"]


class Host:
    """A copy of the shop, and the web server that runs it."""

    def __init__(self, directory, node, port):
        self.directory = directory
        self.node = node
        self.port = port
        self.master = None
        shutil.copytree(SHOP, directory, ignore=shutil.ignore_patterns("shop-*", ".*", "__*"))

    def start(self, server, *options):
        program, *arguments = server(self.port)
        with (self.directory / "log").open("a") as log:
            self.master = subprocess.Popen(
                [SCRIPTS / program, *arguments, *options, "app:app"],
                cwd=self.directory,
                env=os.environ | {"NODE": self.node},
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def stop(self):
        self.master.terminate()
        self.master.wait(TIMEOUT)

    def kill(self):
        """Kill the web server and its workers, as the failure of the host would."""
        if self.master is not None and self.master.returncode is None:
            os.killpg(self.master.pid, signal.SIGKILL)
            self.master.wait()

    @property
    def log(self):
        return (self.directory / "log").read_text()

    def request(self, method, path, timeout=TIMEOUT):
        """Return the status and the body. The status is 0 if there is no response."""
        with closing(HTTPConnection(HOST, int(self.port), timeout=timeout)) as connection:
            try:
                connection.request(method, path)
                response = connection.getresponse()
                body = response.read()
            except (OSError, HTTPException) as error:
                return 0, error
        return response.status, json.loads(body)

    def is_ready(self):
        return self.request("GET", "/readyz")[0] == 200

    def wait_until_ready(self):
        poll(self.is_ready)

    def workers(self):
        """Return the IDs of the web server's children, without the helper of `multiprocessing`."""
        workers = set()
        master = self.master.pid
        with suppress(OSError):
            for child in Path(f"/proc/{master}/task/{master}/children").read_text().split():
                with suppress(OSError):
                    if "resource_tracker" not in Path(f"/proc/{child}/cmdline").read_text():
                        workers.add(int(child))
        return workers

    def has_store_open(self, pid):
        state_file = str(self.directory / f"shop-{self.node}" / STATE_FILE)
        with suppress(OSError):
            for descriptor in Path(f"/proc/{pid}/fd").iterdir():
                with suppress(OSError):
                    if str(descriptor.readlink()) == state_file:
                        return True
        return False

    def holders(self):
        """Return the workers that run the node. Two passes keep a handover from counting twice."""
        seen = [pid for pid in self.workers() if self.has_store_open(pid)]
        return [pid for pid in seen if self.has_store_open(pid)]


@contextmanager
def shop_hosts(root, nodes):
    """Prepare a host for each node, and kill them all at the end."""
    ports = free_ports(2 * len(nodes))
    settings = 'cluster = "shop"\nmode = "log"\n'
    for node in nodes:
        settings += f'nodes.{node}.address = "{HOST}:{ports.pop()}"\n'
    with ExitStack() as stack:
        hosts = [Host(root.resolve() / node, node, ports.pop()) for node in nodes]
        for host in hosts:
            (host.directory / "cluster.toml").write_text(settings)
            stack.callback(host.kill)
        yield hosts

"""A running node, and a client after its first call, import nothing."""

import os
import signal
import socket
import subprocess
import sys
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from urllib.request import urlopen

import pytest

import paxos
from paxos import blocking
from paxos.cli import main
from runtime.loopback import free_addresses
from support.hosts import ADMIN, TIMEOUT, Hosts

PROGRAM = Path(__file__).with_name("recorded_program.py")

METHODS = """
    timers: Timers
    mail: Outbox[str]

    @command
    def remind(self, item: str, seconds: float) -> None:
        self.mail.put(item)
        self.timers.set(item, seconds, Orders.place.call(item))

    @command
    def place(self, item: str) -> None:
        self._add(item)
        if item == "refused":
            raise CommandError("refused")
        if item == "bug":
            self.item.append("é")
"""

IN_MEMORY = """
class Orders(TypedStateMachine):
    runs_on_every_node = {is_classic}
    placed: list[str]

    def _add(self, item):
        self.placed.append(item)

    @query
    def items(self) -> list[str]:
        return list(self.placed)
"""

ON_DISK = """
from paxos.sqlite import SQLiteStateMachine

class Orders(SQLiteStateMachine):
    migrations = ("create table orders(item text)",)

    def _add(self, item):
        self.db.execute("insert into orders values (?)", [item])

    @query
    def items(self) -> list[str]:
        return [item for (item,) in self.db.execute("select item from orders")]
"""

CLASSES = {
    "runs once": IN_MEMORY.format(is_classic=False),
    "classic": IN_MEMORY.format(is_classic=True),
    "sqlite": ON_DISK,
}

OPERATOR = ["status --compare", "history", "state", "timers", "locks", "backup backup"]


class Installation:
    """A link to the package, from which programs run until another release replaces it."""

    def __init__(self, hosts, stack):
        self._hosts = hosts
        self._stack = stack
        self._link = hosts.path("site", "paxos")
        self._link.symlink_to(Path(paxos.__file__).parent)

    def start_node(self, node):
        command = f"env PYTHONPATH={self._link.parent} python {PROGRAM} node --node {node}"
        self._hosts.start(node, command)

    def start_user(self, host, *arguments):
        process = subprocess.Popen(
            [sys.executable, PROGRAM, *arguments],
            cwd=self._hosts.path(host),
            env={**os.environ, "PYTHONPATH": str(self._link.parent)},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        return process

    def replace(self):
        self._link.unlink()
        self._link.mkdir()
        (self._link / "__init__.py").write_text("raise SystemExit('another release')")


def configure(hosts, source, http_port):
    """Give the cluster a class and a secret. Return the URL of the HTTP port of one node."""
    nodes = hosts.settings.nodes
    node = max(nodes, key=lambda name: nodes[name].port)  # so that all get a valid port
    offset = http_port - nodes[node].port
    top = 'machine = "app.py:Orders"\nsecret_file = "secret"\n'
    hosts.configure(replace(hosts.settings, top=top))
    hosts.path(ADMIN, "app.py").write_text(f"from paxos.state_machine import *\n{source}{METHODS}")
    assert main(["secret", str(hosts.path(ADMIN, "secret"))]) == 0
    hosts.distribute("app.py", "secret")
    with hosts.path(node, "cluster.toml").open("a") as file:
        file.write(f"[http]\nport_offset = {offset}\n")
    return f"http://127.0.0.1:{http_port}"


def use_everything(*users):
    for user in users:
        user.stdin.write("\n")
        user.stdin.flush()
        assert user.stdout.readline() == "done\n"


def outrun_a_snapshot():
    with blocking.connect("cluster.toml", timeout=TIMEOUT) as cluster:
        for _ in range(450):
            cluster.counter("slots").add(1)


@pytest.mark.long
@pytest.mark.parametrize("kind", CLASSES)
def test_nothing_is_imported_after_the_start(kind, tmp_path, monkeypatch):
    with Hosts.of(tmp_path, "ABC") as hosts, free_addresses(1) as (http,), ExitStack() as stack:
        monkeypatch.chdir(hosts.path(ADMIN))
        url = configure(hosts, CLASSES[kind], http.port)
        installation = Installation(hosts, stack)
        installation.start_node("A")
        installation.start_node("B")
        users = installation.start_user("C", "join", "C"), installation.start_user(ADMIN, "connect")
        assert [user.stdout.readline() for user in users] == ["ready\n", "ready\n"]
        installation.replace()

        assert main(["transfer", "A", "--timeout", str(TIMEOUT)]) == 0
        use_everything(*users)
        hosts.stop("B")
        outrun_a_snapshot()
        hosts.start("B", f"python {PROGRAM} node --node B")
        hosts.wait_until_healthy()
        for line in OPERATOR:
            main(line.split())
        for page in ("livez", "metrics"):
            urlopen(f"{url}/{page}", timeout=TIMEOUT).close()  # noqa: S310 - our own node
        address = hosts.settings.nodes["A"]
        with socket.create_connection((address.host, address.port)) as stranger:
            stranger.sendall(b"not the protocol")
        hosts.stop("A", by=signal.SIGKILL)
        use_everything(*users)
        for user in users:
            user.stdin.close()
        assert [user.wait(TIMEOUT) for user in users] == [0, 0]
        hosts.stop("B")

    assert {file.parent.name: file.read_text() for file in tmp_path.glob("*/late-imports")} == {}

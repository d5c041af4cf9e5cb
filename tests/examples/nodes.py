"""Runs the examples as their users do: each node is a local process."""

from __future__ import annotations

import json
import re
import socket
import subprocess
import sys
from collections.abc import Generator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from http.client import HTTPConnection
from pathlib import Path
from random import sample

ROOT = Path(__file__).parents[2]
HOST = "127.0.0.1"
PORTS = range(20_000, 32_000)
"""Below the ephemeral range, so that a free port stays free during a restart."""


def is_free(port: int) -> bool:
    """Whether this port is free for both TCP and UDP."""
    for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
        with socket.socket(type=kind) as tried:
            try:
                tried.bind((HOST, port))
            except OSError:
                return False
    return True


def free_ports(count: int) -> list[str]:
    """Return unused ports, which serve as node names."""
    return [str(port) for port in sample(PORTS, 100) if is_free(port)][:count]


@dataclass
class Node:
    """A running node."""

    name: str
    process: subprocess.Popen[str]
    said: list[str] = field(default_factory=list[str])
    promised: str = field(init=False)
    """The promise that it reported at startup."""

    def __post_init__(self) -> None:
        self.promised = self.says("has promised (.*)")

    def says(self, pattern: str) -> str:
        """Wait for a line with this pattern, and return what its group matches."""
        assert self.process.stdout is not None
        for line in self.process.stdout:
            self.said.append(line)
            if found := re.search(pattern, line):
                return found[1]
        raise AssertionError(f"{self.name} ended without {pattern!r}:\n{''.join(self.said)}")

    def chosen(self) -> str:
        """Wait until it knows the decision."""
        return self.says("knows that b'(.*)' is chosen")

    def kill(self) -> None:
        """Kill it with SIGKILL."""
        self.process.kill()
        self.process.wait()


@dataclass
class Example:
    """One of the example programs, and the directory in which its nodes run."""

    program: str
    directory: Path
    names: list[str]
    running: ExitStack

    def start(self, name: str, value: str) -> Node:
        """Start a node that proposes this value. Over HTTP it is posted, as a client would."""
        others = [other for other in self.names if other != name]
        over_http = self.program == "http_json.py"
        process = self.running.enter_context(
            self._run(self.program, name, *others, *([] if over_http else [value]))
        )
        self.running.callback(process.kill)
        node = Node(name, process)
        if over_http:
            self.post(name, "/order", json.dumps(value))
        return node

    def post(
        self, name: str, path: str, body: str | None, headers: Mapping[str, str] | None = None
    ) -> HTTPConnection:
        """Post to a node. The connection gives its answer."""
        connection = HTTPConnection(HOST, int(name))
        self.running.callback(connection.close)
        connection.request("POST", path, body, headers or {})
        return connection

    def init(self) -> None:
        """Create the data directories of all nodes."""
        with self._run("init.py", *self.names) as process:
            output, _ = process.communicate()
        assert process.returncode == 0, output

    def _run(self, program: str, *arguments: str) -> subprocess.Popen[str]:
        return subprocess.Popen(
            [sys.executable, str(ROOT / "examples" / program), *arguments],
            cwd=self.directory,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )


@contextmanager
def example(program: str, directory: Path, nodes: int) -> Generator[Example]:
    """Prepare this many nodes of an example. Any that still run at the end are killed."""
    with ExitStack() as running:
        made = Example(program, directory, free_ports(nodes), running)
        made.init()
        yield made

"""The services of docs/objects/web-frameworks.md, run by uvicorn as their users do."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Generator
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path

import pytest

from examples.nodes import ROOT, free_ports
from examples.test_gunicorn import Shop
from paxos import Quorums
from paxos.runtime import Address, Cluster, write_cluster_file
from support.hosts import poll

PROGRAM = ROOT / "examples" / "web.py"

FAILING = """
import sys, uvicorn
from pathlib import Path
from paxos.durable.errors import DiskError
from paxos.store import LogStore

save = LogStore.save

def fail(self, state):
    if Path("the disk fails").exists():
        raise DiskError(Path("a"), "sync failed")
    save(self, state)

LogStore.save = fail
uvicorn.run("web:app", port=int(sys.argv[1]), app_dir=sys.argv[2])
"""


def test_the_page_quotes_the_program() -> None:
    page = (ROOT / "docs/objects/web-frameworks.md").read_text()
    section = page.partition("## Use FastAPI")[2]
    (shown,) = re.findall(r"^```python\n(.*?)^```$", section, re.DOTALL | re.MULTILINE)
    assert shown in (ROOT / "examples" / "fastapi_stock.py").read_text()


@contextmanager
def serving(directory: Path, *command: str) -> Generator[subprocess.Popen[str]]:
    """Run the service with a cluster of one node, from when it answers."""
    (node,) = free_ports(1)
    cluster = Cluster("shop", {"A": Address("127.0.0.1", int(node))}, Quorums.majority("A"))
    cluster_file = directory / "cluster.toml"
    write_cluster_file(cluster_file, cluster)
    cluster_file.write_text('mode = "log"\n' + cluster_file.read_text())
    service = subprocess.Popen(
        [sys.executable, *command], cwd=directory, env=os.environ | {"NODE": "A"}, text=True,
        stderr=subprocess.PIPE,
    )  # fmt: skip
    with service:
        try:
            assert service.stderr is not None
            assert any("Uvicorn running on" in line for line in service.stderr)
            yield service
        finally:
            service.kill()


def ask(port: str, path: str, method: str = "GET") -> str:
    """The answer of the service, once it is ready."""
    connection = HTTPConnection("127.0.0.1", int(port), timeout=60)
    with closing(connection):
        while True:
            connection.request(method, path)
            answer = connection.getresponse()
            said = answer.read().decode()
            if answer.status != 503:
                return said


@pytest.mark.long
def test_the_service_keeps_its_data_and_stops_cleanly(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    command = ("-m", "uvicorn", "web:app", "--port", port, "--app-dir", str(PROGRAM.parent))
    for found in ("0", "3"):
        with serving(tmp_path, *command) as service:
            assert ask(port, "/stock/bolt") == found
            ask(port, "/stock/bolt?count=3", "PUT")
            assert ask(port, "/readyz") == '"ok"'
            service.terminate()
            _, said = service.communicate()
            assert "Application shutdown complete" in said


@pytest.mark.long
def test_a_service_exits_when_its_node_fails(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    with serving(tmp_path, "-c", FAILING, port, str(PROGRAM.parent)) as service:
        (tmp_path / "the disk fails").touch()
        with suppress(HTTPException, OSError):  # or it answers that something is wrong
            ask(port, "/stock/bolt?count=3", "PUT")
        _, said = service.communicate()
        assert "sync failed" in said
        assert service.returncode != 0


@pytest.mark.long
def test_several_workers_start_before_the_cluster_and_share_its_data(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    log = tmp_path / "log"
    command = ["uvicorn", "fastapi_stock:app", "--workers=2", f"--port={port}"]
    command += [f"--app-dir={PROGRAM.parent}", "--timeout-worker-healthcheck=60"]
    with ExitStack() as running, log.open("w") as output:
        shop = Shop(tmp_path, running, "A")
        service = shop.start(command, {"PAXOS_CLUSTER": shop.url}, stderr=output)
        poll(lambda: log.read_text().count("Application startup complete") == 2)
        shop.start(["paxos", "node", "--node", "A"], {})
        for count in range(10):
            ask(port, f"/stock/bolt?count={count}", "PUT")
            assert ask(port, "/stock/bolt") == str(count)
        service.terminate()
        assert service.wait(60) == 0
    assert log.read_text().count("Application shutdown complete") == 2
    assert "Traceback" not in log.read_text()

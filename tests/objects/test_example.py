"""The README's program, run by three processes, one of which is killed."""

from __future__ import annotations

import asyncio
import os
import re
import signal
import subprocess
import sys
from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from docs.pages import ROOT
from paxos import Quorums
from paxos.objects import connect
from paxos.runtime import Cluster, write_cluster_file
from runtime.loopback import free_addresses

PROGRAM = ROOT / "examples" / "objects.py"


def test_the_readme_shows_the_whole_program() -> None:
    text = (ROOT / "README.md").read_text()
    blocks = re.findall(r"^```python\n(.*?)^```$", text, re.DOTALL | re.MULTILINE)
    (shown,) = [block for block in blocks if "async with join(" in block]
    assert PROGRAM.read_text().endswith(shown)


@contextmanager
def running(directory: Path, name: str) -> Generator[subprocess.Popen[str]]:
    """Start this node. Its data directory may not exist yet."""
    program = subprocess.Popen(
        [sys.executable, PROGRAM, name], cwd=directory, text=True,
        env={**os.environ, "PYTHONUNBUFFERED": "1"}, stdout=subprocess.PIPE,
    )  # fmt: skip
    with program:
        try:
            yield program
        finally:
            program.kill()


def hear(program: subprocess.Popen[str], *lines: str) -> None:
    """Read on until the program has printed these lines, in any order."""
    missing = {*lines}
    while missing:
        line = program.stdout.readline()
        assert line, f"it ended without {missing}"
        missing.discard(line.strip())


@pytest.mark.long
def test_three_processes_share_a_dict_and_survive_a_kill(tmp_path: Path) -> None:
    async def set_bolts(cluster: Cluster) -> None:
        async with connect(cluster, timeout=60) as client:
            await client.dict[str, int]("stock").set("bolt", 7)

    with free_addresses(3) as addresses, ExitStack() as stack:
        nodes = dict(zip("ABC", addresses, strict=True))
        cluster = Cluster("shop", nodes, Quorums.majority("ABC"), is_log=True)
        write_cluster_file(tmp_path / "cluster.toml", cluster)
        programs = [stack.enter_context(running(tmp_path, name)) for name in "ABC"]
        for program in programs:
            hear(program, "A 3", "B 3", "C 3")
        programs[0].kill()
        asyncio.run(set_bolts(cluster))
        for program in programs[1:]:
            hear(program, "bolt 7")


@pytest.mark.long
def test_ctrl_c_ends_the_program_without_a_traceback(tmp_path: Path, capfd) -> None:
    with free_addresses(1) as (address,):
        cluster = Cluster("shop", {"A": address}, Quorums.majority("A"), is_log=True)
        write_cluster_file(tmp_path / "cluster.toml", cluster)
        with running(tmp_path, "A") as program:
            hear(program, "A 3")
            program.send_signal(signal.SIGINT)
            assert program.wait() == 0
    assert "Traceback" not in capfd.readouterr().err

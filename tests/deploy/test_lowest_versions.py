"""The README's program runs with the lowest versions that the package allows."""

from __future__ import annotations

import re
import subprocess
import sys
import tomllib
from contextlib import ExitStack
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from docs.pages import ROOT
from runtime.loopback import free_addresses

REQUIRED = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]


def test_msgspec_0_20_is_not_allowed() -> None:
    """It hashes decoded tuples wrongly, so replicas diverge."""
    (msgspec,) = (each for each in map(Requirement, REQUIRED) if each.name == "msgspec")
    assert "0.20.0" not in msgspec.specifier


@pytest.mark.long
def test_the_readme_program_runs_with_the_lowest_versions(tmp_path: Path) -> None:
    uv, scripts = [sys.executable, "-m", "uv", "--quiet"], tmp_path / "venv" / "bin"
    subprocess.run([*uv, "venv", "--python", sys.executable, scripts.parent], check=True)
    lowest = "--resolution", "lowest-direct", "--only-binary", ":all:", *REQUIRED
    install = [*uv, "pip", "install", "--python", scripts / "python"]
    subprocess.run([*install, *lowest], check=True)
    subprocess.run([*install, "--no-deps", ROOT], check=True)

    readme = (ROOT / "README.md").read_text()
    blocks = re.findall(r"```python\n(.*?)```", readme, re.DOTALL)
    (shop,) = [block for block in blocks if "async with join(" in block]
    (tmp_path / "shop.py").write_text(shop)
    with free_addresses(3) as addresses, ExitStack() as stack:
        sections = [
            f'[nodes.{n}]\naddress = "{a}"\n' for n, a in zip("ABC", addresses, strict=True)
        ]
        (tmp_path / "cluster.toml").write_text(
            'cluster = "shop"\nmode = "log"\n' + "".join(sections)
        )
        nodes = []
        for name in "ABC":
            command = [scripts / "python", "-u", "shop.py", name]
            node = subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True)
            nodes.append(stack.enter_context(node))
            stack.callback(node.kill)
        for node in nodes:
            assert sorted(node.stdout.readline() for _ in "ABC") == ["A 3\n", "B 3\n", "C 3\n"]
        subprocess.run([scripts / "paxos", "members"], cwd=tmp_path, check=True)

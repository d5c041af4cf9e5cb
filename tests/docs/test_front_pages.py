"""What a newcomer sees first works: the README's program, and the descriptions on an index."""

from __future__ import annotations

import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from docs.pages import ROOT
from runtime.loopback import free_addresses

FIRST_SCREEN_LINES = 30


def first_program(text: str) -> str:
    return re.findall(r"^```python\n(.*?)^```$", text, re.DOTALL | re.MULTILINE)[0]


def description_of(project: Path) -> str:
    metadata = tomllib.loads((project / "pyproject.toml").read_text())["project"]
    return (project / metadata["readme"]).read_text()


@pytest.mark.parametrize("project", [".", "apps/etcd"])
def test_a_package_description_has_no_relative_links(project: str) -> None:
    links = re.findall(r"\]\(([^)\s]+)\)", description_of(ROOT / project))
    assert [link for link in links if not link.startswith("https://")] == []


def first_screen(page: str) -> str:
    return "\n".join((ROOT / page).read_text().splitlines()[:FIRST_SCREEN_LINES])


def run(program: str, directory: Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-c", program], cwd=directory, capture_output=True, text=True, check=False
    )


@pytest.mark.long
def test_the_description_has_a_program_that_runs_without_setup(tmp_path: Path) -> None:
    result = run(first_program(first_screen("DESCRIPTION.md")), tmp_path)
    assert (result.returncode, result.stdout, result.stderr) == (0, "3\n", "")
    assert list(tmp_path.iterdir()) == []


@pytest.mark.long
def test_the_first_screen_of_the_readme_runs_a_durable_node(tmp_path: Path) -> None:
    text = first_screen("README.md")
    settings = "\n".join(re.findall(r'^    ([\w.]+ = ".*")$', text, re.MULTILINE))
    with free_addresses(1) as (address,):
        (tmp_path / "cluster.toml").write_text(settings.replace("127.0.0.1:7001", str(address)))
        for number in 1, 2:
            result = run(first_program(text), tmp_path)
            assert (result.returncode, result.stdout) == (0, f"sent invoice {number}\n")


def test_the_first_screen_of_the_readme_says_how_to_install_try_and_test() -> None:
    text = first_screen("README.md")
    for command in "pip install", "make demo", "make test":
        assert f"    {command} " in text

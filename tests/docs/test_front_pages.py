"""What a newcomer sees first works: the README's program, and the descriptions on an index."""

from __future__ import annotations

import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from docs.pages import ROOT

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


@pytest.mark.long
@pytest.mark.parametrize("page", ["README.md", "DESCRIPTION.md"])
def test_the_first_screen_has_a_program_that_runs_without_setup(page: str, tmp_path: Path) -> None:
    lines = (ROOT / page).read_text().splitlines()
    program = first_program("\n".join(lines[:FIRST_SCREEN_LINES]))
    result = subprocess.run(
        [sys.executable, "-c", program], cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert (result.returncode, result.stdout, result.stderr) == (0, "3\n", "")
    assert list(tmp_path.iterdir()) == []

"""`AsyncLocalCluster` under the real pytest-asyncio plugin."""

from __future__ import annotations

import re
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

PAGE = Path(__file__).parents[2] / "docs/objects/test-your-application.md"
IMPORTS = "import pytest, pytest_asyncio\nfrom paxos.testing import AsyncLocalCluster\n"
FAILOVER = """
@pytest.mark.asyncio
async def test_a_lock_survives_a_crash_and_a_jump(cluster):
    async with cluster.lock("invoices") as held:
        await cluster.crash(await cluster.leader())
        await cluster.advance(3600)
        assert await cluster.counter("hits").add(holding=held) == 1
"""


@pytest.mark.long
def test_the_documented_fixture_works(tmp_path: Path) -> None:
    (example,) = re.findall(
        r"^    @pytest_asyncio.*?\n(?=\S)", PAGE.read_text(), re.MULTILINE | re.DOTALL
    )
    (tmp_path / "test_app.py").write_text(IMPORTS + textwrap.dedent(example) + FAILOVER)
    command = [sys.executable, "-m", "pytest", "-q"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout
    assert "1 passed" in done.stdout

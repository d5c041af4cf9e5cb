"""A fork changes no descriptor of the program, and leaves the child none of the library's."""

import subprocess
import sys
from contextlib import nullcontext
from pathlib import Path

import pytest

from paxos import blocking
from runtime.loopback import free_addresses

PROGRAM = Path(__file__).with_name("descriptors.py")
WAYS = ["connect", "join", "async-connect", "async-join", "closed-join", "local-cluster"]


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")
@pytest.mark.parametrize(
    ("way", "setting"), [*((way, "default-timeout") for way in WAYS), ("join", "gevent")]
)
def test_forks_change_only_the_descriptors_of_the_library(tmp_path, way, setting):
    with free_addresses(2) as (address, http):
        file = tmp_path / "cluster.toml"
        file.write_text(
            f'cluster = "shop"\nmode = "log"\nnodes.A.address = "{address}"\n'
            f"http.port_offset = {http.port - address.port}\n"
        )
        command = [sys.executable, "-W", "ignore", PROGRAM, way, setting, str(address.port)]
        with blocking.join(file, "A") if way.endswith("connect") else nullcontext():
            ran = subprocess.run(
                command, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False
            )
    assert (ran.returncode, ran.stdout) == (0, "checked\n"), ran.stderr
    assert "Exception ignored" not in ran.stderr

"""A fork changes no descriptor of the program, and leaves the child none of the library's."""

import functools
import importlib
import pkgutil
import subprocess
import sys
from contextlib import nullcontext
from pathlib import Path

import pytest

import paxos.objects
from paxos import blocking
from paxos.objects._client.cached import cached_property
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


def test_client_cached_properties_have_no_lock_that_a_fork_could_leave_held():
    kinds = set()
    for package in (paxos.objects, blocking):
        for found in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
            module = importlib.import_module(found.name)
            for value in vars(module).values():
                if isinstance(value, type) and value.__module__ == module.__name__:
                    kinds.update(map(type, vars(value).values()))
    assert cached_property in kinds
    assert functools.cached_property not in kinds

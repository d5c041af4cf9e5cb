"""Each way of connecting works in each kind of process, and a discarded client leaves nothing."""

import json
import subprocess
import sys
from contextlib import chdir, redirect_stdout
from io import StringIO
from pathlib import Path

import pytest

from blocking.test_greenlets import PATCHES
from paxos import blocking
from paxos.cli import main
from runtime.loopback import free_addresses

pytestmark = pytest.mark.long

NODE = 'cluster = "{}"\nmode = "log"\nnodes.A.address = "{}"\n'
ACCESS = """
tls = { authority = "ca.pem", certificate = "{node}.pem", key = "{node}.key" }
access = { authority = "token-ca.pem", revoked = "revoked.txt" }
"""
HOSTS = [
    ("unpatched", "in_asyncio"),
    *((patch, host) for patch in ["unpatched", *PATCHES] for host in ["in_threads", "after_fork"]),
]


@pytest.fixture(scope="module")
def ways(tmp_path_factory):
    """For each way of connecting: the cluster, the options, and `$PAXOS_TOKEN`."""
    directory = tmp_path_factory.mktemp("hosts")
    plain_file, secure_file = directory / "plain.toml", directory / "cluster.toml"
    with free_addresses(2) as (plain, secure):
        plain_file.write_text(NODE.format("plain", plain))
        secure_file.write_text(NODE.format("secure", secure) + ACCESS)
        with chdir(directory):
            assert main(["certs"]) == 0
            with redirect_stdout(StringIO()) as output:
                assert main(["tokens", "create", "web", "--role", "writer"]) == 0
        token = output.getvalue().strip()
        url = f"paxos://{secure}/secure"
        files = f"cacert={directory}/ca.pem&cert={directory}/client.pem&key={directory}/client.key"
        with blocking.join(plain_file, "A"), blocking.join(secure_file, "A"):
            yield {
                "file": (str(plain_file), {}, ""),
                "URL": (f"paxos://{plain}/plain", {}, ""),
                "host name": (f"paxos://localhost:{plain.port}/plain", {}, ""),
                "file with TLS": (str(secure_file), {}, ""),
                "URL with TLS": (f"{url}?{files}", {}, ""),
                "token": (url, {"token": token}, ""),
                "token from the environment": (str(secure_file), {}, token),
            }


@pytest.mark.parametrize(("patch", "host"), HOSTS)
def test_every_way_of_connecting_works_and_leaves_nothing_behind(ways, patch, host):
    program = PATCHES.get(patch, "") + "\nimport hosts\nhosts.main()"
    ran = subprocess.run(
        [sys.executable, "-W", "ignore", "-c", program, host],
        cwd=Path(__file__).parent,
        input=json.dumps(ways),
        capture_output=True,
        text=True,
        timeout=240,
        check=False,
    )
    assert (ran.returncode, ran.stderr) == (0, ""), ran.stdout + ran.stderr
    assert ran.stdout.splitlines() == [*ways]

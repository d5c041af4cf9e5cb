"""PostgreSQL under Patroni, with this store in place of etcd."""

import getpass
import itertools
import json
import os
import shutil
import subprocess
import tempfile
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from etcd_cluster import eventually
from runtime.loopback import free_addresses

POSTGRES = max(Path("/usr/lib/postgresql").glob("*/bin"), default=None)
USER = "nobody" if os.geteuid() == 0 else None  # PostgreSQL refuses to run as root

pytestmark = pytest.mark.skipif(
    POSTGRES is None or shutil.which("patroni") is None, reason="needs PostgreSQL and Patroni"
)


def configuration(name, root, hosts, port, api_port):
    """Return the patroni.yml of one server. Only the `etcd3` section concerns the store."""
    return {
        "scope": "shop",
        "name": name,
        "etcd3": {"hosts": hosts},
        "restapi": {"listen": f"127.0.0.1:{api_port}", "connect_address": f"127.0.0.1:{api_port}"},
        "bootstrap": {
            "dcs": {"ttl": 20, "loop_wait": 2, "retry_timeout": 9, "synchronous_mode": True},
            "initdb": ["no-sync", {"locale": "C"}],
        },
        "postgresql": {
            "listen": f"127.0.0.1:{port}",
            "connect_address": f"127.0.0.1:{port}",
            "data_dir": str(root / name),
            "bin_dir": str(POSTGRES),
            "pgpass": str(root / f"{name}.pgpass"),
            "pg_hba": [
                "host all all 127.0.0.1/32 trust",
                "host replication all 127.0.0.1/32 trust",
            ],
            "parameters": {"unix_socket_directories": ""},
            "authentication": {
                "superuser": {"username": "postgres"},
                "replication": {"username": "replicator"},
            },
        },
    }


class Server:
    """Patroni with its PostgreSQL."""

    def __init__(self, name, root, hosts, addresses):
        self.port, api_port = (address.port for address in addresses)
        self.data_dir, file = root / name, root / f"{name}.yml"
        file.write_text(json.dumps(configuration(name, root, hosts, self.port, api_port)))
        environment = {"PATH": "/usr/bin:/bin", "HOME": str(root)}
        command = [shutil.which("patroni"), file]
        self.patroni = subprocess.Popen(command, cwd=root, env=environment, user=USER)

    def sql(self, statement):
        """Return the output of a statement, or None if it fails."""
        target = f"host=127.0.0.1 port={self.port} user=postgres connect_timeout=5"
        command = [POSTGRES / "psql", "-XAtc", statement, target]
        done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)
        return done.stdout.strip() if done.returncode == 0 else None

    def crash(self):
        """Kill Patroni and PostgreSQL, as a power failure would."""
        self.patroni.kill()
        self.patroni.wait()
        for process in psutil.process_iter():
            with suppress(psutil.Error):
                if process.name() == "postgres" and process.cwd() == str(self.data_dir):
                    process.kill()


@pytest.fixture
def start_server():
    with (
        tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory,
        free_addresses(4) as addresses,
    ):
        shutil.chown(directory, USER or getpass.getuser())
        servers = []

        def start(name, hosts):
            servers.append(
                Server(name, Path(directory).resolve(), hosts, (addresses.pop(), addresses.pop()))
            )
            return servers[-1]

        yield start
        for server in servers:
            server.crash()


def test_no_committed_row_is_lost_when_the_primary_and_the_leader_die(new_cluster, start_server):
    store = new_cluster()
    hosts = ",".join(f"127.0.0.1:{store[name].port}" for name in "ABC")
    primary = start_server("one", hosts)
    eventually(lambda: primary.sql("create table orders (id int)"), 120)
    standby = start_server("two", hosts)
    eventually(lambda: "two" in (store["A"].get("/service/shop/sync") or ""), 120)

    committed, numbers = [], itertools.count()

    def insert(server):
        number = next(numbers)
        if server.sql(f"insert into orders values ({number})") is not None:  # noqa: S608 - a number
            committed.append(str(number))
        return len(committed)

    eventually(lambda: insert(primary) >= 50)
    store.kill(store.leader())
    primary.crash()
    eventually(lambda: insert(standby) >= 60, 120)
    assert set(committed) <= set(standby.sql("select id from orders").split())
    assert store[store.leader()].get("/service/shop/leader") == "two"

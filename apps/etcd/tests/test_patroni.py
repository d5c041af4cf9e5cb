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

from etcd_cluster import PAXOS_ETCD, Endpoint, eventually, run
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
        self.data_dir = root / name
        self.file = root / f"{name}.yml"
        self._configuration = configuration(name, root, hosts, self.port, api_port)
        self.api = Endpoint(api_port)
        self._options = {"cwd": root, "env": {"PATH": "/usr/bin:/bin", "HOME": str(root)}}
        self.start(hosts)

    def start(self, hosts):
        self._configuration["etcd3"] = {"hosts": hosts}
        self.file.write_text(json.dumps(self._configuration))
        command = [shutil.which("patroni"), self.file]
        self.patroni = subprocess.Popen(command, **self._options, user=USER)

    def stop(self):
        self.patroni.terminate()
        self.patroni.wait(60)

    def patronictl(self, *arguments):
        status, output = run("patronictl", "-c", self.file, *arguments)
        assert status == 0, output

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

    committed = []
    numbers = itertools.count()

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


@pytest.mark.skipif(shutil.which("etcd") is None, reason="needs etcd")
def test_the_guide_moves_patroni_from_etcd_without_a_restart(static_cluster, start_server):
    """The steps are those of moving-from-etcd.md."""
    old = static_cluster("old", ["etcd"], 1)
    old_hosts = f"127.0.0.1:{old['infra0'].port}"
    primary = start_server("one", old_hosts)
    eventually(lambda: primary.sql("create table orders (id int)"), 120)
    standby = start_server("two", old_hosts)
    eventually(lambda: '"two"' in (old["infra0"].get("/service/shop/sync") or ""), 120)
    started = primary.sql("select pg_postmaster_start_time()")

    new = static_cluster("new", PAXOS_ETCD)
    primary.patronictl("pause", "--wait")
    primary.stop()
    standby.stop()
    urls = f"--from={old['infra0'].url}", f"--to={new['infra0'].url}"
    status, output = run(*PAXOS_ETCD, "import", *urls)
    assert (status, "warning" in output) == (0, False), output
    old.kill("infra0")
    assert primary.sql("insert into orders values (1)")
    for server in primary, standby:
        server.start(",".join(f"127.0.0.1:{new[name].port}" for name in new.members))
    eventually(lambda: primary.api.page("/leader")[0] == standby.api.page("/replica")[0] == 200)
    assert new["infra1"].get("/service/shop/leader") == "one"
    primary.patronictl("resume", "--wait")

    assert primary.sql("select pg_postmaster_start_time()") == started
    eventually(lambda: '"two"' in (new["infra1"].get("/service/shop/sync") or ""))
    primary.patronictl("switchover", "--candidate=two", "--force")
    eventually(lambda: standby.sql("insert into orders values (2)"))
    assert standby.sql("select id from orders order by id").split() == ["1", "2"]

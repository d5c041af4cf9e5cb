"""A `@migration` on real processes, as an operator runs it."""

# ruff: noqa: S608 - the tests build their own SQL

import json
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from deploy.test_manual import set_up_access
from paxos import blocking
from paxos.cli._cluster.machine_class import load_class
from support.hosts import ADMIN, ENVIRONMENT, Hosts, poll

pytestmark = pytest.mark.long

APP = """
import time
from pathlib import Path

from paxos.sqlite import SQLiteStateMachine, migration
from paxos.state_machine import command, query

class Shop(SQLiteStateMachine):
    migrations = ["create table t(a); insert into t values (1), (1)"]

    @migration
    def run(self, script: str, pauses: bool = False) -> None:
        self.db.executescript(script)
        while pauses and not Path("../go-on").exists():
            Path("../paused").touch()
            time.sleep(0.01)

    @command
    def add(self) -> None:
        self.db.execute("insert into t(a) values (10)")

    @query
    def total(self) -> int:
        return self.db.execute("select sum(a) from t").fetchone()[0]

class Next(Shop):
    machine_name = "Shop"
    migrations = [*Shop.migrations, "alter table t add b"]
"""
CALL = "paxos call --with app.py:Shop"
DOUBLE = "update t set a = 2 * a"


@pytest.fixture
def hosts(request, tmp_path):
    with Hosts.of(tmp_path, getattr(request, "param", "A")) as hosts:
        hosts.path(ADMIN, "app.py").write_text(APP)
        hosts.distribute("app.py")
        yield hosts


def start(hosts):
    for node in hosts.settings.nodes:
        hosts.start(node, f"paxos node --node {node} --with app.py:Shop")
    hosts.wait_until_healthy()


def begin_paused(hosts):
    """Return the process of a caller, once its migration has written."""
    command = [*CALL.split(), "run", DOUBLE, "true"]
    caller = subprocess.Popen(command, cwd=hosts.path(ADMIN), env=ENVIRONMENT)
    poll((hosts.root / "paused").exists)
    return caller


def test_it_needs_the_admin_role(hosts):
    set_up_access(hosts)
    start(hosts)
    writer = hosts.run("paxos tokens create web --role writer").strip()
    admin = hosts.run("paxos tokens create ops --role admin").strip()
    assert "needs the admin role" in hosts.refusal(f"PAXOS_TOKEN={writer} {CALL} run '{DOUBLE}'")
    hosts.run(f"PAXOS_TOKEN={admin} {CALL} run '{DOUBLE}'; PAXOS_TOKEN={writer} {CALL} add")
    assert hosts.run(f"{CALL} total") == "14\n"


def test_status_shows_it_and_queries_go_on_until_ctrl_c_undoes_it(hosts):
    start(hosts)
    with begin_paused(hosts) as caller:
        try:
            assert "A has been running migration run for" in hosts.run("paxos status")
            assert '"migration":{"name":"run"' in hosts.run("paxos status --json").replace(" ", "")
            assert hosts.run(f"{CALL} total") == "2\n"
        finally:
            caller.send_signal(signal.SIGINT)
    assert hosts.run(f"{CALL} add; {CALL} total") == "null\n12\n"
    assert "migration" not in hosts.run("paxos status")


@pytest.mark.parametrize("hosts", ["ABC"], indirect=True)
@pytest.mark.parametrize("fault", ["kill", "transfer"])
def test_the_next_leader_runs_it_once(hosts, fault):
    start(hosts)
    with begin_paused(hosts) as caller:
        try:
            leader = max(hosts.statuses().values(), key=lambda status: status.leads).node_id
            if fault == "kill":
                hosts.stop(leader, by=signal.SIGKILL)
            else:
                hosts.run(f"paxos transfer {'B' if leader == 'A' else 'A'}")
        finally:
            (hosts.root / "go-on").touch()
    assert caller.returncode == 0
    assert hosts.run(f"{CALL} total") == "4\n"


def test_a_client_waits_for_it_beyond_its_timeout(hosts):
    start(hosts)
    shop = load_class(str(hosts.path(ADMIN, "app.py:Shop")))
    with blocking.connect(hosts.cluster) as cluster, ThreadPoolExecutor() as pool:
        cluster.ask(shop.total.call())
        try:
            running = pool.submit(cluster.call, shop.run.call(DOUBLE, pauses=True), timeout=2)
            poll((hosts.root / "paused").exists)
            assert hosts.attempt(f"{CALL} add --timeout 3").returncode  # it waits for that long
        finally:
            (hosts.root / "go-on").touch()
        running.result()
        assert cluster.ask(shop.total.call()) in {4, 14}


def test_try_deploy_runs_it_on_a_copy_after_the_new_scripts(hosts):
    start(hosts)
    hosts.run(f"{CALL} add")
    trial = "paxos try-deploy shop-A --with app.py:Next"
    assert "To try the migration run" in hosts.run(trial, "A")
    result = json.loads(hosts.run(f"{trial} run 'update t set a = 0, b = 1' --json", "A"))
    assert result["migration_seconds"] > 0
    assert "UNIQUE" in hosts.refusal(f"{trial} run 'create unique index i on t(a)'", "A")
    assert "add is not a @migration" in hosts.attempt(f"{trial} add", "A").stderr
    assert hosts.run(f"{CALL} total") == "12\n"

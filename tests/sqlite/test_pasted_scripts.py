"""Scripts in which Django's `sqlmigrate` has left out a Python step."""

import pytest

from paxos.runtime import RefusedError
from paxos.sqlite import SQLiteStateMachine
from paxos.sqlite._writing import scripts
from paxos.state_machine import MachineError, command, query
from paxos.testing import LocalCluster

FIRST = "create table t(old); insert into t values ('Ann');"
COMMENT = "--\n-- Raw Python operation\n--\n-- THIS OPERATION CANNOT BE WRITTEN AS SQL\n"
SECOND = f"alter table t add new;\n{COMMENT}alter table t drop old;"


class Base(SQLiteStateMachine):
    machine_name = "Shop"

    @command
    def touch(self) -> None: ...

    @query
    def rows(self) -> list[tuple[str | None]]:
        return self.db.execute("select * from t").fetchall()


def shop(*migrations):
    return type("Shop", (Base,), {"migrations": migrations})


def test_an_activation_is_refused_and_the_rows_stay():
    with LocalCluster(shop(FIRST)) as cluster:
        cluster.call(Base.touch.call())
        cluster.crash(*"ABC")
        cluster.start(*"ABC", machine=shop(FIRST, SECOND))
        with pytest.raises(RefusedError, match=r"migration 2 .* Python step.*@migration"):
            cluster.activate(2)
        assert cluster.ask(Base.rows.call()) == [("Ann",)]


def test_a_new_cluster_refuses_it():
    with LocalCluster(shop(FIRST, SECOND)) as cluster, pytest.raises(RefusedError, match="Python"):
        cluster.call(Base.touch.call())


def test_a_plain_instance_refuses_it():
    with pytest.raises(MachineError, match="Python step"):
        shop(FIRST, SECOND)().touch()


@pytest.mark.parametrize("snapshot_entries", [2, 1000])
def test_one_that_has_run_prevents_no_start(monkeypatch, snapshot_entries):
    with LocalCluster(shop(FIRST + COMMENT, SECOND), snapshot_entries=snapshot_entries) as cluster:
        with monkeypatch.context() as earlier_release:
            earlier_release.setattr(scripts, "_require_complete", lambda _: None)
            cluster.call(Base.touch.call())
        cluster.crash(*"ABC")
        cluster.start(*"ABC")
        cluster.call(Base.touch.call())
        assert cluster.ask(Base.rows.call()) == [(None,)]

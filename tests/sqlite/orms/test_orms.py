"""One shop on each ORM. Django's settings are global, so `test_django.py` runs it separately."""

import asyncio
import os
import shutil
import signal
from concurrent.futures import ThreadPoolExecutor
from importlib import import_module

import pytest
from sqlalchemy.exc import StatementError

from paxos import blocking
from paxos.errors import MisuseError
from paxos.runtime import RefusedError
from paxos.state_machine import CommandError
from paxos.testing import LocalCluster
from support.hosts import Hosts

ORMS = os.environ.get("PAXOS_ORMS", "sqlalchemy sqlmodel peewee").split()


@pytest.fixture(params=ORMS)
def orm(request):
    return import_module(f"sqlite.orms.on_{request.param}")


def test_a_plain_instance_reads_what_it_has_written(orm):
    shop = orm.Shop()
    order = shop.place(["cup", "pot"])
    assert shop.serials() == {"cup": order, "pot": order}


def test_two_instances_have_their_own_rows(orm):
    first, second = orm.Shop(), orm.Shop()
    order = first.place(["cup"])
    second.place(["cup", "pot"])
    assert first.serials() == {"cup": order}


def test_a_failed_command_undoes_its_commits(orm):
    shop = orm.Shop()
    order = shop.place(["cup"])
    with pytest.raises(orm.Duplicate, match="UNIQUE"):
        shop.place(["pot", "cup"])
    assert shop.serials() == {"cup": order}


def test_a_rollback_undoes_only_its_own_writes(orm):
    shop = orm.Shop()
    shop.place(["cup"])
    shop.place_new(["pot", "cup", "lid"])
    assert set(shop.serials()) == {"cup", "pot", "box of pot", "lid", "box of lid"}


def test_the_orm_is_refused_outside_of_a_call_and_then_works_in_one(orm):
    shop = orm.Shop()
    for serial in ["cup", "pot"]:
        with pytest.raises((MisuseError, StatementError), match="only in a command or query"):
            orm.read_serials()
        shop.place([serial])
    assert set(shop.serials()) == {"cup", "pot"}


def test_a_plain_instance_works_on_an_event_loop(orm):
    async def main():
        loop = asyncio.get_running_loop()
        shop = orm.Shop()
        order = shop.place(["cup"])
        assert shop.serials() == {"cup": order}
        assert asyncio.get_running_loop() is loop
        await asyncio.sleep(0)

    asyncio.run(main())


def test_instances_on_several_threads_do_not_affect_each_other(orm):
    def fill(name):
        shop = orm.Shop()
        for number in range(15):
            shop.place_new([f"{name}{number}", f"{name}0"])
            assert len(shop.serials()) == 2 * (number + 1)

    with ThreadPoolExecutor() as pool:
        list(pool.map(fill, "abc"))


def test_all_nodes_have_the_random_ids_that_the_callers_got(orm):
    with LocalCluster(orm.Shop) as cluster:
        seen = {}
        for serial in ["cup", "pot"]:
            order = cluster.call(orm.Shop.place_new.call([serial, "cup"]))
            seen |= {serial: order, f"box of {serial}": order}
            leader = cluster.leader
            cluster.crash(leader)
            cluster.start(leader)
        for node in cluster.running:
            assert cluster.program(node).read_local(orm.Shop, lambda it: it.serials()) == seen
        cluster.check_replicas()


def test_a_function_for_read_local_can_use_the_orm(orm):
    with LocalCluster(orm.Shop) as cluster:
        order = cluster.call(orm.Shop.place.call(["cup"]))
        found = cluster.program("B").read_local(orm.Shop, lambda _: orm.read_serials())
        assert found == {"cup": order}


def test_the_caller_gets_the_error_of_the_orm(orm):
    with LocalCluster(orm.Shop) as cluster:
        with pytest.raises(orm.Duplicate, match="UNIQUE") as caught:
            cluster.call(orm.Shop.place.call(["cup", "cup"]))
        assert isinstance(caught.value, CommandError)
        assert "UNIQUE" in repr(caught.value)
        assert cluster.ask(orm.Shop.serials.call()) == {}


def test_a_query_reports_a_missing_row(orm):
    with pytest.raises(orm.Missing):
        orm.Shop().order_of("cup")
    with LocalCluster(orm.Shop) as cluster, pytest.raises(RefusedError, match=orm.Missing.__name__):
        cluster.ask(orm.Shop.order_of.call("cup"))


def test_a_model_that_is_ahead_of_its_migration_fails_until_the_activation(orm):
    old = type("Shop", (orm.Shop,), {"migrations": [""]})
    new = type("Shop", (orm.Shop,), {"migrations": ["", *orm.Shop.migrations]})
    with LocalCluster(old) as cluster:
        cluster.call(old.compare_rows.call())
        cluster.crash(*"ABC")
        cluster.start(*"ABC", machine=new)
        with pytest.raises(CommandError, match="paxos activate"):
            cluster.call(new.place.call(["cup"]))
        cluster.activate(2)
        order = cluster.call(new.place.call(["cup"]))
        assert cluster.ask(new.order_of.call("cup")) == order


@pytest.mark.long
def test_real_nodes_keep_the_rows_through_a_kill_of_all(orm, tmp_path):
    shop = orm.Shop
    with Hosts.of(tmp_path, "ABC") as hosts:
        shutil.copy(orm.__file__, tmp_path / "app.py")
        seen = {}
        for serial in ["cup", "pot"]:
            for node in "AB":
                hosts.start(node, f"paxos node --node {node} --with ../app.py:Shop")
            cluster_file = hosts.path("C", "cluster.toml")
            with blocking.join(cluster_file, "C", machine=shop, shared=True) as cluster:
                seen[serial] = cluster.call(shop.place.call([serial]))
                with pytest.raises(orm.Duplicate):
                    cluster.call(shop.place.call(["lid", serial]))
                assert cluster.ask(shop.serials.call()) == seen
                hosts.stop("A", "B", by=signal.SIGKILL)

"""Migrations that real tools have written. The second one changes a column of a parent table."""

import json
from pathlib import Path

import pytest

from paxos.runtime import RefusedError
from paxos.testing import LocalCluster
from sqlite.solo import App, app

GENERATED = (Path(__file__).parent / "fixtures/generated-migrations.json").read_text()
# A script with this comment is refused. These Python steps change no row of the tests.
HISTORIES = json.loads(GENERATED.replace("-- THIS OPERATION CANNOT BE WRITTEN AS SQL", ""))
OFF = "PRAGMA foreign_keys = OFF;"

FILL = App.run.call("""
    insert into shop_customer(name, boss_id) values ('ann', null), ('bob', 1);
    insert into shop_purchase(customer_id) values (1), (2)
""")
READ = App.read.call("""
    select name, boss_id, seen > '2020' from shop_purchase
    join shop_customer on customer_id = shop_customer.id order by name
""")
ROWS = "[('ann', None, 1), ('bob', 1, 1)]"

pytestmark = [pytest.mark.long, pytest.mark.parametrize("tool", HISTORIES)]


def deploy(cluster, *scripts):
    cluster.crash(*"ABC")
    cluster.start(*"ABC", machine=app(*scripts))
    cluster.activate(len(scripts))


def test_a_history_keeps_all_rows(tool):
    first, second, *rest = HISTORIES[tool]
    with LocalCluster(app(first), seed=1) as cluster:
        cluster.call(FILL)
        if "ON DELETE" in first:
            with pytest.raises(RefusedError, match=OFF):
                deploy(cluster, first, second, *rest)
            second = OFF + second
        deploy(cluster, first, second, *rest)
        assert cluster.ask(READ) == ROWS
        cluster.check_replicas()


def test_a_new_cluster_starts_with_a_whole_history(tool):
    with LocalCluster(app(*HISTORIES[tool]), seed=1) as cluster:
        cluster.call(FILL)
        assert cluster.ask(READ) == ROWS

"""A backup from several directories never starts from the snapshot of an outvoted node."""

import sqlite3
from contextlib import closing

import pytest

from paxos.objects import with_objects
from paxos.runtime._backup.create import rescue
from paxos.runtime._data_dir.verdict import VerdictFile
from paxos.sqlite import export_backup
from runtime.event_loop import in_event_loop, until
from sqlite.shop import Orders, open_shop

EARLIER = list("abcdefghij")
LATER = list("klmnopqrstuvwxyz")


def items_in_backup(root, names):
    paths = [root / name for name in names]
    rescue(paths, root / f"{names}.backup", with_objects(Orders))
    export_backup(root / f"{names}.backup", root / f"{names}.sqlite")
    with closing(sqlite3.connect(root / f"{names}.sqlite")) as connection:
        return [item for (item,) in connection.execute("select item from orders order by id")]


@pytest.mark.parametrize(("older", "newer"), ["AC", "CA"], ids=["newest", "oldest"])
@in_event_loop
async def test_an_outvoted_snapshot_is_not_used(tmp_path, older, newer):
    async with open_shop(tmp_path, snapshot_entries=10) as shop:
        await shop.place(*EARLIER)
        await shop.until_snapshot("C")
        await shop.stop("C")
        shop.edit("C", "update orders set item = 'wrong'")
        await shop.start("C")
        await shop.nodes["A"].call(Orders.compare_rows.call())
        file = VerdictFile(tmp_path / "C", shop.nodes["C"].server.identity.incarnation)
        await until(lambda: file.read().verdict)
        applied_below = shop.nodes[older].server.status().applied_below
        await shop.stop(older)
        await shop.place(*LATER, on="B")
        await until(lambda: shop.nodes[newer].server.status().snapshot_below > applied_below)
    for names in ("AC", "CA"):
        assert items_in_backup(tmp_path, names) == EARLIER + LATER

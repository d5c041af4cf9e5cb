"""Writes `fixtures/records-1.tar.xz`, and must not change it once a release has that format.

pytest tests/boundary/write_fixtures.py
"""

import asyncio
import io
import shutil
import tarfile
from contextlib import suppress
from pathlib import Path

from boundary.bakeries import Bakery
from boundary.kit import Nodes
from boundary.old_classes import Shop, Tally
from boundary.write_old_data import create_small_store
from paxos.runtime import create_backup
from paxos.runtime._recovery.classic_state import CLASSIC_STATE
from runtime.event_loop import in_event_loop

FIXTURE = Path(__file__).with_name("fixtures") / "records-1.tar.xz"


class ClassicTally(Tally):
    machine_name = "Tally"
    runs_on_every_node = True


async def bake(nodes, first, second):
    await nodes.call(Bakery.bake.call(first, 20_000))  # a record in several parts
    await nodes.call(Bakery.bake.call(second, 1))
    with suppress(KeyError):
        await nodes.call(Bakery.discard.call("cake"))
    await nodes.call(Bakery.discard_now.call(first))
    await nodes.call(Bakery.discard_now.call(f"old {first}"))  # this timer fails
    await asyncio.sleep(3)


async def write_new(nodes):
    create_small_store(nodes.cluster, "A", nodes.root / "A")
    await nodes.start("A", Bakery)
    await bake(nodes, "rye", "spelt")
    await create_backup(nodes.cluster, nodes.root / "backup")
    await bake(nodes, "oat", "wheat")


async def write_converted(nodes):
    (nodes.root / "C" / CLASSIC_STATE).touch()  # so C keeps its calls, the boundary and the seal
    await nodes.start("ABC", Shop)
    await nodes.call(Shop.add.call("jam"))
    await asyncio.sleep(1)
    await nodes.stop(*"ABC")
    (nodes.root / "C" / CLASSIC_STATE).unlink()


async def write_kept(nodes):
    await nodes.start("ABC", ClassicTally)
    await nodes.call(Tally.add.call("c"))
    await create_backup(nodes.cluster, io.BytesIO(), node_id="A")  # B has only the entry


async def write_added(nodes):
    await nodes.start("ABC", Bakery)
    await asyncio.sleep(3)
    async with nodes.client() as client:
        await client.activate_version(1)
    await nodes.call(Bakery.bake.call("rye", 2))


@in_event_loop
async def test_write(old, tmp_path):
    (tmp_path / "new").mkdir()
    shutil.copy(old("alone").root / "cluster.toml", tmp_path / "new")
    clusters = {
        write_new: Nodes(tmp_path / "new"),
        write_converted: old("shop"),
        write_kept: old("tally"),
        write_added: old("objects"),
    }
    with tarfile.open(FIXTURE, "w:xz") as archive:
        for write, nodes in clusters.items():
            async with nodes:
                await write(nodes)
            archive.add(nodes.root, write.__name__.removeprefix("write_"))

"""A database counts toward the headroom of its disk, although regular snapshots omit it."""

import asyncio
from contextlib import suppress

import pytest

from paxos._engine.capacity import headroom, quota, snapshot_schedule
from paxos.objects import ClusterFullError
from paxos.runtime._monitors import headroom_driver
from paxos.sqlite import SQLiteStateMachine
from paxos.state_machine import command
from runtime.event_loop import in_event_loop, until
from sqlite.shop import open_shop

pytestmark = pytest.mark.long

PHOTO_BYTES = 64 << 10
SMALL = 8
"""The number of photos from which a state can be refused here."""


class Album(SQLiteStateMachine):
    migrations = ("create table photos(photo)",)

    @command(adds_data=True)
    def add(self) -> None:
        self.db.execute("insert into photos values (zeroblob(?))", [PHOTO_BYTES])

    @command
    def clear(self) -> None:
        self.db.execute("delete from photos")


@pytest.fixture(autouse=True)
def scaled_down(monkeypatch):
    monkeypatch.setattr(headroom, "SMALL_STATE", SMALL * PHOTO_BYTES)
    monkeypatch.setattr(quota, "SMALL_STATE", SMALL * PHOTO_BYTES)
    monkeypatch.setattr(snapshot_schedule, "REPORTED_FROM", PHOTO_BYTES)


async def fill(node):
    """Return how many photos were accepted."""
    accepted = 0
    with suppress(ClusterFullError):
        while accepted < 2 * SMALL:
            await node.call(Album.add.call())
            await asyncio.sleep(0.5)
            accepted += 1
    return accepted


@in_event_loop
async def test_a_full_disk_refuses_rows_until_some_are_deleted(tmp_path, monkeypatch):
    monkeypatch.setattr(headroom_driver, "free_space_of", lambda _: 0)
    async with open_shop(tmp_path, "A", machine=Album, snapshot_entries=5) as shop:
        node = shop.nodes["A"]
        assert await fill(node) == SMALL
        await node.call(Album.clear.call())
        await asyncio.sleep(1)
        assert await fill(node) == SMALL


@in_event_loop
async def test_rows_need_no_memory(tmp_path, monkeypatch):
    monkeypatch.setattr(headroom_driver, "free_space_of", lambda _: 1 << 40)
    monkeypatch.setattr(headroom_driver, "free_pages", lambda _: 0)
    async with open_shop(tmp_path, "A", machine=Album) as shop:
        assert await fill(shop.nodes["A"]) == 2 * SMALL


@in_event_loop
async def test_a_copy_does_not_count_as_the_size_of_the_next_snapshot(tmp_path):
    async with open_shop(tmp_path, "A", machine=Album) as shop:
        await fill(shop.nodes["A"])
        server = shop.nodes["A"].server
        server._service._catch_up.begin_snapshot(is_whole=True)
        await until(lambda: server._service._snapshot.storage.has_copy)
        await shop.nodes["A"].call(Album.add.call())
        await asyncio.sleep(1)
        assert server._store.snapshot.size > SMALL * PHOTO_BYTES
        assert server._service._schedule._footprint.stored < PHOTO_BYTES


@in_event_loop
async def test_a_copy_on_a_tight_disk_is_kept_for_its_reader(tmp_path, monkeypatch):
    monkeypatch.setattr(headroom_driver, "SEGMENT_BYTES", 4 * PHOTO_BYTES)
    async with open_shop(tmp_path, "A", machine=Album) as shop:
        await fill(shop.nodes["A"])
        service = shop.nodes["A"].server._service
        monkeypatch.setattr(service._schedule._footprint, "is_tight", lambda *_: True)
        await shop.nodes["A"].call(Album.add.call())
        await asyncio.sleep(5)
        service._catch_up.begin_snapshot(is_whole=True)
        await asyncio.sleep(3)
        assert service._snapshot.storage.has_copy

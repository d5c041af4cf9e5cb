"""Backups of clusters, and of running and dead nodes. Each must be one prefix of the log."""

import asyncio
import sqlite3
from contextlib import closing
from copy import deepcopy
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

from msgspec import msgpack

from operations.hosts import TIMEOUT
from operations.swarm.app import shop_of
from operations.swarm.clients import PADDING
from operations.swarm.features import action
from operations.swarm.ledger import Ledger, tables_in
from operations.swarm.site import machine_of
from operations.swarm.threads import beside_the_nodes
from paxos import MisuseError, runtime, sqlite
from paxos.runtime._backup.create import rescue
from paxos.runtime._backup.format import BackupError

MAX_ORDERS_DURING_COPY = 5


class Backup(NamedTuple):
    file: Path
    ledger: Ledger
    """What it must contain."""

    release: frozenset
    is_converted: bool
    """Whether it has the state of a class that runs once."""


def new_backup(operator):
    clients = operator.clients
    file = operator.site.new_path()
    return Backup(file, deepcopy(clients.ledger), operator.release, clients.runs_once)


async def take_backup(operator, node=None):
    """Run `paxos backup`, which also makes its node take a snapshot."""
    backup = new_backup(operator)
    options = {"node_id": node and node.name, "timeout": TIMEOUT}
    await operator.insist(
        partial(runtime.create_backup, operator.settings(), backup.file, **options)
    )
    return backup


async def take_snapshots(operator):
    for node in operator.members:
        await take_backup(operator, node)


@action()
async def back_up_cluster(operator):
    node = operator.rng.choice([None, *operator.members])
    async with operator.disturbed(operator.members), operator.clients.ordering(2):
        operator.backup = await take_backup(operator, node)


@action("once sqlite")
async def back_up_between_orders(operator):
    """The node's database has yet to run an order that its snapshot must contain.

    The backup begins with a read, which commits all earlier ones.
    """
    node = operator.rng.choice(operator.members)
    async with asyncio.TaskGroup() as tasks:
        backing_up = tasks.create_task(take_backup(operator, node))
        for _ in range(MAX_ORDERS_DURING_COPY):
            await operator.clients.order("basic")
    operator.backup = backing_up.result()


def merge_directories(operator, nodes):
    """Run `paxos backup --data-dir`, with the directory of each of these nodes."""
    operator.note(f"  back up the directories of {' '.join(map(str, nodes))}")
    backup = new_backup(operator)
    paths = [node.path for node in nodes]
    runtime.create_backup_from_dir(paths, backup.file, machine_of(operator.release))
    return backup if 2 * len(nodes) > len(operator.members) else _without_promises(backup)


@action(weight=2)
async def back_up_running_node(operator):
    node = operator.rng.choice(operator.members)
    await operator.clients.work(3)
    await operator.pause(1.5)  # until the node has saved all of them
    backup = new_backup(operator)
    if "message_network" in operator.switches:
        backup = _without_promises(backup)
    limit = len(operator.clients.orders) + MAX_ORDERS_DURING_COPY

    async def meanwhile(call):
        share = {"open": 0.1, "connect": 0.7}[call]
        if len(operator.clients.orders) < limit and operator.chance(share):
            await operator.clients.order()
            await operator.pause(0, 0.05, 3)
            if "sqlite" in operator.release:
                node.shop.open_reader().close()  # a dashboard, which makes the node commit

    make = machine_of(operator.release)
    program = partial(runtime.create_backup_from_dir, node.path, backup.file, make)
    await beside_the_nodes(program, meanwhile)
    operator.backup = backup


def _without_promises(backup):
    """A minority may lack acknowledged commands, but never half of one."""
    ledger = replace(backup.ledger, positions={}, finished_jobs=set(), has_all_finished_jobs=False)
    ledger.tables = None
    ledger.confirmations = {}
    return backup._replace(ledger=ledger)


@action(weight=1.5)
async def lose_cluster(operator):
    """End all nodes under load, and recover from the directories of one, or of a quorum."""
    nodes = operator.shuffled(operator.members)
    async with operator.clients.ordering(4):
        await operator.pause(0.005, 0.05, 0.5)
        for node in nodes:
            await operator.end(node)
            await operator.pause(0, 0, 0.05)
    quorum = operator.rng.sample(nodes, len(nodes) // 2 + 1)
    named = operator.rng.choice([quorum[:1], quorum])
    try:
        operator.backup = merge_directories(operator, named)
    except BackupError as error:
        if named == quorum or "is ahead of its log" not in str(error):
            raise
        if operator.chance(0.5):
            operator.backup = merge_directories(operator, quorum)
        else:
            operator.backup = _salvage(operator, named)
    await restore(operator, operator.rng.choice([1, len(nodes)]))


def _salvage(operator, nodes):
    """Run `paxos backup --salvage`. The backup may lack only what its warnings admit."""
    backup = new_backup(operator)
    paths = [node.path for node in nodes]
    result = rescue(paths, backup.file, machine_of(operator.release), salvage=True)
    warnings = " ".join(result.warnings())
    operator.note(f"  salvage {' '.join(map(str, nodes))}: {warnings}")
    operator.performed["salvages"] += 1
    if "may run again" in warnings:
        # One log at most was damaged, so three or more have an intact quorum.
        can_be_ahead = "sqlite" in operator.release and len(nodes) < 3
        assert can_be_ahead, "false alarm: no database is ahead of these logs"
        backup.ledger.revived_timers.update(operator.clients.orders)
        if "once" in operator.release:  # a classic database has receipts, with timers and jobs
            backup.ledger.rows_only.update(range(next(operator.clients.numbers)))
    return _without_promises(backup) if "writes may be missing" in warnings else backup


@action()
async def salvage_damaged_log(operator):
    """Stop the cluster, and damage an order in one log. Recover from that node, or from all."""
    clients = operator.clients
    await clients.order("basic")
    number = max(clients.orders)
    await clients.work(operator.rng.randint(0, 2))
    await operator.check_replicas()
    await operator.end(*operator.members, way="stops")
    node = operator.rng.choice(operator.members)
    order = clients.shop.place.call(number, *clients.orders[number], PADDING).payload.rstrip(b"\0")
    damaged = order.replace(b"basic", b"basis")
    if "once" in operator.release:  # the log has the event, but not the call
        order = msgpack.encode("order") + msgpack.encode(number)
        damaged = order.replace(b"order", b"older")
    for file in node.path.glob("segment*"):
        file.write_bytes(file.read_bytes().replace(order, damaged))
    named = operator.rng.choice([[node], operator.members])
    try:
        operator.backup = merge_directories(operator, named)  # the order may have been trimmed
    except BackupError as error:
        if "--salvage" not in str(error):
            raise
        operator.backup = _salvage(operator, named)
    if len(named) >= 3:
        assert operator.backup.ledger.positions, "false alarm: a quorum of the logs is intact"
    await restore(operator, size=1)


@action("sqlite !timers !jobs", weight=1.5)
async def move_file_in(operator):
    """Export the rows as a plain SQLite file, and make a backup for a new cluster from that."""
    backup = await take_backup(operator)
    database = operator.site.new_path()
    sqlite.export_backup(backup.file, database)
    operator.backup = backup._replace(
        file=operator.site.new_path(), release=backup.release | {"objects"}
    )
    shop = shop_of(backup.release)
    move_in = partial(sqlite.import_database, database, operator.backup.file, shop)
    with closing(sqlite3.connect(database)) as plain:
        if tables_in(plain):  # commands have created them, so the migrations lack them
            assert "only the file has" in _refusal_of(move_in), "missed refusal: unknown tables"
            plain.executescript(
                "drop view x_names; drop table x_uses; drop table x_parts; drop table x_tags"
            )
            backup.ledger.batches = []
            backup.ledger.tables = []
    move_in()


def _refusal_of(function):
    try:
        function()
    except MisuseError as error:
        return str(error)
    return ""


async def restore(operator, size):
    """Replace the cluster with one from the latest backup."""
    await operator.clients.close()
    await operator.end(*operator.members, way="kills")
    file, operator.clients.ledger, operator.release, is_converted = operator.backup
    operator.has_boundary = not is_converted
    operator.backup = None
    operator.clients.deploy(operator.release)
    file = operator.site.after_power_cut(file)
    operator.cluster_name += "-2"
    operator.members = [operator.new_node() for _ in range(size)]
    for node in operator.members:
        clock = operator.site.unix_time
        runtime.restore(file, operator.settings(), node.name, node.path, clock=clock)
    await operator.start_cluster()
    await operator.clients.order()
    await operator.check_replicas()
    if "natural" in operator.release:
        _check_hook(operator)


def _check_hook(operator):
    """`on_new_cluster` has taken effect once, with the first slot of this cluster."""
    first_slot = min(operator.site.logs.slots(operator.cluster_name))
    positions = [position for position, _ in operator.members[0].state.sales.restores]
    is_once = positions.count(first_slot) == 1 and positions[-1] == first_slot
    assert is_once, f"wrong replica: on_new_cluster got {positions} for slot {first_slot}"

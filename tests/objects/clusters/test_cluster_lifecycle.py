"""Each way to create a cluster, against each way to run, back up, restore and re-initialize it."""

from __future__ import annotations

import asyncio
import logging
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, replace
from itertools import product
from pathlib import Path

import pytest

from paxos import Quorums, Timing
from paxos.cli._host import node as paxos_node
from paxos.cli._shell.logs import LoggedOutput
from paxos.errors import PaxosError
from paxos.log.entries import Member
from paxos.objects import connect, join, ticking, with_objects
from paxos.runtime import (
    Cluster,
    ClusterMismatchError,
    LogClient,
    RefusedError,
    create_backup,
    create_backup_from_dir,
    create_store,
    restore,
    serve_log,
)
from paxos.state_machine._classes.key_values import KeyValues
from runtime.event_loop import in_event_loop, until
from runtime.loopback import free_addresses


@asynccontextmanager
async def run_paxos_node(cluster, node, data_dir):
    said = []
    out = LoggedOutput(logging.DEBUG)
    out.print = said.append
    task = asyncio.create_task(paxos_node._serve_until_signal(cluster, node, data_dir, out))
    try:
        await until(lambda: bool(said) or task.done())
        if task.done():
            task.result()
        yield
    finally:
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task


@asynccontextmanager
async def run_with_objects(cluster, node, data_dir):
    machine = with_objects(KeyValues)
    async with serve_log(cluster, data_dir, machine, node_id=node) as server, ticking(server):
        yield


PROGRAMS = {
    "join": lambda cluster, node, path: join(cluster, node, data_dir=path),
    "join+machine": lambda cluster, node, path: join(
        cluster, node, data_dir=path, machine=KeyValues
    ),
    "paxos-node": run_paxos_node,
    "serve_log+objects": run_with_objects,
    "serve_log": lambda cluster, node, path: serve_log(cluster, path, KeyValues, node_id=node),
}

CREATORS = {name: name for name in PROGRAMS} | {
    "init": "paxos-node",
    "restore": "join+machine",
    "grown": "join",
}
"""Each way to create a cluster, and the program that its nodes run at first."""

OPERATIONS = "restart", "backup", "backup-data-dir", "wipe", "wipe+init"


def can_open(program, first):
    """Whether a program has everything that the state of the first program needs."""
    return program == first or program != "serve_log"


@dataclass(frozen=True)
class Site:
    cluster: Cluster
    root: Path

    @asynccontextmanager
    async def running(self, program):
        async with AsyncExitStack() as stack:
            starts = [
                stack.enter_async_context(PROGRAMS[program](self.cluster, node, self.root / node))
                for node in self.cluster.addresses
            ]
            tasks = [asyncio.create_task(start) for start in starts]
            try:
                await asyncio.gather(*tasks)
            finally:  # if one node is refused during the bootstrap, the others wait for it
                for task in tasks:
                    task.cancel()
                await asyncio.wait(tasks)
            yield

    def emptied(self, name):
        """The same addresses with empty data directories, where all nodes are initial members."""
        (self.root / "next").mkdir()
        quorums = Quorums.majority(self.cluster.addresses)
        cluster = replace(self.cluster, name=name, joining=frozenset(), quorums=quorums)
        return Site(cluster, self.root / "next")

    def initialized(self):
        for node in self.cluster.addresses:
            create_store(self.cluster, node, self.root / node)
        return self

    def restored(self, file):
        site = self.emptied(self.cluster.name + "-2")
        for node in site.cluster.addresses:
            restore(file, site.cluster, node, site.root / node)
        return site

    def after(self, operation, backup):
        if operation == "backup-data-dir":
            create_backup_from_dir(self.root / "A", backup, with_objects(KeyValues))
        if operation.startswith("backup"):
            return self.restored(backup)
        site = self if operation == "restart" else self.emptied(self.cluster.name)
        return site.initialized() if operation == "wipe+init" else site


async def create(way, addresses, root):
    nodes = "AB" if way == "grown" else "A"
    timing = Timing(interval=0.01, window=0.06, backoff=0.01)
    cluster = Cluster(
        "shop", dict(zip(nodes, addresses, strict=False)), Quorums.majority("A"),
        timing=timing, is_log=True, joining=frozenset(nodes[1:]),
    )  # fmt: skip
    site = Site(cluster, root)
    if way == "init":
        site.initialized()
    elif way == "restore":
        async with site.running(CREATORS[way]):
            await create_backup(cluster, root / "first.backup")
        site = site.restored(root / "first.backup")
    elif way == "grown":
        first = replace(cluster, addresses={"A": addresses[0]}, joining=frozenset())
        async with Site(first, root).running(CREATORS[way]), connect(first) as alone:
            await alone.counter("starts").add()
        members = [Member(node, "", str(at)) for node, at in cluster.addresses.items()]
        async with site.running(CREATORS[way]), LogClient(cluster) as client:
            while len((await client.status()).members) == 1:
                with suppress(RefusedError):  # until B has caught up
                    await client.change_members(members)
    return site


@dataclass
class Seen:
    cluster_id: str
    session_place: int
    token: int | None
    value: str | None


async def use(program, value, *, uses_objects):
    """Read the last value, write this one, and take a lock if there are objects."""
    if uses_objects:
        values = program.dict[str, str]("values")
        before = await values.get("key")
        await values.set("key", value)
    else:
        before = await program.ask(KeyValues.get.call("key"))
        await program.call(KeyValues.put.call("key", value))
    return before


async def visit(cluster, value, *, uses_objects, has_objects):
    async with connect(cluster) as program:
        before, token = await use(program, value, uses_objects=uses_objects), None
        if has_objects:
            async with program.lock("invoices") as held:
                token = held.fencing_token
        caller = program.client._caller
        session = caller._main.session or caller._slow.session
        return Seen(program.client.cluster_id, session.id.place, token, before)


def sweep():
    quick = {("join", "paxos-node", "backup"), ("init", "join", "wipe+init")}
    for each in product(CREATORS, PROGRAMS, OPERATIONS):
        yield pytest.param(*each, marks=() if each in quick else pytest.mark.long)


@pytest.mark.parametrize(("creator", "program", "operation"), list(sweep()))
@pytest.mark.small_segments
@in_event_loop
async def test_data_survives_and_no_identifier_repeats(creator, program, operation, tmp_path):
    first, backup = CREATORS[creator], tmp_path / "shop.backup"
    with free_addresses(2) as addresses:
        site = await create(creator, addresses, tmp_path)
        async with connect(site.cluster) as survivor:
            had_objects = first != "serve_log"
            async with site.running(first):
                await use(survivor, "older", uses_objects=had_objects)
                old = await visit(
                    site.cluster, "old", uses_objects=had_objects, has_objects=had_objects
                )
                if operation == "backup":
                    await create_backup(site.cluster, backup)
            site, is_kept = site.after(operation, backup), not operation.startswith("wipe")

            if is_kept and not can_open(program, first):
                with pytest.raises(PaxosError, match=r"holds the state of|with objects"):
                    async with site.running(program), connect(site.cluster) as client:
                        await client.call(KeyValues.put.call("key", "lost"))
                program = first  # the refusal must have left the data intact

            has_objects = program != "serve_log"
            uses_objects = had_objects if is_kept else has_objects
            async with site.running(program):
                new = await visit(
                    site.cluster, "new", uses_objects=uses_objects, has_objects=has_objects
                )
                if operation == "restart":
                    assert await use(survivor, "again", uses_objects=had_objects) == "new"
                elif not is_kept:
                    with pytest.raises(ClusterMismatchError, match=old.cluster_id):
                        await use(survivor, "again", uses_objects=had_objects)

    assert new.value == ("old" if is_kept else None)
    assert (new.cluster_id == old.cluster_id) == (operation == "restart")
    if operation != "restart":
        assert abs(new.session_place - old.session_place) > 1 << 14  # apart in every slot
    if new.token is not None:
        assert new.token > (old.token or 1 << 40)

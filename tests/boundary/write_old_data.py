"""A program for release 0.11.0. It fills the directories that have a cluster.toml."""

import asyncio
import shutil
import sys
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path

from boundary.old_classes import Shop, Stamps, Tally
from paxos.durable import Owner
from paxos.log import Configurations
from paxos.objects import connect, ticking, with_objects
from paxos.runtime import LogClient, create_backup, read_cluster_file, serve_log
from paxos.state_machine import CommandError
from paxos.store import create_log_store


def settings_of(root):
    return read_cluster_file(root / "cluster.toml")


def create_small_store(cluster, name, data_dir):
    create_log_store(
        data_dir,
        Owner(cluster.name, name, f"of {name}"),
        Configurations.fixed(cluster.initial_configuration),
        window=cluster.log_limits.window,
        secret=bytes(16),
        segment_bytes=1 << 19,
    )


async def are_all_listed(client):
    return all(incarnation for _, incarnation, _ in (await client.status()).members)


@asynccontextmanager
async def running(root, make):
    """Yield a client, the servers, and a function that stops a node once it has caught up."""
    cluster = settings_of(root)
    async with AsyncExitStack() as stack:
        stacks = {
            name: await stack.enter_async_context(AsyncExitStack()) for name in cluster.addresses
        }
        servers = {}
        for name, own in stacks.items():
            if not (root / name).exists():
                create_small_store(cluster, name, root / name)
            servers[name] = await own.enter_async_context(serve_log(cluster, root / name, make))

        async def stop(name):
            await servers.pop(name).read_barrier()
            await stacks[name].aclose()

        async with LogClient(cluster) as client:
            while not await are_all_listed(client):  # noqa: ASYNC110 - nothing announces it
                await asyncio.sleep(0.02)
            yield client, servers, stop
        for server in servers.values():
            await server.read_barrier()


async def shop(root, lagging=""):
    async with running(root, with_objects(Shop)) as (client, servers, stop):
        await client.call(Shop.add.call("tea", 5))
        await client.call(Shop.remind_in.call(600, "ann", "tea"))
        for name in "ABC":  # each node has a snapshot, and calls after it
            await create_backup(settings_of(root), root / "backup", node_id=name)
        if lagging:
            await stop(lagging)
        await client.call(Shop.remind_in.call(0, "bob", "milk"))
        await client.call(Shop.order.call("tea", 2))
        with suppress(CommandError):
            await client.call(Shop.order.call("tea", 9))
        await client.call(Shop.add.call("jam"))
        async with AsyncExitStack() as clocks:
            for server in servers.values():
                await clocks.enter_async_context(ticking(server))
            machine = servers["A"].replica.machine
            while not machine.count_kept_timers():  # noqa: ASYNC110 - as above
                await asyncio.sleep(0.02)  # the timer of bob fails


async def tally(root, killed=None):
    async with running(root, Tally) as (client, _, _):
        for key in "aab":
            await client.call(Tally.add.call(key))
        if killed is not None:
            await asyncio.sleep(1)  # the nodes record their results
            shutil.copytree(root, killed)


async def stamps(root):
    async with running(root, with_objects(Stamps)) as (client, _, _):
        await client.call(Stamps.stamp.call())
        async with connect(settings_of(root)) as cluster:
            await cluster.dict[str, int]("prices").set("tea", 3)


async def objects(root):
    async with running(root, with_objects()) as _, connect(settings_of(root)) as cluster:
        await cluster.dict[str, int]("prices").set("tea", 3)


async def read_tally(root):
    async with running(root, Tally) as (client, _, _):
        sys.stdout.write(f"{await client.ask(Tally.all.call())}\n")


async def write_all(root):
    await asyncio.gather(
        shop(root / "shop"),
        shop(root / "lagging", lagging="C"),
        tally(root / "tally", killed=root / "killed"),
        tally(root / "alone"),
        stamps(root / "stamps"),
        objects(root / "objects"),
    )


if __name__ == "__main__":
    action = {"write": write_all, "read": read_tally}[sys.argv[1]]
    asyncio.run(action(Path(sys.argv[2])))

"""Run the load on real nodes in virtual time, while nodes crash and links are cut.

Usage, from `tests`: python -m load.storms FIRST_SEED COUNT [--messages] [--full] [--stop]
"""

import argparse
import asyncio
import logging
import random
import sys
import traceback
from collections import Counter
from contextlib import suppress
from dataclasses import replace
from unittest.mock import patch

from load.keys import EphemeralKeys, Transfers, Watches
from load.locks import Contention, OwnLock
from load.queues import Jobs, OwnQueues, Pops
from load.run import PROMPT, Load
from paxos.objects import ClusterFullError, FaultError
from paxos.objects._leases import locks
from paxos.objects._waiting import waits as waits_module
from paxos.testing import AsyncLocalCluster, run_in_virtual_time
from runtime.event_loop import other_tasks
from runtime.faulty_network import Faults, FaultyCluster

ACTIVITIES = [Jobs, Contention, EphemeralKeys, OwnLock, Jobs, OwnQueues, Pops, Watches, Transfers]

OBJECT_BYTES = 200_000


async def cause_outage(local, load, rng):
    """Crash or cut off the leader, other nodes or clients, for less or more than a lease."""
    leader = await local.leader()
    nodes = rng.choice([[leader], [rng.choice(local.nodes)], local.nodes])
    seconds = rng.choice([0.3, 0.9, 2.5, 5, 12]) * rng.uniform(0.8, 1.2)
    kind = rng.choice(["crash", "nodes", "clients", "clients"])
    if kind == "crash":
        await local.crash(*nodes)
    else:
        clients = rng.sample(list(load.clients), min(2, len(load.clients)))
        for name in nodes if kind == "nodes" else clients:
            local.cut(name)
    await asyncio.sleep(seconds)
    local.heal()
    if kind == "crash":
        await local.start(*nodes)


async def lose_replies(local, load, rng):
    """Cut clients off in mid-call, repeatedly, so that calls time out but leases survive."""
    for _ in range(10):
        await load.until_busy(within=0.002)
        for name in load.clients:
            local.cut(name)
        await asyncio.sleep(PROMPT * rng.uniform(1, 2))
        local.heal()
        await asyncio.sleep(0.05)


async def disturb(local, load, rng):
    outages = rng.choice([0, 1, 3])
    await asyncio.sleep(rng.uniform(0.5, 2) if outages else 6)
    for _ in range(outages):
        await load.until_busy()
        load.begin_outage()
        if rng.random() < 0.5:
            await lose_replies(local, load, rng)
            await load.until_busy()
        await cause_outage(local, load, rng)
        await asyncio.sleep(rng.choice([0.005, 0.5, 2]) * rng.random())
    return outages


async def fill_and_drain(local, load, rng, is_over):
    """Keep filling the cluster, at times beyond its reserve, and emptying it again."""
    async with local.connect("filler") as client:
        ballast = client.dict[int, bytes]("ballast")
        while not is_over.is_set():
            with suppress(FaultError):
                size = rng.choice([OBJECT_BYTES // 40, OBJECT_BYTES // 3])
                try:
                    for key in range(100):
                        await ballast.set(key, bytes(size))
                except ClusterFullError:
                    load.steps["full"] += 1
                await asyncio.sleep(rng.choice([0.05, 0.5, 3]))
            with suppress(FaultError):
                await ballast.delete()
            await asyncio.sleep(rng.random())
        await ballast.delete()


async def storm(seed, rng, on_messages, fills_up):
    unhandled = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: unhandled.append(context))
    kinds = dict.fromkeys([ACTIVITIES[seed % len(ACTIVITIES)], rng.choice(ACTIVITIES)])
    if on_messages:
        cluster = FaultyCluster(seed=seed)
    else:  # one node is much cheaper, and shows a client most of the same faults
        cluster = AsyncLocalCluster(seed=seed, nodes=rng.choice(["A", "A", "ABC"]))
    if fills_up:
        cluster._own_settings = replace(cluster._own_settings, object_bytes=OBJECT_BYTES)
    async with cluster as local:
        load = Load(local.connect, seed, kinds)
        if on_messages or fills_up:
            load.begin_outage()
        async with load.running():
            is_over = asyncio.Event()
            async with asyncio.TaskGroup() as tasks:
                if fills_up:
                    tide = random.Random(f"tide {seed}")
                    tasks.create_task(fill_and_drain(local, load, tide, is_over))
                outages = await disturb(local, load, rng)
                if on_messages:
                    local.broker.faults = Faults()
                is_over.set()
            if outages or on_messages or fills_up:
                load.end_outage()
    assert not unhandled, unhandled
    assert not other_tasks(), other_tasks()
    return load.steps


def run_seed(seed, *, on_messages=False, fills_up=False):
    """Run one storm, and return how many steps of each activity were completed."""
    rng = random.Random(f"storm {seed}")
    # With low limits, a few tasks behave as thousands would, and a leaked claim shows.
    waits = {"MAX_OWN_POLLS": rng.choice([0, 64]), "MAX_RECEIVERS": rng.choice([1, 64])}
    with patch.multiple(locks, MAX_LOCKS=4, MAX_JOBS=16), patch.multiple(waits_module, **waits):
        return run_in_virtual_time(storm(seed, rng, on_messages, fills_up))


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("first", type=int)
    parser.add_argument("count", type=int)
    parser.add_argument("--messages", action="store_true", help="use a faulty MessageNetwork")
    parser.add_argument("--full", action="store_true", help="keep filling and draining the cluster")
    parser.add_argument("--stop", action="store_true", help="stop at the first failure")
    arguments = parser.parse_args()
    logging.disable(logging.WARNING)
    steps = Counter()
    failed = []
    for seed in range(arguments.first, arguments.first + arguments.count):
        try:
            steps += run_seed(seed, on_messages=arguments.messages, fills_up=arguments.full)
        except Exception:  # noqa: BLE001 - the other seeds still run
            sys.stdout.write(f"Seed {seed} failed:\n{traceback.format_exc()}")
            failed.append(seed)
            if arguments.stop:
                break
    sys.stdout.write(f"Completed steps: {dict(steps)}\nFailed seeds: {failed}\n")
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main()

"""Faults at moments that the random sequences rarely hit. `PAXOS_SEEDS` runs more seeds."""

import asyncio
import os
from contextlib import suppress

import pytest

from operations.deployments import KEY
from operations.hosts import TIMEOUT
from operations.sequences import FILLER_BYTES, run_procedure
from operations.test_procedures import found
from paxos._engine.replication.streams import SILENCE_TIMEOUT
from paxos.errors import FaultError
from paxos.log.entries import Commands
from paxos.log.events import EntryChosen
from paxos.objects._machine.machine import Objects
from paxos.objects._node.combined import MARK, with_objects
from paxos.runtime import LogClient, RefusedError
from paxos.runtime._errors import ClusterFullError
from paxos.state_machine._classes.key_values import KeyValues


async def remove_during_outage(operator):
    """Try to remove a healthy member, just after so many went silent that it is needed."""
    await operator._start_all_members()
    leader = await operator._leader()
    followers = [node for node in operator.members if node is not leader]
    needed, *silent = operator.rng.sample(followers, len(operator.members) // 2 + 1)
    members = leader.server.node.log.configurations.newest.members
    wanted = [member for member in members if member.node_id != needed.name]
    changes = operator.site.logs.changes(operator.cluster_name)
    async with LogClient(operator.settings(), node_id=leader.name, pinned=True) as client:
        await client.status(timeout=TIMEOUT)
        outage = asyncio.gather(*[operator.site.isolate(node, 2) for node in silent])
        await asyncio.sleep(0)
        with suppress(FaultError, RefusedError):
            await client.change_members(wanted, timeout=1.5)
        is_unchanged = operator.site.logs.changes(operator.cluster_name) == changes
        assert is_unchanged, "stuck: a change has left too few members that answer"
        await outage


def is_fetching(node):
    return node.server and node.server._service._catch_up._fetching._procedure is not None


async def interrupt_catch_up(operator):
    """Cut off a member while it fetches a snapshot. No later write may come to its aid."""
    await operator._start_all_members()
    node = operator.rng.choice(operator.members)
    needed_slot = node.server.node.log.chosen_below
    operator.site.kill(node)
    operator._writer.cancel()
    async with LogClient(operator.settings()) as client:
        while any(it.server._store.first_kept <= needed_slot for it in operator._serving()):
            await operator._write(client, TIMEOUT)
    await asyncio.sleep(1)  # the others finish their snapshots
    operator._start_member(node)
    await operator.site.until(lambda: is_fetching(node), f"{node} fetches", interval=0.0004)
    await operator.site.isolate(node, SILENCE_TIMEOUT + 1)  # its connections lose their data
    await operator.check_replica(node)
    operator._writer = operator._tasks.create_task(operator._keep_writing())


async def fill_without_replies(operator):
    """Fill the cluster while the first reply to each write is lost. No outcome may be unknown."""
    chosen = set()

    def lose_reply(event):
        if isinstance(event, EntryChosen) and isinstance(event.proposal.value, Commands):
            keys = set(KEY.findall(b"".join(event.proposal.value.commands)))
            if keys - chosen and client._connection is not None:
                client._connection.abort()
            chosen.update(keys)

    leader = await operator._leader()
    async with LogClient(operator.settings(), node_id=leader.name, pinned=True) as client:
        await operator._activate_objects(client)
        unsubscribe = leader.server.watch(lose_reply)
        with suppress(ClusterFullError):
            while True:
                # Unlike a key, an item would add data again when it is retried.
                item = next(operator._keys).encode() + bytes(FILLER_BYTES)
                append = Objects.append.call("jobs", "queue", item)
                await client.command(MARK + append.payload, timeout=TIMEOUT)
        unsubscribe()


@pytest.mark.long
@pytest.mark.parametrize("seed", range(int(os.environ.get("PAXOS_SEEDS", "2"))))
@pytest.mark.parametrize("action", [remove_during_outage, interrupt_catch_up, fill_without_replies])
def test_a_timed_fault_violates_nothing(action, seed):
    async def procedure(operator):
        operator.site.slow_down_disks()
        operator.site.make = with_objects(KeyValues)
        operator.site._snapshot_entries = 10
        await found(operator, "ABC")
        await operator._start_load()
        await action(operator)
        await operator._check_all_replicas()

    run_procedure(procedure, seed)

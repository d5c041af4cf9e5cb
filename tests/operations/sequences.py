# ruff: noqa: T201 - a sweep prints its results
"""Seeded sequences of an operator's actions on one site, under load and with crashes.

The checks:

- No two sets of nodes accept writes under one cluster name.
- No acknowledged write is lost, except those after the backup that is restored.
- Every action completes, or is refused with a remedy, which the operator then follows.
- Only a node that was removed stops by itself.

To run the seeds from 0 to 1999: `cd tests && python -m operations.sequences 0 2000`.
Append `--message-network` to run them on a faulty `MessageNetwork`.
"""

import asyncio
import logging
import re
import sys
import traceback
from collections import Counter
from contextlib import asynccontextmanager, suppress
from functools import partial
from itertools import count
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

from operations.hosts import TIMEOUT, LogsByName, MessageSite, Site, simulated
from paxos.cli.client import change_members
from paxos.errors import FaultError, MisuseError
from paxos.proof.rules.breakage import UNBROKEN
from paxos.runtime import LogClient, create_backup_from_dir, create_store, restore
from paxos.state_machine.key_values import KeyValues
from paxos.testing import run_in_virtual_time

ACTIONS_PER_SEQUENCE = 16
NAMES = "ABCDEF"
PORTS = range(1, 10)
MAX_MEMBERS = 5

WEIGHTS = {
    "add": 4,
    "remove": 2,
    "rebuild": 5,
    "move": 1,
    "transfer": 1,
    "take_down": 3,
    "restart": 2,
    "back_up": 1,
    "restore": 1,
    "start_removed": 3,
    "start_from_before_restore": 2,
}


class Operator:
    """Performs the actions. Each returns False if it does not apply to the site as it is."""

    def __init__(self, root, rng, tasks, new_site=Site):
        self.site = new_site(root, rng, tasks, LogsByName())
        self.rng = rng
        self.history = []
        self.performed = Counter()
        self.cluster_name = "site"
        self.members = []
        self.removed = []
        self.before_restore = []
        self.backup = None
        self.acknowledged = []
        self._tasks = tasks
        self._keys = map(str, count())
        self._positions = set()
        self._writer = None

    def note(self, text):
        self.history.append(f"{self.site.now():7.3f} {text}")

    async def run(self):
        self.members = self._new_members()
        if self.rng.random() < 0.3:  # as with `paxos init`, where no incarnations are agreed
            for node in self.members:
                create_store(self.settings(), node.name, node.path)
            self._start_quorum_of(self.members)
        else:
            for node in self.members:
                self.start(node, self.settings())
        await self._start_load()
        while self.performed.total() < ACTIONS_PER_SEQUENCE:
            (action,) = self.rng.choices(list(WEIGHTS), list(WEIGHTS.values()))
            self.note(action)
            if await getattr(self, action)() is False:
                self.history.pop()
                continue
            self.performed[action] += 1
            await self.check_available()
        await self._check_all_replicas()

    # Settings and processes.

    def settings(self, *joining):
        names = [node.name for node in joining]
        return self.site.settings(self.cluster_name, [*self.members, *joining], names)

    def _new_members(self):
        size = self.rng.choice([1, 2, 3, 3, 3])
        pairs = zip(self.rng.sample(NAMES, size), self.rng.sample(PORTS, size), strict=True)
        return [self.site.new_node(name, port) for name, port in pairs]

    def _free_port(self):
        taken = [node.port for node in self.members]
        return self.rng.choice([port for port in PORTS if port not in taken])

    def start(self, node, settings):
        for other in self.site.nodes:
            if self.site.address_of(other) == self.site.address_of(node):
                self.site.kill(other)
        self.note(f"  start {node} with {list(settings.addresses)}, {set(settings.joining)} join")
        self.site.start(node, settings)

    def _start_member(self, node):
        """Start a member with current settings, stale ones, or those of a cluster of one."""
        alone = self.site.settings(self.cluster_name, [node])
        self.start(node, self.rng.choice([self.settings(), node.settings or alone, alone]))

    def _start_quorum_of(self, nodes, of_size=0):
        while 2 * sum(node.is_running for node in nodes) <= (of_size or len(nodes)):
            self._start_member(self.rng.choice([node for node in nodes if not node.is_running]))

    def _running(self):
        return [node for node in self.members if node.is_running]

    async def _end(self, node):
        is_clean = self.rng.random() < 0.5
        self.note(f"  {'stop' if is_clean else 'kill'} {node}")
        if is_clean:
            await self.site.stop(node)
        else:
            self.site.kill(node)

    @asynccontextmanager
    async def _with_fault(self, nodes):
        """Sometimes crash or isolate one of these nodes at a random moment of the block."""
        fault = None
        if self.rng.random() < 0.3:
            fault = self._tasks.create_task(self._fault(self.rng.choice(nodes)))
        yield
        if fault is not None:
            await fault

    async def _fault(self, node):
        await asyncio.sleep(self.rng.uniform(0, self.rng.choice([0.01, 0.5])))
        if self.rng.random() < 0.3:
            self.note(f"  isolate {node}")
            self.site.network.cuts.add(frozenset({node.name}))
            await asyncio.sleep(self.rng.uniform(0, 1))
            self.site.network.heal(self.site.network.cuts)
        elif node.is_running:
            self.note(f"  crash {node}")
            self.start(node, node.settings)

    # Load and checks.

    async def _start_load(self):
        await self.check_available()
        await self.site.until(lambda: all(node.server for node in self._running()), "all serve")
        self._writer = self._tasks.create_task(self._keep_writing())

    async def _keep_writing(self):
        while True:
            async with LogClient(self.settings()) as client:
                with suppress(FaultError):
                    while True:
                        await self._write(client, timeout=2)
                        await asyncio.sleep(self.rng.uniform(0, 0.6))
            await asyncio.sleep(0.1)

    async def _write(self, client, timeout):
        key = next(self._keys)
        position = await client.call(KeyValues.put.call(key, ""), timeout=timeout)
        assert position not in self._positions, f"split brain: two writes are number {position}"
        self._positions.add(position)
        self.acknowledged.append(key)

    async def check_available(self):
        self._check_not_removed(self.members)
        async with LogClient(self.settings()) as client:
            await self._write(client, TIMEOUT)
        self.site.check()

    def _check_not_removed(self, nodes):
        for node in nodes:
            if node.process is not None:
                assert not node.process.was_removed, f"{node} stopped, but was not removed"

    async def check_replica(self, node):
        """Wait until a node has all acknowledged writes, and return them."""
        expected = set(self.acknowledged)
        await self.site.until(
            lambda: node.server and expected <= node.server.machine.values.keys(),
            f"{node} has all acknowledged writes",
        )
        return expected

    async def _check_all_replicas(self):
        self._writer.cancel()
        for node in self.members:
            if not node.is_running:
                self._start_member(node)
        for node in self.members:
            await self.check_replica(node)
        self.site.check()

    async def expect_refusal(self, node, remedy):
        await self.site.until(lambda: node.server or not node.is_running, f"{node} is refused")
        assert node.server is None, f"split brain: {node} serves with the wrong settings"
        assert re.search(remedy, node.process.refusal), f"no remedy: {node.process.refusal}"

    # Membership changes.

    async def _change(self, wanted, add=(), remove=(), move=()):
        """Run `paxos members`, again if a crash interrupts it, until a quorum has the change."""
        self._start_quorum_of(wanted)
        self.note(f"  members add {add}, remove {remove}, move {move}")
        deadline = self.site.now() + TIMEOUT
        async with self._with_fault([*self.members, *wanted]):
            while not self._is_in_effect(wanted):
                self._check_not_removed(wanted)
                try:
                    await change_members(self.settings(), 3, add, remove, move)
                except (FaultError, MisuseError) as error:
                    self.note(f"  {error}")
                    if "stop the nodes that belong to another cluster" in str(error):
                        for node in filter(self._may_look_foreign, self.removed):
                            self.site.kill(node)
                assert self.site.now() < deadline, "stuck: the members do not change"
                await asyncio.sleep(0.1)
        self.members = wanted

    def _is_in_effect(self, wanted):
        """Whether all running members of the new set know that it alone decides."""
        expected = sorted(map(self.site.argument_for, wanted))
        informed = 0
        for node in wanted:
            if node.server is not None and node.server.node.log.is_listed:
                members = node.server.node.log.configurations.members
                informed += expected == [f"{it.node_id}={it.address}" for it in members]
        running = sum(node.is_running for node in wanted)
        return informed == running and 2 * informed > len(wanted)

    async def join(self, node):
        for other in self.site.nodes:
            if other.name == node.name:
                self.site.kill(other)
        known = self.rng.choice([self.members, [self.rng.choice(self._running())]])
        self.start(node, self.site.settings(self.cluster_name, [*known, node], [node.name]))
        await self.site.until(lambda: node.server, f"{node} serves")
        await self._change([*self.members, node], add=[self.site.argument_for(node)])

    async def leave(self, node):
        await self._change([it for it in self.members if it is not node], remove=[node.name])

    async def add(self):
        """Add a new directory, whose name may have been used before, or one that was removed."""
        if len(self.members) == MAX_MEMBERS:
            return False
        names = [node.name for node in self.members]
        name = self.rng.choice([name for name in NAMES if name not in names])
        earlier = [node for node in self.removed if node.name == name]
        if earlier and self.rng.random() < 0.5:
            return await self.add_again(self.rng.choice(earlier))
        return await self.join(self.site.new_node(name, self._free_port()))

    async def add_again(self, node):
        """Add a removed node with its old directory, or with an empty one if it is told to."""
        self.site.kill(node)
        node.port = self._free_port()
        self.start(node, self.settings(node))
        await self.site.until(
            lambda: self._knows_removal(node) or self._needs_empty_directory(node),
            f"{node} knows its removal",
        )
        can_reuse = self._knows_removal(node)
        await self.site.stop(node)
        self.removed.remove(node)
        await self.join(node if can_reuse else self.site.new_node(node.name, node.port))

    def _may_look_foreign(self, node):
        """Only a node that never learned its cluster's ID may be mistaken for a foreign one."""
        return node.server is not None and not node.server.cluster_id

    def _needs_empty_directory(self, node):
        remedy = "start it with an empty data directory"
        return self._may_look_foreign(node) and remedy in node.server._dispute()

    def _knows_removal(self, node):
        return node.process.was_removed or (node.server and not node.server.node.log.is_member)

    async def remove(self):
        if len(self.members) == 1:
            return False
        node = self.rng.choice(self.members)
        process = node.process if node.server and node.server.leader else None
        await self.leave(node)
        self.removed.append(node)
        if process is not None and node.process is process:
            await self.site.until(lambda: process.was_removed, f"{node} reports its removal")
        return True

    async def rebuild(self):
        """Lose a member, remove it, and add an empty directory under its name."""
        if len(self.members) < 3:
            return False
        lost = self.rng.choice(self.members)
        others = [node for node in self.members if node is not lost]
        self.note(f"  lose {lost}")
        self.site.kill(lost)
        self._start_quorum_of(others, of_size=len(self.members))
        await self.check_available()
        node = self.site.new_node(lost.name, lost.port)
        if self.rng.random() < 0.3:  # its process manager restarts it on the wiped disk
            self.start(node, self.settings())
            await self.expect_refusal(node, remedy="replace the node|paxos init --node")
        await self.leave(lost)
        self.removed.append(lost)  # the old disk may turn up again
        node.port = self.rng.choice([lost.port, self._free_port()])
        return await self.join(node)

    async def move(self):
        if isinstance(self.site, MessageSite):
            return False
        node = self.rng.choice(self.members)
        await self._end(node)
        node.port = self._free_port()
        self.start(node, self.settings())
        return await self._change(self.members, move=[self.site.argument_for(node)])

    # Other actions.

    async def transfer(self):
        node = self.rng.choice(self._running())
        await self.check_replica(node)
        deadline = self.site.now() + TIMEOUT
        async with LogClient(self.settings()) as client:
            while not node.server.leads:
                assert self.site.now() < deadline, f"stuck: {node} does not take over"
                await client.transfer_leadership(node.name, timeout=TIMEOUT)
                await asyncio.sleep(0.1)

    async def take_down(self):
        """End a member, which stays down until it is needed for a quorum."""
        await self._end(self.rng.choice(self._running()))
        self._start_quorum_of(self.members)

    async def restart(self):
        node = self.rng.choice(self.members)
        await self._end(node)
        self._start_member(node)

    async def back_up(self):
        node = self.rng.choice(self._running())
        contents = await self.check_replica(node)
        await asyncio.sleep(0.01)  # until they are on its disk
        file = self.site.new_path()
        create_backup_from_dir(node.path, file, KeyValues)
        self.backup = file, contents

    async def restore(self):
        if self.backup is None:
            await self.back_up()
        await self._check_all_replicas()
        for node in self.site.nodes:
            self.site.kill(node)
        file, contents = self.backup
        self.acknowledged = sorted(contents)
        self._positions.clear()
        self.before_restore += self.members
        self.removed = []
        self.cluster_name += "-2"
        self.members = self._new_members()
        for node in self.members:
            restore(file, self.settings(), node.name, node.path, clock=self.site.unix_time)
            if len(self.members) > 1 and self.rng.random() < 0.5:
                self.start(node, self.site.settings(self.cluster_name, [node]))
                await self.expect_refusal(node, remedy="Start it with the cluster file")
            self.start(node, self.settings())
        async with self._with_fault(self.members):
            await self.check_available()
        await self._start_load()

    def _startable(self, nodes):
        address_of = self.site.address_of
        taken = [address_of(node) for node in self._running()]
        return [node for node in nodes if address_of(node) not in taken and not node.is_running]

    async def start_removed(self):
        """Start a removed node, perhaps as a cluster of one, and send it a write."""
        nodes = self._startable(self.removed)
        if not nodes:
            return False
        node = self.rng.choice(nodes)
        node.stops_once_removed = self.rng.random() < 0.5
        alone = self.site.settings(self.cluster_name, [node])
        self.start(node, self.rng.choice([node.settings or alone, alone]))
        async with LogClient(alone) as client:
            with suppress(FaultError):
                await self._write(client, timeout=0.8)
        return True

    async def start_from_before_restore(self):
        nodes = self._startable(self.before_restore)
        if not nodes:
            return False
        node = self.rng.choice(nodes)
        self.start(node, node.settings)
        await asyncio.sleep(0.2)
        return True


async def _run(procedure, seed, root, new_operator):
    rng = Random(seed)
    try:
        async with asyncio.TaskGroup() as tasks:
            operator = new_operator(root, rng, tasks)
            site = operator.site
            try:
                await procedure(operator)
            finally:
                operator.history += site.describe()
            for node in site.nodes:
                site.kill(node)
    except ExceptionGroup as group:
        error = group.exceptions[0]
        error.add_note("\n".join([f"seed {seed}", *operator.history]))
        raise error from None
    return operator.performed


def run_sequence(seed, breakage=UNBROKEN):
    """Run one sequence, and return how often it performed each action."""
    return run_procedure(Operator.run, seed, breakage)


def run_on_message_network(seed):
    """Like `run_sequence`, on a network that drops, duplicates, reorders and replays messages."""
    return run_procedure(Operator.run, seed, new_operator=partial(Operator, new_site=MessageSite))


def run_procedure(procedure, seed=0, breakage=UNBROKEN, new_operator=Operator):
    """Call an async function with the operator of a new site."""
    with TemporaryDirectory() as root, simulated(seed, breakage):
        return run_in_virtual_time(_run(procedure, seed, Path(root), new_operator))


def sweep(run, first, end):
    """Call `run` with each seed, print the failures, and return whether there were any."""
    logging.disable()
    performed = Counter()
    failures = 0
    for seed in range(first, end):
        try:
            performed += run(seed)
        except Exception as error:  # noqa: BLE001 - a sweep reports all failures
            failures += 1
            print(f"FAILED {seed}:", *traceback.format_exception_only(error), flush=True)
    print(f"{end - first} sequences, {failures} failed: {dict(performed)}")
    return bool(failures)


if __name__ == "__main__":
    run = run_on_message_network if sys.argv[3:] == ["--message-network"] else run_sequence
    sys.exit(sweep(run, *map(int, sys.argv[1:3])))

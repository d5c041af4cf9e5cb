# ruff: noqa: T201 - a sweep prints its results
"""Seeded sequences of an operator's actions on one site, under load and with crashes.

The checks:

- No two sets of nodes accept writes under one cluster name.
- No acknowledged write is lost, except those after the backup that is restored.
- A restored cluster uses no slot of the lost one.
- Every action completes, or is refused with a remedy, which the operator then follows.
- A node stops by itself only if it was removed or its disk fails. None raises a divergence alarm.
- A power cut during a node's first start leaves either no log or a complete one.
- A joining node durably records which cluster it is joining before it admits a peer.
- A burst of writes never takes a cluster to twice its quota.
- On a `MessageNetwork`, no late packet reopens a connection.
- What a call promises is true when it returns (see `promises.py`):
  - After `paxos members`, enough new members have saved the change.
  - A change based on an outdated member list has no effect, even if it is forced.
  - No write is acknowledged unless a quorum has working disks.
  - After `read_barrier`, the node has every acknowledged write, even if it is a new or deposed
    leader.
  - A backup survives a power cut. One that is merged from a quorum has every acknowledged write,
    despite competing ballots.
  - An online backup has every acknowledged write, even if it starts on a node that lags.
  - A write that is reported as not applied, for example by a full cluster, is never applied.

The disks are slow, and lose unsynced data in a power cut: see `disks.py`.

To run the seeds from 0 to 1999: `cd tests && python -m operations.sequences 0 2000`.
Append `--message-network` to run them on a faulty `MessageNetwork`. A sweep uses all cores, unless
`--workers` limits it.
"""

import asyncio
import gc
import json
import logging
import re
import sys
import traceback
from argparse import ArgumentParser
from collections import Counter
from contextlib import asynccontextmanager, suppress
from functools import partial
from itertools import combinations, count, permutations
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from unittest.mock import patch

from operations.hosts import OBJECT_BYTES, TIMEOUT, LogsByName, MessageSite, Site, simulated
from operations.loop import run_site
from operations.promises import (
    FILLER,
    Denials,
    MembersCommand,
    check_read_barrier,
    has_filler,
    keys_in,
    values_of,
)
from paxos import state_machine
from paxos._engine.cluster.identity import SLOTS_A_SECOND
from paxos._engine.divergence.monitor import CHECK_DELAY
from paxos._engine.peers.standing import Condition
from paxos.cli._client.commands import change_members
from paxos.errors import FaultError, MisuseError
from paxos.log.entries import Member
from paxos.objects._machine.machine import Objects
from paxos.objects._node.combined import MARK, with_objects
from paxos.proof.rules.breakage import UNBROKEN
from paxos.proof.sim.campaign import local_workers
from paxos.runtime import (
    LogClient,
    RefusedError,
    UnknownOutcomeError,
    create_backup,
    create_backup_from_dir,
    create_store,
    read_backup,
    restore,
)
from paxos.runtime._backup.create import rescue
from paxos.runtime._backup.format import BackupError
from paxos.runtime._bootstrap.first_start import inspect_bootstrap
from paxos.runtime._errors import ClusterFullError
from paxos.state_machine._calls.sessions import SessionLimits
from paxos.state_machine._classes.key_values import KeyValues
from paxos.testing._virtual_network import on
from support.early_start import starting_with_a_quorum

ACTIONS_PER_SEQUENCE = 16
NAMES = "ABCDEF"
PORTS = range(1, 10)
MAX_MEMBERS = 5
SHARE_WITH_OBJECTS = 0.25
SHARE_THAT_RUNS_ONCE = 0.6
FILLER_BYTES = OBJECT_BYTES // 8
BURST = 24
"""This many concurrent writes of filler add up to three times a cluster's quota."""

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
    "lose_cluster": 1,
    "black_out": 1,
    "break_disks": 1,
    "cut_off_leader": 1,
    "back_up_through_laggard": 1,
    "roll_back": 1,
    "join_with_other_limits": 1,
    "fill": 3,
    "start_removed": 3,
    "start_from_before_restore": 2,
}


class Register(state_machine.TypedStateMachine):
    """Like `KeyValues`, but its commands run once."""

    values: dict[str, str]

    @state_machine.command(adds_data=False)  # it checks that a full cluster is available
    def put(self, key: str, value: str) -> int:
        if key in self.values:
            raise ValueError(f"{key} is written twice")
        self.values[key] = value
        return len(self.values)


def _has_data(path):
    return path.is_file() and path.stat().st_size > 0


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
        self._own_class = KeyValues
        self._tasks = tasks
        self._denials = Denials(self.site)
        self._keys = (f"<site/{number}>" for number in count())
        self._positions = set()
        self._writer = None
        self._bootstrapped_at = self.site.unix_time()

    def note(self, text):
        self.history.append(f"{self.site.now():7.3f} {text}")

    async def run(self):
        self.site.slow_down_disks()
        if self.rng.random() < SHARE_THAT_RUNS_ONCE:
            self._own_class = self.site.make = Register
        if self.rng.random() < SHARE_WITH_OBJECTS:
            self.site.make = with_objects(self._own_class)
        self.members = self._new_members()
        if self.rng.random() < 0.3:  # as in earlier releases, where no incarnations are agreed
            for node in self.members:
                create_store(self.settings(), node.name, node.path)
                self.site.cut_power(node)
            self._start_quorum_of(self.members)
        else:
            for node in self.members:
                self.start(node, self.settings())
        with starting_with_a_quorum():
            await self._start_load()
        while self.performed.total() < ACTIONS_PER_SEQUENCE:
            (action,) = self.rng.choices(list(WEIGHTS), list(WEIGHTS.values()))
            self.note(action)
            earlier_members = self.members
            if await getattr(self, action)() is False:
                self.history.pop()
                continue
            self.performed[action] += 1
            await self.check_available()
            await self._change_from_outdated(earlier_members)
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

    def _serving(self):
        return [node for node in self.members if node.server]

    async def _leader(self):
        await self.site.until(lambda: any(it.server.leads for it in self._serving()), "one leads")
        return next(node for node in self._serving() if node.server.leads)

    async def _end(self, node):
        is_clean = self.rng.random() < 0.5
        self.note(f"  {'stop' if is_clean else 'kill'} {node}")
        if is_clean:
            await self.site.stop(node)
        else:
            self.site.crash(node)

    @asynccontextmanager
    async def _with_fault(self, nodes, share=0.3):
        """Sometimes crash or isolate one of these nodes during the block. Yield whether it does."""
        fault = None
        if self.rng.random() < share:
            fault = self._tasks.create_task(self._fault(self.rng.choice(nodes)))
        yield fault is not None
        if fault is not None:
            await fault

    async def _fault(self, node):
        kind = self.rng.choice(["isolate", "crash", "crash before a sync"])
        if kind != "crash before a sync":
            await asyncio.sleep(self.rng.uniform(0, self.rng.choice([0.01, 0.5])))
        self.note(f"  {kind}: {node}")
        if kind == "isolate":
            await self.site.isolate(node, self.rng.uniform(0, 1))
        elif node.is_running:
            if kind == "crash":
                self.site.crash(node)
            else:
                syncs = 5 if node.server else 30  # a first start has many
                await self.site.crash_before_sync(node, self.rng.randint(1, syncs), timeout=0.5)
            self.start(node, node.settings)

    def _cut_all_power(self):
        """Switch off the whole site at this instant, and return the members that were running."""
        self.note("  cut all power")
        running = self._running()
        for node in self.site.nodes:
            if node.is_running or node in self.members:
                self.site.cut_power(node)
        return running

    # Load and checks.

    async def _start_load(self):
        """Wait for a new cluster, whose first start may be interrupted, and keep writing to it."""
        async with self._with_fault(self.members, share=0.6):
            await self.check_available()
        await self.site.until(lambda: all(node.server for node in self._running()), "all serve")
        self.site.on_new_leader = self._read_on_new_leader
        self._writer = self._tasks.create_task(self._keep_writing())

    async def _keep_writing(self):
        while True:
            async with LogClient(self.settings()) as client:
                with suppress(FaultError):
                    while True:
                        key = await self._write(client, self.rng.choice([0.02, 0.3, 2, 2]))
                        self._read_after_barriers(key)
                        await asyncio.sleep(self.rng.uniform(0, 0.6))
            await asyncio.sleep(0.1)

    async def _write(self, client, timeout):
        key = next(self._keys)
        with self._denials.of(key):
            position = await client.call(self._own_class.put.call(key, ""), timeout=timeout)
        assert position not in self._positions, f"split brain: two writes are number {position}"
        self._positions.add(position)
        self.acknowledged.append(key)
        return key

    def _read_after_barriers(self, key):
        """Read a write that was just acknowledged, on a random node and on each deposed leader."""
        serving = [node for node in self.site.nodes if node.server]
        nodes = [node for node in serving if node.settings.name == self.cluster_name]
        if not nodes:
            return
        drawn = self.rng.choice(nodes)
        for node in nodes:
            if node is drawn or (node.server.leads and key not in values_of(node.server)):
                self._read_after_barrier(node, key)

    def _read_on_new_leader(self, node):
        """A new leader may have yet to apply the last writes of its predecessor."""
        if self.acknowledged and node.settings.name == self.cluster_name:
            self._read_after_barrier(node, self.acknowledged[-1])

    def _read_after_barrier(self, node, key):
        check = check_read_barrier(node, node.server, key)
        try:
            with on(node.process.host):
                self._tasks.create_task(check)
        except RuntimeError:  # another check has just failed, and ended the group
            check.close()
            raise

    async def check_available(self):
        self._check_not_removed(self.members)
        async with LogClient(self.settings()) as client:
            key = await self._write(client, TIMEOUT)
        self._denials.check()
        self.site.check()
        return key

    def _check_not_removed(self, nodes):
        for node in nodes:
            if node.process is not None:
                assert not node.process.was_removed, f"{node} stopped, but was not removed"

    async def check_replica(self, node):
        """Wait until a node has all acknowledged writes, and return them."""
        expected = set(self.acknowledged)
        await self.site.until(
            lambda: node.server and expected <= values_of(node.server).keys(),
            f"{node} has all acknowledged writes",
        )
        return expected

    async def _start_all_members(self):
        for node in self.members:
            if not node.is_running:
                self._start_member(node)
        for node in self.members:
            await self.check_replica(node)

    async def _check_all_replicas(self):
        self._writer.cancel()
        await self._start_all_members()
        await asyncio.sleep(3 * CHECK_DELAY)  # the members sample their states, and compare them
        await self.site.until(self._are_all_connected, "each member counts the others as connected")
        self._denials.check()
        self.site.check()

    def _are_all_connected(self):
        pairs = permutations(self.members, 2)
        return all(node.server._service.is_connected(peer.name) for node, peer in pairs)

    async def expect_refusal(self, node, remedy):
        await self.site.until(lambda: node.server or not node.is_running, f"{node} is refused")
        assert node.server is None, f"split brain: {node} serves with the wrong settings"
        assert re.search(remedy, node.process.refusal), f"no remedy: {node.process.refusal}"

    # Membership changes.

    async def _change(self, wanted, add=(), remove=(), move=(), on_success=lambda: None):
        """Run `paxos members`, again if a crash interrupts it, until a quorum has the change.

        `on_success` is called at the moment that the command succeeds, unless there is a fault.
        """
        self._start_quorum_of(wanted)
        self.note(f"  members add {add}, remove {remove}, move {move}")
        deadline = self.site.now() + TIMEOUT
        may_be_pending = False
        async with self._with_fault([*self.members, *wanted]) as has_fault:
            unreachable = self._beyond_tunnel() if remove and self.rng.random() < 0.3 else []
            while not self._is_in_effect(wanted):
                self._check_not_removed(wanted)
                command = MembersCommand(self.site, self.cluster_name, wanted, unreachable)
                try:
                    with self.site.without_route_to(unreachable):
                        await change_members(self.settings(), 3, add, remove, move)
                except (FaultError, MisuseError) as error:
                    self.note(f"  {error}")
                    may_be_pending |= isinstance(error, UnknownOutcomeError)
                    if isinstance(error, RefusedError) and not (may_be_pending or move):
                        command.check_refusal()
                    if "stop the nodes that belong to another cluster" in str(error):
                        for node in filter(self._may_look_foreign, self.removed):
                            self.site.kill(node)
                else:
                    may_be_pending = True
                    if not move:
                        command.check_success()
                    if not (has_fault or unreachable):
                        on_success()
                unreachable = []
                assert self.site.now() < deadline, "stuck: the members do not change"
                await asyncio.sleep(0.1)
        self.members = wanted

    async def _change_from_outdated(self, earlier):
        """Let a second operator, who has missed the latest change, ask for another one."""
        seen = [Member(it.name, it.incarnation, self.site.address_of(it)) for it in earlier]
        wanted = self.rng.sample(seen, self.rng.randint(1, len(seen)))
        names = {node.name for node in self.members}
        if names in ({it.node_id for it in seen}, {it.node_id for it in wanted}):
            return
        force = self.rng.random() < 0.5
        self.note(f"  ask for {[it.node_id for it in wanted]} too late, force: {force}")
        command = MembersCommand(self.site, self.cluster_name, self.members, unreachable=[])
        async with LogClient(self.settings()) as client:
            with suppress(RefusedError, UnknownOutcomeError):
                await client.change_members(wanted, expected=seen, force=force, timeout=TIMEOUT)
                raise AssertionError("unsafe: a change succeeds, but expected other members")
        command.check_refusal()

    def _beyond_tunnel(self):
        """Return the members that an operator with a tunnel to one of them cannot reach."""
        reachable = self.rng.choice(self._running())
        self.note(f"  use a tunnel to {reachable}")
        return [node for node in self.members if node is not reachable]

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
        async with self._with_fault([node], share=0.2):
            await self.site.until(lambda: node.server, f"{node} serves")
        await self.site.until(lambda: node.server, f"{node} serves")
        await self._change([*self.members, node], add=[self.site.argument_for(node)])

    async def leave(self, node, on_success=lambda: None):
        wanted = [it for it in self.members if it is not node]
        await self._change(wanted, remove=[node.name], on_success=on_success)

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
        give_up_at = self.site.now() + 10

        def is_settled():
            if self.site.now() > give_up_at and self._knows_no_running_member(node):
                return True
            return self._knows_removal(node) or self._needs_empty_directory(node)

        await self.site.until(is_settled, f"{node} knows its removal")
        can_reuse = self._knows_removal(node)
        await self.site.stop(node)
        self.removed.remove(node)
        await self.join(node if can_reuse else self.site.new_node(node.name, node.port))

    def _may_look_foreign(self, node):
        """Only a node that never learned its cluster's ID may be mistaken for a foreign one."""
        return node.server is not None and not node.server.cluster_id

    def _needs_empty_directory(self, node):
        if not self._may_look_foreign(node):
            return False
        return Condition.MISPLACED in node.server._standing.conditions(self.site.now())

    def _knows_no_running_member(self, node):
        """A node dials only the members in its own log, so nobody can tell this one anything."""
        if node.server is None:
            return False
        known = {name for name, _, _ in node.server.status().members}
        return known.isdisjoint(member.name for member in self._running())

    def _knows_removal(self, node):
        return node.process.was_removed or (node.server and not node.server.node.log.is_member)

    async def remove(self):
        if len(self.members) == 1:
            return False
        node = self.rng.choice(self.members)
        process = node.process if node.server and node.server.leader else None

        def switch_off():
            """The new members must do without this node, even if they lose power too."""
            for other in self._cut_all_power():
                if other is not node:
                    self._start_member(other)

        await self.leave(node, self.rng.choice([switch_off, lambda: None]))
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
            if self.rng.random() < 0.5:
                node.path = self._without_files(lost.path)
            self.start(node, self.settings())
            await self.expect_refusal(node, remedy="replace the node|has run before, replace it")
        elif self.rng.random() < 0.3:
            await self._initialize_again(lost)
        await self.leave(lost)
        self.removed.append(lost)  # the old disk may turn up again
        node.port = self.rng.choice([lost.port, self._free_port()])
        return await self.join(node)

    def _without_files(self, path):
        """Return a copy of a directory after `rm *`, which leaves any subdirectory."""
        copy = self.site.after_power_cut(path)
        for file in filter(Path.is_file, list(copy.iterdir())):
            file.unlink()
        return copy

    async def _initialize_again(self, lost):
        """Run `paxos init` on the wiped disk of a member, which must not pass for that member."""
        witnesses = [node for node in self._serving() if lost.name in node.server.node.log.voters]
        settings = self.site.settings(self.cluster_name, self.members, joining=[lost.name])
        if self._all_have_met(lost):  # otherwise, only `joins = true` shows that it is new
            settings = self.rng.choice([settings, self.settings()])
        node = self.site.new_node(lost.name, lost.port)
        create_store(settings, node.name, node.path)
        await self._expect_no_admission(node, settings, witnesses)

    def _all_have_met(self, member):
        """Whether every running node that counts this member's votes knows its incarnation.

        That includes removed nodes, which may not know of their removal.
        """
        running = [node for node in self.members + self.removed if node.is_running]
        if not all(node.server for node in running):
            return False  # one may still be starting
        logs = [node.server.node.log for node in running]
        known = [dict(log.slots.blank.incarnations) for log in logs if member.name in log.voters]
        return all(incarnations.get(member.name) for incarnations in known)

    async def _expect_no_admission(self, node, settings, witnesses):
        self.start(node, settings)
        await asyncio.sleep(0.5)
        for witness in witnesses:
            assert node.incarnation not in witness.admitted, f"{witness} has admitted {node}"
        self.site.kill(node)

    async def join_with_other_limits(self):
        """Start a new node whose sessions would expire differently, and give up on it."""
        names = [name for name in NAMES if all(node.name != name for node in self.members)]
        node = self.site.new_node(self.rng.choice(names), self._free_port())
        node.sessions = SessionLimits(sessions=7)
        await self._expect_no_admission(node, self.settings(node), self.members)

    async def roll_back(self):
        """Start a member from an old copy of its directory, and replace it once it is refused."""
        if len(self.members) < 3:
            return False
        await self._start_all_members()
        node = self.rng.choice(self.members)
        copy = self.site.copy_of(node.path)
        await self.check_available()
        await self.check_replica(node)
        await asyncio.sleep(0.5)  # it syncs, and reports that to its peers
        self.site.kill(node)
        node.path = copy
        self.start(node, self.settings())
        await self.site.until(
            lambda: node.server and node.server._service.is_outdated, f"{node} is stale"
        )
        if self.rng.random() < 0.5:
            await self.site.stop(node)
            self.site.cut_power(node)
            self.start(node, self.settings())
            await self.site.until(lambda: node.server, f"{node} serves", interval=0.0001)
            assert node.server._service.is_outdated, f"{node} has forgotten that it is stale"
        await self.leave(node)
        return await self.join(self.site.new_node(node.name, node.port))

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

    async def black_out(self):
        """Cut all power as soon as a write is acknowledged, and start any quorum."""
        await self.check_available()
        self._cut_all_power()
        self._start_quorum_of(self.members)

    async def break_disks(self):
        """Let all syncs fail on some members, try a write, and restart those members."""
        await self._start_all_members()
        broken = self.rng.sample(self.members, self.rng.randint(1, len(self.members)))
        async with LogClient(self.settings()) as client:
            await self._write(client, TIMEOUT)  # it opens the session
            await asyncio.sleep(self.rng.uniform(0, 0.05))
            self.note(f"  break the disks of {[node.name for node in broken]}")
            for node in broken:
                node.process.has_broken_disk = True
            if 2 * len(broken) < len(self.members):
                await self._write(client, TIMEOUT)
            else:
                with suppress(FaultError):
                    key = await self._write(client, timeout=0.3)
                    raise AssertionError(f"lost: {key} is acknowledged, but no quorum can save it")
            for node in broken:
                self.site.crash(node)
                self._start_member(node)

    async def cut_off_leader(self):
        if len(self.members) < 3:
            return False
        async with self._with_deposed_leader() as key:
            self._read_after_barriers(key)
            await asyncio.sleep(0.1)
        return True

    @asynccontextmanager
    async def _with_deposed_leader(self):
        """Let the leader vote for writes while it is cut off, and the others choose another one.

        The block begins as soon as that is acknowledged, and gets its key.
        """
        await self._start_all_members()
        async with LogClient(self.settings()) as client:
            if self.rng.random() < 0.7:  # with an open session, the new leader needs fewer slots
                await self._write(client, TIMEOUT)
            cuts = await self._depose(await self._leader())
            yield await self._write(client, TIMEOUT)
        self.site.network.heal(cuts)

    async def _depose(self, leader):
        """Send writes to a leader that is cut off, until another one leads. Return the cuts."""
        others = [node for node in self.members if node is not leader]
        cuts = self._cut_off(leader)
        for _ in range(3):
            self._tasks.create_task(self._try_write(leader))
            await asyncio.sleep(0.005)
        await self.site.until(
            lambda: any(node.server.leads for node in others), "another one leads", interval=0.001
        )
        return cuts

    def _cut_off(self, node):
        """Cut a node's links to the other members, but not to clients. Return the cuts."""
        self.note(f"  cut off {node}")
        cuts = [frozenset({node.name, peer.name}) for peer in self.members if peer is not node]
        self.site.network.cuts.update(cuts)
        return cuts

    async def _try_write(self, node):
        async with LogClient(self.settings(), node_id=node.name, pinned=True) as client:
            with suppress(FaultError):
                await self._write(client, timeout=0.2)

    async def fill(self):
        """Write to the objects until the cluster is full, and then make room."""
        if self.site.make is self._own_class:
            return False
        stored = []
        writers = self.rng.choice([3, BURST])
        await self._start_all_members()
        async with LogClient(self.settings()) as client:
            await self._activate_objects(client)
            async with self._with_fault([await self._leader()], share=0.7):
                await asyncio.gather(*[self._fill(client, stored) for _ in range(writers)])
            await self.check_available()
            node = self.rng.choice(self._running())
            await self.check_replica(node)
            self._denials.check()
            assert all(has_filler(node.server, key) for key in stored), f"{node} lost a write"
            delete = MARK + Objects.delete.call(*FILLER).payload
            await client.command(delete, timeout=TIMEOUT)
            await client.command(_put_filler(next(self._keys)), timeout=TIMEOUT)
        return True

    async def _activate_objects(self, client):
        deadline = self.site.now() + TIMEOUT
        while True:
            with suppress(RefusedError):  # a member has yet to connect to the leader
                return await client.activate_version(self.site.make.version)
            assert self.site.now() < deadline, "stuck: the objects are not activated"
            await asyncio.sleep(0.1)

    async def _fill(self, client, stored):
        while True:
            key = next(self._keys)
            is_urgent = self.rng.random() < 0.2
            try:
                with self._denials.of(key):
                    await client.command(_put_filler(key), timeout=TIMEOUT, urgent=is_urgent)
            except ClusterFullError:
                return
            except UnknownOutcomeError:
                continue
            stored.append(key)
            assert len(stored) * FILLER_BYTES < 2 * OBJECT_BYTES, "the cluster never gets full"

    # Backups.

    async def back_up(self):
        node = self.rng.choice(self._running())
        file = self.site.new_path()
        if self.rng.random() < 0.5:
            contents = await self.check_replica(node)
            await asyncio.sleep(0.01 + 10 * self.site.disk_delay)  # until they are on its disk
            create_backup_from_dir(node.path, file, self.site.make)
        else:
            await self.site.until(lambda: node.server, f"{node} serves")
            await self.check_available()
            contents = set(self.acknowledged)
            with patch.object(asyncio, "to_thread", _without_thread):
                await create_backup(self.settings(), file, node_id=node.name, timeout=TIMEOUT)
        self._keep_backup(file, contents)

    async def back_up_through_laggard(self):
        """Start a backup on a node that has missed a write, and reconnect that node meanwhile."""
        if len(self.members) < 3:
            return False
        await self._start_all_members()
        node = self.rng.choice(self.members)
        cuts = self._cut_off(node)
        await self.check_available()
        contents = set(self.acknowledged)
        file = self.site.new_path()
        source = self.rng.choice([None, node.name])
        healing = self._tasks.create_task(self._heal_soon(cuts))
        async with LogClient(self.settings(), node_id=node.name) as client:
            with patch.object(asyncio, "to_thread", _without_thread):
                await create_backup(
                    self.settings(), file, node_id=source, client=client, timeout=TIMEOUT
                )
        self._keep_backup(file, contents)
        return await healing

    async def _heal_soon(self, cuts):
        await asyncio.sleep(self.rng.uniform(0, 0.3))
        self.site.network.heal(cuts)

    def _keep_backup(self, file, contents):
        """Check that a backup that was just written is durable, and has these keys."""
        file = self.site.after_power_cut(file)
        read_backup(file)
        missing = contents - keys_in(file)
        assert not missing, f"lost: a backup lacks {sorted(missing)}"
        self._denials.check_backup(file)
        self.backup = file, contents

    async def lose_cluster(self):
        """Cut all power, merge various sets of the directories, and restore a quorum of them."""
        self._writer.cancel()
        if len(self.members) >= 3:
            async with self._with_deposed_leader():
                self._cut_all_power()
        else:
            await self.check_available()
            self._cut_all_power()
        nodes = self.members + [node for node in self.removed if node.incarnation]
        for salvage in (False, True):
            self._merge(self.rng.sample(nodes, self.rng.randint(1, len(nodes))), salvage=salvage)
        quorums = list(combinations(self.members, len(self.members) // 2 + 1))
        self.rng.shuffle(quorums)
        for quorum in quorums[:3]:
            is_complete = self._merge(self.rng.sample(quorum, len(quorum)), salvage=False)
            assert is_complete, "a quorum of directories does not count as one"
        await self._restore_backup()

    def _merge(self, nodes, *, salvage):
        """Back up these directories, and return whether the backup claims to be complete."""
        self.note(f"  merge {[str(node) for node in nodes]}, salvage: {salvage}")
        paths = [node.path for node in nodes]
        if salvage:
            paths[0] = self._damaged_copy(paths[0])
        file = self.site.new_path()
        try:
            result = rescue(paths, file, self.site.make, salvage=salvage)
        except BackupError:
            if salvage:
                return False
            raise
        except MisuseError as error:
            if "nothing shows that" not in str(error):  # one of them has no entries
                raise
            return False
        self._keep_backup(file, set(self.acknowledged) if result.has_quorum else set())
        return result.has_quorum

    def _damaged_copy(self, path):
        copy = self.site.copy_of(path)
        file = self.rng.choice(sorted(it for it in copy.iterdir() if _has_data(it)))
        data = bytearray(file.read_bytes())
        if keys := [match.start() for match in re.finditer(b"<site/", data)]:
            offset = self.rng.choice([keys[-1], self.rng.choice(keys)])
        else:
            offset = self.rng.randrange(len(data))
        self.note(f"  damage byte {offset} of {file.name}")
        data[offset] ^= 0xFF
        file.write_bytes(data)
        return copy

    async def restore(self):
        if self.backup is None:
            await self.back_up()
        await self._check_all_replicas()
        for node in self.site.nodes:
            self.site.kill(node)
        await self._restore_backup()

    async def _restore_backup(self):
        file, contents = self.backup
        self.acknowledged = sorted(contents)
        self._positions.clear()
        self.before_restore += self.members
        self.removed = []
        old_slots = self.site.logs.slots(self.cluster_name)
        age = int(self.site.unix_time()) - int(self._bootstrapped_at)
        self.cluster_name += "-2"
        self.members = self._new_members()
        for node in self.members:
            self._restore_directory(node, file)
            if len(self.members) > 1 and self.rng.random() < 0.5:
                self.start(node, self.site.settings(self.cluster_name, [node]))
                await self.expect_refusal(node, remedy="Start it with the cluster file")
            self.start(node, self.settings())
        self._bootstrapped_at = self.site.unix_time()
        await self._start_load()
        first_slot = min(self.site.logs.slots(self.cluster_name))
        assert first_slot > max(old_slots), f"the restored cluster reuses slot {first_slot}"
        at_full_load = min(old_slots) + (age - 1) * SLOTS_A_SECOND
        assert first_slot > at_full_load, f"a busier cluster would have used slot {first_slot}"

    def _restore_directory(self, node, file):
        """Run `paxos restore` until the power fails, and again if that has interrupted it."""

        def command():
            restore(file, self.settings(), node.name, node.path, clock=self.site.unix_time)

        if not self.site.interrupt(node, self.rng.randint(1, 16), command):
            return
        self.note(f"  repeat the restore of {node}")
        if inspect_bootstrap(node.path) is None:  # otherwise, only the last sync was missing
            command()

    # Nodes that are no longer members.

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


def _put_filler(key):
    return MARK + Objects.put.call(*FILLER, key.encode(), bytes(FILLER_BYTES)).payload


async def _without_thread(function, *arguments):
    """A thread would tie virtual time to real time. A snapshot of one part needs none."""
    return function(*arguments)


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
        return run_site(_run(procedure, seed, Path(root), new_operator))


def _try_seed(run, seed):
    """Return the actions of a seed. If it fails, print why, and return None."""
    logging.disable()
    try:
        return run(seed)
    except Exception as error:  # noqa: BLE001 - a sweep reports all failures
        report = "".join(traceback.format_exception_only(error))
        print(f"FAILED {seed}: {report}", file=sys.stderr, flush=True)
        return None


def _run_and_collect(run, seed):
    try:
        return run(seed)
    finally:
        gc.collect()  # a whole site has become garbage
        gc.freeze()  # or each collection would visit what all earlier seeds have cached


def map_seeds(run, seeds, workers):
    """Return the result of `run` for each seed. A single worker is this process itself."""
    task = partial(_run_and_collect, run)
    if workers == 1:
        return list(map(task, seeds))
    with local_workers(workers) as (executor, _):
        return list(executor.map(task, seeds))


def run_seeds(run, seeds, workers):
    """Call `run` with each seed, in worker processes. Return the failed seeds, and the actions."""
    results = map_seeds(partial(_try_seed, run), seeds, workers)
    failures = [seed for seed, actions in zip(seeds, results, strict=True) if actions is None]
    performed = sum(filter(None, results), Counter())
    return failures, performed


def sweep(run, arguments):
    """Run the seeds that a command line selects, print a summary, and return the exit code."""
    seeds = range(arguments.first, arguments.end)
    failures, performed = run_seeds(run, seeds, arguments.workers)
    runs = len(seeds)
    if arguments.json:
        print(json.dumps({"runs": runs, "failures": failures, "performed": performed}))
    else:
        print(f"{runs} sequences, {len(failures)} failed: {dict(performed)}")
    return int(bool(failures))


def sweep_parser():
    parser = ArgumentParser()
    parser.add_argument("first", type=int, help="the first seed")
    parser.add_argument("end", type=int, help="the seed after the last one")
    parser.add_argument("--json", action="store_true", help="print the summary as JSON")
    parser.add_argument("--workers", type=int, help="how many processes (default: one per core)")
    return parser


def main():
    parser = sweep_parser()
    parser.add_argument("--message-network", action="store_true", help="use it instead of TCP")
    arguments = parser.parse_args()
    return sweep(run_on_message_network if arguments.message_network else run_sequence, arguments)


if __name__ == "__main__":
    sys.exit(main())

"""Membership changes and leadership transfers while nodes are down, in virtual time."""

import asyncio
import logging
from contextlib import asynccontextmanager
from dataclasses import replace
from itertools import combinations, product

import msgspec
import pytest

from paxos._engine.cluster.membership import MemberChanges
from paxos._engine.events import Outputs
from paxos._wire import rpc
from paxos.cli._client.commands import change_members
from paxos.cli._client.transfer import transfer_and_wait
from paxos.cli._shell.output import InconclusiveError
from paxos.durable import Owner
from paxos.heartbeat import Heartbeats, Timing
from paxos.log.entries import Configuration, Configurations, Member
from paxos.proof.sim.simulated_disk import SimulatedDisk
from paxos.runtime import RefusedError
from paxos.store import create_log_store
from paxos.testing import AsyncLocalCluster, LocalCluster, run_in_virtual_time

NODES = "ABCDE"


def subsets(items):
    return [subset for size in range(len(items) + 1) for subset in combinations(items, size)]


def quorum_sizes(total):
    """All pairs of sizes whose quorums intersect."""
    return [pair for pair in product(range(1, total + 1), repeat=2) if sum(pair) > total]


def is_proposed(present, call, stopped):
    """Whether the leader A proposes a change, if the stopped nodes were fine a moment ago."""
    out = Outputs()
    changes = MemberChanges(out)
    changes.waiting.append(("client", call))
    members = present.quorums.members
    connected = {*members, *(name for name in NODES if name not in stopped)}
    heartbeats = Heartbeats.begin("A", present.quorums, Timing(), 0.0)
    for now in (1.0, 1.05, 2.0):
        rounds = {name: 0.99 if name in stopped else now for name in members}
        for name, sent in rounds.items():
            changes.record_answer(heartbeats, name, sent)
        answers = tuple((name, sent + heartbeats.timeout) for name, sent in rounds.items())
        changes.begin_next(
            present, connected, msgspec.structs.replace(heartbeats, answers=answers), now
        )
    assert len(out.orders) + len(out.replies) == 1
    return bool(out.orders)


@pytest.mark.parametrize(
    "size", [1, 2, 3, *(pytest.param(n, marks=pytest.mark.long) for n in (4, 5))]
)
def test_a_change_is_proposed_only_if_forced_or_both_quorums_stay_available(size):
    present = Configuration.of(Member(name, "", "old:1") for name in NODES[:size])
    for names, stopped in product(subsets(NODES)[1:], subsets(NODES[1:])):
        members = tuple((name, "", "new:1") for name in names)
        running = len(set(names) - set(stopped))
        are_new_running = set(names).intersection(NODES[size:]).isdisjoint(stopped)
        for sizes in quorum_sizes(len(names)):
            case = names, sizes, stopped
            checked = is_proposed(present, rpc.AskForMembers(1, members, (), *sizes), stopped)
            assert checked == (are_new_running and running >= max(sizes)), case
            forced = is_proposed(
                present, rpc.AskForMembers(1, members, (), *sizes, force=True), stopped
            )
            assert forced == are_new_running, case


class GrowingCluster(AsyncLocalCluster):
    """A test cluster with additional nodes that are ready to join."""

    async def start_joining(self, names):
        settings = self._own_settings
        first = settings.addresses["A"]
        addresses = {name: replace(first, port=1 + NODES.index(name)) for name in names}
        self._own_settings = replace(
            settings, addresses={**settings.addresses, **addresses}, joining=frozenset(names)
        )
        for name in names:
            self._disks[name] = SimulatedDisk()
            create_log_store(
                f"/{name}",
                Owner("local", name, f"disk of {name}"),
                Configurations.fixed(settings.initial_configuration),
                window=settings.log_limits.window,
                secret=bytes(16),
                segment_bytes=1 << 19,
                disk=self._disks[name],
            )
        await self.start(*names)

    @property
    def file(self):
        return self._own_settings

    def members(self, names):
        return [Member(name, "", str(self.file.addresses[name])) for name in names]


@asynccontextmanager
async def led_by_a(members, joining=""):
    async with GrowingCluster(nodes=members, seed=1) as cluster:
        await cluster.counter("writes").add()
        await transfer_and_wait(cluster.file, "A", 10)
        if joining:
            await cluster.start_joining(joining)
            await asyncio.sleep(1)
        yield cluster


def distinct_changes(size):
    """Each change and set of stopped members that leaves A a quorum, up to renaming others."""
    found = {}
    for names, stopped in product(subsets(NODES)[1:], subsets(NODES[1:])):
        involved = [name for name in NODES if name in names or name in NODES[:size]]
        roles = [(name in NODES[:size], name in names, name in stopped) for name in involved]
        running = [name for name in NODES[:size] if name not in stopped]
        if 2 * len(running) > size and set(stopped) <= set(NODES[:size]):
            found.setdefault((roles[0], *sorted(roles[1:])), ("".join(names), "".join(stopped)))
    return [(NODES[:size], *change) for change in found.values()]


async def change_and_go_on(present, wanted, stopped, fault="crash", **sizes):
    """Return whether the change was made. Either way, the cluster must survive a restart."""
    joining = [name for name in wanted if name not in present]
    async with led_by_a(present, joining) as cluster:
        if fault == "crash":
            await cluster.crash(*stopped)
            await asyncio.sleep(0.01)
        else:
            for name in stopped:
                cluster.cut(name)
        try:
            await cluster.client.change_members(cluster.members(wanted), **sizes)
        except RefusedError:
            is_changed = False
            members = present
        else:
            is_changed = True
            members = wanted
            for name in present:
                if name not in wanted and name not in stopped:
                    await asyncio.wait_for(cluster.program(name).server.removed(), 10)
                    await cluster.crash(name)
        running = [name for name in members if name not in stopped]
        await cluster.crash(*running)
        await cluster.start(*running)
        async with cluster.connect("later") as client:
            assert await client.counter("writes").add() == 2
        return is_changed


@pytest.mark.long
@pytest.mark.parametrize(
    ("present", "wanted", "stopped"), [case for n in range(1, 6) for case in distinct_changes(n)]
)
def test_no_change_of_members_stops_the_cluster(present, wanted, stopped):
    running = set(wanted) - set(stopped)
    is_safe = 2 * len(running) > len(wanted)
    assert run_in_virtual_time(change_and_go_on(present, wanted, stopped)) == is_safe


@pytest.mark.long
@pytest.mark.parametrize(("phase1", "phase2"), quorum_sizes(3))
def test_no_change_of_quorums_stops_the_cluster(phase1, phase2):
    change = change_and_go_on("ABC", "ABC", "B", phase1=phase1, phase2=phase2)
    assert run_in_virtual_time(change) == (max(phase1, phase2) <= 2)


def test_a_member_that_has_just_gone_silent_does_not_count():
    assert not run_in_virtual_time(change_and_go_on("ABC", "AB", "B", fault="cut"))


def test_a_refused_change_can_be_forced_and_needs_the_stopped_member():
    async def main():
        async with led_by_a("ABC") as cluster:
            await cluster.crash("B")
            with pytest.raises(RefusedError, match=r"need 2 of 2 .*--force.*Unreachable: B$"):
                await change_members(cluster.file, 10, add=[], remove=["C"])
            members = await change_members(cluster.file, 10, add=[], remove=["C"], force=True)
            assert [member.node_id for member in members] == ["A", "B"]
            await cluster.start("B")
            assert await cluster.counter("writes").add() == 2

    run_in_virtual_time(main())


@pytest.mark.long
@pytest.mark.parametrize("seconds", [3.0, 3.2, 3.4, 3.6])
def test_a_refused_addition_is_reported_as_refused_whenever_the_timeout_ends(seconds):
    async def main():
        async with led_by_a("ABC", joining="D") as cluster:
            await cluster.crash("B")
            with pytest.raises(RefusedError, match="would lose its quorum"):
                await change_members(cluster.file, seconds, add=["D"], remove=["A", "C"])

    run_in_virtual_time(main())


def test_a_transfer_returns_once_the_member_leads():
    async def main():
        async with led_by_a("ABC") as cluster:
            for name in "BCCA":
                await transfer_and_wait(cluster.file, name, 10)
                assert cluster.program(name).server.leads

    run_in_virtual_time(main())


def test_a_transfer_to_a_stopped_or_unknown_node_fails_and_keeps_the_leader():
    async def main():
        async with led_by_a("ABC") as cluster:
            await cluster.crash("B")
            with pytest.raises(InconclusiveError, match="B did not become the leader within 1 "):
                await transfer_and_wait(cluster.file, "B", 1)
            with pytest.raises(RefusedError, match="X is not a member"):
                await transfer_and_wait(cluster.file, "X", 1)
            assert await cluster.leader() == "A"

    run_in_virtual_time(main())


@pytest.mark.parametrize("seed", range(3))
def test_a_failover_in_a_new_cluster_is_not_reported_as_a_cluster_id_mismatch(seed, caplog):
    with caplog.at_level(logging.WARNING), LocalCluster(seed=seed) as cluster:
        cluster.counter("writes").add()
        cluster.crash(cluster.leader)
        assert cluster.counter("writes").add() == 2
    assert "mismatch" not in caplog.text
    assert all(record.levelno < logging.ERROR for record in caplog.records)

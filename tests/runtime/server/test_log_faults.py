"""Faults in a log cluster: nodes that stop or die, and disks that hang or fail."""

from __future__ import annotations

import asyncio
from functools import partial
from inspect import unwrap
from pathlib import Path

import pytest

from paxos._engine.calls.requests import Query
from paxos._engine.events import Called, PartReceived
from paxos._engine.log_service import LogService
from paxos._wire import rpc
from paxos._wire.peers import Want
from paxos.durable.errors import FullError, LostError
from paxos.errors import FaultError, MisuseError
from paxos.log.events import LeadershipLost
from paxos.runtime import (
    AddressTakenError,
    Cluster,
    RefusedError,
    create_store,
    log_status,
    serve_log,
)
from paxos.runtime._data_dir import create
from paxos.state_machine import CommandError, MachineError, TypedStateMachine, command, query
from paxos.state_machine._calls.sessions import OpenSession, encode_request
from paxos.store._archive import Archive
from paxos.store._disk_tasks import BeginSnapshot
from paxos.store._log_store import LogStore
from runtime.event_loop import in_event_loop, on_real_sockets, until
from runtime.log_loopback import (
    Asker,
    Ledger,
    LogLoopback,
    change_members,
    leader_of,
    log_loopback,
    put_on_slow_disks,
    until_all_follow,
)
from runtime.slow_store import DISK_FAILED

TEA = Ledger.add.call("tea")


@in_event_loop
async def test_a_stopping_leader_transfers_leadership_first(log_of_three: LogLoopback) -> None:
    async with log_of_three.serving("ABC") as servers:
        leader = leader_of(servers)
        assert leader is not None
        await until_all_follow(servers, leader)
        said: list[object] = []
        servers[leader].watch(said.append)
        await servers[leader].world.transfer_leadership()
        assert [event.id.node_id for event in said if isinstance(event, LeadershipLost)] == [leader]
        successor = servers[leader].node.log.promised
        assert successor.node_id != leader  # it left because it had promised another's ballot
        rest = {node_id: each for node_id, each in servers.items() if node_id != leader}
        await until(lambda: leader_of(rest) is not None)


@in_event_loop
async def test_a_leader_stays_reachable_during_a_transfer(log_of_three: LogLoopback) -> None:
    """Else whoever is to lead, and had no connection to it yet, would not get its promise."""
    async with log_of_three.serving("AB") as servers:
        leader = leader_of(servers)
        assert leader is not None
        await servers[leader].world.transfer_leadership()
        async with log_of_three.serve("C"):
            await until(lambda: servers[leader]._service.is_connected("C"))


@in_event_loop
async def test_a_query_does_not_wait_for_slots_that_were_lost_with_their_leader(
    log_of_three: LogLoopback,
) -> None:
    """It is asked again, or the client is told to ask elsewhere."""
    async with log_of_three.serving("ABC") as servers:
        leader = leader_of(servers)
        assert leader is not None
        follower = next(name for name in servers if name != leader)
        replies: list[rpc.LogReply] = []
        query = Query(Asker(replies), 1, Ledger.count.call("tea").payload)
        servers[follower]._service._requests.answer_at(
            1000, query
        )  # which nobody else has learned of
        await servers[leader].world.transfer_leadership()
        await until(lambda: bool(replies))


@pytest.mark.parametrize("first", [True, False])
@in_event_loop
async def test_a_leader_that_stops_finds_a_member_that_can_lead(
    log_of_three: LogLoopback, monkeypatch: pytest.MonkeyPatch, first: bool
) -> None:
    """The disk of the other one hangs, so it begins a ballot that nobody learns of."""
    disks = put_on_slow_disks(monkeypatch)
    async with log_of_three.serving("ABC") as servers:
        leader = leader_of(servers)
        assert leader is not None
        hung, able = sorted(servers.keys() - {leader}, reverse=not first)
        await until_all_follow(servers, leader)
        with disks[hung].hanging():
            await servers[leader].world.transfer_leadership()
            await until(lambda: servers[able].leads)


@pytest.mark.long
@in_event_loop
async def test_a_leader_stops_also_if_no_member_can_lead(
    log_of_three: LogLoopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    disks = put_on_slow_disks(monkeypatch)
    async with log_of_three.serving("ABC") as servers:
        leader = leader_of(servers)
        assert leader is not None
        one, other = servers.keys() - {leader}
        with disks[one].hanging(), disks[other].hanging():
            await servers[leader].world.transfer_leadership()
            assert leader_of({one: servers[one], other: servers[other]}) is None


@in_event_loop
async def test_a_stopping_node_leaves_no_unawaited_coroutine(
    log_of_three: LogLoopback,
) -> None:
    """Python would complain, long after, of a coroutine that nobody has awaited."""
    async with log_of_three.serve("A") as server:  # which stops in the turn in which this comes
        asyncio.get_running_loop().call_soon(server.world.feed, PartReceived("B", Want(1, 0)))


@in_event_loop
async def test_a_snapshot_that_ran_out_of_space_does_not_break_shutdown(
    log_of_one: LogLoopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A running node goes on without it, so one that stops has not failed either."""
    disks = put_on_slow_disks(monkeypatch)

    def refuse(_: LogStore) -> None:
        raise FullError(log_of_one.data_dir("A"), "no space left on the device")

    monkeypatch.setattr(LogStore, "begin_snapshot", refuse)
    async with log_of_one.serving("A") as servers:
        server = servers["A"]
        disks["A"].hang()
        server.world.feed(Called(Asker([]), rpc.Submit(1, encode_request(OpenSession(1)))))
        server.world.work(BeginSnapshot())
        server.world.stop()
        disks["A"].let_go()
    assert server.world.late_failure is None


@in_event_loop
async def test_acknowledged_commands_survive_a_full_restart(
    log_of_three: LogLoopback,
) -> None:
    async with log_of_three.serving("ABC"), log_of_three.client() as client:
        for _ in range(5):
            await client.call(TEA)
    async with log_of_three.serving("ABC"), log_of_three.client() as client:
        assert await client.ask(Ledger.count.call("tea")) == 5
        assert await client.call(TEA) == 6


@in_event_loop
async def test_a_client_outlives_its_leader(log_of_three: LogLoopback) -> None:
    running = {name: log_of_three.serve(name) for name in "ABC"}
    servers = {name: await each.__aenter__() for name, each in running.items()}
    await until(lambda: leader_of(servers) is not None)
    leader = leader_of(servers)
    assert leader is not None
    async with log_of_three.client(leader) as client:
        assert await client.call(TEA) == 1
        await running.pop(leader).__aexit__(None, None, None)
        assert await client.call(TEA) == 2
    for each in running.values():
        await each.__aexit__(None, None, None)


@in_event_loop
async def test_a_restart_begins_from_the_latest_snapshot(log_of_three: LogLoopback) -> None:
    often = log_of_three.with_cluster(snapshot_entries=10)
    async with often.serving("ABC") as servers, often.client() as client:
        for _ in range(25):
            await client.call(TEA)
        await until(lambda: servers["A"].status().snapshot_below >= 20)
    async with often.serve("A") as server:
        assert server.status().snapshot_below >= 20
        assert server.status().applied_below >= server.status().snapshot_below
        assert server.replica.machine.counts["tea"] >= 20


@in_event_loop
async def test_a_node_that_was_away_catches_up(log_of_three: LogLoopback) -> None:
    async with log_of_three.serving("AB") as servers, log_of_three.client() as client:
        for _ in range(10):
            await client.call(TEA)
        async with log_of_three.serve("C") as late:
            await until(lambda: late.replica.digest == servers["A"].replica.digest)
            assert late.replica.machine.counts == {"tea": 10}


@pytest.mark.long
@in_event_loop
async def test_a_node_that_was_away_for_long_gets_a_snapshot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(Archive.__init__.__kwdefaults__, "kept", 0)
    monkeypatch.setitem(unwrap(LogService.__init__).__kwdefaults__, "piece_bytes", 100)
    small = partial(create.create_log_store, segment_bytes=8192)
    monkeypatch.setattr(create, "create_log_store", small)
    with log_loopback(tmp_path, "ABC") as made:
        await _outlive_an_absence(made.with_cluster(snapshot_entries=20))


async def _outlive_an_absence(often: LogLoopback) -> None:
    async with often.serving("AB") as servers, often.client() as client:
        for number in range(60):
            await client.call(Ledger.add.call(f"name-{number}"))
        await until(lambda: servers["A"].status().first_kept > 0)
        await until(lambda: servers["B"].status().first_kept > 0)
        async with often.serve("C") as late:
            await until(lambda: late.replica.digest == servers["A"].replica.digest)
            assert late.status().first_kept > 0
            assert len(late.replica.machine.counts) == 60


@in_event_loop
async def test_a_hung_disk_does_not_make_any_node_unresponsive(
    log_of_three: LogLoopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    disks = put_on_slow_disks(monkeypatch)
    async with log_of_three.serving("ABC") as servers, log_of_three.client() as client:
        await client.call(TEA)
        hung = leader_of(servers)
        assert hung is not None
        with disks[hung].hanging():
            assert await client.call(TEA) == 2  # two others are enough, be it under another leader
            await until(disks[hung].begun.is_set)
            await until(lambda: leader_of(servers) not in {hung, None})
            assert (await log_status(log_of_three.cluster, hung)).node_id == hung


@in_event_loop
async def test_a_failing_disk_ends_its_node_and_no_other(
    log_of_three: LogLoopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    disks = put_on_slow_disks(monkeypatch)
    async with log_of_three.serving("AB"), log_of_three.client() as client:

        async def outlive() -> None:
            async with log_of_three.serve("C"):
                await client.call(TEA)
                disks["C"].error = DISK_FAILED
                await client.call(TEA)
                await asyncio.Event().wait()

        with pytest.raises(type(DISK_FAILED), match="sync failed"):
            await outlive()
        assert await client.call(TEA) == 3


class Broken(TypedStateMachine):
    """A mistake in a machine."""

    count: int = 0

    @command
    def add(self, name: str) -> int:
        """Fail, on this node alone if it lacks memory."""
        if name == "memory":
            raise MemoryError(name)
        self.count += 1
        return self.count // len(name)

    @query
    def there(self, name: str) -> int:
        """Fail, too."""
        raise KeyError(name)


class ClassicBroken(Broken):
    runs_on_every_node = True


@pytest.mark.parametrize(
    ("machine", "message"), [(Broken, "division by zero"), (ClassicBroken, "ZeroDivisionError")]
)
@in_event_loop
async def test_a_failing_command_does_not_affect_others(
    log_of_one: LogLoopback, machine: type[Broken], message: str
) -> None:
    for _ in range(2):  # a restart applies it once more
        async with (
            serve_log(log_of_one.cluster, log_of_one.data_dir("A"), machine),
            log_of_one.client() as client,
        ):
            with pytest.raises(CommandError, match=message):
                await client.call(Broken.add.call(""))
            await client.call(Broken.add.call("t"))


@in_event_loop
async def test_the_leader_logs_the_traceback_of_a_command_line_by_line(log_of_one, caplog) -> None:
    async with (
        serve_log(log_of_one.cluster, log_of_one.data_dir("A"), Broken),
        log_of_one.client() as client,
    ):
        with pytest.raises(ZeroDivisionError):
            await client.call(Broken.add.call(""))
    assert "    return self.count // len(name)" in caplog.text.splitlines()


@in_event_loop
async def test_a_lack_of_memory_fails_only_the_call(log_of_one: LogLoopback) -> None:
    async with (
        serve_log(log_of_one.cluster, log_of_one.data_dir("A"), Broken),
        log_of_one.client() as client,
    ):
        with pytest.raises(CommandError, match="memory"):
            await client.call(Broken.add.call("memory"))
        assert await client.call(Broken.add.call("t")) == 1


@in_event_loop
async def test_a_lack_of_memory_ends_the_node_of_a_classic_class(log_of_one: LogLoopback) -> None:

    async def outlive() -> None:
        async with (
            serve_log(log_of_one.cluster, log_of_one.data_dir("A"), ClassicBroken),
            log_of_one.client() as client,
        ):
            await client.call(Broken.add.call("memory"))

    with pytest.raises(MachineError, match="MemoryError"):
        await outlive()


@pytest.mark.parametrize("stale", [False, True])
@in_event_loop
async def test_an_exception_in_a_query_stops_no_node(log_of_one: LogLoopback, stale: bool) -> None:
    """Its client would ask the next node, and so end them all."""
    async with (
        serve_log(log_of_one.cluster, log_of_one.data_dir("A"), Broken) as server,
        log_of_one.client() as client,
    ):
        await until(lambda: server.leads)
        for _ in range(2):
            with pytest.raises(RefusedError, match="a query failed: KeyError: 'tea'"):
                await client.ask(Broken.there.call("tea"), stale=stale)


@in_event_loop
async def test_a_member_is_replaced(log_with_d: LogLoopback) -> None:
    async with log_with_d.serving("ABC") as servers, log_with_d.client() as client:
        for _ in range(5):
            await client.call(TEA)
        leader = leader_of(servers)
        gone = next(name for name in servers if name != leader)
        log_with_d.create_stores("D")
        async with log_with_d.serve("D") as newcomer:
            await until(lambda: newcomer.replica.applied_below >= 5)
            members = [
                m for m in log_with_d.cluster.initial_configuration.members if m.node_id != gone
            ]
            identity = newcomer.identity
            address = str(log_with_d.cluster.addresses["D"])
            joined = type(members[0])("D", identity.incarnation, address)
            await change_members(client, [*members, joined])
            await client.call(TEA)
            await servers[gone].removed()
            await until(lambda: newcomer.replica.machine.counts == {"tea": 6})
            assert newcomer.status().members[-1] == ("D", "of D", address)


@on_real_sockets
async def test_an_address_in_use_is_reported(log_of_one: LogLoopback) -> None:
    async with log_of_one.serve("A"):
        other = log_of_one.root / "other"
        create_store(log_of_one.cluster, "A", other)
        with pytest.raises(AddressTakenError):
            async with serve_log(log_of_one.cluster, other, Ledger):
                pass


@in_event_loop
async def test_a_data_directory_without_a_store_is_refused(
    log_of_one: LogLoopback, tmp_path: Path
) -> None:
    with pytest.raises((LostError, FaultError)):
        async with serve_log(log_of_one.cluster, tmp_path / "nothing", Ledger):
            pass


@in_event_loop
async def test_a_single_decision_cluster_cannot_serve_a_log(log_of_one: LogLoopback) -> None:
    cluster: Cluster = log_of_one.with_cluster(is_log=False).cluster
    with pytest.raises(MisuseError, match="single-decision cluster"):
        async with serve_log(cluster, log_of_one.data_dir("A"), Ledger):
            pass


@in_event_loop
async def test_a_single_decision_cluster_cannot_bootstrap_a_log(
    log_of_one: LogLoopback, tmp_path: Path
) -> None:
    cluster: Cluster = log_of_one.with_cluster(is_log=False).cluster
    with pytest.raises(MisuseError, match="single-decision cluster"):
        async with serve_log(cluster, tmp_path / "new", Ledger, node_id="A"):
            pass
    assert not (tmp_path / "new").exists()

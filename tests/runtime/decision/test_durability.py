"""The runtime acknowledges only what is synced, and keeps the evidence that detects rollbacks."""

import asyncio
import errno
from pathlib import Path

import pytest

from paxos import Timing, durable
from paxos._engine.cluster.rollback_detection import PeerDisks
from paxos._wire.handshakes import LogPeerHandshake
from paxos._wire.peers import DiskPosition, DiskReport
from paxos._wire.protocol import RefusalKind
from paxos.codec import MalformedError
from paxos.durable.errors import DiskError, NoHandleError
from paxos.durable.write_ahead_log import WriteAheadLog, inspect
from paxos.log.events import Append
from paxos.log.reads import Lease
from paxos.runtime._driver import disk_thread
from paxos.runtime._driver.disk_thread import DiskThread
from paxos.store._disk_tasks import SavePeerPositions
from runtime.event_loop import (
    TIMEOUT,
    TOO_LONG,
    in_event_loop,
    in_real_time,
    skip_time,
    turns,
    until,
)
from runtime.log_loopback import Ledger, put_on_slow_disks
from runtime.slow_store import DISK_FAILED

pytestmark = pytest.mark.usefixtures("long_disk_timeouts")

NO_HANDLE = NoHandleError(Path("/disk/A"), f"list failed ({errno.errorcode[errno.EMFILE]})")


@pytest.fixture(params=["quick", "slow"])
def disks(request, monkeypatch):
    """Send every save down one of the two paths: the event loop waits for it, or goes on."""
    is_quick = request.param == "quick"
    monkeypatch.setattr(
        DiskThread, "_is_quick", property(lambda _: is_quick, lambda *_: None), raising=False
    )
    return put_on_slow_disks(monkeypatch)


@pytest.fixture
def log_of_one(log_of_one):
    """A node whose election timeout outlasts any delay of its real disk thread."""
    return log_of_one.with_cluster(timing=Timing(interval=0.02, window=TOO_LONG, backoff=0.02))


async def idle_leader(server):
    """Wait until a cluster of one has nothing left to save."""
    skip_time(TOO_LONG)  # a new node first waits one election timeout
    await until(lambda: server.leads and server.world.disk._pending == 0)


def propose(server):
    """Propose a command in a cluster of one. Return its slot, which one saved vote decides."""
    slot = server.node.log.proposer.next_slot
    server._service._out.orders.append(Append((b"tea",)))
    server._service._is_dirty = True
    server.world.feed()
    return slot


@in_real_time
async def test_a_vote_does_not_count_while_its_save_is_unfinished(log_of_one, disks):
    async with log_of_one.serve("A") as server:
        await idle_leader(server)
        with disks["A"].hanging():
            slot = propose(server)
            await until(disks["A"].begun.is_set)
            await turns(10)
            assert server.node.log.chosen_below == slot
        await until(lambda: server.node.log.chosen_below > slot)


@pytest.mark.parametrize("error", [DISK_FAILED, RuntimeError("a bug in the store")])
@in_real_time
async def test_a_vote_does_not_count_if_its_save_fails(log_of_one, disks, error, monkeypatch):
    monkeypatch.setattr(disk_thread, "SLOW", TIMEOUT)  # so a quick save fails, and is not just late
    with pytest.raises(type(error)):  # noqa: PT012 - the node raises it in the block
        async with log_of_one.serve("A") as server:
            await idle_leader(server)
            disks["A"].error = error
            slot = propose(server)
            await until(lambda: server.node.log.chosen_below > slot)
    assert server.node.log.chosen_below == slot


@in_real_time
async def test_a_job_runs_after_the_save_that_began_before_it(log_of_one, disks, monkeypatch):
    saves_before_job = []
    async with log_of_one.serve("A") as server:
        await idle_leader(server)
        before = disks["A"].saves
        monkeypatch.setattr(
            SavePeerPositions,
            "__call__",
            lambda *_: saves_before_job.append(disks["A"].saves - before),
        )
        save = server.world.save

        def save_and_work(wanted):  # as `perform` does if one `Ready` has both
            is_done = save(wanted)
            server.world.work(SavePeerPositions(b""))
            return is_done

        monkeypatch.setattr(server.world, "save", save_and_work)
        propose(server)
        await until(lambda: saves_before_job)
    assert saves_before_job[0] == 1


@in_event_loop
async def test_a_job_that_fails_on_the_disk_stops_the_node(log_of_one, monkeypatch):
    def fail(*_):
        raise DISK_FAILED

    with pytest.raises(DiskError):  # noqa: PT012 - the node raises it in the block
        async with log_of_one.serve("A") as server:
            monkeypatch.setattr(SavePeerPositions, "__call__", fail)
            server.world.work(SavePeerPositions(b""))
            await until(lambda: server.world.disk._pending == 0)
            await turns(10)


@in_real_time
async def test_a_node_waits_out_a_shortage_of_file_descriptors(log_of_one, disks, caplog):
    async with log_of_one.serve("A") as server, log_of_one.client() as client:
        await idle_leader(server)
        disks["A"].error = NO_HANDLE
        call = asyncio.create_task(client.call(Ledger.add.call("tea")))
        await until(lambda: "waiting for a free file descriptor" in caplog.text)
        disks["A"].error = None
        assert await call == 1


@in_real_time
async def test_a_shortage_of_file_descriptors_does_not_block_a_stop(log_of_one, disks, caplog):
    with pytest.raises(NoHandleError):  # noqa: PT012 - raised when the block is left
        async with log_of_one.serve("A") as server:
            await idle_leader(server)
            disks["A"].error = NO_HANDLE
            propose(server)
            await until(lambda: "waiting for a free file descriptor" in caplog.text)


def saved_in(loopback, node_id):
    return PeerDisks(inspect(loopback.data_dir(node_id)).note, (node_id, f"of {node_id}"))


@in_event_loop
async def test_a_run_is_in_the_saved_lineage_before_it_can_write(log_of_three):
    async with log_of_three.serve("A") as server:
        assert saved_in(log_of_three, "A")._lineage == (server._peer_gate.disks._position,)


@in_event_loop
async def test_a_node_starts_anonymously_if_there_is_no_room_for_its_lineage(
    log_of_three, monkeypatch
):
    def fail(*_):
        raise durable.FullError(Path("/disk/A"), "write failed")

    monkeypatch.setattr(WriteAheadLog, "keep_note", fail)
    async with log_of_three.serve("A") as server:
        assert [it.run for it in server._peer_gate.disks._lineage] == [0]


@in_event_loop
async def test_records_are_saved_when_a_node_stops(log_of_three):
    async with log_of_three.serve("A") as server:
        server._peer_gate.disks.next_save = server.world.now() + TIMEOUT
        peer = LogPeerHandshake("", "C", "of C", "", "A", server._peer_gate.settings, 1)
        server._peer_gate._compare_disks(peer, DiskReport((DiskPosition(1, 1, 100),)))
    assert saved_in(log_of_three, "A")._known["C", "of C"].synced == 100


@pytest.mark.usefixtures("disks")
@in_real_time
async def test_peers_record_every_sync_whichever_path_its_save_took(log_of_three):
    def is_recorded():
        known = servers["A"]._peer_gate.disks._known.get(("B", "of B"))
        return known is not None and known.synced == servers["B"]._store.synced

    async with log_of_three.serving("AB") as servers, log_of_three.client() as client:
        for _ in range(2):
            await client.call(Ledger.add.call("tea"))
            await until(is_recorded)


@in_event_loop
async def test_an_accused_node_closes_its_links_now_and_after_a_restart(log_of_three):
    async with log_of_three.serve("A") as server:
        assert server.world.peers.count == 2
        server._refused("C", RefusalKind.STALE_DIRECTORY)
        assert server.world.peers.count == 0
    async with log_of_three.serve("A") as server:
        assert server.world.peers.count == 0


@in_event_loop
async def test_each_start_draws_a_new_run_number(log_of_three):
    runs = set()
    for _ in range(2):
        async with log_of_three.serve("A") as server:
            runs.add(server._peer_gate.disks._position.run)
    assert len(runs) == 2


@in_event_loop
async def test_a_peer_that_restarts_from_a_stale_copy_is_accused_on_connecting(log_of_three):
    async with log_of_three.serve("A") as a:
        peer = LogPeerHandshake("", "B", "of B", "", "A", a._peer_gate.settings, 1)
        a._peer_gate._compare_disks(peer, DiskReport((DiskPosition(1, 1, 100),)))
        async with log_of_three.serve("B") as b:
            b._peer_gate.disks.check(
                "A", "of A", DiskReport((DiskPosition(1, 0, a._store.synced),))
            )
            await until(lambda: b._service.is_outdated)
            assert b._store.synced == b._store.began, "it was heard before it was checked"


@in_event_loop
async def test_a_peer_with_another_incarnation_is_refused_in_the_handshake(log_of_three):
    async with log_of_three.serving("AB") as servers:
        a = servers["A"]
        await until(lambda: "B" in dict(a.node.log.slots.blank.incarnations))
        with pytest.raises(MalformedError, match="lost its disk"):
            a._peer_gate.admit(
                LogPeerHandshake("shop", "B", "wiped", "127.0.0.1:1", "A", a._peer_gate.settings, 1)
            )


@in_event_loop
async def test_a_node_uses_the_lease_terms_of_its_cluster_file(log_of_three):
    async with log_of_three.with_cluster(lease=Lease(0.2, 0.01)).serve("A") as server:
        assert server.node.leases.terms == Lease(0.2, 0.01)

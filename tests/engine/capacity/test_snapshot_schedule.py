"""When nodes take snapshots of large states, and which of their digests are compared."""

from types import SimpleNamespace

import pytest

from engine.replication.test_snapshots_for_clients import asked
from engine.service_cluster import configurations_of
from paxos._engine.calls.requests import PendingRequests
from paxos._engine.capacity.headroom import Free
from paxos._engine.events import Outputs, StoreView
from paxos._engine.log_service import controls_of
from paxos._engine.storage import snapshot_taking
from paxos._engine.storage.disk_procedures import Procedures
from paxos._engine.storage.snapshot_taking import SnapshotTaking
from paxos._wire.rpc import SnapshotPart
from paxos.heartbeat import NEVER
from paxos.log import Configuration, Configurations, Member
from paxos.state_machine import Replica
from support.ledger import Ledger, Node, StillLedger


@pytest.mark.parametrize(
    ("every", "megabytes", "due_at"),
    [(10_000, 9, 10_000), (10_000, 15, 20_000), (10_000, 100, 160_000), (200, 100, 200)],
)
def test_a_larger_state_gets_fewer_snapshots_unless_more_are_requested(every, megabytes, due_at):
    store = SimpleNamespace(snapshot=SimpleNamespace(chosen_below=0, size=megabytes << 20))
    assert SnapshotTaking(None, None, store, every).due_at == due_at


@pytest.fixture
def waiting(monkeypatch):
    """A node whose second snapshot is due, while it is another member's turn."""
    node = Node(every=10)
    while node.archive.store.snapshot is None:
        node.add()
        node.do_jobs()
    monkeypatch.setattr(snapshot_taking, "TURN_BYTES", node.archive.store.snapshot.size)
    members = Configuration.of([Member("0", "first"), Member("A", "of A")])
    node.service.replica.configurations = Configurations.fixed(members)
    while node.service.replica.applied_below < 23:
        node.add()
    return node


def test_members_take_turns_snapshotting_the_same_slot(waiting):
    due = waiting.now + snapshot_taking.TURN
    assert not waiting.jobs
    while not waiting.jobs:
        assert waiting.now < due
        waiting.wait()
    waiting.do_jobs()
    assert waiting.archive.store.snapshot.chosen_below == 20


def test_a_backup_does_not_wait_for_the_turn(waiting):
    asked(waiting, 20)
    assert isinstance(asked(waiting, 20), SnapshotPart)


@pytest.mark.parametrize(
    ("make", "node_id", "turns"),
    [(Ledger, "A", 0), (Ledger, "B", 1), (Ledger, "C", 2), (StillLedger, "C", 0)],
)
def test_a_member_waits_one_turn_for_each_earlier_member_unless_a_snapshot_pauses_its_machine(
    make, node_id, turns
):
    out = Outputs()
    requests = PendingRequests(Replica(make, configurations=configurations_of("ABC")), out)
    last = SimpleNamespace(chosen_below=0, size=3 * snapshot_taking.TURN_BYTES)
    taking = SnapshotTaking(
        requests, Procedures(out), SimpleNamespace(snapshot=last, log_bytes=0), 10
    )
    taking.begin(node_id, now=5.0)
    assert taking.resume_at == (5.0 + turns * 3 * snapshot_taking.TURN if turns else NEVER)


def test_after_a_restart_the_next_snapshot_follows_the_stored_one():
    store = SimpleNamespace(snapshot=SimpleNamespace(chosen_below=450, size=1))
    assert SnapshotTaking(None, None, store, 200).due_at == 600


def test_a_store_needs_only_the_released_members_of_its_protocol():
    members = {name for name in vars(StoreView) if not name.startswith("_")}
    assert members == {"snapshot", "first_kept", "sync_count", "log_bytes"}
    node = Node()
    node.add()
    schedule = controls_of(node.service).schedule
    free = Free(None, None, 0, 0, None, 0, 1 << 20)
    expected = schedule.headroom_with(free)
    del node.archive.store.covered_bytes
    assert schedule.headroom_with(free) == expected

"""Sending entries and snapshots to a lagging node, and fetching a snapshot as one."""

import pytest

from engine.service_cluster import add, configurations_of, new_archive
from paxos import FaultError, Proposal, ProposalID
from paxos._engine.calls.requests import PendingRequests
from paxos._engine.events import JobDone, Outputs, Restore
from paxos._engine.replication.catch_up import (
    LARGE_PAGE_BYTES,
    REREAD_DELAY,
    STALL_TIMEOUT,
    CatchUp,
    catch_up,
)
from paxos._wire.peers import Offer, Piece, Want
from paxos._wire.rpc import AskForSnapshot
from paxos.log.entries import Commands, NoOp
from paxos.log.events import Installed
from paxos.state_machine._replica.replica import Replica
from paxos.state_machine._replica.snapshots import SnapshotError, encode_description
from paxos.store._archive import TIMEOUT
from paxos.store._disk_tasks import (
    AddChunk,
    BeginSnapshot,
    DropFetched,
    DropSnapshot,
    InstallFetched,
)
from paxos.store._task_results import Entries, TaskRefusedError
from support.ledger import ClassicLedger, Ledger, Node, StillLedger

MEMBERS = configurations_of("AB")
PIECE_BYTES = 8


def entry(slot):
    return Commands((add(slot).request,))


def snapshot_below(below):
    """Return the offer of a snapshot in which each slot has added "tea", and its bytes."""
    replica = Replica(Ledger, configurations=MEMBERS)
    for slot in range(below):
        replica.apply(slot, entry(slot))
    stream = replica.snapshot()
    data = b"".join(stream)
    return Offer(below, len(data), encode_description(stream.description)), data


OFFER, DATA = snapshot_below(3)
WHOLE = Piece(3, 0, DATA)


class LaggingNode:
    """The `CatchUp` of one node, whose disk runs jobs only when the test says so."""

    def __init__(self, make=Ledger):
        self.archive = new_archive("B", MEMBERS)
        self.out = Outputs()
        self.replica = Replica(make, configurations=MEMBERS)
        self.requests = PendingRequests(self.replica, self.out)
        self.catch_up = CatchUp(
            self.requests, self.out, self.archive.store, every=10, piece_bytes=PIECE_BYTES
        )
        self.now = 100.0
        self.known_below = 0
        self.done = []

    def receive(self, sender, part, until=()):
        self.catch_up.receive(sender, part, self.known_below, self.now)
        self.run_jobs(until)

    def learn(self, below):
        """Learn the entries up to this slot from the log."""
        for slot in range(self.known_below, below):
            self.requests.chosen(slot, entry(slot))
        self.known_below = below

    def run_jobs(self, until=()):
        """Run the jobs before the first one of the type `until`."""
        while self.out.jobs and not isinstance(self.out.jobs[0], until):
            job = self.out.jobs[0]
            try:
                result = job.perform() if isinstance(job, Restore) else self.archive.perform(job)
            except (TaskRefusedError, SnapshotError) as error:
                self.finish_job(error=error)
            else:
                self.finish_job(result)

    def finish_job(self, result=None, error=None):
        job = self.out.jobs.pop(0)
        self.done.append(job)
        self.catch_up.task_done(JobDone(job, result, error), self.known_below, self.now)

    def take_parts(self):
        parts = self.out.parts
        self.out.parts = []
        return parts

    @property
    def notes(self):
        return [note.text for note in self.out.notes]


@pytest.fixture
def node():
    return LaggingNode()


@pytest.fixture
def fetching(node):
    """A node that has accepted the offer of A, and waits for the first piece."""
    node.receive("A", OFFER)
    assert node.take_parts() == [("A", Want(3, 0))]
    return node


# Fetching a snapshot.


def test_a_fetched_snapshot_replaces_the_state_on_disk_in_memory_and_in_the_log(fetching):
    fetching.receive("C", Piece(3, 0, DATA[:5]))
    assert fetching.take_parts() == [("C", Want(3, 5))]
    fetching.receive("C", Piece(3, 5, DATA[5:]))
    assert fetching.archive.store.snapshot.description == OFFER.description
    assert fetching.replica.machine.counts == {"tea": 3}
    assert fetching.out.orders == [Installed(3, MEMBERS)]
    assert fetching.notes == [
        "is fetching a snapshot of slots below 3 from A",
        "has installed a snapshot of all slots below 3",
    ]


def test_a_node_can_fetch_one_snapshot_after_another(fetching):
    fetching.receive("A", WHOLE)
    offer, data = snapshot_below(12)
    fetching.receive("A", offer)
    assert fetching.take_parts() == [("A", Want(12, 0))]
    fetching.receive("A", Piece(12, 0, data))
    assert fetching.replica.applied_below == 12
    assert fetching.catch_up.taking.due_at == 20


def test_an_offer_of_known_slots_is_ignored(node):
    node.learn(3)
    node.receive("A", OFFER)
    assert (node.out.parts, node.done) == ([], [])


@pytest.mark.parametrize(
    "offer",
    [Offer(4, OFFER.size, OFFER.description), Offer(3, OFFER.size + 1, OFFER.description)],
    ids=["slot", "size"],
)
def test_an_offer_that_contradicts_its_description_is_refused_with_one_warning(node, offer):
    node.receive("A", offer)
    node.receive("A", offer)
    (note,) = node.out.notes
    assert note.text == "refuses a snapshot of A: the offer does not match its description"
    assert note.error is not None
    assert node.done == []


def test_a_transfer_has_stalled_only_if_no_piece_has_arrived_for_a_while(fetching):
    fetching.now += 0.75 * STALL_TIMEOUT
    fetching.receive("A", Piece(3, 0, DATA[:5]))
    fetching.take_parts()
    fetching.now += 0.75 * STALL_TIMEOUT
    fetching.receive("C", OFFER)
    assert fetching.take_parts() == []
    fetching.now += 0.25 * STALL_TIMEOUT
    fetching.receive("C", OFFER)
    fetching.receive("D", OFFER)  # the request to C has not stalled yet
    assert fetching.take_parts() == [("C", Want(3, 5))]


def test_a_piece_is_ignored_while_the_previous_one_is_written(fetching):
    for _ in range(2):
        fetching.catch_up.receive("A", Piece(3, 0, DATA[:5]), 0, fetching.now)
    assert len(fetching.out.jobs) == 1


@pytest.mark.parametrize("is_restoring", [False, True])
def test_a_snapshot_is_dropped_if_the_node_has_learned_its_slots_meanwhile(fetching, is_restoring):
    if is_restoring:
        fetching.receive("A", WHOLE, until=Restore)
        fetching.learn(3)
        fetching.run_jobs()
    else:
        fetching.learn(3)
        fetching.receive("A", WHOLE)
    assert any(isinstance(job, Restore) for job in fetching.done) == is_restoring
    assert fetching.done[-1] == DropFetched()
    assert (fetching.archive.store.snapshot, fetching.out.orders) == (None, [])
    assert fetching.replica.applied_below == 3


def test_entries_wait_while_a_snapshot_is_installed(fetching):
    fetching.receive("A", WHOLE, until=InstallFetched)
    fetching.learn(5)
    assert fetching.replica.applied_below == 0
    fetching.run_jobs()
    assert fetching.replica.machine.counts == {"tea": 5}


def test_a_node_that_installs_a_snapshot_tells_the_sender_that_it_still_needs_it(fetching):
    fetching.receive("A", WHOLE, until=Restore)
    fetching.now += STALL_TIMEOUT
    fetching.receive("A", OFFER, until=Restore)
    assert fetching.take_parts() == [("A", Want(3, len(DATA)))]


class Unrestorable(Ledger):
    def restore(self, chunks):
        raise ValueError("not today")


def test_a_snapshot_that_cannot_be_restored_is_dropped_and_never_fetched_again():
    node = LaggingNode(Unrestorable)
    node.receive("A", OFFER)
    node.receive("A", WHOLE)
    assert node.done[-1] == DropFetched()
    assert "failed a background job: the snapshot cannot be restored" in node.notes[-1]
    assert isinstance(node.out.notes[-1].error, SnapshotError)
    node.take_parts()
    node.receive("A", OFFER)
    assert node.take_parts() == []
    node.learn(1)
    assert node.replica.applied_below == 1


def test_a_snapshot_that_did_not_fit_on_the_disk_is_fetched_again(fetching):
    fetching.receive("A", WHOLE, until=InstallFetched)
    fetching.finish_job(error=TaskRefusedError("the disk is full"))
    fetching.run_jobs()
    assert (fetching.replica.applied_below, fetching.done[-1]) == (0, DropFetched())
    fetching.receive("A", OFFER)
    assert fetching.take_parts() == [("A", Want(3, 0))]


def test_any_other_error_of_a_job_stops_the_node(fetching):
    fetching.receive("A", WHOLE, until=InstallFetched)
    with pytest.raises(FaultError, match="the disk is broken"):
        fetching.finish_job(error=FaultError("the disk is broken"))


# Fetching and taking a snapshot exclude each other.


@pytest.mark.parametrize(
    ("applied_below", "jobs"), [(2, []), (3, [DropFetched(), BeginSnapshot()])]
)
def test_a_fetch_is_abandoned_only_for_a_local_snapshot_that_covers_its_slots(
    fetching, applied_below, jobs
):
    fetching.learn(applied_below)
    fetching.catch_up.begin_snapshot()
    assert fetching.out.jobs == jobs


def test_an_abandoned_fetch_takes_no_more_pieces_and_allows_a_later_one(fetching):
    fetching.learn(3)
    fetching.catch_up.begin_snapshot()
    fetching.run_jobs(until=AddChunk)
    fetching.finish_job(error=TaskRefusedError("the disk is full"))
    fetching.receive("A", WHOLE)
    assert fetching.done[-1] == DropSnapshot()
    fetching.receive("A", snapshot_below(4)[0])
    assert fetching.take_parts() == [("A", Want(4, 0))]


def test_no_snapshot_is_taken_while_a_piece_is_written(fetching):
    fetching.catch_up.receive("A", WHOLE, 0, fetching.now)
    fetching.learn(3)
    fetching.catch_up.begin_snapshot()
    assert not fetching.catch_up.taking.in_progress


def test_no_snapshot_is_fetched_while_one_is_taken(node):
    node.learn(1)
    node.catch_up.begin_snapshot()
    node.receive("A", OFFER)
    assert node.out.parts == []


class Unwritable(StillLedger):
    def snapshot(self):
        raise ValueError("not today")


def test_a_failed_snapshot_is_logged_as_a_warning_and_leaves_the_disk_alone():
    node = LaggingNode(Unwritable)
    node.catch_up.begin_snapshot()
    (note,) = node.out.notes
    assert note.text.startswith("keeps its whole log because it cannot take a snapshot: ")
    assert "not today" in str(note.error)
    assert node.out.jobs == []


# Sending.


def test_a_trimmed_log_is_sent_as_a_snapshot_in_pieces(fetching):
    fetching.receive("A", WHOLE)
    fetching.catch_up.read_for("C", 0, fetching.now)
    fetching.run_jobs()
    fetching.receive("C", Want(3, 2))
    fetching.receive("C", Want(3, len(DATA)))
    fetching.receive("C", Want(2, 0))  # it has no such snapshot
    piece = Piece(3, 2, DATA[2 : 2 + PIECE_BYTES])
    assert fetching.take_parts() == [("C", OFFER), ("C", piece)]


def test_a_peer_that_keeps_requesting_pieces_keeps_its_snapshot(fetching):
    fetching.receive("A", WHOLE)
    fetching.catch_up.read_for("C", 0, fetching.now)
    for offset in range(3):
        fetching.now += 0.75 * TIMEOUT
        fetching.receive("C", Want(3, offset))
        fetching.archive.trim(fetching.now)
    assert [type(part) for _, part in fetching.take_parts()] == [Offer, Piece, Piece, Piece]


def test_each_backup_keeps_reading_the_snapshot_that_it_began_with(fetching):
    def read(reader):
        fetching.catch_up.read_for_client("a client", AskForSnapshot(7, reader, 3, 2), fetching.now)
        fetching.run_jobs()
        _, reply = fetching.out.replies.pop()
        assert (reply.number, reply.machine, len(reply.data)) == (7, "Ledger", PIECE_BYTES)
        return reply.description

    fetching.receive("A", WHOLE)
    assert read(1) == OFFER.description
    newer, data = snapshot_below(4)
    fetching.receive("A", newer)
    fetching.receive("A", Piece(4, 0, data))
    assert (read(1), read(2)) == (OFFER.description, newer.description)


def test_each_peer_has_at_most_one_read_of_entries_in_flight(node):
    for peer in "ACA":
        node.catch_up.read_for(peer, 0, node.now)
    assert [job.recipient for job in node.out.jobs] == ["A", "C"]
    node.finish_job(error=TaskRefusedError("not now"))
    node.finish_job(Entries(0, (), 0))
    assert node.out.parts == []
    node.catch_up.read_for("A", 0, node.now)
    assert len(node.out.jobs) == 1


@pytest.mark.parametrize(
    ("size", "peer", "slot", "later", "is_read"),
    [
        (LARGE_PAGE_BYTES + 1, "A", 5, REREAD_DELAY / 2, False),
        (LARGE_PAGE_BYTES + 1, "A", 5, REREAD_DELAY, True),
        (LARGE_PAGE_BYTES + 1, "A", 7, 0, True),
        (LARGE_PAGE_BYTES + 1, "C", 5, 0, True),
        (LARGE_PAGE_BYTES, "A", 5, 0, True),
    ],
)
def test_only_resending_a_large_page_is_delayed(node, size, peer, slot, later, is_read):
    entries = NoOp(), Commands((b"x", bytes(size - 1)))
    proposals = tuple(Proposal(ProposalID(1, "B"), each) for each in entries)
    node.catch_up.read_for("A", 5, node.now)
    node.finish_job(Entries(5, proposals, 9))
    ((_, page),) = node.out.parts
    assert (page.slot, page.proposals, page.chosen_below) == (5, proposals, 9)
    node.catch_up.read_for(peer, slot, node.now + later)
    assert bool(node.out.jobs) == is_read


# Recovery.


def test_recovery_replays_the_entries_after_the_snapshot():
    node = Node(ClassicLedger, every=2)
    node.service.replica.machine.counts["milk"] = 1  # no entry has it, as after trimming the log
    for _ in range(3):
        node.add()
        node.do_jobs()
    node.archive.perform(node.service.node.durable)
    replica = Replica(ClassicLedger)
    catch_up(replica, node.archive.store, node.archive.stored_chunks(PIECE_BYTES))
    assert replica.machine.counts == {"milk": 1, "tea": 3}
    assert replica.digest == node.service.replica.digest
    assert replica.configurations == node.service.replica.configurations

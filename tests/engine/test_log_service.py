"""`LogService`, with a clock, a network and a disk that the test controls."""

import gc
from types import SimpleNamespace

import pytest
from msgspec import Struct

from paxos import Envelope, FaultError, Identity, Nack, ProposalID, Tick
from paxos._engine.calls.requests import PendingRequests
from paxos._engine.events import CallBatch, Called, JobDone, Outputs, PartReceived, Restore, Stop
from paxos._engine.replication import catch_up
from paxos._engine.replication.catch_up import CatchUp
from paxos._wire.peers import Offer, Piece, Want
from paxos._wire.rpc import Answered, Ask, AskForTransfer, NotLeader, Submit
from paxos.log.messages import Decisions, Learn
from paxos.messages import Stopped
from paxos.state_machine import command, query
from paxos.state_machine._calls.sessions import (
    DEFAULT_LIMITS,
    ClientRequest,
    OpenSession,
    encode_request,
)
from paxos.state_machine._replica import snapshots
from paxos.state_machine._replica.replica import Replica
from paxos.state_machine._replica.snapshots import Description, digest_of, encode_description
from paxos.store import _snapshot_info as snapshot_info
from paxos.store._disk_tasks import AddChunk, AddPiece, BeginFetch, BeginSnapshot, FinishSnapshot
from paxos.store._task_results import TaskRefusedError
from support.ledger import ALONE, ClassicLedger, Ledger, Node, StillLedger

NAMES = 2_000
"""In a ledger whose snapshot has several chunks."""


@pytest.fixture(autouse=True)
def _small_chunks(monkeypatch):
    monkeypatch.setattr(snapshots, "CHUNK_BYTES", 8_000)


def test_a_command_is_answered_once_it_is_applied():
    node = Node()
    assert isinstance(node.add(), Answered)
    assert node.service.replica.machine.counts == {"tea": 1}


def test_an_exception_in_a_command_is_reported_to_its_caller_and_logged():
    class Odd(Ledger):
        @command
        def divide(self, by: int) -> int:
            return 1 // by

    node = Node(Odd)
    payload = Odd.divide.call(0).payload
    reply = node.call(Submit(0, encode_request(ClientRequest(None, 0, 0, payload))))
    assert reply.outcome.answer == b"ZeroDivisionError: division by zero"
    assert "divide was undone after ZeroDivisionError (" in node.notes
    assert "division by zero" not in node.notes


def test_an_exception_in_a_classic_command_is_reported_only_by_its_name():
    class Odd(ClassicLedger):
        @command
        def divide(self, by: int) -> int:
            return 1 // by

    node = Node(Odd)
    payload = Odd.divide.call(0).payload
    reply = node.call(Submit(0, encode_request(ClientRequest(None, 0, 0, payload))))
    assert reply.outcome.answer == b"the state machine failed with ZeroDivisionError"
    assert "ZeroDivisionError, in command divide" in node.notes
    assert "division by zero" not in node.notes


def test_queries_that_come_together_share_a_read_point():
    node = Node()
    ask = Ledger.count.call("tea").payload
    before = next(node.service._reads._numbers)
    node.give(*[Called("a client", Ask(number, ask, False)) for number in (1, 2, 3)])
    assert {1, 2, 3} <= node.replies.keys()
    assert next(node.service._reads._numbers) == before + 2


def test_calls_in_one_input_get_the_same_replies_as_separate_ones():
    add = encode_request(ClientRequest(None, 0, 0, Ledger.add.call("tea").payload))
    count = Ledger.count.call("tea").payload
    calls = [Submit(1, add), Ask(2, count, True), Submit(3, b"invalid"), Ask(4, count, False)]
    inputs = [Called("a client", call) for call in calls]
    separate = Node()
    separate.give(*inputs)
    together = Node()
    together.give(CallBatch(inputs))
    assert together.replies.keys() == {1, 2, 3, 4}
    assert together.replies == separate.replies


def test_a_lone_command_does_not_wait_because_queries_were_answered_together():
    node = Node()
    ask = Ledger.count.call("tea").payload
    node.give(*[Called("a client", Ask(number, ask, False)) for number in (1, 2, 3)])
    node.number = 3
    assert isinstance(node.add(), Answered)


def test_a_query_waiting_for_a_leader_schedules_no_ticks():
    node = Node()
    ask = Ledger.count.call("tea").payload
    node.give(*[Called("a client", Ask(number, ask, False)) for number in (1, 2)])
    node.give(Called("a client", Ask(3, ask, False)))  # it waits for a second one
    log = node.service.node.log
    deposed = Nack(log.ballot, ProposalID(log.ballot.number + 1, "B"))
    node.give(Envelope(log.identity, "A", deposed))
    node.now += 0.001
    node.give(Tick())
    assert node.service.deadline > node.now


def test_a_stopping_node_accepts_no_commands():
    node = Node()
    node.give(Stop())
    assert isinstance(node.add(), NotLeader)


def test_a_leader_without_successors_may_stop_immediately():
    node = Node()
    node.give(Stop())
    assert node.service.may_stop


def test_a_leader_deposed_right_after_a_transfer_request_keeps_running():
    """Both may come in one turn of an event loop."""
    node = Node()
    log = node.service.node.log
    deposed = Nack(log.ballot, ProposalID(log.ballot.number + 1, "B"))
    node.give(
        Called("a client", AskForTransfer(1, "A")),
        Envelope(log.identity, "A", deposed),
        Called("a client", AskForTransfer(2, "A")),
    )
    assert isinstance(node.replies[2], NotLeader)


def test_inputs_that_come_with_a_failure_do_not_hide_it():
    node = Node()
    node.service.failed(error := FaultError("the disk is broken"))
    node.service.receive(Tick(), node.now)
    node.service.receive(Envelope(node.service.node.log.identity, "A", Learn(0)), node.now)
    assert node.service.ready().events[-1] == Stopped(error)


def test_opening_a_session_twice_gives_the_same_one():
    node = Node()
    request = encode_request(OpenSession(7))
    one, other = node.call(Submit(0, request)), node.call(Submit(0, request))
    assert one.outcome.session == other.outcome.session


def test_catch_up_entries_are_sent_separately_from_live_traffic():
    """Whoever lacks them asks again and again: on a slow link, the log would wait behind them."""
    node = Node()
    node.add()
    node.add()
    node.give(Envelope(Identity("shop", "D", "of D"), "A", Learn(0)))
    (job,) = node.jobs
    node.service.receive(JobDone(job, node.archive.perform(job)), node.now)
    ready = node.service.ready()
    ((recipient, page),) = ready.parts
    assert (recipient, page.slot, type(page)) == ("D", 0, Decisions)
    assert ready.send == ()


# Snapshots of its own.


class FullLedger(Ledger):
    @command
    def fill(self) -> None:
        self.counts = {f"name-{number}": 1 for number in range(NAMES)}


class ClassicFullLedger(FullLedger, ClassicLedger):
    """A call goes into the log without a job."""


class StillFullLedger(FullLedger, StillLedger):
    """Its chunks are gathered in memory."""


def filled(make, every):
    """Make a node whose state has several chunks, and that is about to take a snapshot."""
    node = Node(make, every=every)
    payload = make.fill.call().payload
    node.call(Submit(0, encode_request(ClientRequest(None, 0, 0, payload))))
    while not (node.jobs or node.service._snapshot.is_gathering):
        node.add()
    return node


@pytest.mark.parametrize("make", [FullLedger, StillFullLedger])
def test_commands_are_applied_while_the_disk_takes_a_snapshot(make):
    node = filled(make, every=3)
    while node.service._snapshot.is_gathering:
        node.wait()
    below = node.service.replica.applied_below
    node.do_jobs(until=lambda: isinstance(node.jobs[0], AddChunk))
    node.add()
    assert node.service.replica.applied_below > below
    node.do_jobs()
    assert node.archive.store.snapshot.chosen_below == below


def test_a_machine_without_stable_snapshots_pauses_only_until_chunks_are_buffered():
    node = filled(StillFullLedger, every=3)
    below = node.service.replica.applied_below
    assert node.add() is None
    assert node.service.replica.applied_below == below
    while not node.jobs:
        node.wait()
    assert node.jobs == [BeginSnapshot()]
    assert node.service.replica.applied_below > below


@pytest.mark.long
def test_a_node_discarded_during_a_snapshot_applies_nothing_more():
    node = filled(StillFullLedger, every=3)
    node.add()
    replica = node.service.replica
    below = replica.applied_below
    del node
    gc.collect()
    assert replica.applied_below == below


class CuriousLedger(StillFullLedger):
    @query
    def guess(self, count: int) -> int:
        """Change the state for a moment, which makes Python move the items of the dict."""
        return sum(self.counts.setdefault(f"guess-{number}", 1) for number in range(count))


def test_a_stale_query_changes_no_snapshot_that_is_being_taken():
    """Otherwise the snapshot would lack some items, and nobody would notice."""
    node = filled(CuriousLedger, every=3)
    for number in range(1000):
        del node.service.replica.machine.counts[f"name-{number}"]
    node.wait()
    assert node.call(Ask(0, CuriousLedger.guess.call(2 * NAMES).payload, stale=True)) is None
    while node.service._snapshot.is_gathering:
        node.wait()
    assert isinstance(node.replies[node.number], Answered)
    node.do_jobs()
    assert node.archive.store.snapshot.digest == node.service.replica.state_digest()


def test_a_snapshot_that_ran_out_of_space_is_retried_only_at_the_next_interval():
    """Each try fills the disk to the last byte, and the log needs room, too."""
    node = filled(FullLedger, every=5)
    (job,), node.jobs = node.jobs, []
    node.give(JobDone(job, error=TaskRefusedError("the disk is full")))
    node.do_jobs()
    for _ in range(4):
        node.add()
        assert BeginSnapshot() not in node.jobs
    node.add()
    assert BeginSnapshot() in node.jobs


def test_a_snapshot_is_due_when_the_log_outgrows_the_last_one(monkeypatch):
    monkeypatch.setattr(snapshot_info, "MIN_LOG_BYTES", 2000)
    node = Node()
    for size in (0, 3000):
        store = node.archive.store
        store.save_snapshot(store.chosen_below, ALONE, [bytes(size)])
        node.service._snapshot.count_from(store.chosen_below)
        before = store.log_bytes
        while not node.jobs:
            node.add()
        assert 0 <= store.log_bytes - before - max(size, 2000) < 1000
        node.do_jobs()


class Rate(Struct):
    value: float = 0.0


class RateLedger(ClassicLedger):
    rate: Rate = Rate()


class StillRateLedger(RateLedger, StillLedger):
    """Its chunks are gathered in memory."""


@pytest.mark.parametrize("make", [RateLedger, StillRateLedger])
def test_a_node_continues_if_its_machine_fails_to_produce_a_snapshot(make):
    """All nodes would end, and again after each start. So the log is kept until that is fixed."""
    node = Node(make, every=3)
    rate = node.service.replica.machine.rate
    rate.value = "much"
    for _ in range(3):
        node.add()
        node.do_jobs()
    while node.service._snapshot.in_progress:
        node.wait()
        node.do_jobs()
    assert node.archive.store.snapshot is None
    assert isinstance(node.add(), Answered)
    rate.value = 2.0
    while node.archive.store.snapshot is None:
        node.add()
        node.wait()
        node.do_jobs()


def test_a_node_that_stops_takes_no_snapshot():
    node = Node(every=4)  # the origin takes a slot
    node.add()
    node.add()
    request = encode_request(ClientRequest(None, 0, 0, Ledger.add.call("tea").payload))
    node.service.receive(Called("a client", Submit(3, request)), node.now)
    node.give(Stop())
    assert node.service.replica.applied_below >= 4
    assert node.jobs == []


def test_a_snapshot_is_installed_after_its_last_chunk():
    node = filled(FullLedger, every=3)
    node.do_jobs(until=lambda: isinstance(node.jobs[0], FinishSnapshot))
    assert node.archive.store.snapshot is None
    node.do_jobs()
    assert node.archive.store.snapshot is not None


def test_a_snapshot_is_installed_together_with_the_newest_unsaved_state():
    """With an older one, the store would write older votes behind newer ones."""
    node = filled(ClassicFullLedger, every=3)
    finishing = []
    while not finishing:
        node.number += 1
        payload = Ledger.add.call("tea").payload
        request = encode_request(ClientRequest(None, node.number, 0, payload))
        node.service.receive(Called("a client", Submit(node.number, request)), node.now)
        proposed = node.service.ready()
        job = node.jobs.pop(0)
        node.service.receive(JobDone(job, node.archive.perform(job)), node.now)
        for accept in proposed.send:
            node.service.receive(accept, node.now)
        ready = node.service.ready()
        finishing = [job for job in ready.jobs if isinstance(job, FinishSnapshot)]
        node.carry_out(ready)
        node.give()
    assert finishing[0].state == ready.persist


# Snapshots of other nodes.


def offer(chosen_below, stream):
    digest = digest_of([stream])
    description = Description(
        chosen_below, ALONE, 1, DEFAULT_LIMITS, bytes(32), digest.value(), digest.size
    )
    return Offer(chosen_below, len(stream), encode_description(description))


class Fetcher:
    """What a node does about the snapshots that others offer it."""

    def __init__(self):
        self.out = Outputs()
        store, answering = (
            SimpleNamespace(snapshot=None),
            PendingRequests(Replica(Ledger), self.out),
        )
        self.catching_up = CatchUp(answering, self.out, store, every=9, piece_bytes=9)

    def hear(self, sender, part, now=0.0):
        """Hear this, and let the disk do what it leads to."""
        self.catching_up.receive(sender, part, 0, now)
        jobs, self.out.jobs = self.out.jobs, []
        for job in jobs:
            if isinstance(job, BeginFetch | AddPiece):
                end = job.offset + len(job.data) if isinstance(job, AddPiece) else 0
                self.catching_up.task_done(JobDone(job, end), 0, now)


def test_an_unreadable_snapshot_offer_is_refused_without_stopping_the_node():
    """Its sender may run later code."""
    node = Node()
    node.give(PartReceived("B", Offer(1 << 20, 5, b"words of a later version")))
    assert node.jobs == []
    assert isinstance(node.add(), Answered)


@pytest.mark.parametrize(("cause", "times"), [(MemoryError, [0, 2, 6, 14]), (ValueError, [0])])
def test_a_failed_restore_is_tried_again_only_for_lack_of_memory(cause, times):
    node = Fetcher()
    restored_at = []
    for now in range(20):
        node.hear("A", offer(10, b"a stream"), now)
        node.hear("A", Piece(10, 0, b"a stream"), now)
        while node.out.jobs:
            job = node.out.jobs.pop(0)
            error = None
            if isinstance(job, Restore):
                restored_at.append(now)
                error = snapshots.SnapshotError("the snapshot cannot be restored")
                error.__cause__ = cause()
            node.catching_up.task_done(JobDone(job, None, error), 0, now)
    assert restored_at == times


def test_one_of_several_concurrent_offers_is_accepted():
    """Three nodes offer three snapshots, again and again: to change would be to begin again."""
    node = Fetcher()
    for sender, below in (("A", 10), ("B", 11), ("C", 12), ("A", 10), ("B", 11)):
        node.hear(sender, offer(below, b"a stream"))
    assert node.out.parts == [("A", Want(10, 0))]


def test_a_stalled_snapshot_transfer_resumes_where_it_stopped():
    node = Fetcher()
    node.hear("A", offer(10, b"a stream"))
    node.hear("A", Piece(10, 0, b"a st"))
    node.hear("B", offer(10, b"a stream"), catch_up.STALL_TIMEOUT)
    assert node.out.parts == [("A", Want(10, 0)), ("A", Want(10, 4)), ("B", Want(10, 4))]


def test_a_stalled_snapshot_transfer_is_replaced_by_another():
    node = Fetcher()
    node.hear("A", offer(10, b"a stream"))
    node.hear("B", offer(11, b"another"), catch_up.STALL_TIMEOUT)
    node.hear("A", Piece(10, 0, b"a st"))  # too late
    assert node.out.parts == [("A", Want(10, 0)), ("B", Want(11, 0))]

"""A busy node: which commands it proposes, which it refuses, and how long one step takes."""

from itertools import count, pairwise

import pytest

from paxos import Tick
from paxos._engine.calls.admission import INITIAL_WINDOW
from paxos._engine.calls.fair_queue import MAX_QUEUE_DELAY, STANDING_QUEUE_DELAY
from paxos._engine.events import Called, RefusedByNode
from paxos._engine.pacing.budget import SLICE
from paxos._wire.protocol import RefusalKind
from paxos._wire.rpc import Answered, Ask, NotLeader, Overloaded, Submit
from paxos.heartbeat import NEVER
from paxos.state_machine import command
from paxos.state_machine._calls.sessions import ClientRequest, encode_request
from paxos.state_machine._errors import MachineError
from support.ledger import ClassicLedger, Ledger, Node

BACKLOG = range(1000, 1000 + 4 * INITIAL_WINDOW // 1000)


def submit(client, number, *, size=1, time_left=NEVER, is_urgent=False):
    payload = Ledger.add.call("x" * size).payload
    request = encode_request(ClientRequest(None, number, 0, payload))
    return Called(client, Submit(number, request, time_left, is_urgent))


class BusyNode(Node):
    """A node whose disk is stuck in its first save, with a backlog from the client "busy"."""

    def __init__(self):
        self.stuck = None
        self.is_stuck = False
        super().__init__()
        self.is_stuck = True
        self.give(*(submit("busy", number, size=900) for number in BACKLOG))

    def carry_out(self, ready):
        if self.is_stuck and ready.persist is not None:
            self.stuck = ready
        else:
            super().carry_out(ready)

    def finish_save(self):
        self.is_stuck = False
        self.carry_out(self.stuck)
        self.give()

    def position_of(self, number):
        return list(self.replies).index(number)


def test_a_burst_that_is_committed_in_time_is_not_refused():
    node = BusyNode()
    node.finish_save()
    assert [type(node.replies[number]) for number in BACKLOG] == [Answered] * len(BACKLOG)
    assert list(node.replies) == list(BACKLOG)


@pytest.mark.parametrize(("client", "is_urgent"), [("quiet", False), ("busy", True)])
def test_a_quiet_client_and_an_urgent_command_overtake_the_queue(client, is_urgent):
    node = BusyNode()
    node.give(submit(client, 1, is_urgent=is_urgent))
    node.finish_save()
    assert node.position_of(1) < len(BACKLOG) / 2


def test_an_ordinary_command_does_not_overtake_its_own_client():
    node = BusyNode()
    node.give(submit("busy", 1))
    node.finish_save()
    assert node.position_of(1) == len(BACKLOG)


def test_only_the_client_with_a_standing_queue_is_refused_on_arrival():
    node = BusyNode()
    node.now += STANDING_QUEUE_DELAY
    node.give(submit("busy", 1), submit("quiet", 2), submit("busy", 3, is_urgent=True))
    assert node.replies == {1: Overloaded(1)}


def test_a_refused_command_is_never_applied():
    node = BusyNode()
    node.now += MAX_QUEUE_DELAY
    node.give(Tick())
    refused = [it for it in node.replies.values() if isinstance(it, Overloaded | NotLeader)]
    node.finish_save()
    while not node.service.leads:
        node.wait()
    assert refused
    assert node.service.replica.machine.counts["x" * 900] == len(BACKLOG) - len(refused)


def test_a_command_whose_caller_has_left_is_not_proposed():
    node = BusyNode()
    node.give(submit("impatient", 1, time_left=0.1), submit("patient", 2, time_left=5.0))
    node.now += 0.2
    node.finish_save()
    assert (type(node.replies[1]), type(node.replies[2])) == (Overloaded, Answered)


def test_a_queued_command_is_refused_before_its_caller_times_out():
    node = BusyNode()
    times_out_at = node.now + 0.1
    node.give(submit("impatient", 1, time_left=0.1))
    while 1 not in node.replies:
        node.wait()
    assert node.now < times_out_at


def test_the_queue_delay_is_the_age_of_the_oldest_queued_command():
    node = BusyNode()
    node.now += 0.2
    node.give(Tick())
    assert node.service.queue_delay == pytest.approx(0.2)


def slow_node(make=Ledger):
    """Return a node on which each command or query seems to take an eighth of the budget."""
    readings = count()
    return Node(make, clock=lambda: next(readings) * SLICE / 8)


def applied(node):
    return node.service.replica.machine.counts.get("x", 0)


def test_each_tick_applies_only_a_part_of_a_slow_entry():
    node = slow_node(ClassicLedger)
    node.give(*(submit("a", number) for number in range(100)))
    progress = [0, applied(node)]
    while len(node.replies) < 100:
        assert node.service.deadline <= node.now
        node.wait()
        progress.append(applied(node))
    assert max(after - before for before, after in pairwise(progress)) <= 10


@pytest.mark.parametrize("read", ["state_digest", "snapshot"])
def test_an_entry_that_is_applied_in_parts_gives_the_same_state(read):
    slow, fast = slow_node(ClassicLedger), Node(ClassicLedger)
    for node in slow, fast:
        node.give(*(submit("a", number) for number in range(100)))
    assert applied(slow) < 100
    states = [[*getattr(it.service.replica, read)()] for it in (slow, fast)]
    slow.wait()
    fast.wait()  # a leader logs the switch of formats once time passes
    assert states[0] == states[1]
    assert slow.service.replica.digest == fast.service.replica.digest
    assert slow.replies == fast.replies


def test_a_fatal_command_is_not_mistaken_for_a_failed_snapshot():
    class Exhausted(ClassicLedger):
        @command
        def exhaust(self) -> None:
            raise MemoryError

    node = slow_node(Exhausted)
    fatal = encode_request(ClientRequest(None, 99, 0, Exhausted.exhaust.call().payload))
    node.give(*(submit("a", number) for number in range(99)), Called("a", Submit(99, fatal)))
    with pytest.raises(MachineError):
        node.service._catch_up.begin_snapshot()


def ask(client, number):
    return Called(client, Ask(number, Ledger.count.call("x").payload, stale=True))


def test_queries_beyond_the_budget_are_answered_in_later_ticks_and_fairly():
    node = slow_node()
    node.give(*(ask("busy", number) for number in range(1, 101)), ask("quiet", 0))
    assert len(node.replies) <= 10
    node.wait()
    assert 0 in node.replies
    while len(node.replies) < 101:
        node.wait()
    assert {type(reply) for reply in node.replies.values()} == {Answered}


def test_a_node_with_a_stale_data_directory_keeps_answering_stale_queries():
    node = slow_node()
    node.give(
        RefusedByNode("B", RefusalKind.STALE_DIRECTORY),
        *(ask("a", number) for number in range(100)),
    )
    while node.service.deadline < NEVER:
        node.wait()
    assert [type(reply) for reply in node.replies.values()] == [Answered] * 100


def test_queries_that_have_waited_too_long_are_refused():
    node = slow_node()
    node.give(*(ask("busy", number) for number in range(100)))
    node.now += MAX_QUEUE_DELAY + 0.1
    node.give(Tick())
    assert node.replies[99] == Overloaded(99)

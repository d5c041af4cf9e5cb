"""A node with a stale data directory replies to clients, but neither votes nor leads."""

from paxos._engine.calls.long_poll import when_changed
from paxos._engine.cluster.rollback_detection import StaleDataError
from paxos._engine.events import Called, RefusedByNode, Stop
from paxos._wire.protocol import RefusalKind
from paxos._wire.rpc import Answered, Ask, AskForMembers, AskLogStatus, NotLeader, Unclear
from paxos.heartbeat import NEVER
from paxos.log.events import LogEvent
from paxos.messages import Stopped
from paxos.store._disk_tasks import SavePeerPositions
from support.ledger import ClassicLedger, Ledger, Node

COUNT = Ledger.count.call("tea").payload
OUTDATED = RefusedByNode("B", RefusalKind.STALE_DIRECTORY)


def test_an_outdated_node_answers_only_status_and_stale_queries() -> None:
    node = Node()
    node.add()
    node.give(OUTDATED)
    status = node.call(AskLogStatus(0))
    assert (status.leads, status.leader) == (False, "")
    assert isinstance(node.call(Ask(0, COUNT, True)), Answered)
    others = node.call(Ask(0, COUNT, False)), node.add(), node.call(AskForMembers(0, (), (), 0, 0))
    assert {type(reply) for reply in others} == {NotLeader}


def test_calls_that_wait_are_answered_when_a_node_turns_out_to_be_outdated() -> None:
    node = Node(ClassicLedger)
    node.give(*[Called("a client", Ask(number, COUNT, False)) for number in (1, 2)])
    node.carry_out = lambda ready: node.replies.update({r.number: r for _, r in ready.replies})
    node.number = 2
    node.add()  # the disk never saves its vote
    node.give(Called("a client", Ask(4, COUNT, False)))  # it waits for a second one
    assert not node.replies.keys() & {3, 4}
    node.give(OUTDATED)
    assert isinstance(node.replies[3], Unclear)
    assert isinstance(node.replies[4], NotLeader)


def test_an_outdated_node_sets_no_timers_and_runs_until_stopped() -> None:
    node, events = Node(), list[LogEvent[bytes]]()
    node.give(*[Called("a client", Ask(number, COUNT, False)) for number in (1, 2)])
    node.give(Called("a client", Ask(3, COUNT, False)))
    node.service.receive(OUTDATED, node.now)
    while any(ready := node.service.ready()):
        events += ready.events
        node.carry_out(ready)
    assert not any(isinstance(event, Stopped) for event in events)
    assert node.service.deadline == NEVER
    assert isinstance(node.jobs[-1], SavePeerPositions)
    assert "neither votes nor leads" in node.notes
    node.give(Stop())
    assert node.service.may_stop


def test_a_refusal_for_another_reason_only_changes_the_status() -> None:
    node = Node()
    node.give(RefusedByNode("B", RefusalKind.OTHER))
    assert isinstance(node.add(), Answered)
    assert node.service.status().leads


def test_becoming_outdated_is_logged_as_a_warning() -> None:
    node = Node()
    node.service.receive(OUTDATED, node.now)
    (note,) = node.service.ready().notes
    assert isinstance(note.error, StaleDataError)


def test_a_stale_node_redirects_a_poll():
    node = Node()
    node.add()
    node.give(OUTDATED)
    assert isinstance(node.call(when_changed(COUNT, None)), NotLeader)

"""`Caller`, with a clock and a network that the test controls."""

import pytest
from msgspec.structs import replace

from paxos._engine.client.caller import Caller
from paxos._engine.client.operations import PendingOperation, Problem
from paxos._wire.rpc import (
    Answered,
    Ask,
    AskLogStatus,
    Declined,
    NotLeader,
    Overloaded,
    Submit,
    Unclear,
)
from paxos.state_machine._calls.sessions import (
    ClientRequest,
    OpenSession,
    Outcome,
    SessionID,
    Verdict,
    decode_request,
)
from runtime.log_samples import REPLIES

SESSION = SessionID(0, 0)


class Dice:
    """Always draws the least, so pauses are short."""

    def random(self):
        return 0.0

    def randrange(self, stop):
        return 0


def caller(*, pinned=False):
    """Make a client of three nodes that is connected to A."""
    targets = {"A": "A", "B": "B", "C": "C"}
    made = Caller(targets, "A", pinned=pinned, silence=3.0, rng=Dice())
    assert made.ready(0.0).connect == "A"
    made.connected()
    return made


def sent_by(made, now):
    """Return what a client sends, without its question who the members are."""
    return [call for call in made.ready(now).send if call != AskLogStatus(0)]


def members_are(*, chosen_below=0, **addresses):
    """Return a node's report of its members."""
    members = tuple((node_id, "", address) for node_id, address in addresses.items())
    return replace(REPLIES["log state"], number=0, chosen_below=chosen_below, members=members)


def next_sought(made):
    """Return where a client connects next. Nobody answers there."""
    address = made.ready(now := made.deadline).connect
    made.lost(now)
    return address


def command():
    return PendingOperation(Submit(0, b""), b"tea")


def query():
    return PendingOperation(Ask(0, b"how many?", False), changes=False)


def in_session(made, *operations):
    """Begin these, and open the session that they need; return what is sent then."""
    for operation in operations:
        made.begin(operation)
    (opening,) = sent_by(made, 0.0)
    outcome = Outcome(SESSION, decode_request(opening.request).number, Verdict.OPENED)
    made.heard(Answered(opening.number, outcome), 0.0)
    return sent_by(made, 0.0)


def answer_to(call, verdict=Verdict.ANSWERED):
    return Answered(call.number, Outcome(SESSION, decode_request(call.request).sequence, verdict))


def test_a_command_waits_for_a_session():
    made = caller()
    made.begin(command())
    (opening,) = sent_by(made, 0.0)
    assert isinstance(decode_request(opening.request), OpenSession)


def test_a_command_carries_its_session_sequence_number():
    sent = in_session(caller(), command(), command())
    assert [decode_request(call.request).sequence for call in sent] == [0, 1]


def test_a_reply_completes_its_operation():
    made, operation = caller(), command()
    (sent,) = in_session(made, operation)
    made.heard(answer_to(sent), 1.0)
    assert made.ready(1.0).ended == [operation]


def test_a_redirected_client_connects_to_the_leader_immediately():
    made = caller()
    made.begin(query())
    (sent,) = sent_by(made, 0.0)
    made.heard(NotLeader(sent.number, "C", "C"), 1.0)
    ready = made.ready(1.0)
    assert (ready.hang_up, ready.connect) == (True, "C")


def test_a_client_tries_its_own_address_for_the_leader_before_the_advertised_one():
    """A client outside the nodes' network cannot reach the addresses inside; a file may be old."""
    made = caller()
    made.begin(query())
    sought = []
    for now in range(0, 100, 10):
        (sent,) = sent_by(made, now)
        made.heard(NotLeader(sent.number, "B", "inside"), now)
        while (address := made.ready(now := now + 1).connect) != "A":  # nobody else answers
            sought.append(address)
            made.lost(now)
        made.connected()
    assert [each for each in sought if each != "C"] == ["B", "inside"] * 5


def test_a_client_continues_after_all_known_members_are_replaced():
    made = caller()
    made.heard(members_are(D="d", E="e", F="f"), 0.0)
    made.lost(1.0)
    assert [next_sought(made) for _ in range(7)] == ["d", "e", "f", "B", "C", "A", "d"]


@pytest.mark.parametrize(("stale", "sought"), [(False, "B"), (True, "A")])
def test_a_client_prefers_members_again_once_a_leader_has_served_it(stale, sought):
    made = caller()
    made.heard(members_are(B="B", C="C"), 0.0)
    made.lost(0.0)
    assert next_sought(made) == "B"
    assert made.ready(made.deadline).connect == "C"
    made.connected()
    made.begin(PendingOperation(Ask(0, b"how many?", stale), changes=False))
    (sent,) = sent_by(made, 1.0)
    made.heard(Answered(sent.number, Outcome(None, 0, Verdict.ANSWERED)), 1.0)
    made.lost(1.0)
    assert next_sought(made) == sought


def test_a_lagging_new_member_does_not_erase_the_clients_member_list():
    made = caller()
    made.heard(members_are(chosen_below=15, D="d", E="e"), 0.0)
    made.heard(members_are(chosen_below=6, A="A", B="B", C="C"), 0.5)
    made.lost(1.0)
    assert [next_sought(made) for _ in range(2)] == ["d", "e"]


def test_a_client_rotates_through_members_despite_member_list_updates():
    """No node knows the leader's address, so only the leader itself helps."""
    made = caller()
    made.begin(query())
    asked = []
    for now in (1.0, 2.0, 3.0):
        asked.append(made.target)
        made.heard(members_are(A="A", B="B", C="C"), now)
        (sent,) = sent_by(made, now)
        made.heard(NotLeader(sent.number, "", ""), now)
        made.ready(now)
        made.ready(made.deadline)
        made.connected()
    assert asked == ["A", "B", "C"]


def test_a_moved_member_is_tried_at_its_old_address_first():
    """The old one is the client's own, and may be the only one that it can reach."""
    made = caller()
    made.heard(members_are(B="b", D="d"), 0.0)
    made.lost(1.0)
    assert [next_sought(made) for _ in range(5)] == ["B", "b", "d", "C", "A"]


def test_a_client_refreshes_the_members_on_connect_and_once_a_minute():
    made = caller()
    assert made.ready(0.0).send == [AskLogStatus(0)]
    assert made.deadline == 60.0
    assert made.ready(60.0).send == [AskLogStatus(0)]
    made.lost(61.0)
    assert made.ready(62.0).connect
    made.connected()
    assert made.ready(62.0).send == [AskLogStatus(0)]


def test_a_disconnect_after_a_redirect_does_not_misdirect_the_client():
    made = caller()
    made.begin(query())
    (sent,) = sent_by(made, 0.0)
    made.heard(NotLeader(sent.number, "C", "C"), 1.0)
    made.lost(1.0, "too many connections")
    assert made.ready(1.0).connect == "C"


@pytest.mark.parametrize("count", [2, 3, 16])
def test_many_refusals_of_one_node_redirect_a_client_once(count):
    """A second refusal sent it on to the next node, so that it never came to the leader."""
    made = caller()
    for _ in range(count):
        made.begin(query())
    for sent in sent_by(made, 0.0):
        made.heard(NotLeader(sent.number, "C", "C"), 1.0)
    assert made.ready(1.0).connect == "C"


def test_commands_refused_together_are_reported_as_not_applied():
    made, operations = caller(), [command(), command()]
    for sent in in_session(made, *operations):
        made.heard(NotLeader(sent.number, "", ""), 1.0)
    made.ready(1.0)
    for operation in operations:
        made.give_up(operation)
    assert [operation.problem for operation in operations] == [Problem.UNREACHABLE] * 2


def test_a_pinned_client_is_not_redirected():
    made = caller(pinned=True)
    made.begin(query())
    (sent,) = sent_by(made, 0.0)
    made.heard(NotLeader(sent.number, "C", "C"), 1.0)
    assert made.ready(2.0).connect == "A"


def test_a_command_keeps_its_number_on_the_next_connection():
    made = caller()
    (sent,) = in_session(made, command())
    made.lost(1.0)
    assert made.ready(2.0).connect == "B"
    made.connected()
    (again,) = sent_by(made, 2.0)
    assert isinstance(decode_request(again.request), ClientRequest)
    assert again.request == sent.request


def test_an_overloaded_node_is_retried_after_a_pause():
    made = caller()
    made.begin(query())
    (sent,) = sent_by(made, 0.0)
    made.heard(Overloaded(sent.number), 1.0)
    assert sent_by(made, 1.0) == []
    assert sent_by(made, made.deadline) == [sent]


def test_a_large_command_waits_longer_for_an_overloaded_node():
    delays = []
    for size in (0, 256 << 10):
        made = caller()
        (sent,) = in_session(made, PendingOperation(Submit(0, b""), bytes(size)))
        made.heard(Overloaded(sent.number), 0.0)
        delays.append(made.deadline)
    assert delays == pytest.approx([0.01, 0.17])


def test_a_large_query_waits_longer_for_an_overloaded_node():
    made = caller()
    made.begin(PendingOperation(Ask(0, bytes(256 << 10), stale=False), changes=False))
    (sent,) = sent_by(made, 0.0)
    made.heard(Overloaded(sent.number), 0.0)
    assert made.deadline == pytest.approx(0.17)


def test_a_client_abandons_an_unresponsive_node():
    made = caller()
    made.begin(query())
    made.ready(0.0)
    assert made.deadline == 3.0
    ready = made.ready(3.0)
    assert ready.hang_up
    assert made.ready(made.deadline).connect == "B"


def test_the_timeout_grows_with_each_retry_on_a_slow_cluster():
    made = caller()
    made.begin(query())
    made.ready(0.0)
    made.ready(3.0)
    made.ready(made.deadline)
    made.connected()
    made.ready(4.0)
    assert made.deadline == 4.0 + 2 * 3.0


def test_a_node_without_pending_requests_may_be_silent():
    made = caller()
    assert made.ready(1000.0).hang_up is False


@pytest.mark.parametrize(
    ("begin", "problem"), [(command, Problem.UNKNOWN), (query, Problem.UNREACHABLE)]
)
def test_giving_up_on_a_sent_command_leaves_its_outcome_unknown(begin, problem):
    made, operation = caller(), begin()
    if operation.changes:
        in_session(made, operation)
    else:
        made.begin(operation)
        made.ready(0.0)
    made.give_up(operation)
    assert operation.problem is problem


def test_the_error_names_the_nodes_that_do_not_answer_and_why():
    made, operation = caller(), query()
    made.lost(0.0)
    for reason in ("Connection refused", "Too many open files"):
        made.ready(made.deadline)
        made.lost(made.deadline, reason)
    made.begin(operation)
    made.give_up(operation)
    assert operation.reason == (
        "nothing was done: B does not answer: Connection refused; "
        "C does not answer: Too many open files"
    )
    assert operation.detail == "Connection refused; Too many open files"


def test_an_unanswered_request_that_is_then_declined_has_an_unknown_outcome():
    made, operation = caller(), PendingOperation(Submit(0, b"a request"))
    made.begin(operation)
    (sent,) = sent_by(made, 0.0)
    made.heard(Unclear(sent.number), 1.0)
    (sent,) = sent_by(made, made.deadline)
    made.heard(Declined(sent.number, "other members"), 2.0)
    assert operation.problem is Problem.UNKNOWN
    assert "other members" in operation.reason


def test_a_command_whose_session_had_expired_gets_another_session():
    made, operation = caller(), command()
    (sent,) = in_session(made, operation)
    made.heard(answer_to(sent, Verdict.SESSION_EXPIRED), 1.0)
    (opening,) = sent_by(made, 1.0)
    assert isinstance(decode_request(opening.request), OpenSession)
    assert not operation.has_ended


def test_a_command_in_flight_when_its_session_expired_is_not_retried():
    made, operation = caller(), command()
    in_session(made, operation)
    made.lost(1.0)
    made.ready(2.0)
    made.connected()
    (again,) = sent_by(made, 2.0)
    made.heard(answer_to(again, Verdict.SESSION_EXPIRED), 3.0)
    assert operation.problem is Problem.UNKNOWN


def test_a_declined_session_fails_its_waiting_commands():
    made = caller()
    first, second = command(), command()
    made.begin(first)
    (opening,) = sent_by(made, 0.0)
    made.heard(Declined(opening.number, "not here"), 0.0)
    assert first in made.ready(0.0).ended
    assert (first.problem, first.reason) == (Problem.REFUSED, "not here")
    made.begin(second)
    assert len(sent_by(made, 0.0)) == 1  # it tries again

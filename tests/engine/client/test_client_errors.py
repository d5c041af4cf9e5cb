"""What a `Caller` reports about an operation that gets no result."""

import pytest

from engine.client.test_client import answer_to, caller, command, in_session, query, sent_by
from engine.client.test_client_flow_control import backlog
from paxos._engine.client.caller import TOO_BUSY
from paxos._engine.client.operations import Problem
from paxos._wire.rpc import Declined, Denied, NotLeader, Overloaded, Unclear
from paxos.state_machine._calls.sessions import Verdict

REFUSALS = [(Declined, Problem.REFUSED), (Denied, Problem.DENIED)]
RETRYABLE_REPLIES = {
    "overloaded": (Overloaded, Problem.OVERLOADED, "the leader is overloaded"),
    "no leader": (
        lambda number: NotLeader(number, "", ""),
        Problem.UNREACHABLE,
        "there is no leader at the moment",
    ),
}


def report(operation):
    return operation.problem, operation.reason


def reconnect(client):
    assert client.ready(client.deadline).connect
    client.connected()


@pytest.mark.parametrize(("reply", "problem"), REFUSALS)
def test_a_refusal_ends_a_command_with_the_nodes_reason(reply, problem):
    client, operation = caller(), command()
    (sent,) = in_session(client, operation)
    client.heard(reply(sent.number, "not here"), 1.0)
    assert client.ready(1.0).ended == [operation]
    assert report(operation) == (problem, "not here")


@pytest.mark.parametrize(("reply", "problem"), REFUSALS)
def test_a_refused_session_fails_only_the_operations_that_need_one(reply, problem):
    client, write, read = caller(), command(), query()
    client.begin(write)
    client.begin(read)
    opening, _ = sent_by(client, 0.0)
    client.heard(reply(opening.number, "not here"), 1.0)
    assert report(write) == (problem, "not here")
    assert not read.has_ended


def test_an_unanswered_attempt_to_open_a_session_does_not_make_an_outcome_unknown():
    client, operation = caller(), command()
    client.begin(operation)
    (opening,) = sent_by(client, 0.0)
    client.heard(Unclear(opening.number), 0.0)
    client.ready(1.0)
    client.heard(Declined(opening.number, "not here"), 1.0)
    assert report(operation) == (Problem.REFUSED, "not here")


@pytest.mark.parametrize("cause", RETRYABLE_REPLIES)
@pytest.mark.parametrize("make", [command, query])
def test_a_timeout_names_what_held_up_the_operation_or_its_session(make, cause):
    reply, problem, reason = RETRYABLE_REPLIES[cause]
    client, operation = caller(), make()
    client.begin(operation)
    (sent,) = sent_by(client, 0.0)
    client.heard(reply(sent.number), 1.0)
    client.give_up(operation)
    assert report(operation) == (problem, f"nothing was done: {reason}")


def test_an_operation_that_begins_during_an_election_reports_the_missing_leader():
    client, later = caller(), query()
    client.begin(query())
    (sent,) = sent_by(client, 0.0)
    client.heard(NotLeader(sent.number, "", ""), 1.0)
    client.begin(later)
    client.give_up(later)
    assert later.reason == "nothing was done: there is no leader at the moment"


def test_a_command_that_waits_behind_its_own_clients_backlog_says_so():
    client, writes = caller(), backlog("large")
    in_session(client, *writes)
    client.give_up(writes[-1])
    assert report(writes[-1]) == (Problem.OVERLOADED, f"nothing was done: {TOO_BUSY}")


@pytest.mark.parametrize("make", [command, query])
def test_an_operation_that_waits_for_a_silent_node_names_the_node(make):
    client = caller()
    client.begin(query())
    (sent,) = sent_by(client, 0.0)
    client.heard(Declined(sent.number, "an earlier request"), 0.0)
    operation = make()
    client.begin(operation)
    client.ready(0.0)
    client.give_up(operation)
    assert report(operation) == (Problem.UNREACHABLE, "nothing was done: A does not answer")


def test_a_node_is_named_as_unreachable_only_until_it_accepts_a_connection():
    client, operation = caller(), query()
    client.lost(0.0)
    for _ in "BCA":
        now = client.deadline
        client.ready(now)
        client.lost(now)
    reconnect(client)
    client.begin(operation)
    client.give_up(operation)
    assert operation.reason == "nothing was done: C does not answer; A does not answer"


def test_an_error_says_why_the_node_closed_the_connection():
    client, sent, unsent = caller(), query(), query()
    client.begin(sent)
    client.ready(0.0)
    client.lost(1.0, "too many connections")
    client.begin(unsent)
    reason = "A closed the connection: too many connections"
    for operation in sent, unsent:
        client.give_up(operation)
        assert (operation.reason, operation.detail) == (f"nothing was done: {reason}", reason)


def test_a_command_that_a_node_has_ignored_was_not_applied():
    client, operation = caller(), command()
    in_session(client, operation)
    client.turned_away("A is starting", 1.0)
    assert client.ready(1.0).hang_up
    client.give_up(operation)
    assert report(operation) == (Problem.UNREACHABLE, "nothing was done: A is starting")


def test_a_command_that_times_out_in_flight_may_still_be_applied():
    client, operation = caller(), command()
    in_session(client, operation)
    client.give_up(operation)
    assert "may have been applied, or may still be" in operation.reason


@pytest.mark.parametrize("first", ["lost", "silent", "unclear"])
@pytest.mark.parametrize("second", ["ignored", "overloaded", "redirected"])
def test_a_refused_retry_leaves_the_outcome_of_an_earlier_attempt_unknown(first, second):
    client, operation = caller(), command()
    (sent,) = in_session(client, operation)
    if first == "unclear":
        client.heard(Unclear(sent.number), 3.0)
    else:
        if first == "lost":
            client.lost(3.0)
        client.ready(3.0)
        reconnect(client)
    assert sent_by(client, 4.0) == [sent]
    if second == "ignored":
        client.turned_away("it is starting", 4.0)
    elif second == "overloaded":
        client.heard(Overloaded(sent.number), 4.0)
    else:
        client.heard(NotLeader(sent.number, "C", "C"), 4.0)
    client.give_up(operation)
    assert operation.problem is Problem.UNKNOWN


def test_an_unanswered_command_whose_session_has_expired_tells_the_caller_to_check():
    client, operation = caller(), command()
    (sent,) = in_session(client, operation)
    client.heard(Unclear(sent.number), 0.0)
    client.ready(1.0)
    client.heard(answer_to(sent, Verdict.SESSION_EXPIRED), 1.0)
    assert client.ready(1.0).ended == [operation]
    assert "check whether it was applied" in operation.reason


def test_a_replaced_cluster_fails_all_current_and_future_operations():
    client, sent, unsent, later = caller(), command(), command(), query()
    in_session(client, sent)
    client.begin(unsent)
    client.abandon("another cluster")
    client.begin(later)
    ready = client.ready(1.0)
    assert (ready.hang_up, ready.connect, ready.ended) == (True, None, [sent, unsent, later])
    assert report(unsent) == report(later) == (Problem.OTHER_CLUSTER, "another cluster")
    assert client.close() is None

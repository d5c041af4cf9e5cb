"""When a `Caller` connects, retries and hangs up."""

from itertools import pairwise

import pytest
from msgspec.structs import replace

from engine.client.test_client import (
    SESSION,
    Dice,
    answer_to,
    caller,
    command,
    in_session,
    members_are,
    query,
    sent_by,
)
from engine.client.test_client_flow_control import write
from paxos._engine.client.caller import Caller
from paxos._engine.client.dialer import MAX_RETRY_DELAY, RETRY_DELAY
from paxos._engine.client.operations import PendingOperation, Priority
from paxos._wire.rpc import AskForTransfer, AskLogStatus, Done, NotLeader, Overloaded, Unclear
from paxos.heartbeat import NEVER
from paxos.state_machine._calls.sessions import CloseSession, Verdict, decode_request


def connection_times(client, count):
    """Let this many connections fail, and return when each was attempted."""
    times = []
    for _ in range(count):
        now = max(0.0, client.deadline)
        assert client.ready(now).connect
        client.lost(now)
        times.append(now)
    return times


def redirect(client, to, now):
    """Refuse the one pending request, and return the delay until the client connects again."""
    (sent,) = sent_by(client, now)
    client.heard(NotLeader(sent.number, to, to), now)
    delay = client.deadline - now
    assert client.ready(client.deadline).connect == to
    client.connected()
    return delay


@pytest.mark.parametrize(("draw", "jitter"), [(0.0, 0.5), (1.0, 1.5)])
def test_the_delay_between_connections_grows_to_a_limit_with_jitter(draw, jitter):
    dice = Dice()
    dice.random = lambda: draw
    client = Caller({"A": "A"}, "A", pinned=False, silence=3.0, rng=dice)
    delays = [after - before for before, after in pairwise(connection_times(client, 30))]
    assert delays[0] == pytest.approx(jitter * RETRY_DELAY)
    assert delays[0] < delays[1] < 2 * delays[0]
    assert delays[-1] == pytest.approx(jitter * MAX_RETRY_DELAY)


def test_the_delay_after_a_refusal_has_jitter():
    dice = Dice()
    dice.random = lambda: 1.0
    client = Caller({"A": "A"}, "A", pinned=False, silence=3.0, rng=dice)
    client.connected()
    client.begin(query())
    (sent,) = sent_by(client, 0.0)
    client.heard(Overloaded(sent.number), 0.0)
    assert client.deadline == pytest.approx(1.5 * RETRY_DELAY)


def test_a_successful_request_resets_the_delay_between_connections():
    client = caller()
    client.lost(0.0)
    connection_times(client, 20)
    client.ready(100.0)
    client.connected()
    client.begin(query())
    (sent,) = sent_by(client, 100.0)
    client.heard(Done(sent.number), 100.0)
    client.lost(100.0)
    assert client.deadline < 100.0 + RETRY_DELAY


def test_a_client_opens_one_connection_at_a_time():
    client = Caller({"A": "A"}, "A", pinned=False, silence=3.0, rng=Dice())
    client.begin(query())
    assert client.ready(0.0) == (False, "A", [], [])
    assert client.deadline == NEVER
    assert client.ready(100.0) == (False, None, [], [])


def test_an_idle_client_that_a_full_node_disconnects_waits_for_its_next_call():
    client = caller()
    client.lost(1.0, "too many connections")
    assert client.deadline == NEVER
    client.begin(query())
    assert client.ready(2.0).connect == "A"


def test_a_busy_client_that_a_full_node_disconnects_tries_another():
    client = caller()
    client.begin(query())
    client.lost(1.0, "too many connections")
    assert client.ready(2.0).connect == "B"


def test_nodes_that_redirect_to_each_other_do_not_make_a_client_spin():
    client = caller()
    client.begin(query())
    delays = [redirect(client, to, now) for now, to in enumerate("BAB")]
    assert 0 == delays[0] < delays[1] < delays[2]


def test_the_first_redirect_after_a_successful_request_is_followed_immediately():
    client = caller()
    for now, leader in enumerate("BCA"):
        client.begin(query())
        assert redirect(client, leader, now) == 0
        (sent,) = sent_by(client, now)
        client.heard(Done(sent.number), now)


def test_a_node_that_redirects_to_its_own_address_is_skipped():
    client = caller()
    client.begin(query())
    (sent,) = sent_by(client, 0.0)
    client.heard(NotLeader(sent.number, "C", "A"), 0.0)
    assert client.ready(1.0).connect == "B"


def test_a_client_uses_the_leaders_reported_address_if_the_configured_one_redirects():
    client = caller()
    client.begin(query())
    (sent,) = sent_by(client, 0.0)
    client.heard(NotLeader(sent.number, "A", "elsewhere"), 0.0)
    assert client.ready(0.0).connect == "elsewhere"


def test_a_pinned_client_never_asks_for_the_members():
    client = caller(pinned=True)
    assert client.ready(0.0).send == []
    assert client.deadline == NEVER


def test_a_command_with_an_unclear_outcome_is_retried_after_a_delay():
    client = caller()
    (sent,) = in_session(client, command())
    client.heard(Unclear(sent.number), 1.0)
    assert sent_by(client, 1.0) == []
    assert client.deadline == pytest.approx(1.0 + RETRY_DELAY / 2)
    assert sent_by(client, client.deadline) == [sent]


def test_an_unclear_command_that_was_too_far_ahead_keeps_its_number_and_acknowledges_more():
    client = caller()
    first, second = in_session(client, command(), command())
    client.heard(Unclear(second.number), 0.0)
    assert sent_by(client, 0.5) == [second]
    client.heard(answer_to(second, Verdict.TOO_FAR_AHEAD), 0.5)
    client.heard(answer_to(first), 0.5)
    (again,) = sent_by(client, 1.0)
    client.heard(answer_to(again, Verdict.TOO_FAR_AHEAD), 1.0)
    (again,) = sent_by(client, 2.0)
    request = decode_request(again.request)
    assert (again.number, request.sequence, request.acknowledged_below) == (second.number, 1, 1)


def test_a_refused_renewal_does_not_hold_up_other_renewals():
    client = caller()
    (sent,) = in_session(client, write(b"first", priority=Priority.RENEWAL))
    client.heard(Overloaded(sent.number), 0.0)
    client.begin(write(b"second", priority=Priority.RENEWAL))
    (sent,) = sent_by(client, 0.0)
    assert decode_request(sent.request).command == b"second"


def test_a_retry_that_can_reveal_an_unknown_outcome_has_no_time_limit():
    client = caller()
    (sent,) = in_session(client, write(deadline=10.0))
    assert (sent.time_left, sent.is_urgent) == (10.0, False)
    client.heard(Unclear(sent.number), 0.0)
    (again,) = sent_by(client, 1.0)
    assert again.time_left == NEVER


def test_an_administrative_request_needs_no_session():
    client, operation = caller(), PendingOperation(AskForTransfer(0, "B"))
    client.begin(operation)
    (sent,) = sent_by(client, 0.0)
    client.heard(Done(sent.number), 0.0)
    client.give_up(operation)  # too late to matter
    assert (operation.reply, operation.reason) == (Done(sent.number), "")


def test_a_late_reply_to_an_abandoned_operation_is_ignored():
    client, operation = caller(), command()
    (sent,) = in_session(client, operation)
    client.give_up(operation)
    client.heard(answer_to(sent), 1.0)
    assert client.ready(1.0).ended == []


def test_a_client_closes_its_session_once():
    client = caller()
    (sent,) = in_session(client, command())
    closing = client.close()
    assert decode_request(closing.request) == CloseSession(SESSION)
    assert closing.number > sent.number
    assert client.close() is None


def test_a_disconnected_client_cannot_close_its_session():
    client = caller()
    in_session(client, command())
    client.lost(1.0)
    assert client.close() is None


def test_a_client_waits_longer_for_a_node_whose_queries_are_slow():
    client = caller()
    client.begin(query())
    (sent,) = sent_by(client, 0.0)
    client.heard(Done(sent.number), 2.0)
    client.begin(query())
    client.ready(10.0)
    assert client.deadline == 10.0 + 3 * 2.0


def test_a_reply_restarts_the_timeout_for_the_other_requests():
    client = caller()
    client.begin(query())
    client.begin(query())
    first, _ = sent_by(client, 0.0)
    client.heard(Done(first.number), 0.5)
    assert client.deadline == 0.5 + 3.0


def test_an_unsolicited_reply_is_ignored():
    client = caller()
    client.heard(Done(99), 0.0)
    assert client.ready(0.0).ended == []


def test_a_status_that_the_caller_has_requested_ends_its_operation():
    client, operation = caller(), PendingOperation(AskLogStatus(0), changes=False)
    client.begin(operation)
    (sent,) = sent_by(client, 0.0)
    status = replace(members_are(), number=sent.number)
    client.heard(status, 0.0)
    assert operation.reply == status

"""Slow commands have a session of their own."""

import pytest

from engine.client.test_client import answer_to, caller, in_session, sent_by
from paxos._engine.client.operations import PendingOperation, Priority
from paxos._wire.rpc import Answered, Declined, Submit
from paxos.state_machine._calls.sessions import (
    DEFAULT_LIMITS,
    CloseSession,
    OpenSession,
    Outcome,
    SessionID,
    Verdict,
    decode_request,
)

SECOND = SessionID(5, 0)


def command(priority=Priority.NORMAL):
    return PendingOperation(Submit(0, b""), b"tea", priority=priority)


def with_slow_command():
    """Return a client with two sessions, and its slow command in flight."""
    client = caller()
    (first,) = in_session(client, command())
    client.heard(answer_to(first), 0.0)
    client.begin(command(Priority.SLOW))
    (opening,) = sent_by(client, 0.0)
    client.heard(Answered(opening.number, Outcome(SECOND, 0, Verdict.OPENED)), 0.0)
    (slow,) = sent_by(client, 0.0)
    assert (decode_request(slow.request).session, slow.is_urgent) == (SECOND, False)
    return client, slow


@pytest.mark.parametrize("priority", [Priority.NORMAL, Priority.RELEASE, Priority.RENEWAL])
def test_a_slow_command_holds_up_no_other(priority):
    client, _ = with_slow_command()
    for _ in range(2 * DEFAULT_LIMITS.window):
        operation = command(priority)
        client.begin(operation)
        (sent,) = sent_by(client, 0.0)
        client.heard(answer_to(sent), 0.0)
        assert operation.reply is not None


def test_a_client_with_only_slow_commands_opens_one_session():
    assert len(in_session(caller(), command(Priority.SLOW), command(Priority.SLOW))) == 2


def test_closing_ends_both_sessions():
    client, _ = with_slow_command()
    requests = [decode_request(call.request) for call in iter(client.close, None)]
    assert requests == [CloseSession(SessionID(0, 0)), CloseSession(SECOND)]


def test_an_eviction_reopens_only_that_session():
    client, slow = with_slow_command()
    client.heard(answer_to(slow, Verdict.SESSION_EXPIRED), 2.0)
    client.begin(command())
    opening, write = (decode_request(call.request) for call in sent_by(client, 2.0))
    assert isinstance(opening, OpenSession)
    assert (write.session, write.sequence) == (SessionID(0, 0), 1)


def test_a_refused_session_fails_only_its_own_commands():
    client, write, slow = caller(), command(), command(Priority.SLOW)
    client.begin(write)
    client.begin(slow)
    _, second_opening = sent_by(client, 0.0)
    client.heard(Declined(second_opening.number, "not here"), 0.0)
    assert (write.has_ended, slow.has_ended) == (False, True)


def with_release_after_a_slow_command_was_given_up():
    """Return a client with another slow command in flight, and that command."""
    client, slow = with_slow_command()
    given_up = command(Priority.SLOW)
    client.begin(given_up)
    sent_by(client, 0.0)
    client.give_up(given_up)
    client.begin(command(Priority.RELEASE))
    return client, slow


def test_a_release_waits_until_a_slow_command_that_was_given_up_is_ruled_out():
    client, slow = with_release_after_a_slow_command_was_given_up()
    assert sent_by(client, 0.0) == []
    client.heard(answer_to(slow), 0.0)
    (closing,) = sent_by(client, 0.0)
    assert (decode_request(closing.request), closing.is_urgent) == (CloseSession(SECOND), True)
    client.heard(Answered(closing.number, Outcome(SECOND, 0, Verdict.CLOSED)), 0.0)
    (release,) = sent_by(client, 0.0)
    assert decode_request(release.request).session == SessionID(0, 0)


def test_later_slow_commands_do_not_prolong_that_wait():
    client, slow = with_release_after_a_slow_command_was_given_up()
    client.begin(command(Priority.SLOW))
    assert sent_by(client, 0.0) == []
    client.heard(answer_to(slow), 0.0)
    requests = [type(decode_request(call.request)) for call in sent_by(client, 0.0)]
    assert requests == [CloseSession, OpenSession]


def test_an_eviction_ends_that_wait():
    client, slow = with_release_after_a_slow_command_was_given_up()
    client.heard(answer_to(slow, Verdict.SESSION_EXPIRED), 2.0)
    release, _ = sent_by(client, 2.0)
    assert decode_request(release.request).session == SessionID(0, 0)

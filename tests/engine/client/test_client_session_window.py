"""A `Caller` whose cluster has a smaller `SessionLimits.window` than the default."""

import pytest

from engine.client.test_client import answer_to, caller, command, in_session, sent_by
from paxos._engine.client.caller import WINDOW_RECOVERY
from paxos._engine.client.operations import PendingOperation, Priority
from paxos._wire.rpc import Overloaded, Submit, Unclear
from paxos.state_machine._calls.sessions import Verdict, decode_request


def sequences(calls):
    return [decode_request(call.request).sequence for call in calls]


@pytest.mark.parametrize(("window", "in_flight"), [(1, 1), (2, 1), (4, 2), (8, 4), (16, 12)])
def test_a_client_learns_the_window_from_refusals_of_timed_out_commands(window, in_flight):
    client = caller()
    operations = [command() for _ in range(20)]
    sent = in_session(client, *operations)
    for operation in operations:
        client.give_up(operation)
    for call in sent[:window]:
        client.heard(answer_to(call), 0.0)
    for call in sent[window:]:
        client.heard(answer_to(call, Verdict.TOO_FAR_AHEAD), 0.0)
    for _ in range(20):
        client.begin(command())
    assert len(sent_by(client, 0.0)) == in_flight


def test_a_command_that_is_too_far_ahead_does_not_hold_back_one_with_a_lower_number():
    client = caller()
    first, second = in_session(client, command(), command())
    client.heard(Overloaded(first.number), 0.0)
    (renumbered,) = sent_by(client, 1.0)
    client.heard(Unclear(renumbered.number), 1.0)
    assert sent_by(client, 1.5) == [renumbered]
    client.heard(Unclear(second.number), 1.5)
    client.heard(answer_to(renumbered, Verdict.TOO_FAR_AHEAD), 2.0)
    assert sequences([second, renumbered]) == [1, 2]
    assert sent_by(client, 2.0) == [second]


def after_a_burst(window):
    """Return a client that has just had all commands refused that were beyond this window."""
    client = caller()
    operations = [PendingOperation(Submit(0, b""), bytes([index])) for index in range(20)]
    sent = in_session(client, *operations)
    for call in sent[:window]:
        client.heard(answer_to(call), 0.0)
    for call in sent[window:]:
        client.heard(answer_to(call, Verdict.TOO_FAR_AHEAD), 0.0)
    return client


@pytest.mark.parametrize("window", [1, 2, 3, 8])
def test_a_renewal_does_not_wait_for_commands_that_were_too_far_ahead(window):
    client = after_a_burst(window)
    client.begin(PendingOperation(Submit(0, b""), b"renew", priority=Priority.RENEWAL))
    (renewal,) = [decode_request(call.request) for call in sent_by(client, 0.0)]
    assert renewal.command == b"renew"
    assert renewal.sequence < renewal.acknowledged_below + window


def test_commands_that_were_too_far_ahead_are_retried_in_order_within_the_window():
    requests = [decode_request(call.request) for call in sent_by(after_a_burst(8), 1.0)]
    assert [request.command[0] for request in requests] == [8, 9, 10, 11]
    assert all(request.sequence < request.acknowledged_below + 8 for request in requests)


def test_a_window_that_large_results_have_narrowed_grows_again():
    client = after_a_burst(16)
    for call in sent_by(client, 1.0):
        client.heard(answer_to(call), 1.0)
    in_flight = []
    for step in range(1, 4):
        for _ in range(100):
            client.begin(command())
        calls = sent_by(client, step * WINDOW_RECOVERY)
        in_flight.append(len(calls))
        for call in calls:
            client.heard(answer_to(call), step * WINDOW_RECOVERY)
    assert in_flight == [28, 60, 124]

"""A `Caller` whose cluster has a smaller `SessionLimits.window` than the default."""

import pytest

from engine.test_client import answer_to, caller, command, in_session, sent_by
from paxos.engine.rpc import Overloaded, Unclear
from paxos.state_machine.sessions import Verdict, decode_request


def sequences(calls):
    return [decode_request(call.request).sequence for call in calls]


@pytest.mark.parametrize(("window", "in_flight"), [(1, 1), (2, 1), (4, 2), (8, 4), (16, 12)])
def test_refusals_teach_the_window_even_after_their_commands_have_timed_out(window, in_flight):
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
    client.heard(Unclear(second.number), 1.0)
    client.heard(answer_to(renumbered, Verdict.TOO_FAR_AHEAD), 2.0)
    assert sequences([second, renumbered]) == [1, 2]
    assert sent_by(client, 2.0) == [second]

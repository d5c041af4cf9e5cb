"""What a `Caller` sends when the cluster is busy or slow, and what it holds back."""

import pytest
from msgspec.structs import replace

from engine.client.test_client import (
    SESSION,
    answer_to,
    caller,
    in_session,
    members_are,
    query,
    sent_by,
)
from paxos._engine.calls.long_poll import when_changed
from paxos._engine.client.operations import INITIAL_WINDOW, PendingOperation, Priority, Problem
from paxos._wire.rpc import (
    Answered,
    Ask,
    AskLogStatus,
    Declined,
    Denied,
    Overloaded,
    Submit,
    Unclear,
)
from paxos.objects._leases.lease_client import priority_of
from paxos.objects._machine.machine import Objects
from paxos.state_machine._calls.sessions import Outcome, Verdict, decode_request

BACKLOGS = {"large": (INITIAL_WINDOW, 10), "small": (1, 500)}


def write(command=b"write", **options):
    return PendingOperation(Submit(0, b""), command, **options)


def backlog(kind):
    size, length = BACKLOGS[kind]
    return [write(bytes(size)) for _ in range(length)]


def commands_in(calls):
    return [decode_request(call.request).command for call in calls]


@pytest.mark.parametrize("kind", BACKLOGS)
def test_a_renewal_overtakes_its_clients_backlog(kind):
    client = caller()
    in_session(client, *backlog(kind))
    client.begin(write(b"renew", priority=Priority.RENEWAL))
    assert commands_in(sent_by(client, 0.0)) == [b"renew"]


@pytest.mark.parametrize("kind", BACKLOGS)
def test_a_query_does_not_wait_for_its_clients_writes(kind):
    client = caller()
    in_session(client, *backlog(kind))
    client.begin(query())
    assert len(sent_by(client, 0.0)) == 1


@pytest.mark.parametrize("fate", ["in flight", "refused", "given up", "connection lost"])
def test_a_release_waits_until_its_clients_earlier_write_is_answered(fate):
    client = caller()
    earlier = write()
    (sent,) = in_session(client, earlier, write(b"release", priority=Priority.RELEASE))
    if fate == "refused":
        client.heard(Overloaded(sent.number), 0.0)
    elif fate == "given up":
        client.give_up(earlier)
    elif fate == "connection lost":
        client.lost(0.0)
        client.ready(0.5)
        client.connected()
    retried = sent_by(client, 1.0)
    assert b"release" not in commands_in(retried)
    client.heard(answer_to(retried[0] if retried else sent), 1.0)
    assert commands_in(sent_by(client, 1.0)) == [b"release"]


def test_a_release_fences_a_write_abandoned_on_another_connection():
    client = caller()
    earlier = write()
    renewal, _ = in_session(client, write(b"renew", priority=Priority.RENEWAL), earlier)
    client.lost(0.0)
    client.give_up(earlier)
    client.begin(write(b"release", priority=Priority.RELEASE))
    client.ready(0.5)
    client.connected()
    assert commands_in(sent_by(client, 1.0)) == [b"renew"]
    client.heard(answer_to(renewal), 1.0)
    (release,) = sent_by(client, 1.0)
    assert decode_request(release.request).acknowledged_below > earlier.sequence


@pytest.mark.parametrize("refusal", [Declined, Denied])
def test_a_release_fences_an_unclear_write_whose_retry_was_refused(refusal):
    client = caller()
    earlier = write()
    renewal, sent = in_session(client, write(b"renew", priority=Priority.RENEWAL), earlier)
    client.heard(Unclear(sent.number), 0.0)
    (retry,) = sent_by(client, 0.2)
    client.heard(refusal(retry.number, "no"), 0.2)
    client.begin(write(b"release", priority=Priority.RELEASE))
    assert sent_by(client, 0.2) == []
    client.heard(answer_to(renewal), 0.2)
    (release,) = sent_by(client, 0.2)
    assert decode_request(release.request).acknowledged_below > earlier.sequence


def test_a_release_is_sent_when_the_write_that_held_it_expires():
    client = caller()
    earlier = write(deadline=0.1, timeout=0.1)
    (sent,) = in_session(client, earlier, write(b"release", priority=Priority.RELEASE))
    client.heard(Overloaded(sent.number), 0.06)
    assert commands_in(sent_by(client, 0.06)) == [b"release"]


def test_a_write_that_is_refused_again_and_again_does_not_block_renewals():
    client = caller()
    refused, *others = in_session(client, *backlog("small"))
    for call in others:
        client.heard(answer_to(call), 0.0)
    for now in range(300):
        client.heard(Overloaded(refused.number), now)
        client.begin(write(b"renew", priority=Priority.RENEWAL))
        renewal, refused, *others = sent_by(client, now + 1)
        assert commands_in([renewal]) == [b"renew"]
        for call in renewal, *others:
            client.heard(answer_to(call), now + 1)


def test_a_stale_query_does_not_wait_for_linearizable_ones():
    client = caller()
    for _ in range(1000):
        client.begin(query())
    client.ready(0.0)
    client.begin(PendingOperation(Ask(0, b"how many?", stale=True), changes=False))
    assert [call.stale for call in sent_by(client, 0.0)] == [True]


def test_a_release_does_not_wait_for_later_writes():
    sent = in_session(caller(), write(b"release", priority=Priority.RELEASE), write())
    assert commands_in(sent) == [b"release", b"write"]


def test_abandoning_a_call_does_not_free_the_window():
    client = caller()
    writes = backlog("large")
    sent = in_session(client, *writes)
    for operation in writes[: len(sent)]:
        client.give_up(operation)
    assert sent_by(client, 0.1) == []


def test_a_write_that_times_out_before_it_is_sent_was_not_applied():
    client = caller()
    writes = backlog("large")
    in_session(client, *writes)
    client.give_up(writes[-1])
    assert writes[-1].problem is Problem.OVERLOADED


def test_a_write_that_would_time_out_in_flight_is_not_sent():
    client = caller()
    late = write(b"late", deadline=1.5, timeout=1.5)
    first, second = in_session(client, *backlog("large")[:2], late, write(b"in time"))
    client.heard(answer_to(first), 1.0)
    client.heard(answer_to(second), 1.0)
    assert commands_in(sent_by(client, 1.0)) == [b"in time"]
    assert (late.has_ended, late.problem) == (True, Problem.OVERLOADED)


def test_a_new_write_is_sent_however_slow_the_earlier_ones_were():
    client = caller()
    (slow,) = in_session(client, write())
    client.heard(answer_to(slow), 2.0)
    client.begin(write(deadline=2.5, timeout=0.5))
    assert len(sent_by(client, 2.0)) == 1


def test_the_delay_after_a_refusal_doubles_up_to_a_limit():
    client = caller()
    (sent,) = in_session(client, write())
    now = 0.0
    delays = []
    for _ in range(9):
        client.heard(Overloaded(sent.number), now)
        delays.append(client.deadline - now)
        now = client.deadline
        (sent,) = sent_by(client, now)
    assert delays == pytest.approx([0.01, 0.02, 0.04, 0.08, 0.16, 0.32, 0.5, 0.5, 0.5])


def test_a_served_write_restarts_the_backoff_of_the_next():
    client = caller()
    first, second = in_session(client, write(), write())
    for now in range(9):
        client.heard(Overloaded(first.number), now)
        client.heard(Overloaded(second.number), now)
        first, second = sent_by(client, now + 1)
    client.heard(answer_to(first), 9.0)
    client.heard(Overloaded(second.number), 9.0)
    assert client.deadline == pytest.approx(9.01)


@pytest.mark.parametrize("call", [Objects.open_lease.call(1, 1000), Objects.renew.call(1, 1, [])])
@pytest.mark.parametrize("kind", BACKLOGS)
def test_a_lease_does_not_wait_for_its_clients_refused_writes(kind, call):
    client = caller()
    for sent in in_session(client, *backlog(kind)):
        client.heard(Overloaded(sent.number), 0.0)
    client.begin(write(call.payload, priority=priority_of(call)))
    assert commands_in(sent_by(client, 0.0)) == [call.payload]


def test_a_client_backs_off_while_its_sessions_are_evicted_early():
    client = caller(pinned=True)
    (sent,) = in_session(client, write())
    now = 0.0
    delays = []
    for lifetime in [0.1] * 7 + [2.0, 0.1]:
        evicted_at = now = now + lifetime
        client.heard(answer_to(sent, Verdict.SESSION_EXPIRED), now)
        while not (calls := sent_by(client, now)):
            now = client.deadline
        delays.append(now - evicted_at)
        (opening,) = calls
        client.heard(Answered(opening.number, Outcome(SESSION, 0, Verdict.OPENED)), now)
        (sent,) = sent_by(client, now)
    assert delays == pytest.approx([0.02, 0.04, 0.08, 0.16, 0.32, 0.5, 0.5, 0.0, 0.02])


def test_later_writes_wait_for_a_refused_one():
    client = caller()
    (sent,) = in_session(client, write(b"first"))
    client.heard(Overloaded(sent.number), 0.0)
    client.begin(write(b"second"))
    assert sent_by(client, 0.0) == []
    assert commands_in(sent_by(client, client.deadline)) == [b"first", b"second"]


def test_a_command_carries_its_time_left_and_its_urgency():
    client = caller()
    in_session(client, write())
    client.begin(write(priority=Priority.RENEWAL, deadline=1.25))
    (timed,) = sent_by(client, 1.0)
    assert timed == Submit(timed.number, timed.request, time_left=0.25, is_urgent=True)


def time_until_hang_up(client, status):
    """Answer each probe with this status, and nothing else."""
    client.heard(status, 0.0)
    while not (ready := client.ready(now := client.deadline)).hang_up:
        if AskLogStatus(0) in ready.send:
            client.heard(status, now)
    return now


@pytest.mark.parametrize("priority", Priority)
@pytest.mark.parametrize(("leads", "seconds"), [(True, 24.0), (False, 3.0)])
def test_a_client_waits_longer_for_a_leader_that_answers_probes(leads, seconds, priority):
    client = caller()
    in_session(client, write(priority=priority))
    assert time_until_hang_up(client, replace(members_are(), leads=leads)) == seconds


def test_a_partial_reply_shows_that_the_node_is_alive():
    client = caller()
    client.begin(query())
    client.ready(0.0)
    client.receiving(2.0)
    assert client.deadline == 5.0


def test_long_polls_are_not_limited_by_a_window():
    client = caller()
    poll = when_changed(bytes(INITIAL_WINDOW), None)
    for _ in range(5):
        client.begin(PendingOperation(poll, changes=False))
    assert len(sent_by(client, 0.0)) == 5


def test_refused_writes_are_retried_in_order_and_fewer_at_a_time():
    client = caller()
    writes = [write(bytes([number]) * (INITIAL_WINDOW // 8)) for number in range(8)]
    sent = in_session(client, *writes)
    for call in reversed(sent):
        client.heard(Overloaded(call.number), 0.0)
    assert commands_in(sent_by(client, 1.0)) == commands_in(sent[:4])


def test_a_refused_write_is_retried_while_others_are_in_flight():
    client = caller()
    first, _ = in_session(client, write(b"first"), write(b"second"))
    client.heard(Overloaded(first.number), 0.0)
    assert client.deadline < 0.1
    assert commands_in(sent_by(client, client.deadline)) == [b"first"]


@pytest.mark.parametrize("priority", Priority)
def test_only_a_renewal_is_copied_and_only_once_after_it_has_waited(priority):
    client = caller()
    operation = write(priority=priority)
    in_session(client, operation)
    copies = [operation] if priority is Priority.RENEWAL else []
    assert [client.blocked_renewals(now) for now in (0.0, 0.1, 0.3, 0.6)] == [[], [], copies, []]


def test_a_late_reply_is_ignored_once_the_copy_of_a_renewal_is_answered():
    client = caller()
    renewal = write(priority=Priority.RENEWAL)
    (sent,) = in_session(client, renewal)
    reply = replace(answer_to(sent), number=99)
    client.copy_answered(renewal, reply)
    client.heard(answer_to(sent), 0.0)
    assert (client.ready(0.0).ended, renewal.reply) == ([renewal], reply)


@pytest.mark.parametrize("writes", [0, 1])
def test_a_late_renewal_is_copied_once_if_it_may_be_behind_a_write(writes):
    client = caller()
    renewal = write(priority=Priority.RENEWAL)
    in_session(client, *(write() for _ in range(writes)), renewal)
    assert [client.claim_copy(renewal) for _ in range(2)] == [writes > 0, False]


def test_a_late_renewal_is_copied_if_it_waits_for_a_handshake():
    client = caller()
    client.lost(0.0)
    renewal = write(priority=Priority.RENEWAL)
    client.begin(renewal)
    assert not client.claim_copy(renewal)
    assert client.ready(1.0).connect is not None
    assert client.claim_copy(renewal)

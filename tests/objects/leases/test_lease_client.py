"""When a client may consider a lock held, despite lost calls, delays and pauses."""

from __future__ import annotations

import os
import random
from typing import Any

import pytest
from msgspec.msgpack import decode

from objects.contest import LENGTH, Contest
from paxos._engine.client.operations import Priority
from paxos.heartbeat import NEVER
from paxos.objects._leases.ephemeral_keys import KeyWrite
from paxos.objects._leases.lease_client import (
    LONGEST_SILENCE,
    MAX_RELEASES,
    MAX_RENEWED,
    LeaseClient,
    LockRequest,
    PendingCall,
    priority_of,
)
from paxos.objects._leases.lease_requests import BatchRequest, ClaimState
from paxos.objects._leases.pending_call import RETRY_DELAY, Refusal
from paxos.objects._machine.machine import Objects
from paxos.state_machine import CommandError


def compete(seeds: range) -> None:
    """Let clients compete, and then stop all requests."""
    for seed in seeds:
        contest = Contest(seed, trouble=0.1 * (seed % 5))
        contest.run(300)
        assert contest.meetings == 0, f"seed {seed}: two programs held the lock"
        assert len(contest.grants) > 15, f"seed {seed}"
        contest.end()
        contest.run(300 + 9 * LENGTH)
        left = contest.log.locks or contest.log.leases
        assert not left, f"seed {seed}: a lock stays taken, and nobody wants it"


def test_a_lock_has_one_holder_under_bounded_clock_drift() -> None:
    compete(range(2))


@pytest.mark.long
def test_a_lock_has_one_holder_for_more_seeds() -> None:
    first = int(os.environ.get("PAXOS_SEED", "2"))
    count = int(os.environ.get("PAXOS_SEEDS", "28"))
    compete(range(first, first + count))


@pytest.mark.long
def test_fencing_tokens_stay_unique_when_node_clocks_run_fast() -> None:
    """Two clients may then both consider the lock held. A `Contest` compares all tokens."""
    contest = Contest(1, node_rates=(2.0, 3.0))
    contest.run(300)
    assert contest.meetings > 0


def order(holder: LeaseClient, now: float, name: str) -> PendingCall:
    """Return the only order, which must have this name."""
    (found,) = holder.orders(now)
    assert found.call.name == name
    return found


def holding(answer_at: float) -> tuple[LeaseClient, Any]:
    """Return a client that requested a lock immediately, and was granted it at this time."""
    holder = LeaseClient(10.0, random.Random(1))
    wanted = holder.want("invoices")
    order(holder, 0.0, "open_lease").answered(None, 0.0)
    order(holder, 0.0, "claim").answered(1, answer_at)
    return holder, wanted


def test_a_grant_that_arrives_after_the_lease_expires_does_not_count() -> None:
    assert holding(9.9)[1].fencing_token == 1
    assert holding(10.0)[1].fencing_token == 0


def test_a_renewal_counts_from_when_it_was_sent() -> None:
    holder, wanted = holding(0.1)
    order(holder, 4.0, "renew").answered([1], 9.0)
    assert holder.good_until == 14.0
    holder.orders(13.9)
    assert not wanted.is_lost
    holder.orders(14.0)
    assert wanted.is_lost


def test_a_failed_renewal_is_repeated() -> None:
    holder, _ = holding(0.1)
    order(holder, 4.0, "renew").failed(5.0)
    assert holder.orders(5.05) == []
    order(holder, 5.1, "renew").answered([1], 5.2)
    assert holder.good_until == 15.1


def test_a_lock_is_lost_if_the_log_has_ended_the_lease_or_the_claim() -> None:
    for answer in (None, [None], [0], [2]):
        holder, wanted = holding(0.1)
        order(holder, 4.0, "renew").answered(answer, 4.1)
        assert wanted.is_lost


def test_a_waiter_claims_again_after_its_lease_ends() -> None:
    holder = LeaseClient(10.0, random.Random(1))
    wanted = holder.want("invoices")
    order(holder, 0.0, "open_lease").answered(None, 0.0)
    order(holder, 0.0, "claim").answered(0, 0.1)
    late = order(holder, 1.0, "tokens")
    release, opening = holder.orders(11.0)
    assert release.call.name == "release", "the log may still have the old claim"
    opening.answered(None, 11.0)
    order(holder, 11.0, "claim").answered(0, 11.1)
    late.answered({wanted.number: 1}, 11.2)
    assert not wanted.fencing_token, "that was under the old lease"
    order(holder, 12.0, "tokens").answered({wanted.number: 2}, 12.1)
    assert wanted.fencing_token == 2


CLAIMS = {
    "claim": lambda holder: holder.want("invoices"),
    "take": lambda holder: holder.take("jobs", "queue"),
    "take_many": lambda holder: holder.take_many(BatchRequest([], is_ordered=True, limit=2)),
}


def client_with_open_latency(latency: float, claim: str) -> LeaseClient:
    """Return a client with an unsent claim and a 10 s lease that took `latency` seconds to open."""
    holder = LeaseClient(10.0, random.Random(1))
    CLAIMS[claim](holder)
    order(holder, 0.0, "open_lease").answered(None, latency)
    return holder


@pytest.mark.parametrize("claim", CLAIMS)
def test_a_claim_waits_for_the_first_renewal_if_the_lease_was_slow_to_open(claim: str) -> None:
    holder = client_with_open_latency(5.1, claim)
    order(holder, 5.1, "renew").answered([None] * len(holder.requests), 5.2)
    assert names(holder, 5.2) == [claim]


@pytest.mark.parametrize("claim", CLAIMS)
def test_a_claim_does_not_wait_if_the_lease_opened_within_half_its_duration(claim: str) -> None:
    assert names(client_with_open_latency(4.9, claim), 4.9) == ["renew", claim]


def test_a_slow_lease_does_not_delay_claims_under_the_next_lease() -> None:
    holder = client_with_open_latency(9.0, "claim")
    order(holder, 9.0, "renew")
    order(holder, 10.0, "open_lease").answered(None, 10.1)
    assert names(holder, 10.1) == ["claim"]


def test_an_ephemeral_key_is_written_even_if_the_lease_was_slow_to_open() -> None:
    holder = client_with_open_latency(9.0, "claim")
    holder.keys.write(KeyWrite("up", "dict", b"a", b"1"))
    assert names(holder, 9.0) == ["renew", "put_under"]


def test_one_poll_serves_all_waiting_locks() -> None:
    holder = LeaseClient(10.0, random.Random(1))
    wanted = [holder.want(f"order {number}") for number in range(300)]
    order(holder, 0.0, "open_lease").answered(None, 0.0)
    for each in holder.orders(0.0):
        each.answered(0, 0.1)
    order(holder, 1.0, "tokens").answered({each.number: 7 for each in wanted[:299]}, 1.1)
    assert [each.fencing_token for each in wanted] == [7] * 299 + [0]


def test_a_grant_counts_although_the_answer_to_the_claim_comes_later() -> None:
    holder = LeaseClient(10.0, random.Random(1))
    first, second = holder.want("first"), holder.want("second")
    order(holder, 0.0, "open_lease").answered(None, 0.0)
    claim, late = holder.orders(0.0)
    claim.answered(0, 0.1)
    order(holder, 1.0, "tokens").answered({first.number: 0, second.number: 7}, 1.1)
    late.answered(0, 1.2)
    assert second.fencing_token == 7


def test_a_force_released_waiter_goes_to_the_back_of_the_queue() -> None:
    holder = LeaseClient(10.0, random.Random(1))
    holder.want("invoices")
    order(holder, 0.0, "open_lease").answered(None, 0.0)
    order(holder, 0.0, "claim").answered(0, 0.1)
    order(holder, 1.0, "tokens").answered({}, 1.1)
    order(holder, 1.2, "claim").answered(0, 1.3)


def test_a_claim_that_is_granted_after_it_was_abandoned_is_released() -> None:
    holder = LeaseClient(10.0, random.Random(1))
    wanted = holder.want("invoices")
    order(holder, 0.0, "open_lease").answered(None, 0.0)
    claim = order(holder, 0.0, "claim")
    holder.give_back(wanted)
    order(holder, 0.1, "release").answered(False, 0.2)
    claim.answered(1, 0.3)
    order(holder, 0.4, "release").failed(1.0)
    order(holder, 1.1, "release").answered(True, 1.2)
    assert holder.is_idle


def test_a_suspended_program_cannot_write_with_its_lock() -> None:
    """Its clock was stopped, so it still considers the lock held. The log does not."""
    log, holder = Objects(), LeaseClient(10.0, random.Random(1))
    wanted = holder.want("invoices")
    while not wanted.fencing_token:
        for each in holder.orders(0.0):
            each.answered(each.call.decode(log.apply(each.call.payload)), 0.0)
    while log.leases:
        log.tick(log.now, 1000)
    holder.orders(1.0)
    assert not wanted.is_lost
    write = Objects.put.call("stock", "dict[str, int]", b"bolt", b"3").payload
    with pytest.raises(CommandError, match="is no longer held with token 1"):
        log.guarded("invoices", wanted.fencing_token, write)
    renewal = order(holder, 4.0, "renew")
    renewal.answered(renewal.call.decode(log.apply(renewal.call.payload)), 4.0)
    assert wanted.is_lost


def test_an_unanswered_release_is_retried() -> None:
    holder, wanted = holding(0.1)
    holder.give_back(wanted)
    for now in (1.0, 2.0, 3.0):
        order(holder, now, "release").failed(now)
    order(holder, 3.1, "release").answered(True, 3.2)
    assert holder.is_idle


def test_a_lock_that_is_granted_and_lost_during_a_pause_is_reported() -> None:
    """Otherwise, its block would wait forever."""
    holder, wanted = holding(9.0)
    holder.orders(11.0)
    assert wanted.is_there
    assert wanted.is_lost


@pytest.mark.parametrize("is_first_unanswered", [False, True])
def test_a_release_that_finds_no_claim_reports_a_loss(is_first_unanswered: bool) -> None:
    """Unless an earlier `release` may have removed the claim."""
    holder, wanted = holding(0.1)
    holder.give_back(wanted)
    if is_first_unanswered:
        order(holder, 1.0, "release").failed(1.0)
    order(holder, 2.0, "release").answered(False, 2.0)
    assert wanted.is_lost != is_first_unanswered


def test_a_holder_is_not_idle_while_a_release_is_in_flight() -> None:
    holder, wanted = holding(0.1)
    holder.give_back(wanted)
    order(holder, 1.0, "release")
    assert not holder.is_idle


def test_an_acknowledgment_is_retried_after_its_block_has_ended() -> None:
    holder, wanted = holding(0.1)
    holder.acknowledge(wanted)
    order(holder, 1.0, "finish").failed(1.0)
    holder.give_back(wanted)
    order(holder, 2.0, "finish").answered(True, 2.0)
    assert wanted.is_acknowledged
    assert holder.is_idle


@pytest.mark.parametrize("claims", [MAX_RENEWED, MAX_RENEWED + 1])
def test_a_renewal_that_cannot_list_all_claims_drops_none(claims: int) -> None:
    holder, _ = holding(0.1)
    for number in range(claims - 1):
        holder.want(f"order {number}")
    _, _, drop_below, listed = decode(holder.orders(4.0)[0].call.payload)
    assert (drop_below == 0, len(listed)) == (claims > MAX_RENEWED, MAX_RENEWED)


def test_a_renewal_checks_the_locks_of_a_client_with_many_jobs() -> None:
    holder, held = holding(0.1)
    for _ in range(MAX_RENEWED):
        holder.take("jobs", "queue[int]")
    _, _, drop_below, listed = decode(holder.orders(4.0)[0].call.payload)
    assert (drop_below, listed) == (0, [held.number])


def test_claims_that_time_out_in_an_outage_leave_a_bounded_number_of_releases() -> None:
    holder, releases = LeaseClient(3600.0, random.Random(1)), list[PendingCall]()
    held = holder.want("held")
    order(holder, 0.0, "open_lease").answered(None, 0.0)
    order(holder, 0.0, "claim").answered(1, 0.0)
    for _ in range(MAX_RELEASES // 500 + 2):
        requests = [holder.want("invoices") for _ in range(500)]
        holder.orders(1.0)
        for request in requests:
            holder.give_back(request)
        releases += holder.orders(1.0)
    assert len(releases) == MAX_RELEASES
    holder.want("invoices")
    releases[0].answered(False, 2.0)
    assert order(holder, 2.0, "claim")
    assert held.fencing_token


# The lease.


def names(holder: LeaseClient, now: float) -> list[str]:
    return [pending.call.name for pending in holder.orders(now)]


def claiming() -> tuple[LeaseClient, LockRequest, PendingCall]:
    """Return a client, its request for a lock, and the claim that is in flight."""
    holder = LeaseClient(10.0, random.Random(1))
    wanted = holder.want("invoices")
    order(holder, 0.0, "open_lease").answered(None, 0.0)
    return holder, wanted, order(holder, 0.0, "claim")


def waiting() -> tuple[LeaseClient, LockRequest, PendingCall]:
    """Return a client, its request for a busy lock, and the poll that is in flight."""
    holder, wanted, claim = claiming()
    claim.answered(0, 0.0)
    return holder, wanted, order(holder, 0.0, "tokens")


@pytest.mark.parametrize(("grace", "length"), [(0.0, 12_000), (1.0, 12_000), (5.0, 15_000)])
def test_a_lease_lasts_longer_in_the_log_by_a_margin_or_the_grace_period(
    grace: float, length: int
) -> None:
    holder = LeaseClient(10.0, random.Random(1), grace)
    holder.want("invoices")
    opening = order(holder, 0.0, "open_lease")
    opening.answered(None, 0.0)
    assert opening.call == Objects.open_lease.call(holder.lease, length)


def test_a_lease_is_opened_by_one_call_at_a_time_until_one_is_answered_in_time() -> None:
    holder = LeaseClient(10.0, random.Random(1))
    holder.want("invoices")
    opening = order(holder, 0.0, "open_lease")
    assert names(holder, 1.0) == []
    opening.failed(1.0)
    assert names(holder, 1.0) == []
    order(holder, 1.0 + RETRY_DELAY, "open_lease").answered(None, 20.0)
    order(holder, 20.0, "open_lease").answered(None, 30.0)
    assert holder.lease == 0
    order(holder, 30.0, "open_lease").answered(None, 39.9)
    assert holder.good_until == 40.0


@pytest.mark.parametrize(("duration", "period"), [(3.0, 1.0), (3600.0, LONGEST_SILENCE)])
def test_a_lease_is_renewed_after_a_third_of_its_duration_or_sooner(
    duration: float, period: float
) -> None:
    holder = LeaseClient(duration, random.Random(1))
    holder.want("invoices")
    order(holder, 0.0, "open_lease").answered(None, 0.0)
    assert names(holder, period - 0.01) == ["claim"]
    assert names(holder, period) == ["renew"]
    assert names(holder, 2 * period) == []


def test_a_lease_that_nothing_needs_is_not_renewed_and_can_be_ended() -> None:
    assert LeaseClient(10.0, random.Random(1)).end() is None
    holder, wanted = holding(0.1)
    assert holder.end() is None
    holder.give_back(wanted)
    assert names(holder, 4.0) == ["release"]
    assert holder.end() == Objects.end_lease.call(holder.lease)


def test_the_process_is_recorded_once_per_lease_and_rarely_retried() -> None:
    holder = LeaseClient(10.0, random.Random(1), process=("web-1", 42))
    holder.keys.write(KeyWrite("alive", "dict", b"web", b"1"))
    order(holder, 0.0, "open_lease").answered(None, 0.0)
    identify, _ = holder.orders(0.0)
    assert identify.call == Objects.identify.call(holder.lease, "web-1", 42)
    assert holder.is_identifying
    identify.failed(0.0)
    assert not holder.is_identifying
    assert names(holder, LONGEST_SILENCE - 0.01) == []
    _, identify = holder.orders(LONGEST_SILENCE)
    identify.answered(None, 4.0)
    assert names(holder, 9.0) == []
    order(holder, 10.0, "open_lease").answered(None, 10.0)
    assert names(holder, 10.0) == ["identify"]


@pytest.mark.parametrize("name", ["claim", "tokens", "renew", "put_under"])
@pytest.mark.parametrize("is_late", [False, True])
def test_a_reply_that_reports_an_ended_lease_ends_only_that_lease(name: str, is_late: bool) -> None:
    holder, _, poll = waiting()
    holder.want("reports")
    holder.keys.write(KeyWrite("alive", "dict", b"web", b"1"))
    calls = {pending.call.name: pending for pending in [poll, *holder.orders(4.0)]}
    if is_late:
        holder.orders(10.0)[-1].answered(None, 10.0)
    calls[name].answered(None, 10.0 if is_late else 4.0)
    assert bool(holder.lease) == is_late
    assert ("open_lease" in names(holder, 10.0 if is_late else 4.0)) != is_late


def test_the_calls_that_keep_or_end_a_lease_overtake_other_calls() -> None:
    releases = [
        Objects.release.call(1, 1),
        Objects.refund.call(1, 1),
        Objects.return_later.call(1, 1, 500),
        Objects.finish.call(1, 1),
        Objects.end_lease.call(1),
    ]
    assert {priority_of(call) for call in releases} == {Priority.RELEASE}
    assert priority_of(Objects.renew.call(1, 1, [])) is Priority.RENEWAL
    assert priority_of(Objects.claim.call("invoices", 1, 1, "")) is Priority.NORMAL


# Claims.


def test_a_failed_claim_is_repeated_after_a_delay() -> None:
    holder, wanted, claim = claiming()
    assert (claim.about, names(holder, 1.0)) == (wanted, [])
    claim.failed(1.0)
    assert names(holder, 1.0) == []
    assert order(holder, 1.0 + RETRY_DELAY, "claim").call == claim.call


def test_a_failed_poll_is_repeated_after_a_delay() -> None:
    holder, _, poll = waiting()
    assert names(holder, 1.0) == []
    poll.failed(1.0)
    assert names(holder, 1.0) == []
    assert order(holder, 1.0 + RETRY_DELAY, "tokens").call == Objects.tokens.call(holder.lease)


@pytest.mark.parametrize("token", [0, 7])
def test_a_claim_is_repeated_once_at_its_deadline_to_confirm_a_busy_lock(token: int) -> None:
    holder, wanted, _ = waiting()
    wanted.deadline = 2.0
    assert (names(holder, 1.9), wanted.state) == ([], ClaimState.QUEUED)
    order(holder, 2.0, "claim").answered(token, 2.1)
    assert wanted.fencing_token == token
    assert wanted.state is (ClaimState.HELD if token else ClaimState.BUSY)
    assert names(holder, 2.2) == []


def test_a_renewal_does_not_lose_a_lock_that_was_granted_after_it_was_sent() -> None:
    holder, wanted, poll = waiting()
    renewal = order(holder, 4.0, "renew")
    poll.answered({wanted.number: 7}, 4.1)
    renewal.answered([7], 4.2)
    assert (wanted.fencing_token, wanted.is_lost) == (7, False)


def test_a_renewal_names_a_claim_until_its_release_is_answered() -> None:
    holder, released = holding(0.1)
    other = holder.want("reports")
    order(holder, 0.1, "claim").answered(2, 0.2)
    holder.give_back(released)
    release, renewal = holder.orders(4.0)
    _, _, drop_below, listed = decode(renewal.call.payload)
    assert (drop_below, sorted(listed)) == (other.number + 1, [released.number, other.number])
    renewal.answered([2, None], 4.1)
    release.answered(True, 4.2)
    assert not released.is_lost
    assert decode(order(holder, 8.0, "renew").call.payload)[-1] == [other.number]


# Releases.


def test_an_expired_lock_is_not_released_before_the_log_could_expire_it() -> None:
    holder, wanted = holding(0.1)
    order(holder, 4.0, "renew").answered([1], 4.1)
    holder.orders(14.0)
    holder.give_back(wanted)
    assert (wanted.fencing_token, names(holder, 15.999)) == (0, [])
    assert names(holder, 16.0) == ["release"]


@pytest.mark.parametrize(
    ("token", "is_refundable", "return_delay", "command"),
    [
        (1, False, 0, ["release"]),
        (1, True, 0, ["refund"]),
        (1, True, 500, ["return_later", 500]),
        (0, False, 500, ["release"]),
    ],
)
def test_a_claim_is_released_once_in_the_way_that_its_request_asks_for(
    token: int, is_refundable: bool, return_delay: int, command: list[Any]
) -> None:
    holder, wanted, claim = claiming()
    claim.answered(token, 0.1)
    wanted.is_refundable = is_refundable
    wanted.return_delay = return_delay
    holder.give_back(wanted)
    holder.give_back(wanted)
    name, *delay = command
    release = order(holder, 1.0, name)
    assert decode(release.call.payload) == [name, holder.lease, wanted.number, *delay]
    assert (release.deadline, wanted.releases, names(holder, 2.0)) == (NEVER, 1, [])
    release.answered(bool(token), 2.0)
    assert (wanted.releases, wanted.is_lost) == (0, False)


def test_a_refused_release_is_repeated_after_a_delay_and_can_still_report_a_loss() -> None:
    holder, wanted = holding(0.1)
    holder.give_back(wanted)
    order(holder, 1.0, "release").refuse(Refusal.TEMPORARY, 1.0)
    assert names(holder, 1.0) == []
    order(holder, 1.0 + RETRY_DELAY, "release").answered(False, 2.0)
    assert wanted.is_lost


@pytest.mark.parametrize("reply", [True, False, Refusal.PERMANENT])
def test_an_item_ends_up_either_acknowledged_or_lost(reply: bool | Refusal) -> None:
    holder, wanted = holding(0.1)
    holder.acknowledge(wanted)
    holder.acknowledge(wanted)
    finish, renewal = holder.orders(4.0)
    assert finish.call == Objects.finish.call(holder.lease, wanted.number)
    renewal.answered([None], 4.1)
    assert not wanted.is_lost, "only the acknowledgment can tell"
    if isinstance(reply, Refusal):
        finish.refuse(reply, 4.2)
    else:
        finish.answered(reply, 4.2)
    assert (wanted.is_acknowledged, wanted.is_lost) == (reply is True, reply is not True)
    assert holder.is_idle


def test_a_renewal_in_flight_does_not_lose_an_item_that_is_being_acknowledged() -> None:
    holder, wanted = holding(0.1)
    renewal = order(holder, 4.0, "renew")
    holder.acknowledge(wanted)
    renewal.answered([None], 4.1)
    assert not wanted.is_lost


def test_a_release_that_was_overtaken_by_a_second_one_reports_no_loss() -> None:
    holder, wanted, poll = waiting()
    wanted.deadline = 1.0
    claim = order(holder, 1.0, "claim")
    poll.answered({wanted.number: 7}, 1.1)
    holder.give_back(wanted)
    claim.failed(1.2)
    first, second = holder.orders(1.2)
    assert first.call == second.call
    second.answered(True, 1.3)
    first.answered(False, 1.4)
    assert not wanted.is_lost


def test_an_item_that_never_reached_its_caller_returns_without_a_delay() -> None:
    holder, wanted, claim = claiming()
    wanted.return_delay = 500
    holder.give_back(wanted)
    claim.answered(7, 0.1)
    assert names(holder, 0.1) == ["release", "release"]


def test_a_renewal_in_flight_does_not_lose_a_lock_that_was_released_meanwhile() -> None:
    holder, wanted = holding(0.1)
    renewal = order(holder, 4.0, "renew")
    holder.give_back(wanted)
    order(holder, 4.0, "release").answered(True, 4.1)
    renewal.answered([None], 4.2)
    assert not wanted.is_lost

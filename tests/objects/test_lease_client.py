"""When a client may consider a lock held, despite lost calls, delays and pauses."""

from __future__ import annotations

import random
from typing import Any

import pytest
from msgspec.msgpack import decode

from objects.contest import LENGTH, Contest
from paxos.objects.lease_client import MAX_RELEASES, MAX_RENEWED, LeaseClient, PendingCall
from paxos.objects.machine import Objects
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
    compete(range(2, 150))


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
    assert holding(9.9)[1].token == 1
    assert holding(10.0)[1].token == 0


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
    assert not wanted.token, "that was under the old lease"
    order(holder, 12.0, "tokens").answered({wanted.number: 2}, 12.1)
    assert wanted.token == 2


def test_one_poll_serves_all_waiting_locks() -> None:
    holder = LeaseClient(10.0, random.Random(1))
    wanted = [holder.want(f"order {number}") for number in range(300)]
    order(holder, 0.0, "open_lease").answered(None, 0.0)
    for each in holder.orders(0.0):
        each.answered(0, 0.1)
    order(holder, 1.0, "tokens").answered({each.number: 7 for each in wanted[:299]}, 1.1)
    assert [each.token for each in wanted] == [7] * 299 + [0]


def test_a_grant_counts_although_the_answer_to_the_claim_comes_later() -> None:
    holder = LeaseClient(10.0, random.Random(1))
    first, second = holder.want("first"), holder.want("second")
    order(holder, 0.0, "open_lease").answered(None, 0.0)
    claim, late = holder.orders(0.0)
    claim.answered(0, 0.1)
    order(holder, 1.0, "tokens").answered({first.number: 0, second.number: 7}, 1.1)
    late.answered(0, 1.2)
    assert second.token == 7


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
    while not wanted.token:
        for each in holder.orders(0.0):
            each.answered(each.call.decode(log.apply(each.call.payload)), 0.0)
    while log.leases:
        log.tick(log.now, 1000)
    holder.orders(1.0)
    assert not wanted.is_lost
    write = Objects.put.call("stock", "dict[str, int]", b"bolt", b"3").payload
    with pytest.raises(CommandError, match="is no longer held with token 1"):
        log.guarded("invoices", wanted.token, write)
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
    """Unless an earlier release may have removed the claim."""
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


def test_a_renewal_that_cannot_list_all_claims_drops_none() -> None:
    holder, _ = holding(0.1)
    for number in range(MAX_RENEWED):
        holder.want(f"order {number}")
    _, _, drop_below, listed = decode(holder.orders(4.0)[0].call.payload)
    assert (drop_below, len(listed)) == (0, MAX_RENEWED)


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
    assert held.token

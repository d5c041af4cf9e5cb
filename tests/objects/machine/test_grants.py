"""The grant rule of locks, semaphores and read-write locks, in the replicated state."""

from __future__ import annotations

import random

import pytest

from paxos.objects._machine import locks
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.state import LARGEST
from paxos.objects._machine.structs import Claim
from paxos.state_machine import CommandError
from support.scale import counting, newest

MODES = {
    "lock": ("lock", 1),
    "permit": ("semaphore(limit=3)", 3),
    "read": ("rwlock", LARGEST),
    "write": ("rwlock", 1),
}
PUT = Objects.put.call("stock", "dict", b"bolt", b"3").payload


def with_claims(*modes: str) -> Objects:
    """Each claim has its own lease, whose ID is its position in the queue."""
    objects = newest()
    for lease, mode in enumerate(modes):
        objects.open_lease(lease, 1000)
        objects.claim_as(*MODES[mode], "x", lease, 1, "")
    return objects


def holders(objects: Objects) -> list[int]:
    return [claim.lease for claim in objects.line("x") if claim.token]


def may_hold_together(modes: list[str]) -> bool:
    return len(modes) <= 1 or {*modes} == {"read"} or ({*modes} == {"permit"} and len(modes) <= 3)


@pytest.mark.parametrize("modes", [["lock"], ["permit"], ["read", "read", "write"]])
@pytest.mark.parametrize("seed", range(2))
def test_the_holders_are_the_longest_compatible_prefix_of_the_queue(
    modes: list[str], seed: int
) -> None:
    rng, objects = random.Random(seed), newest()
    queue, tokens = dict[tuple[int, int], str](), dict[tuple[int, int], int]()
    for number in range(120):
        lease, roll = rng.randrange(4), rng.random()
        if lease not in objects.leases:
            objects.open_lease(lease, 1000)
        if roll < 0.55 or not queue:
            queue[lease, number] = mode = rng.choice(modes)
            objects.claim_as(*MODES[mode], "x", lease, number, "")
        elif roll < 0.95:
            del queue[claim := rng.choice([*queue])]
            objects.release(*claim)
        else:
            queue = {claim: mode for claim, mode in queue.items() if claim[0] != lease}
            objects.end_lease(lease)
        count = max(n for n in range(len(queue) + 1) if may_hold_together([*queue.values()][:n]))
        held = [*queue][:count]
        for claim in held:
            tokens.setdefault(claim, len(tokens) + 1)
        assert [objects.token_of(*it) for it in queue] == [tokens.get(it, 0) for it in queue]
        assert [(it.lease, it.number) for it in objects.line("x")] == [*queue]
        assert sum(len(it.tickets) for it in objects.leases.values()) == len(queue)


def test_a_reader_waits_behind_a_writer_until_the_writer_gives_up() -> None:
    objects = with_claims("read", "write", "read")
    assert holders(objects) == [0]
    objects.release(1, 1)
    assert holders(objects) == [0, 2]


def test_a_semaphore_has_no_more_holders_than_its_limit() -> None:
    objects = with_claims(*["permit"] * 5)
    assert holders(objects) == [0, 1, 2]
    objects.release(1, 1)
    assert holders(objects) == [0, 2, 3]


def test_a_writer_excludes_all_others() -> None:
    objects = with_claims("write", "read", "read", "write")
    assert holders(objects) == [0]
    objects.release(0, 1)
    assert holders(objects) == [1, 2]


def test_a_write_can_be_fenced_by_the_token_of_any_holder() -> None:
    objects = with_claims(*["permit"] * 5)
    objects.release(1, 1)
    for token in (1, 3, 4):
        objects.guarded("x", token, PUT)
    for token in (-1, 0, 2, 5, LARGEST):
        with pytest.raises(CommandError, match="no longer held"):
            objects.guarded("x", token, PUT)


def test_claims_from_before_version_3_keep_their_places() -> None:
    objects = Objects()
    for lease in range(6):
        objects.active_version = 2 + (lease >= 3)
        objects.open_lease(lease, 1000)
        objects.claim("x", lease, 1, "")
    for lease in (4, 1, 0):
        objects.release(lease, 1)
    assert [(it.lease, it.token) for it in objects.line("x")] == [(2, 2), (3, 0), (5, 0)]


def test_a_snapshot_keeps_kinds_and_places() -> None:
    objects, copy = with_claims("read", "write", "read"), newest()
    objects.identify(0, "web-1", 4321)
    copy.restore([*objects.snapshot()])
    copy.release(1, 1)
    _, (lock,) = copy.lock_page(None)
    assert [(it.lease, it.pid) for it in lock.holders] == [(0, 4321), (2, None)]


@pytest.mark.parametrize("mode", MODES)
def test_the_work_of_a_claim_or_a_release_does_not_grow_with_the_queue(mode: str) -> None:
    work = []
    for count in (16, 256):
        objects = with_claims(*[mode] * count)
        with counting() as steps:
            objects.claim_as(*MODES[mode], "x", 1, 2, "")
            objects.guarded("x", 1, PUT)
            objects.renew(count - 1, 2, [1])
            for lease in (0, count // 2, count - 1):
                objects.release(lease, 1)
        work.append(sum(steps))
    assert work[1] < 1.1 * work[0]


@pytest.mark.parametrize(
    ("modes", "urgent"), [(["lock"], []), (["lock"] * 3, [1]), (["permit"] * 5, [3])]
)
def test_only_the_poll_of_the_first_waiter_is_urgent(modes: list[str], urgent: list[int]) -> None:
    objects = with_claims(*modes)
    polls = {lease: Objects.tokens.call(lease).payload for lease in range(6)}
    assert [lease for lease, poll in polls.items() if objects.is_urgent(poll)] == urgent
    assert not objects.is_urgent(Objects.token_of.call(1, 1).payload)


@pytest.mark.parametrize("kind", ["lock", "queue"])
def test_a_handover_wakes_only_the_new_holder_and_the_next_waiter(kind: str) -> None:
    objects = newest()
    objects.append("x", "queue", b"job")
    for lease in range(4):
        objects.open_lease(lease, 1000)
        if kind == "lock":
            objects.claim("x", lease, 1, "")
        else:
            objects.take("x", "queue", lease, 1)
    objects.take_touched()
    objects.release(0, 1)
    assert {topic for topic in objects.take_touched() if topic in objects.leases} == {0, 1, 2}


def test_first_in_line_is_the_start_of_the_line() -> None:
    objects = with_claims("read", "write")
    assert objects.first_in_line("x") == objects.line("x")[:1] == [Claim(0, 1, "", 1)]
    assert objects.first_in_line("free") == []


def test_old_grant_times_lose_at_most_three_percent_of_their_age(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(locks, "MAX_RECORDS", 120)
    objects, granted = newest(), {}
    objects.open_lease(1, 1_000_000)
    for number in range(121):
        assert len(objects.grant_times) == number
        token = objects.claim(f"order {number}", 1, number, "")
        objects.elapse(objects.now, 100, objects.timers_set)
        granted[token] = objects.now
    assert len(objects.grant_times) < 90
    assert objects.grant_times == sorted({*objects.grant_times})
    for age, at in zip(objects.held_for([*granted]), granted.values(), strict=True):
        assert 0.969 * (objects.now - at) <= age <= objects.now - at


def test_the_last_release_wakes_the_observers_of_a_lock() -> None:
    objects = with_claims("lock")
    objects.take_touched()
    objects.release(0, 1)
    assert "x" in objects.take_touched()


def test_a_worker_that_has_its_item_is_not_urgent() -> None:
    objects, poll = with_claims("lock"), Objects.tokens.call(0).payload
    objects.take("jobs", "queue", 0, 2)
    assert objects.is_urgent(poll)
    objects.append("jobs", "queue", b"job")
    assert not objects.is_urgent(poll)

"""Leases, locks and log time in the replicated state."""

from __future__ import annotations

import random

import pytest

from paxos.objects._machine.machine import Objects
from paxos.objects._machine.timers import LONGEST_TICK
from paxos.objects._node.ticking import TICK, Ticker
from paxos.state_machine import CommandError

LOCK = "invoices"


@pytest.fixture
def objects() -> Objects:
    """Clients 1 and 2 have leases of five seconds."""
    made = Objects()
    made.active_version = 2
    for lease in (1, 2):
        made.open_lease(lease, 5000)
    return made


def pass_time(objects: Objects, seconds: float) -> None:
    for _ in range(int(seconds)):
        objects.tick(objects.now, 1000)


def test_a_lock_goes_to_the_next_waiter_with_a_higher_token(objects: Objects) -> None:
    assert objects.claim(LOCK, 1, 1, "") == 1
    assert objects.claim(LOCK, 2, 1, "") == 0
    assert objects.claim(LOCK, 1, 1, "") == 1, "a repeated claim changes nothing"
    assert objects.release(1, 1)
    assert not objects.release(1, 1)
    assert objects.token_of(1, 1) is None
    assert objects.token_of(2, 1) == 2
    assert objects.release(2, 1)
    assert objects.locks == {}, "a lock for each order leaves nothing behind"


def test_an_expired_lease_releases_everything_it_holds(objects: Objects) -> None:
    objects.claim(LOCK, 1, 1, "")
    objects.claim("other", 1, 2, "")
    objects.claim(LOCK, 2, 1, "")
    for _ in range(5):
        pass_time(objects, 1)
        assert objects.renew(2, 2, [1]) == [0]
    assert objects.token_of(1, 1) == 1, "what the first tick adds had partly passed before"
    pass_time(objects, 1)
    assert objects.token_of(2, 1) == 3
    assert objects.renew(1, 3, [1, 2]) is None
    assert objects.claim(LOCK, 1, 3, "") is None
    assert objects.locks.keys() == {LOCK}


def test_only_one_tick_counts_for_the_same_log_time(objects: Objects) -> None:
    objects.tick(0, 500)
    objects.tick(0, 400)
    assert objects.now == 500


def test_a_node_that_was_paused_for_an_hour_ends_no_lease(objects: Objects) -> None:
    pass_time(objects, 1)
    objects.tick(objects.now, 3_600_000)
    assert objects.now == 1000 + LONGEST_TICK
    assert objects.leases.keys() == {1, 2}


def test_a_renewal_drops_older_claims_that_it_does_not_list(objects: Objects) -> None:
    """For example, a claim whose reply was lost, or that was applied after its release."""
    objects.claim(LOCK, 1, 1, "")
    objects.claim("younger", 1, 5, "")
    assert objects.renew(1, 5, [3, 5]) == [None, 2]
    assert objects.locks.keys() == {"younger"}


def test_a_write_can_be_fenced_by_a_lock(objects: Objects) -> None:
    token = objects.claim(LOCK, 1, 1, "")
    put = Objects.put.call("stock", "dict[str, int]", b"bolt", b"3").payload
    with pytest.raises(CommandError, match="'invoices' is no longer held with token 7"):
        objects.guarded(LOCK, 7, put)
    objects.guarded(LOCK, token, put)
    objects.release(1, 1)
    with pytest.raises(CommandError, match="'invoices' is no longer held with token 1"):
        objects.guarded(LOCK, token, put)
    assert objects.last == 1


def test_a_node_ticks_only_while_a_lease_exists(objects: Objects) -> None:
    ticker = Ticker()
    assert ticker.due(Objects(), 10.0) is None
    assert ticker.due(Objects(), 20.0) is None
    assert ticker.due(objects, 20.0 + TICK) is not None


def test_only_time_since_the_last_tick_counts(objects: Objects) -> None:
    objects.active_version = Objects.version
    ticker = Ticker()
    assert ticker.due(objects, 10.0) is None
    objects.elapse(0, 700, objects.timers_set)  # a tick of another node
    assert ticker.due(objects, 10.9) is None
    objects.apply(ticker.due(objects, 11.5).payload)
    assert 1200 < objects.now <= 1300


def test_locks_and_leases_are_in_the_snapshot(objects: Objects) -> None:
    pass_time(objects, 2)
    objects.claim(LOCK, 1, 1, "a")
    objects.claim(LOCK, 2, 1, "b")
    copy = Objects()
    copy.active_version = 2
    copy.restore([*objects.snapshot()])
    assert [*copy.snapshot()] == [*objects.snapshot()]
    pass_time(copy, 2)
    assert copy.renew(2, 2, [1]) == [0]
    pass_time(copy, 4)
    assert [(claim.note, claim.token) for claim in copy.line(LOCK)] == [("b", 2)]


# Queues and ephemeral keys.

JOBS = "jobs", "queue[int]"
ALIVE = "alive", "dict[str, int]"


def items(objects: Objects) -> list[bytes]:
    return [item for _, item in sorted(objects.page(*JOBS, None, 0).entries)]


def test_a_taken_item_returns_to_the_front_unless_it_is_finished(objects: Objects) -> None:
    for item in (b"a", b"b", b"c"):
        objects.append(*JOBS, item)
    first, second = objects.take(*JOBS, 1, 1), objects.take(*JOBS, 2, 1)
    assert objects.take(*JOBS, 1, 1) == first, "a repeated call changes nothing"
    assert [objects.item(1, 1), objects.item(2, 1), items(objects)] == [b"a", b"b", [b"c"]]
    assert second > first
    assert objects.finish(2, 1)
    assert not objects.finish(2, 1)
    assert objects.release(1, 1)
    assert items(objects) == [b"a", b"c"]
    assert objects.locks == {}


def test_a_returned_item_goes_to_the_next_waiter(objects: Objects) -> None:
    assert objects.take(*JOBS, 1, 1) == objects.take(*JOBS, 2, 1) == 0
    objects.append(*JOBS, b"a")
    assert objects.tokens(2) == {1: 0}
    objects.end_lease(1)
    assert objects.item(2, 1) == b"a"
    assert not objects.finish(1, 1)
    assert objects.pop_first(*JOBS) is None


def test_items_return_in_their_old_order(objects: Objects) -> None:
    for item in (b"a", b"b", b"c"):
        objects.append(*JOBS, item)
    objects.take(*JOBS, 1, 1)
    objects.take(*JOBS, 1, 2)
    objects.end_lease(1)
    assert items(objects) == [b"a", b"b", b"c"]


def test_an_item_does_not_return_to_a_deleted_queue(objects: Objects) -> None:
    objects.append(*JOBS, b"a")
    objects.append(*JOBS, b"b")
    objects.take(*JOBS, 1, 1)
    objects.take(*JOBS, 2, 1)
    objects.delete(*JOBS)
    objects.append(*JOBS, b"c")
    objects.end_lease(1)
    assert items(objects) == [b"c"]
    assert objects.finish(2, 1), "its program is not to blame"


def test_deleting_a_queue_drops_its_waiters(objects: Objects) -> None:
    """A new queue of that name may have another type."""
    objects.take(*JOBS, 1, 1)
    objects.delete(*JOBS)
    objects.append("jobs", "queue[str]", b"a")
    assert objects.tokens(1) == {}
    assert objects.locks == {}


@pytest.mark.parametrize("seed", range(10))
def test_no_item_is_lost_or_given_twice(seed: int, objects: Objects) -> None:
    """This holds for any client behavior and any lease expiry."""
    draw, done, put = random.Random(seed), list[bytes](), 0
    for _ in range(400):
        lease, claim = draw.randrange(1, 5), draw.randrange(1, 4)
        match draw.randrange(8):
            case 0 | 1:
                objects.append(*JOBS, b"%d" % put)
                put += 1
            case 2 | 3:
                objects.take(*JOBS, lease, claim)
            case 4:
                item = objects.item(lease, claim)
                if objects.finish(lease, claim):
                    done.append(item)
            case 5:
                objects.release(lease, claim)
            case 6:
                objects.end_lease(lease)
            case _ if lease not in objects.leases:
                objects.open_lease(lease, 1000)
        taken = [each.item for it in objects.leases.values() for each in it.taken.values()]
        assert sorted(done + taken + items(objects)) == sorted(b"%d" % each for each in range(put))
        waits = any(0 in (objects.tokens(lease) or {}).values() for lease in objects.leases)
        assert not (waits and items(objects)), "an item lies there, and somebody waits for one"
    assert done


def test_an_ephemeral_key_is_removed_when_its_lease_ends(objects: Objects) -> None:
    objects.put_under(*ALIVE, b"a", b"1", 1, [])
    objects.put_under(*ALIVE, b"b", b"1", 1, [])
    objects.put(*ALIVE, b"b", b"2")
    pass_time(objects, 6)
    assert dict(objects.page(*ALIVE, None, 0).entries) == {b"b": b"2"}
    assert objects.put_under(*ALIVE, b"a", b"1", 1, []) is None
    assert objects.since(*ALIVE, 3)[-1].value is None, "watchers hear of it"


def test_a_reconnecting_client_restores_its_key_unless_it_was_overwritten(objects: Objects) -> None:
    objects.put_under(*ALIVE, b"a", b"1", 1, [])
    before = objects.last
    assert objects.put_under(*ALIVE, b"a", b"1", 2, [1])
    objects.end_lease(1)
    assert objects.get(*ALIVE, b"a") == b"1"
    assert objects.last == before, "nobody hears of it"
    objects.put(*ALIVE, b"a", b"2")
    assert objects.put_under(*ALIVE, b"a", b"1", 2, [1]) is False


def test_an_equal_permanent_value_does_not_become_ephemeral(objects: Objects) -> None:
    objects.put_under(*ALIVE, b"a", b"1", 1, [])
    objects.end_lease(1)
    objects.put(*ALIVE, b"a", b"1")
    assert objects.put_under(*ALIVE, b"a", b"1", 2, [1]) is False
    objects.end_lease(2)
    assert objects.get(*ALIVE, b"a") == b"1"


# Bugs known from other systems.


def test_a_former_holder_cannot_affect_the_new_one(objects: Objects) -> None:
    objects.claim(LOCK, 1, 1, "")
    objects.claim(LOCK, 2, 1, "")
    for _ in range(6):
        pass_time(objects, 1)
        objects.renew(2, 2, [1])
    assert not objects.release(1, 1)
    assert objects.renew(1, 2, [1]) is None
    assert objects.claim(LOCK, 1, 1, "") is None
    assert objects.tokens(2) == {1: 2}


def test_leases_end_although_leaders_change_all_the_time(objects: Objects) -> None:
    """No node stays the leader for a whole tick interval."""
    objects.active_version = Objects.version
    tickers, now = [Ticker() for _ in range(3)], 100.0
    while objects.leases:
        now += 0.1
        calls = [ticker.due(objects, now) for ticker in tickers]
        leader = int(now / 0.3) % 3
        if calls[leader] is not None:
            objects.apply(calls[leader].payload)
        assert now < 107
    assert now > 105

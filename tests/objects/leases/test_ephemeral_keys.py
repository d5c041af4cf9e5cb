"""When a client writes and restores its ephemeral keys: the real state, without a network."""

from __future__ import annotations

from typing import Any

import pytest

from objects.machine.test_timers import elapse
from paxos.objects._leases import ephemeral_keys
from paxos.objects._leases.ephemeral_keys import EphemeralKeys, KeyWrite
from paxos.objects._leases.pending_call import RETRY_DELAY, PendingCall, Refusal
from paxos.objects._machine.machine import Objects

ALIVE = "alive", "dict"
KEY = b"web"


class Owner:
    """A client's ephemeral keys, its lease, and the log."""

    def __init__(self) -> None:
        self.log = Objects()
        self.log.active_version = Objects.version
        self.ended_leases: list[int] = []
        self.keys = EphemeralKeys(self.ended_leases.append)
        self.lease = 0
        self.open_lease()

    def open_lease(self) -> None:
        self.lease += 1
        self.log.open_lease(self.lease, 1000)
        self.keys.restore_all()

    def expire(self) -> None:
        elapse(self.log, 1, 2000)

    def reconnect(self) -> None:
        self.expire()
        self.open_lease()

    def write(self, value: bytes, key: bytes = KEY, **options: Any) -> KeyWrite:
        write = KeyWrite(*ALIVE, key, value, **options)
        self.keys.write(write)
        return write

    def calls(self, now: float = 0.0) -> list[PendingCall]:
        return self.keys.orders(self.lease, now)

    def only_call(self, now: float = 0.0) -> PendingCall:
        (pending,) = self.calls(now)
        return pending

    def apply(self, pending: PendingCall) -> Any:
        return pending.call.decode(self.log.apply(pending.call.payload))

    def answer(self, pending: PendingCall) -> None:
        pending.answered(self.apply(pending), 0.0)

    def settle(self, now: float = 0.0) -> list[str]:
        """Answer calls until there are none, and return their names."""
        names = []
        while calls := self.calls(now):
            for pending in calls:
                names.append(pending.call.name)
                self.answer(pending)
            assert len(names) < 50, "the calls do not end"
        return names

    def lose_reply(self, *, is_applied: bool) -> None:
        pending = self.only_call()
        if is_applied:
            self.apply(pending)
        pending.failed(0.0)

    def stored(self, key: bytes = KEY) -> bytes | None:
        return self.log.get(*ALIVE, key)


def with_key() -> Owner:
    owner = Owner()
    owner.write(b"own")
    assert owner.settle() == ["put_under"]
    return owner


# Writes.


def test_the_writes_of_a_key_are_sent_one_at_a_time_in_order() -> None:
    owner = Owner()
    writes = [owner.write(value) for value in (b"1", b"2", b"3")]
    for write in writes:
        pending = owner.only_call()
        assert (pending.about, write.is_in_flight, write.has_ended) == (write, True, False)
        owner.answer(pending)
        assert (write.result, write.is_in_flight, write.has_ended) == (True, False, True)
    assert owner.stored() == b"3"


def test_a_write_is_sent_only_before_its_deadline() -> None:
    owner = Owner()
    owner.write(b"1", b"early", deadline=5.0)
    owner.write(b"1", b"late", deadline=6.0)
    pending = owner.only_call(5.0)
    assert (pending.about.key, pending.deadline) == (b"late", 6.0)


@pytest.mark.parametrize("is_restore", [False, True])
def test_calls_in_flight_are_limited_and_the_oldest_key_goes_next(
    is_restore: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ephemeral_keys, "MAX_PUTS", 3)
    owner = Owner()
    keys = [b"%d" % number for number in range(6)]
    for key in keys:
        owner.write(b"1", key)
    if is_restore:
        owner.settle()
        owner.reconnect()
    sent = owner.calls()
    assert len(sent) == 3
    for index in range(3):
        owner.answer(sent[index])
        sent.append(owner.only_call())
    assert [pending.about.key for pending in sent] == keys


@pytest.mark.parametrize("refusal", Refusal)
def test_a_refused_write_ends_and_leaves_no_key(refusal: Refusal) -> None:
    owner = Owner()
    write = owner.write(b"1")
    owner.only_call().refuse(refusal, 0.0)
    assert (write.has_ended, write.result, write.is_unclear) == (True, None, False)
    assert owner.keys.is_empty


@pytest.mark.parametrize("is_withdrawn", [False, True])
def test_a_write_under_an_ended_lease_is_sent_again_unless_withdrawn(is_withdrawn: bool) -> None:
    owner = Owner()
    write = owner.write(b"1")
    pending = owner.only_call()
    if is_withdrawn:
        owner.keys.withdraw(write)
    owner.expire()
    owner.answer(pending)
    assert owner.ended_leases == [1]
    owner.open_lease()
    owner.settle()
    assert write.has_ended
    assert owner.stored() == (None if is_withdrawn else b"1")


@pytest.mark.parametrize("is_applied", [False, True])
def test_a_first_write_with_a_lost_reply_is_restored_only_if_it_was_applied(
    is_applied: bool,
) -> None:
    owner = Owner()
    write = owner.write(b"1")
    owner.lose_reply(is_applied=is_applied)
    assert (write.has_ended, write.result, write.is_unclear) == (True, None, True)
    assert owner.settle() == []
    owner.reconnect()
    assert owner.settle() == ["put_again"]
    assert owner.stored() == (b"1" if is_applied else None)
    assert owner.keys.is_empty != is_applied


@pytest.mark.parametrize("is_applied", [False, True])
def test_a_write_with_a_lost_reply_does_not_prevent_a_restore(is_applied: bool) -> None:
    owner = with_key()
    owner.reconnect()
    owner.write(b"new")
    owner.lose_reply(is_applied=is_applied)
    owner.settle()
    assert owner.stored() == b"new"


def test_a_key_that_is_written_with_another_type_is_restored_with_that_type() -> None:
    owner = with_key()
    owner.log.delete(*ALIVE)
    owner.keys.write(KeyWrite("alive", "set", KEY, b"new", is_swap=True))
    assert owner.settle() == ["swap_under"]
    owner.reconnect()
    owner.settle()
    assert owner.log.get("alive", "set", KEY) == b"new"


# Swaps.


@pytest.mark.parametrize(("expected", "new"), [(b"own", b"new"), (b"other", b"own")])
def test_a_swap_takes_one_call_if_the_value_to_restore_is_unambiguous(
    expected: bytes, new: bytes
) -> None:
    owner = with_key()
    swap = owner.write(new, is_swap=True, expected=expected)
    assert owner.settle() == ["swap_under"]
    assert swap.result is (expected == b"own")


def test_a_swap_that_expects_another_value_fails_while_the_key_is_intact() -> None:
    owner = with_key()
    swap = owner.write(b"new", is_swap=True, expected=b"other")
    check = owner.only_call()
    assert (check.call.name, check.about) == ("put_again", swap)
    owner.answer(check)
    assert (swap.has_ended, swap.result, owner.stored()) == (True, False, b"own")
    assert owner.settle() == []


def test_a_swap_can_be_withdrawn_while_its_key_is_checked() -> None:
    owner = with_key()
    swap = owner.write(b"new", is_swap=True, expected=b"other")
    check = owner.only_call()
    assert owner.keys.withdraw(swap)
    owner.answer(check)
    assert swap.result is None
    assert not owner.keys.withdraw(swap)


def test_a_displaced_value_does_not_return_after_a_swap_with_a_lost_reply() -> None:
    owner = with_key()
    owner.log.put(*ALIVE, KEY, b"other")
    owner.write(b"new", is_swap=True, expected=b"other")
    owner.answer(owner.only_call())
    owner.lose_reply(is_applied=True)
    owner.reconnect()
    owner.settle()
    assert owner.stored() == b"new"


def test_the_check_for_a_swap_goes_after_writes_and_before_other_restores() -> None:
    owner = Owner()
    owner.write(b"own", b"restored")
    owner.write(b"own", b"swapped")
    owner.settle()
    owner.reconnect()
    owner.write(b"new", b"swapped", is_swap=True, expected=b"other")
    owner.write(b"own", b"written")
    assert [pending.about.key for pending in owner.calls()] == [b"written", b"swapped", b"restored"]


# Restores.


def test_a_displaced_key_is_given_up() -> None:
    owner = with_key()
    owner.log.put(*ALIVE, KEY, b"other")
    owner.reconnect()
    owner.settle()
    assert owner.stored() == b"other"
    assert owner.keys.is_empty


def test_a_key_is_restored_although_the_log_has_forgotten_its_lease() -> None:
    owner = with_key()
    owner.log.end_lease(owner.lease)
    owner.open_lease()
    owner.settle()
    assert owner.stored() == b"own"


def test_a_write_waits_for_the_restore_of_its_key() -> None:
    owner = with_key()
    owner.reconnect()
    restore = owner.only_call()
    owner.write(b"new")
    assert owner.calls() == []
    owner.answer(restore)
    assert owner.settle() == ["put_under"]
    assert owner.stored() == b"new"


def test_a_restore_under_an_ended_lease_is_repeated_under_the_next() -> None:
    owner = with_key()
    owner.reconnect()
    owner.expire()
    owner.answer(owner.only_call())
    assert owner.ended_leases == [2]
    owner.open_lease()
    owner.settle()
    assert owner.stored() == b"own"


@pytest.mark.parametrize("is_refused", [False, True])
def test_a_restore_is_repeated_after_a_delay(is_refused: bool) -> None:
    owner = with_key()
    owner.reconnect()
    if is_refused:
        owner.only_call().refuse(Refusal.TEMPORARY, 1.0)
    else:
        owner.only_call().failed(1.0)
    assert owner.calls(1.0) == []
    assert owner.settle(1.0 + RETRY_DELAY) == ["put_again"]


def test_a_key_survives_a_restore_with_a_lost_reply() -> None:
    owner = with_key()
    owner.reconnect()
    owner.lose_reply(is_applied=True)
    owner.reconnect()
    owner.settle(RETRY_DELAY)
    assert owner.stored() == b"own"


def test_a_key_is_given_up_if_its_restore_can_never_succeed() -> None:
    owner = with_key()
    owner.reconnect()
    owner.only_call().refuse(Refusal.PERMANENT, 0.0)
    assert owner.keys.is_empty


# Overwrites.


def test_an_overwrite_of_other_keys_waits_for_nothing() -> None:
    assert with_key().keys.begin_overwrite([("alive", b"db"), ("stock", None)]) is None


@pytest.mark.parametrize("key", [KEY, None])
def test_an_overwrite_takes_its_turn_among_the_writes_of_its_keys(key: bytes | None) -> None:
    owner = with_key()
    owner.write(b"earlier")
    overwrite = owner.keys.begin_overwrite([("alive", key)])
    owner.write(b"later")
    assert not overwrite.may_be_sent
    owner.settle()
    assert (overwrite.may_be_sent, owner.stored()) == (True, b"earlier")
    owner.keys.end_overwrite(overwrite, has_changed=True, may_have_removed=False)
    owner.settle()
    assert owner.stored() == b"later"


@pytest.mark.parametrize("reply", ["removed", "lost", "no effect"])
def test_a_key_is_restored_only_if_its_removal_had_no_effect(reply: str) -> None:
    owner = with_key()
    overwrite = owner.keys.begin_overwrite([("alive", KEY)])
    if reply != "no effect":
        owner.log.remove(*ALIVE, KEY)
    owner.keys.end_overwrite(
        overwrite, has_changed=reply == "removed", may_have_removed=reply == "lost"
    )
    owner.reconnect()
    owner.settle()
    assert owner.stored() == (b"own" if reply == "no effect" else None)

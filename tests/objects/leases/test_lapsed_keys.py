"""The log decides whether a client may restore an ephemeral key."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from paxos.objects._machine.machine import Objects

KEY = "up", "dict", b"a"
OLD, NEW, OTHER = 1, 2, 3

WRITES: dict[str, Callable[[Objects], object]] = {
    "set": lambda log: log.put(*KEY, b"other"),
    "set to the same value": lambda log: log.put(*KEY, b"own"),
    "set with a TTL": lambda log: log.put_for(*KEY, b"other", 100),
    "set as ephemeral": lambda log: log.put_under(*KEY, b"own", OTHER, []),
    "set and removed": lambda log: (log.put(*KEY, b"other"), log.remove(*KEY)),
    "set and deleted": lambda log: (log.put(*KEY, b"other"), log.delete(*KEY[:2])),
}


def log_with_a_key(version: int = 4) -> Objects:
    log = Objects()
    log.active_version = version
    log.open_lease(OLD, 1000)
    log.open_lease(NEW, 1_000_000)
    log.open_lease(OTHER, 1_000_000)
    log.put_under(*KEY, b"own", OLD, [])
    return log


def expire(log: Objects, lease: int = OLD) -> None:
    while lease in log.leases or log.ended:
        log.tick(log.now, 1000)


@pytest.mark.parametrize("write", [None, *WRITES])
@pytest.mark.parametrize("moment", ["under the lease", "before its expiry", "after its expiry"])
def test_a_key_is_restored_unless_a_write_has_displaced_it(write: str | None, moment: str) -> None:
    log = log_with_a_key()
    if moment == "after its expiry":
        expire(log)
    if write is not None:
        WRITES[write](log)
    if moment == "before its expiry":
        expire(log)
    before = log.get(*KEY)
    assert log.put_again(*KEY, b"own", NEW, [OLD], True) == (write is None)
    assert log.get(*KEY) == (before if write else b"own")


def test_a_key_that_moves_to_a_new_lease_does_not_change() -> None:
    log = log_with_a_key()
    last = log.last
    assert log.put_again(*KEY, b"own", NEW, [OLD], True)
    expire(log)
    assert (log.get(*KEY), log.last) == (b"own", last)


def test_a_write_that_was_never_applied_is_not_restored() -> None:
    log = log_with_a_key()
    assert log.put_again("up", "dict", b"b", b"own", NEW, [99], False) is False


def test_a_key_that_lapsed_under_version_3_is_restored() -> None:
    log = log_with_a_key(version=3)
    expire(log)
    assert not log.lapsed_keys
    log.active_version = 4
    assert log.put_again(*KEY, b"own", NEW, [OLD], True)


def test_the_record_of_lapsed_keys_is_bounded_and_an_evicted_key_is_restored(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Objects, "max_lapsed", 3)
    log = log_with_a_key()
    expire(log)
    for lease in range(10, 20):
        log.open_lease(lease, 1000)
        log.put_under("up", "dict", b"%d" % lease, b"1", lease, [])
        expire(log, lease)
    assert len(log.lapsed_keys) == 3
    assert len(log.expired_leases) <= 3
    assert log.put_again(*KEY, b"own", NEW, [OLD], True)


def test_a_key_is_not_restored_under_a_lease_that_has_ended() -> None:
    log = log_with_a_key()
    log.end_lease(NEW)
    assert log.put_again(*KEY, b"own", NEW, [OLD], True) is None


def test_a_restore_of_an_own_key_writes_its_latest_value() -> None:
    log = log_with_a_key()
    assert log.put_again(*KEY, b"newer", NEW, [OLD], True)
    assert log.get(*KEY) == b"newer"
    log.end_lease(NEW)
    assert log.get(*KEY) is None


def test_a_key_does_not_lapse_if_its_client_closes() -> None:
    log = log_with_a_key()
    log.end_lease(OLD)
    assert log.lapsed_keys == log.expired_leases == {}


def test_a_forgotten_lease_restores_a_key_only_if_no_live_client_has_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Objects, "max_removed", 1)
    log = log_with_a_key()
    log.put_under("up", "dict", b"b", b"other", OTHER, [])
    log.put_under(*KEY, b"other", OTHER, [])
    log.end_lease(OLD)
    assert log.put_again(*KEY, b"own", NEW, [OLD], True) is False
    log.end_lease(OTHER)
    assert log.get(*KEY) == b"other", "its removal is left to a later tick"
    assert log.put_again(*KEY, b"own", NEW, [OLD], True) is True
    assert log.get(*KEY) == b"own"


def test_the_latest_expired_leases_are_remembered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Objects, "max_lapsed", 2)
    log = log_with_a_key()
    expire(log)
    for lease in (10, 11):
        log.open_lease(lease, 1000)
        log.put_under(*KEY, b"own", lease, [])
        expire(log, lease)
    assert [*log.expired_leases] == [10, 11]


def test_a_lease_is_forgotten_with_the_first_of_its_lapsed_keys(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Objects, "max_lapsed", 1)
    log = log_with_a_key()
    log.put_under("up", "dict", b"b", b"own", OLD, [])
    expire(log)
    assert log.put_again(*KEY, b"own", NEW, [OLD], True)


def test_a_write_of_another_key_does_not_displace_a_lapsed_one() -> None:
    log = log_with_a_key()
    expire(log)
    for name, key in [("up", b"b"), ("on", b"a"), ("u", b"pa")]:
        log.put(name, "dict", key, b"other")
    assert log.put_again(*KEY, b"own", NEW, [OLD], True)


def test_a_restored_backup_has_no_lapsed_keys() -> None:
    log = log_with_a_key()
    expire(log)
    log.on_new_cluster(1000)
    assert log.lapsed_keys == log.expired_leases == {}


def test_a_key_of_version_2_is_restored_although_its_lease_has_newer_keys() -> None:
    log = log_with_a_key(version=2)
    log.active_version = 4
    log.put_under("up", "dict", b"b", b"own", OLD, [])
    expire(log)
    assert log.put_again(*KEY, b"own", NEW, [OLD], True)


def test_all_expired_leases_share_one_batch_of_removed_keys(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    log = log_with_a_key()
    log.open_lease(4, 1000)
    for key in (b"b", b"c", b"d"):
        log.put_under("up", "dict", key, b"own", 4, [])
    log.tick(0, 1)
    monkeypatch.setattr(Objects, "max_removed", 3)
    log.tick(1, 2000)
    assert log.size("up", "dict") == 1

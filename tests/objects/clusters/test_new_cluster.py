"""What objects discard when a cluster is restored from a backup."""

from __future__ import annotations

import pytest

from paxos.objects._machine.machine import Objects

JOBS = "jobs", "queue[str]"
HOSTS = "hosts", "dict[str, str]"
POSITION = 1 << 46


@pytest.fixture
def objects() -> Objects:
    """Two clients hold and await locks and items."""
    made = Objects()
    made.active_version = 2
    for lease in (1, 2):
        made.open_lease(lease, 10_000)
    for item in (b"a", b"b", b"c"):
        made.append(*JOBS, item)
    made.take(*JOBS, 1, 1)
    made.take(*JOBS, 2, 1)
    made.take(*JOBS, 1, 2)
    made.take(*JOBS, 2, 2)  # waits
    made.claim("invoices", 1, 3, "")
    made.claim("invoices", 2, 3, "")
    made.put(*HOSTS, b"db", b"10.0.0.1")
    made.put_under(*HOSTS, b"web", b"10.0.0.2", 1, [])
    return made


def test_a_restore_ends_all_leases(objects: Objects) -> None:
    objects.on_new_cluster(POSITION)
    assert not objects.leases
    assert not objects.locks
    assert [objects.pop_first(*JOBS) for _ in range(4)] == [b"a", b"b", b"c", None]
    assert objects.objects["hosts"].entries == {b"db": b"10.0.0.1"}


def test_a_restore_reuses_no_token_or_change_number(objects: Objects) -> None:
    known = objects.last
    objects.on_new_cluster(POSITION)
    assert objects.since(*HOSTS, known) is None  # so a watcher rereads the dict
    assert objects.since(*HOSTS, objects.last) == []
    objects.open_lease(3, 10_000)
    assert (objects.claim("invoices", 3, 1, "") or 0) > POSITION
    objects.put(*HOSTS, b"db", b"10.0.0.3")
    assert objects.last > POSITION

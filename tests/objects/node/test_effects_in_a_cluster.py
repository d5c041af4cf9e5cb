"""`Timers` and `Outbox` on whole nodes, in virtual time."""

from datetime import UTC, datetime, timedelta

import pytest

from objects.rentals import Rentals
from paxos.testing import LocalCluster


@pytest.fixture
def cluster():
    with LocalCluster(Rentals) as cluster:
        yield cluster


def delays(cluster, start):
    """Return the seconds from `start` to each timer that has fired."""
    return [(at - start).total_seconds() for _, at in cluster.ask(Rentals.history.call())]


def server_of(cluster):
    return cluster._inner.program(cluster.leader).server


@pytest.mark.parametrize("nodes", ["A", "ABC"])
def test_the_first_query_sees_the_time(nodes):
    before = datetime.now(UTC) - timedelta(seconds=1)
    with LocalCluster(Rentals, nodes=nodes) as cluster:
        assert before < cluster.ask(Rentals.time.call()) < before + timedelta(minutes=10)


@pytest.mark.long
def test_the_first_query_sees_the_time_after_a_contested_election():
    for seed in range(100):  # about one election in a hundred is contested
        with LocalCluster(Rentals, seed=seed) as cluster:
            assert cluster.ask(Rentals.time.call()).year > 1970


def test_a_new_cluster_needs_no_activation_even_with_a_member_down(cluster):
    cluster.crash("C")
    start = cluster.call(Rentals.rent.call("red", 1))
    cluster.sleep(2)
    (delay,) = delays(cluster, start)
    assert 1 <= delay < 1.2


def test_an_idle_cluster_stays_idle_and_the_next_command_sees_a_fresh_time(cluster):
    start = cluster.call(Rentals.rent.call("red", 86_400))
    cluster.sleep(1)
    before = server_of(cluster).replica.applied_below
    cluster.sleep(25)
    assert server_of(cluster).replica.applied_below - before == 2  # as with a distant TTL
    later = cluster.call(Rentals.rent.call("blue", 1))
    assert (later - start).total_seconds() == pytest.approx(26, abs=0.1)


def test_downtime_counts_and_a_replay_queues_no_job_again(cluster):
    cluster.call(Rentals.overdue.call("blue"))
    start = cluster.call(Rentals.rent.call("red", 5))
    cluster.crash(*"ABC")
    cluster.sleep(20)
    cluster.start(*"ABC")
    cluster.sleep(3)
    assert 20 <= delays(cluster, start)[1] < 23
    assert cluster.queue[str]("mail").size() == 2


def test_a_job_wakes_a_worker_and_has_the_retries_of_its_queue(cluster):
    mail = cluster.queue[str]("mail", max_attempts=2, dead_letters="failed")
    cluster.call(Rentals.rent.call("red", 1))
    for _ in range(2):
        with pytest.raises(ConnectionError), mail.take(timeout=1.5):
            raise ConnectionError
    assert cluster.queue[str]("failed").pop() == "red is overdue"


def test_advance_fires_a_timer_at_its_deadline(cluster):
    start = cluster.call(Rentals.rent.call("red", 3600))
    cluster.call(Rentals.rent.call("blue", 3601))
    cluster.advance(3600)
    assert delays(cluster, start) == pytest.approx([3600], abs=0.2)


def test_advance_stops_at_each_timer_on_its_way(cluster):
    start = cluster.call(Rentals.rent.call("red", 60, "renews red"))
    cluster.advance(200)
    assert delays(cluster, start) == pytest.approx([60, 120, 180], abs=0.5)
    assert (cluster.ask(Rentals.time.call()) - start).total_seconds() == pytest.approx(200, abs=0.2)


def test_a_watch_sees_the_time_move(cluster):
    times = cluster.watch(Rentals.time.call(), timeout=5)
    start = next(times)
    cluster.advance(60)
    assert next(times) > start


def test_many_timers_lengthen_the_interval_between_snapshots(cluster, monkeypatch):
    monkeypatch.setattr("paxos._engine.storage.snapshot_taking.SLOT_TIMERS", 1 / 15_000)
    taking = server_of(cluster)._service._snapshot
    intervals = []
    for bike in "abc":
        taking.count_from(0)
        intervals.append(taking.due_at)
        cluster.call(Rentals.rent.call(bike, 600))
    assert intervals == [10_000, 20_000, 40_000]

"""The timers, jobs and locks of a command that runs on the leader only."""

import logging
from datetime import UTC, datetime, timedelta
from uuid import uuid4

import pytest

from paxos.objects._machine.failed_calls import MAX_FAILED
from paxos.state_machine import (
    CommandError,
    Outbox,
    Timers,
    TypedStateMachine,
    command,
    query,
)
from paxos.testing import LocalCluster


class Rentals(TypedStateMachine):
    fired: dict[str, str]
    is_open: bool = True
    timers: Timers
    mail: Outbox[str]

    @command
    def rent(self, bike: str, seconds: float, fails: bool = False) -> None:
        self.timers.set(bike, seconds, Rentals.overdue.call(bike))
        self.mail.put(f"rented {bike}")
        if fails:
            raise ValueError("no such bike")

    @command
    def rent_many(self, count: int) -> None:
        for number in range(count):
            self.timers.set(number, 1, Rentals.overdue.call(str(number)))

    @command
    def rent_until(self, bike: str, when: datetime) -> None:
        self.timers.set(bike, when, Rentals.overdue.call(bike))

    @command
    def overdue(self, bike: str) -> None:
        if not self.is_open:
            raise CommandError("the shop is closed")
        self.fired[bike] = self.fired.get(bike, "") + uuid4().hex
        self.timers.cancel(f"after {bike}")

    @command
    def close(self) -> None:
        self.is_open = False

    @command
    def time(self) -> datetime:
        return self.timers.now()

    @query
    def overdue_bikes(self) -> dict[str, str]:
        return self.fired


@pytest.fixture
def cluster():
    with LocalCluster(Rentals) as cluster:
        yield cluster


def objects_of(cluster):
    return cluster.program(cluster.leader)._inner.server.machine.objects


def test_a_timer_takes_effect_once_and_all_nodes_agree(cluster):
    cluster.call(Rentals.rent.call("red", 5))
    cluster.sleep(3)
    cluster.crash(leader := cluster.leader)
    cluster.sleep(20)
    cluster.start(leader)
    cluster.sleep(5)
    copies = [cluster.program(name).read_local(Rentals, lambda it: it.fired) for name in "ABC"]
    assert len(copies[0]["red"]) == 32
    assert copies == [copies[0]] * 3


def test_a_timer_can_be_set_for_a_time(cluster):
    when = cluster.call(Rentals.time.call()) + timedelta(seconds=60)
    cluster.call(Rentals.rent_until.call("red", when))
    cluster.sleep(59)
    assert cluster.ask(Rentals.overdue_bikes.call()) == {}
    cluster.sleep(2)
    assert list(cluster.ask(Rentals.overdue_bikes.call())) == ["red"]


def test_a_due_timer_that_an_earlier_one_cancels_has_no_effect(cluster):
    for name in "red", "after red":
        cluster.call(Rentals.rent.call(name, 5))
    cluster.advance(10)
    cluster.sleep(2)
    assert list(cluster.ask(Rentals.overdue_bikes.call())) == ["red"]


def test_a_failed_command_sets_no_timer_and_puts_no_job(cluster):
    with pytest.raises(ValueError, match="no such bike"):
        cluster.call(Rentals.rent.call("red", 1, fails=True))
    cluster.sleep(5)
    assert cluster.ask(Rentals.overdue_bikes.call()) == {}
    assert cluster.queue[str]("mail").size() == 0


def test_the_traceback_of_a_bug_is_logged_once(cluster, caplog):
    with caplog.at_level(logging.WARNING):
        for _ in range(3):
            with pytest.raises(ValueError, match="no such bike"):
                cluster.call(Rentals.rent.call("red", 1, fails=True))
    assert caplog.text.count('raise ValueError("no such bike")') == 1


def test_a_job_reaches_its_queue(cluster):
    cluster.call(Rentals.rent.call("red", 100))
    assert cluster.queue[str]("mail").pop() == "rented red"


def test_a_command_fails_if_another_object_has_the_name_of_its_outbox(cluster):
    cluster.dict[str, int]("mail").set("a", 1)
    with pytest.raises(CommandError, match="but the outbox needs a queue"):
        cluster.call(Rentals.rent.call("red", 100))


@pytest.mark.filterwarnings("ignore")
def test_any_number_of_rejected_timers_is_kept(cluster):
    cluster.call(Rentals.close.call())
    cluster.call(Rentals.rent_many.call(MAX_FAILED + 50))
    cluster.sleep(10)
    assert len(objects_of(cluster).failed_timers) == MAX_FAILED + 50


def test_the_time_of_a_command_is_fresh_after_an_idle_minute(cluster):
    before = cluster.call(Rentals.time.call())
    cluster.sleep(60)
    after = cluster.call(Rentals.time.call())
    assert before.tzinfo is UTC
    assert timedelta(seconds=59.9) < after - before < timedelta(seconds=61)

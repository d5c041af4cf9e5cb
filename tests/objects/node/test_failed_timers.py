"""A timer that fails through a bug is logged and kept, and can run again."""

import re

import pytest
from msgspec.msgpack import encode

from paxos._engine.reports.incident_log import NAMED_TIMERS
from paxos.objects._machine.failed_calls import MAX_FAILED
from paxos.objects._machine.machine import Objects
from paxos.objects._node.combined import MARK
from paxos.state_machine import (
    CommandError,
    MalformedCommandError,
    Timers,
    TypedStateMachine,
    UnknownCommandError,
    command,
)
from paxos.testing import LocalCluster
from state_machine.replicas import logged, replica_of, restarted, run

BUGS = [KeyError, RecursionError, SystemExit, UnknownCommandError, MalformedCommandError]
ERRORS = {error.__name__: error for error in [*BUGS, CommandError]}


class Billing(TypedStateMachine):
    error: str = "KeyError"
    billed: list[str | int]
    timers: Timers

    @command
    def fail_with(self, error: str) -> None:
        self.error = error

    @command
    def subscribe(self, users: list[str | int], note: str = "hunter2") -> None:
        for user in users:
            self.timers.set(user, 0, Billing.renew.call(user, note))

    @command
    def leave(self, user: str) -> None:
        self.timers.cancel(user)

    @command
    def renew(self, user: str | int, note: str) -> None:
        if self.error:
            raise ERRORS[self.error]
        self.billed.append(user)


def after_failures(users, error=KeyError, objects=7, note="hunter2"):
    replica = replica_of(Billing, objects)
    run(replica, Billing.fail_with.call(error.__name__))
    run(replica, Billing.subscribe.call(users, note))
    state = replica.machine.objects
    while state.calls:
        run(replica, Objects.elapse.call(state.now, 100, state.timers_set), MARK)
    return replica


def kept(replica):
    call = Objects.list_failed.call(None)
    return [timer.key for timer in call.decode(replica.query(MARK + call.payload).value())]


@pytest.mark.parametrize("error", BUGS)
def test_it_survives_a_snapshot_and_a_failed_retry_and_then_runs_once(error):
    replica = restarted(after_failures(["ann", 7], error))
    retry = Objects.retry_failed.call(None)
    assert run(replica, retry, MARK) == 2
    run(replica, Billing.fail_with.call(""))
    assert [run(replica, retry, MARK), run(replica, retry, MARK)] == [2, 0]
    assert replica.machine.own.billed == ["ann", 7]
    assert not replica.machine.objects.starting


@pytest.mark.parametrize(("objects", "remedy"), [(6, "yourself"), (7, "--retry")])
def test_the_command_is_logged_without_the_keys_and_arguments(objects, remedy):
    (record,) = logged(after_failures(["ann", 7], objects=objects))
    assert "has 2 failed timers, renew in slot" in record
    assert "ann" not in record
    assert remedy in record
    assert "hunter2" not in record


def test_a_rejected_timer_is_not_kept():
    assert not kept(after_failures(["ann"], CommandError))


@pytest.mark.parametrize(
    ("call", "mark"),
    [
        (Billing.leave.call("ann"), b""),
        (Billing.subscribe.call(["ann"]), b""),
        (Objects.discard_failed.call([encode("ann")]), MARK),
    ],
)
def test_it_ends_when_its_key_is_canceled_set_or_discarded(call, mark):
    replica = after_failures(["ann", 7])
    run(replica, call, mark)
    assert kept(replica) == ["7"]
    assert replica.machine.objects.failed_bytes == after_failures([7]).machine.objects.failed_bytes


@pytest.mark.long
@pytest.mark.parametrize(("count", "size"), [(MAX_FAILED, 300), (20, 200_000)])
def test_timers_beyond_the_limits_are_only_logged(count, size):
    users = [f"{number}{'é' * 200}" for number in range(count + 1)]
    replica = after_failures(users, note="x" * size)
    assert len(kept(replica)) == count
    assert "is full" in logged(replica)[-1]


class ClassicBilling(Billing):
    runs_on_every_node = True


def errors_of_a_node(count, caplog, seconds=0.0, machine=Billing):
    """Return the errors that a node logs if this many timers fail, within about `seconds`."""
    with LocalCluster(machine, nodes="A", seed=1) as cluster:
        for first in range(0, count, 50):
            cluster.call(Billing.subscribe.call(list(range(first, first + 50))))
            cluster.sleep(seconds * 50 / count)
        cluster.sleep(5)
    return [record.getMessage() for record in caplog.records if record.levelname == "ERROR"]


@pytest.mark.parametrize("seconds", [0, 2])
def test_a_node_names_a_few_kept_timers_and_counts_the_rest(seconds, caplog):
    errors = errors_of_a_node(500, caplog, seconds)
    named = [text for text in errors if "has a failed timer" in text]
    counts = re.findall(r"has more failed timers: (\d+)", "".join(errors))
    assert len(named) == NAMED_TIMERS
    assert len(named) + sum(map(int, counts)) == 500
    assert len(errors) < 10


def test_a_classic_node_counts_every_timer_that_is_not_kept_in_a_few_records(caplog):
    errors = errors_of_a_node(MAX_FAILED + 500, caplog, machine=ClassicBilling)
    lost = [text for text in errors if "is full" in text]
    counts = re.findall(r"has (a|\d+) failed timer", "".join(lost))
    assert sum(1 if count == "a" else int(count) for count in counts) == 500
    assert len(lost) <= 10

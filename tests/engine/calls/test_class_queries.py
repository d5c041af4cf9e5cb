"""The queries of a class that runs once are jobs, which delay nothing else."""

import sys

import pytest
from msgspec.msgpack import encode

from engine.calls.held_jobs import HeldCluster
from paxos._engine.calls import class_queries
from paxos._engine.calls.class_queries import MAX_BATCH
from paxos._engine.events import CallBatch, Called, JobDone
from paxos._engine.pacing.defaults import DEFAULT_QUERY_SECONDS
from paxos._wire.rpc import Answered, Ask, AskAppliedBelow, Declined, NotLeader, Overloaded
from paxos.objects import with_objects
from paxos.objects._machine.machine import Objects
from paxos.objects._node.combined import MARK
from paxos.state_machine import TypedStateMachine, command, query
from paxos.state_machine._once.recorded import recorded_of


class Stock(TypedStateMachine):
    counts: dict[str, int]

    @command
    def add(self, item: str) -> None:
        self.counts[item] = self.counts.get(item, 0) + 1

    @query
    def count(self, item: str) -> int:
        return self.counts.get(item, 0)

    @query
    def broken(self, exits: bool) -> int:
        return sys.exit() if exits else self.counts["missing"]


TEA = Stock.count.call("tea")


@pytest.fixture
def cluster():
    cluster = HeldCluster(with_objects(Stock))
    cluster.write(Stock.add.call("tea"))
    return cluster


def send_stale(cluster, client, numbers):
    calls = [Called(client, Ask(number, TEA.payload, stale=True)) for number in numbers]
    cluster.give("B", CallBatch(calls))


def test_a_job_reads_the_state_of_its_start_while_commands_go_on(cluster):
    cluster.holds = True
    first = cluster.ask(TEA)
    cluster.write(Stock.add.call("tea"))
    second = cluster.ask(TEA)
    cluster.release()
    cluster.release()
    assert [cluster.answer(first), cluster.answer(second)] == [encode(1), encode(2)]


def test_a_query_of_the_objects_does_not_wait_for_a_job(cluster):
    cluster.holds = True
    cluster.ask(TEA)
    payload = MARK + Objects.get_many.call("prices", "dict", []).payload
    assert isinstance(cluster.call("B", Ask(0, payload, stale=True)), Answered)


def test_a_finished_job_makes_the_next_change_copy_nothing(cluster):
    tree = recorded_of(cluster["B"].replica.machine).tree
    cluster.ask(TEA)
    root = tree.root
    cluster.write(Stock.add.call("tea"))
    assert tree.root is root


def test_the_queries_that_arrive_during_a_job_share_the_next(cluster):
    cluster.holds = True
    numbers = [cluster.ask(TEA) for _ in range(10)]
    cluster.run(3)
    cluster.release()
    cluster.release()
    assert [cluster.answer(number) for number in numbers] == [encode(1)] * 10


@pytest.mark.parametrize("exits", [False, True])
def test_a_bug_refuses_only_its_call(cluster, exits):
    reply = cluster.replies[cluster.ask(Stock.broken.call(exits))]
    assert isinstance(reply, Declined)
    assert ("SystemExit" if exits else "KeyError") in reply.reason
    assert cluster.answer(cluster.ask(TEA)) == encode(1)


def test_a_query_is_refused_at_the_time_limit_and_the_others_run(cluster):
    cluster.holds = True
    send_stale(cluster, "client", [1001, 1002])
    (job,) = cluster.held
    job.running = 0
    cluster.holds = False
    cluster.run(DEFAULT_QUERY_SECONDS - 0.01)
    assert not cluster.abandoned
    cluster.run(0.02)
    assert cluster.abandoned == [job]
    assert "max_query_seconds" in cluster.replies[1001].reason
    assert cluster.answer(1002) == encode(1)
    job.perform(bool)
    cluster.give("B", JobDone(job))  # it gives no second reply


def test_a_pause_of_the_process_does_not_count_against_a_query(cluster):
    cluster.holds = True
    number = cluster.ask(TEA, stale=True)
    cluster.held[0].running = 0
    cluster.now += 2 * DEFAULT_QUERY_SECONDS
    cluster.run(0.01)
    cluster.release()
    assert cluster.answer(number) == encode(1)


def test_waiting_clients_get_signs_of_life(cluster):
    told = []
    cluster.queries.supervisor.keep_waiting = told.append
    cluster.holds = True
    send_stale(cluster, "running", [1001, 1002])
    send_stale(cluster, "next", [1003])
    cluster.run(2.5)
    assert told == ["running", "next"] * 2


def test_a_flood_of_slow_queries_lets_another_client_go_first(cluster):
    cluster.holds = True
    cluster.must_stop = lambda: True
    send_stale(cluster, "flood", range(1000, 1000 + 2 * MAX_BATCH))
    send_stale(cluster, "other", [5000])
    for _ in range(3):
        cluster.release()
    assert cluster.answer(5000) == encode(1)


def test_queries_that_wait_behind_many_slow_ones_are_refused_as_overloaded(cluster):
    cluster.holds = True
    cluster.must_stop = lambda: True
    numbers = range(1000, 1000 + 2 * MAX_BATCH)
    send_stale(cluster, "flood", numbers)
    for _ in range(20):
        if cluster.held:
            cluster.run(0.3)
            cluster.release()
    assert {type(cluster.replies[number]) for number in numbers} == {Answered, Overloaded}


def test_the_number_of_waiting_queries_is_limited(cluster, monkeypatch):
    monkeypatch.setattr(class_queries, "MAX_ARRIVED", 3)
    cluster.holds = True
    numbers = [cluster.ask(TEA) for _ in range(5)]
    assert [number in cluster.replies for number in numbers] == [False] * 4 + [True]
    assert isinstance(cluster.replies[numbers[-1]], Overloaded)


def test_a_stopping_node_sends_each_waiting_client_elsewhere_once(cluster):
    cluster.holds = True
    numbers = [cluster.ask(TEA), cluster.ask(TEA), cluster.watch(TEA, None)]
    cluster["B"].give_up()
    cluster.release()
    assert all(isinstance(cluster.replies[number], NotLeader) for number in numbers)


def test_linearizable_reads_of_a_restored_cluster_wait_for_its_hook(cluster):
    recorded = recorded_of(cluster["B"].replica.machine)
    recorded.new_cluster_at = 7
    numbers = [cluster.ask(TEA), cluster.watch(TEA, None), cluster.send("B", AskAppliedBelow(0))]
    stale = cluster.ask(TEA, stale=True)
    cluster.run(1)
    assert stale in cluster.replies
    assert not cluster.replies.keys() & numbers
    recorded.new_cluster_at = None
    cluster.run(1)
    assert cluster.answer(numbers[0]) == cluster.answer(numbers[1]) == encode(1)
    assert numbers[2] in cluster.replies


def test_a_hook_that_does_not_succeed_is_named(cluster):
    recorded_of(cluster["B"].replica.machine).new_cluster_at = 7
    number = cluster.ask(TEA)
    cluster.run(DEFAULT_QUERY_SECONDS + 1)
    assert "on_new_cluster" in cluster.replies[number].reason

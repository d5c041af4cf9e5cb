"""A watched query of a class reruns if what it has read changes, and misses no change."""

import os
from random import Random

import pytest
from msgspec.msgpack import encode

from engine.calls.held_jobs import HeldCluster
from paxos._engine.calls import watched_results
from paxos._engine.calls.class_queries import MAX_AGE
from paxos._wire.rpc import Answered, AskToActivate, Declined, Unchanged
from paxos.objects import with_objects
from paxos.state_machine import Timers, TypedStateMachine, command, query
from paxos.timing import Timing

FIRST_SEED = int(os.environ.get("PAXOS_SEED", "0"))
SEEDS = int(os.environ.get("PAXOS_SEEDS", "20"))

LONG_POLLS = Timing(interval=0.5, window=20.0)

runs = []
outside = {"rate": 1}


class Stock(TypedStateMachine):
    version = 2
    counts: dict[str, int]
    chosen: str = "item 1"
    timers: Timers

    @command
    def fill(self) -> None:
        self.counts = {f"item {number}": 0 for number in range(1000)}

    @command
    def put(self, item: str, count: int) -> None:
        self.counts[item] = count

    @command
    def remove(self, item: str) -> None:
        self.counts.pop(item, None)

    @command
    def choose(self, item: str) -> None:
        self.chosen = item

    @query
    def count(self, item: str) -> int:
        runs.append(item)
        return self.counts.get(item, 0)

    @query
    def of_chosen(self) -> int:
        return self.counts[self.chosen]

    @query
    def total(self, size: int) -> int:
        return sum(self.counts.get(f"item {number}", 0) for number in range(size))

    @query
    def size(self) -> int:
        return len(self.counts)

    @query
    def seconds(self) -> int:
        return int(self.timers.now().timestamp())

    @query
    def switch(self) -> int:
        return self.active_version

    @query
    def rate(self) -> int:
        return outside["rate"]


FIRST = Stock.count.call("item 1")
ZERO = encode(0)


def new_cluster(timing=LONG_POLLS, **options):
    clock = []
    cluster = HeldCluster(
        with_objects(Stock),
        timing=timing,
        unix_time=lambda: 1.8e9 + sum(each.now for each in clock),
        **options,
    )
    clock.append(cluster)
    cluster.write(Stock.fill.call())
    runs.clear()
    return cluster


def test_only_a_change_of_its_key_reruns_a_query():
    cluster = new_cluster()
    number = cluster.watch(FIRST, ZERO)
    cluster.write(Stock.put.call("item 2", 5))
    cluster.write(Stock.choose.call("item 2"))
    assert runs == ["item 1"]
    cluster.write(Stock.put.call("item 1", 5))
    assert cluster.answer(number) == encode(5)


def test_polls_of_one_query_share_its_runs():
    cluster = new_cluster()
    numbers = [cluster.watch(FIRST, ZERO) for _ in range(20)]
    cluster.write(Stock.put.call("item 1", 5))
    assert {cluster.answer(number) for number in numbers} == {encode(5)}
    assert runs == ["item 1"] * 2


def test_a_watch_follows_a_query_that_reads_another_key_for_the_same_result():
    cluster = new_cluster()
    number = cluster.watch(Stock.of_chosen.call(), ZERO)
    cluster.write(Stock.choose.call("item 2"))
    cluster.write(Stock.put.call("item 2", 5))
    assert cluster.answer(number) == encode(5)


@pytest.mark.parametrize("max_missed", [0, 100])
@pytest.mark.parametrize("is_rerun", [False, True])
def test_a_change_during_a_run_is_not_missed(monkeypatch, is_rerun, max_missed):
    monkeypatch.setattr(watched_results, "MAX_MISSED", max_missed)
    cluster = new_cluster()
    cluster.holds = not is_rerun
    number = cluster.watch(Stock.of_chosen.call(), ZERO)
    cluster.holds = True
    if is_rerun:
        cluster.write(Stock.choose.call("item 2"))
    cluster.write(Stock.put.call("item 2" if is_rerun else "item 1", 5))
    cluster.holds = False
    cluster.release()
    assert cluster.answer(number) == encode(5)


def test_a_new_poll_never_gets_the_older_result_of_a_running_job():
    cluster = new_cluster()
    cluster.holds = True
    cluster.watch(FIRST, None)
    cluster.write(Stock.put.call("item 1", 5))
    number = cluster.watch(FIRST, None)
    cluster.holds = False
    cluster.release()
    assert cluster.answer(number) == encode(5)


def test_a_bug_in_a_rerun_ends_the_poll():
    cluster = new_cluster()
    number = cluster.watch(Stock.of_chosen.call(), ZERO)
    cluster.write(Stock.remove.call("item 1"))
    assert isinstance(cluster.replies[number], Declined)


def test_an_installed_snapshot_reruns_a_query():
    cluster = new_cluster()
    number = cluster.watch(FIRST, ZERO)
    cluster.silent.add("B")
    cluster.write(Stock.put.call("item 1", 5))
    stream = cluster["A"].replica.snapshot()
    chunks = list(stream)
    cluster["B"].replica.restore(stream.description, chunks)
    cluster.ask(FIRST, stale=True)  # any input will do
    assert cluster.answer(number) == encode(5)


def test_an_activation_reruns_a_query():
    cluster = new_cluster()
    number = cluster.watch(Stock.switch.call(), encode(1))
    cluster.send("A", AskToActivate(0, 2))
    cluster.run(1)
    assert cluster.answer(number) == encode(2)


def test_a_new_time_reruns_a_query_that_has_read_it():
    cluster = new_cluster()
    seconds = Stock.seconds.call()
    number = cluster.watch(seconds, cluster.answer(cluster.ask(seconds)))
    cluster.run(2)
    cluster.write(Stock.put.call("item 2", 5))
    assert isinstance(cluster.replies[number], Answered)


def test_a_renewed_poll_notices_what_a_query_reads_outside_of_the_state(monkeypatch):
    cluster = new_cluster()
    cluster.watch(Stock.rate.call(), encode(1))
    monkeypatch.setitem(outside, "rate", 2)
    cluster.run(MAX_AGE)
    assert cluster.answer(cluster.watch(Stock.rate.call(), encode(1))) == encode(2)


def test_the_results_of_ended_watches_are_forgotten(monkeypatch):
    monkeypatch.setattr(watched_results, "MAX_IDLE_BYTES", 2000)
    cluster = new_cluster()
    number = cluster.watch(FIRST, ZERO)
    for other in range(2, 100):
        cluster.watch(Stock.count.call(f"item {other}"), None)
    assert len(cluster.queries._watched._results) < 10
    cluster.write(Stock.put.call("item 1", 5))
    assert cluster.answer(number) == encode(5)


def watch_random_commands(seed):
    """Polls never time out, so only the paths can wake them."""
    random = Random(seed)
    cluster = new_cluster(Timing(interval=0.5, window=1000.0))
    items = ["item 1", "item 2", "item 500", "other"]
    calls = [*map(Stock.count.call, items), *map(Stock.total.call, (3, 600)), Stock.size.call()]
    known = dict.fromkeys(calls)
    polls = {call: cluster.watch(call, None) for call in calls}

    def renew():
        answered = [call for call in calls if polls[call] in cluster.replies]
        for call in answered:
            assert not isinstance(cluster.replies[polls[call]], Unchanged)
            known[call] = cluster.answer(polls[call])
            polls[call] = cluster.watch(call, known[call])
        return answered

    for _ in range(15):
        cluster.holds = random.random() < 0.7
        cluster.must_stop = lambda: random.random() < 0.3
        for _ in range(random.randrange(1, 5)):
            item = random.choice(items)
            changes = [Stock.put.call(item, random.randrange(3))] * 6
            cluster.write(random.choice([*changes, Stock.remove.call(item), Stock.fill.call()]))
            if cluster.held and random.random() < 0.5:
                cluster.release()
            if random.random() < 0.5:
                renew()
        cluster.holds = False
        if cluster.held:
            cluster.release()
        while renew():
            pass
        truth = {call: cluster["A"].replica.query(call.payload).value() for call in calls}
        assert known == truth, f"seed {seed}"


@pytest.mark.parametrize("seeds", [1, pytest.param(SEEDS, marks=pytest.mark.long)])
def test_random_commands_and_late_jobs_hide_no_change(seeds):
    for seed in range(FIRST_SEED, FIRST_SEED + seeds):
        watch_random_commands(seed)

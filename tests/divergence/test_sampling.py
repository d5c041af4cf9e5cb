"""When a node checksums its state between snapshots, and how much that may cost."""

from itertools import accumulate

import pytest

from divergence.benches import entry_of
from divergence.tills import PAY, Book, Till
from paxos._engine.divergence import scanner as scanning
from paxos._engine.divergence.first_run import Sample
from paxos._engine.divergence.sampler import MIN_STRIDE, SMALL_BYTES, Sampler
from paxos._engine.divergence.scanner import FIRST_EXTRA_DELAY, Scanner
from paxos._engine.pacing.budget import stopped_clock
from paxos.state_machine import Replica
from paxos.state_machine._calls.combined import OBJECTS, OWN
from paxos.state_machine._disk.stored import durable_receipts
from paxos.state_machine._inspection.checksums import checksums_of
from paxos.state_machine._replica.executor import SLOW
from paxos.state_machine._trust import Doubt


def test_a_large_state_is_not_read_again_until_a_snapshot_finds_it_small():
    replica = Replica(Till)
    sampler = Sampler(replica, stopped_clock)
    replica.apply(0, entry_of(Till.pad.call(SMALL_BYTES)))
    sampler.take()
    replica.apply(1, entry_of(Till.pad.call(0)))
    assert (sampler.take(), not sampler.is_larger(OWN, SMALL_BYTES)) == (None, False)
    sampler.record_sizes({OWN: SMALL_BYTES})
    assert (sampler.take(), not sampler.is_larger(OWN, SMALL_BYTES)) == (
        Sample(2, checksums_of(replica.machine)),
        True,
    )


def test_nothing_is_sampled_during_a_snapshot():
    replica = Replica(Till)
    stream = replica.snapshot()
    assert Sampler(replica, stopped_clock).take() is None
    stream.close()


@pytest.mark.parametrize(("reads", "is_small"), [("S", True), ("SS", False), ("SqS", True)])
def test_a_state_counts_as_large_after_two_slow_reads_in_a_row(reads, is_small):
    steps = [step for read in reads for step in (0, 2 * SLOW if read == "S" else 0)]
    sampler = Sampler(Replica(Till), accumulate(steps).__next__)
    for _ in reads:
        sampler.take()
    assert sampler.is_larger(OWN, SMALL_BYTES) != is_small


def test_samples_become_rarer_as_the_sampled_components_grow():
    sampler = Sampler(Replica(Till), stopped_clock)
    sampler.record_sizes({OWN: SMALL_BYTES})
    assert (sampler.stride, sampler.interval) == (1 << 15, 8)
    sampler.record_sizes({OWN: SMALL_BYTES + 1, OBJECTS: 0})
    assert (sampler.stride, sampler.interval) == (MIN_STRIDE, 0)


def test_a_node_waits_between_samples_unless_a_peer_has_one_of_that_slot(bench):
    node = bench.start("A", Till)
    bench.call(Till.pad.call(SMALL_BYTES - 100))
    bench.wait(2)
    bench.call(PAY)
    bench.wait(2)
    assert list(node.observer.comparison.states) == [1]
    bench.start("B", Till).catch_up()
    bench.wait(3)
    assert list(node.observer.comparison.states) == [1, 2]


@pytest.fixture
def node(bench):
    node = bench.start("A", Book)
    bench.call(PAY)
    return node


def finished(scanner):
    while not isinstance(result := scanner.step(), Sample):
        pass
    return result


def slots_of_scans(node, scanner, below):
    slots = []
    while node.replica.applied_below < below:
        node.bench.call(PAY)
        scanner.start_if_due()
        if scanner.is_running:
            slots.append(finished(scanner).applied_below)
    return slots


def test_a_scan_has_the_rows_of_its_slot_although_writes_go_on(bench, node):
    expected = checksums_of(node.replica.machine)
    scanner = Scanner(node.replica)
    scanner.start_extra(now=0)
    scanner.step()
    bench.call(PAY)
    assert finished(scanner) == Sample(1, expected)


@pytest.mark.parametrize(("size", "slots"), [(0, [4, 8, 12, 16]), (6000, [4, 8, 16])])
def test_regular_scans_become_rarer_as_a_database_grows(bench, node, monkeypatch, size, slots):
    bench.call(Till.pad.call(size))
    monkeypatch.setattr(scanning, "MIN_STRIDE", 4)
    assert slots_of_scans(node, Scanner(node.replica), below=16) == slots


def test_a_request_starts_one_scan(node):
    scanner = Scanner(node.replica)
    durable_receipts(node.replica.machine).is_scan_requested = True
    scanner.start_if_due()
    finished(scanner)
    assert slots_of_scans(node, scanner, below=3) == []


def test_two_scans_of_one_state_are_equal(node):
    scanner = Scanner(node.replica)
    samples = []
    for now in 0, 1000:
        scanner.start_extra(now)
        samples.append(dict(finished(scanner).checksums))
    assert samples[0] == samples[1]


def test_a_running_scan_is_not_started_again(bench, node, monkeypatch):
    monkeypatch.setattr(scanning, "MIN_STRIDE", 2)
    scanner = Scanner(node.replica)
    scanner.start_extra(now=0)
    bench.call(PAY)
    scanner.start_if_due()
    scanner.start_extra(now=1000)
    assert finished(scanner).applied_below == 1


def test_a_database_that_is_ahead_of_the_log_is_not_read_yet(bench, node):
    bench.call(PAY)
    bench.start("A", Book, known_below=1)
    scanner = Scanner(node.replica)
    scanner.start_extra(now=0)
    assert (scanner.is_running, node.observer.sampler.take()) == (False, None)


def test_a_replay_that_may_be_refused_is_not_scanned(node, monkeypatch):
    monkeypatch.setattr(scanning, "MIN_STRIDE", 2)
    node.replay.trust.set(Doubt.UNCHECKED_ROWS, "a reason")
    assert slots_of_scans(node, Scanner(node.replica), below=4) == []


def test_a_doubt_is_scanned_at_the_next_power_of_two_after_it(bench, node):
    bench.call(*[PAY] * 5)
    scanner = Scanner(node.replica)
    scanner.plan_extra({1, 3}, with_objects=False)
    assert slots_of_scans(node, scanner, below=10) == [7]


def test_a_doubt_needs_one_scan_of_each_slot_and_of_the_objects(node):
    scanner = Scanner(node.replica)
    wanted = [scanner.wants_extra]
    for step, with_objects in enumerate([False, False, True, True]):
        scanner.plan_extra({0}, with_objects=with_objects)
        wanted.append(scanner.wants_extra)
        scanner.start_extra(now=1000 * step)
        finished(scanner)
    assert wanted == [False, True, False, True, False]


@pytest.mark.parametrize(("doubts", "times"), [({0}, [0, 1, 3, 7]), (set(), list(range(8)))])
def test_scans_in_pauses_back_off_while_a_doubt_lasts(node, doubts, times):
    scanner = Scanner(node.replica)
    started = []
    for time in range(8):
        scanner.plan_extra(doubts, with_objects=False)
        scanner.start_extra(time * FIRST_EXTRA_DELAY)
        if scanner.is_running:
            started.append(time)
        scanner.stop()
    assert started == times


@pytest.mark.parametrize("is_busy", [False, True])
def test_a_scan_pauses_between_chunks_unless_it_is_behind_the_writes(bench, node, is_busy):
    scanner = Scanner(node.replica)
    scanner.start_extra(now=0)
    bench.call(*[PAY] * is_busy)
    assert (scanner.step() == 0) == is_busy
    scanner.stop()

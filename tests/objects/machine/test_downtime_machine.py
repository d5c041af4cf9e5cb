"""The replicated side of downtime: upgrades, backlogs, lost records, and limits."""

from paxos.objects._machine.downtime import MAX_EPOCHS
from paxos.objects._machine.machine import Objects

NOON = 1_800_000_000_000
HOUR = 3_600_000
DAY = 24 * HOUR
SEEN = "seen", "dict"


def tick(objects, unix_time):
    objects.record_clocks(1, (unix_time, unix_time))
    objects.elapse_at(objects.now, 1, objects.timers_set, [], (unix_time, unix_time))


def with_keys(count, ttl=HOUR):
    objects = Objects()
    objects.active_version = Objects.version
    tick(objects, NOON)
    for number in range(count):
        objects.put_for(*SEEN, b"%d" % number, b"1", ttl)
    while objects.starting:
        tick(objects, NOON)
    return objects


def test_no_time_from_before_the_upgrade_counts():
    objects = Objects()
    objects.active_version = 8
    objects.record_time(NOON)
    objects.put_for(*SEEN, b"key", b"1", HOUR)
    objects.open_lease(1, 10_000)
    objects.elapse(0, 1, objects.timers_set)
    objects.active_version = 9
    tick(objects, NOON + DAY)
    assert objects.get(*SEEN, b"key") == b"1"
    tick(objects, NOON + 2 * DAY)
    assert (objects.objects["seen"].entries, [*objects.leases]) == ({}, [1])


def test_keys_that_one_tick_cannot_remove_are_missing():
    objects = with_keys(3 * Objects.max_removed)
    tick(objects, NOON + DAY)
    assert len(objects.objects["seen"].entries) == 2 * Objects.max_removed
    assert objects.size(*SEEN) == 0
    assert objects.catalog(None)[1][0].size == 0
    assert objects.view(*SEEN, 0, 0).entries == []


def test_a_gap_hides_and_restores_keys_in_batches():
    count = 2 * Objects.max_removed + 1
    objects = with_keys(count)
    sizes = []
    for unix_time in [NOON + 30 * DAY] * 3 + [NOON] * 3:
        tick(objects, unix_time)
        sizes.append(len(objects.objects["seen"].entries))
    assert sizes == [count - 500, 1, 0, 500, 1000, count]


def test_hidden_keys_survive_a_snapshot():
    objects = with_keys(1)
    tick(objects, NOON + 30 * DAY)
    copy = Objects()
    copy.active_version = Objects.version
    copy.restore([*objects.snapshot()])
    tick(copy, NOON)
    assert copy.get(*SEEN, b"0") == b"1"


def test_a_timer_after_an_empty_slot_does_not_rely_on_an_older_record():
    objects = with_keys(0)
    objects.skip_slot()
    objects.put_for(*SEEN, b"key", b"1", HOUR)
    tick(objects, NOON + DAY)
    assert objects.get(*SEEN, b"key") == b"1"


def test_clocks_that_keep_going_back_create_a_limited_number_of_epochs():
    objects = with_keys(0)
    for number in range(3 * MAX_EPOCHS):
        objects.put_for(*SEEN, b"%d" % number, b"1", HOUR)
        tick(objects, NOON - 5000 * number)
    assert len(objects.epochs) <= 2 * MAX_EPOCHS + 1
    assert objects.size(*SEEN) == 3 * MAX_EPOCHS

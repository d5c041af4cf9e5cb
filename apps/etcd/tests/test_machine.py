"""The state machine, the watches and the lease clock, without I/O."""

import ast
import hashlib
import random
from importlib import import_module
from pathlib import Path

import pytest

import paxos_etcd
from paxos.state_machine import CommandError, MalformedCommandError
from paxos_etcd import machine, watches
from paxos_etcd.commands import (
    Alarm,
    Compact,
    Delete,
    Grant,
    Import,
    Lead,
    Piece,
    Put,
    Renew,
    Revoke,
    Sweep,
    Txn,
    decode_result,
    encode,
)
from paxos_etcd.compaction import Compactor
from paxos_etcd.leases import LeaseClock
from paxos_etcd.limits import Limits
from paxos_etcd.machine import Lease, Store
from paxos_etcd.mvcc import KeyRange, Record, after
from paxos_etcd.schema import messages
from paxos_etcd.watches import WatchHub, WatchStream

KEYS = [bytes([letter]) for letter in b"abcdef"]
EVERYTHING = KeyRange(b"", None)
SEEDS = pytest.mark.parametrize("seed", range(30))


def run(store, command):
    return decode_result(store.apply(encode(command)))


def put(key, value=b"", **options):
    return Txn(success=(Put(key, value, **options),))


def restored(store):
    copy = Store()
    copy.restore(store.snapshot())
    return copy


def contents(store, revision):
    pages = store.keys.scan(EVERYTHING, after(revision), 2)
    return {record.key: record.value for page in pages for record in page}


def random_history(seed, store, steps=300):
    """Apply random commands, and yield the expected contents of every revision after each."""
    rng = random.Random(seed)
    revisions = {1: {}}
    leases = {}
    for step in range(steps):
        revision = max(revisions)
        lease = rng.randint(1, 2)
        keys = rng.sample(KEYS, 2)
        value = b"%d" % step
        now = dict(revisions[revision])
        command = rng.choice(
            [
                Txn(success=tuple(Put(key, value) for key in keys)),
                put(keys[0], value),
                put(keys[0], value, lease=lease),
                Txn(success=(Delete(*keys),)),
                Grant(lease, 5),
                rng.choice(
                    [Revoke(lease), Compact(revision - rng.randint(-1, 9)), Sweep(revision)]
                ),
            ]
        )
        before = list(store.snapshot())
        try:
            run(store, command)
        except CommandError:
            assert list(store.snapshot()) == before, "a failed command changed the state"
            continue
        for operation in getattr(command, "success", ()):
            if isinstance(operation, Put):
                now[operation.key] = value
                leases[operation.key] = operation.lease
            else:
                now = {k: v for k, v in now.items() if not keys[0] <= k < keys[1]}
        if isinstance(command, Revoke):
            now = {k: v for k, v in now.items() if leases[k] != lease}
        if now != revisions[revision]:
            revisions[revision + 1] = now
        yield revisions


@pytest.fixture(autouse=True)
def small_steps(monkeypatch):
    monkeypatch.setattr(machine, "SWEEP_LIMIT", 3)
    monkeypatch.setattr(watches, "STEP", 3)


@SEEDS
def test_every_uncompacted_revision_reads_as_it_was_written(seed):
    store = Store()
    for revisions in random_history(seed, store):
        assert store.state.revision == max(revisions)
        for revision in range(max(1, store.state.compacted), max(revisions) + 1):
            assert contents(store, revision) == revisions[revision]


@SEEDS
def test_a_restored_snapshot_equals_the_original(seed):
    store = Store()
    for _ in random_history(seed, store):
        copy = restored(store)
        assert (vars(copy.keys), copy.attached, copy.state) == (
            vars(store.keys),
            store.attached,
            store.state,
        )


def test_a_snapshot_ignores_later_commands():
    store = Store()
    run(store, put(b"a", b"1"))
    expected = list(store.snapshot())
    chunks = store.snapshot()
    run(store, put(b"a", b"2"))
    assert list(chunks) == expected


@SEEDS
def test_a_slow_watcher_gets_each_event_once_in_order_or_a_compaction_error(seed):
    rng = random.Random(seed)
    store = Store()
    seen = []
    hub = WatchHub(lambda: store, 10)
    stream = WatchStream(hub, lambda: None)
    keys = rng.choice([{"key": b"b"}, {"key": b"b", "range_end": b"e"}])
    stream.handle(messages.WatchRequest(create_request=keys))
    for revisions in random_history(seed, store):  # noqa: B007 - the last one counts
        if rng.random() < 0.5:
            hub.notify()
        while stream.has_work and rng.random() < 0.8:
            seen += stream.pull()
    hub.notify()
    while stream.has_work:
        seen += stream.pull()
    covered = KeyRange.of(keys["key"], keys.get("range_end", b""))
    expected = [
        (revision, key, now.get(key, b""))
        for revision, now in list(revisions.items())[1:]
        for key in KEYS
        if covered.covers(key) and now.get(key) != revisions[revision - 1].get(key)
    ]
    events = [(e.kv.mod_revision, e.kv.key, e.kv.value) for one in seen for e in one.events]
    assert [event[0] for event in events] == sorted(event[0] for event in events)
    assert sorted(events) == (expected[: len(events)] if seen[-1].compact_revision else expected)


def test_progress_is_reported_only_after_all_earlier_events():
    store = Store()
    stream = WatchStream(WatchHub(lambda: store, 10), lambda: None)
    stream.handle(messages.WatchRequest(create_request={"key": b"a"}))
    for _ in range(10):
        run(store, put(b"a"))
    stream.handle(messages.WatchRequest(progress_request={}))
    *events, progress = (response for _ in range(9) for response in stream.pull())
    assert sum(len(response.events) for response in events) == 10
    assert (progress.watch_id, progress.header.revision) == (-1, 11)


def test_a_renewal_wins_against_a_late_expiry():
    store = Store()
    clock = LeaseClock()
    run(store, Grant(7, 2))
    clock.tick(store.state.leases, 0.0, "A")
    (expiry,) = clock.tick(store.state.leases, 2.0, "A")
    run(store, Renew(7))
    run(store, expiry)
    assert 7 in store.state.leases


def test_time_without_a_leader_does_not_count_against_a_lease():
    clock = LeaseClock()
    leases = {7: Lease(5, 1)}
    ticks = [(0, "A"), (1, "A"), (2, ""), (50, "A"), (53.9, "A"), (54, "A")]
    expired = [bool(clock.tick(leases, now, leader)) for now, leader in ticks]
    assert expired == [False] * 5 + [True]


def test_a_holder_has_time_to_renew_under_a_new_leader():
    clock = LeaseClock()
    leases = {7: Lease(3, 1)}
    ticks = [(0, "A"), (2.9, "A"), (3, "B"), (4.9, "B"), (5, "B")]
    expired = [bool(clock.tick(leases, now, leader)) for now, leader in ticks]
    assert expired == [False] * 4 + [True]


def test_leases_count_toward_the_quota():
    store = Store()
    run(store, Grant(7, 2))
    assert store.size > 0
    run(store, Revoke(7))
    assert store.size == 0


def test_a_new_upload_invalidates_the_rest_of_the_old_one():
    store = Store()
    command = encode(put(b"a", b"1"))
    run(store, Piece("A", 1, command[:3], True, False))
    run(store, Piece("A", 2, command[:5], True, False))
    with pytest.raises(CommandError):
        run(store, Piece("A", 1, command[3:], False, True))
    assert run(store, Piece("A", 2, command[5:], False, True)).revision == 2
    assert store.state.uploads == {}


def test_the_term_grows_once_for_each_leader():
    store = Store()
    for ballot in "1A", "1A", "2B":
        run(store, Lead(ballot))
    assert store.state.term == 3


@pytest.mark.parametrize("command", [b"", b"\xc1", encode(["put"]), encode(["grant", 1 << 63, 5])])
def test_a_malformed_command_is_refused(command):
    with pytest.raises(MalformedCommandError):
        Store().apply(command)


def test_a_version_1_log_gives_the_same_snapshots_as_release_0_4_0():
    digest = hashlib.sha256()
    store = Store()
    for _ in random_history(1, store):
        digest.update(b"".join(store.snapshot()))
    assert digest.hexdigest()[:16] == "d3174bd5b359750c"


@SEEDS
def test_the_live_size_counts_only_current_keys(seed):
    store = Store()
    for _ in random_history(seed, store, steps=100):
        live = store.keys.live(EVERYTHING)
        expected = sum(record.size for record in live), len(live)
        for keys in store.keys, restored(store).keys:
            assert (keys.live_size, keys.live_count) == expected


def compact_as_the_leader_does(store, compactor, now=0.0):
    while (revision := compactor.due(store, now)) is not None:
        run(store, Compact(revision))
        while store.keys.oldest < revision:
            run(store, Sweep(revision))


@SEEDS
def test_compaction_keeps_the_history_within_the_quota(seed):
    rng = random.Random(seed)
    store = Store()
    compactor = Compactor(Limits(quota_bytes=100_000))
    for _ in range(200):
        key = rng.choice(KEYS)
        value = bytes(rng.randrange(10_000))
        run(store, rng.choice([put(key, value), put(key, value), Txn(success=(Delete(key),))]))
        compact_as_the_leader_does(store, compactor)
        assert store.size <= 100_000
        assert store.state.compacted < store.state.revision


def test_periodic_compaction_keeps_the_revisions_of_one_period():
    store = Store()
    compactor = Compactor(Limits(keep_revisions=0, keep_seconds=100))
    for second in range(300):
        run(store, put(b"a"))
        compact_as_the_leader_does(store, compactor, second)
        assert min(second, 100) <= store.state.revision - store.state.compacted <= 110


def test_nothing_is_compacted_when_automatic_compaction_is_off():
    store = Store()
    for _ in range(10):
        run(store, put(b"a", bytes(1000)))
    assert Compactor(Limits(quota_bytes=2000, keep_revisions=0)).due(store, 0.0) is None


def version_2(store):
    store.active_version = 2
    return store


def batch(*records, id=1, first=False, last=False, revision=9, compacted=5, leases=()):
    return Import(id, first, last, revision, compacted, 3, tuple(leases), records)


def record(revision, key, version=1, lease=0):
    return Record(revision, 0, key, revision, version, b"", lease)


@SEEDS
def test_an_import_reproduces_a_store_even_across_snapshots(seed):
    source = Store()
    list(random_history(seed, source, steps=100))
    about = {"revision": source.state.revision, "compacted": source.keys.oldest}
    leases = [(id, lease.ttl) for id, lease in source.state.leases.items()]
    target = version_2(Store())
    run(target, batch(first=True, leases=leases, **about))
    for each in source.keys.records():
        run(target, batch(each._replace(step=0), **about))
        target = version_2(restored(target))
    run(target, batch(last=True, **about))
    assert target.attached == source.attached
    for revision in range(source.keys.oldest, source.state.revision + 1):
        assert contents(target, revision) == contents(source, revision)
    assert run(target, put(b"a")).revision == source.state.revision + 1


def test_a_key_whose_lease_ended_during_the_import_still_expires():
    store = version_2(Store())
    run(store, batch(record(2, b"a", lease=7), first=True, last=True))
    assert store.state.leases[7].ttl == machine.MIN_TTL


@pytest.mark.parametrize(
    "command",
    [
        put(b"b"),
        Grant(1, 5),
        Compact(1),
        batch(id=2),
        batch(compacted=6),
        batch(record(3, b"a")),
        batch(record(3, b"b"), record(4, b"b")),
        batch(record(3, b"b", version=0)),
        batch(record(6, b"b"), record(3, b"c")),
        batch(record(7, b"b"), record(6, b"c")),
        batch(record(10, b"b")),
        batch(first=True, revision=4),
        batch(first=True, id=0),
    ],
)
def test_an_import_in_progress_refuses_unrelated_commands(command):
    store = version_2(Store())
    run(store, batch(record(2, b"a"), first=True))
    before = list(store.snapshot())
    with pytest.raises(CommandError):
        run(store, command)
    assert list(store.snapshot()) == before


def test_a_new_import_replaces_an_unfinished_one():
    store = version_2(Store())
    run(store, batch(record(2, b"a", lease=7), first=True, leases=[(7, 60)]))
    run(store, batch(record(2, b"b"), id=2, first=True, last=True))
    assert (list(contents(store, 9)), store.state.leases) == ([b"b"], {})


@pytest.mark.parametrize("command", [Alarm(1, True), batch(first=True)])
def test_a_new_command_is_refused_until_its_version_is_active(command):
    with pytest.raises(MalformedCommandError):
        run(Store(), command)


def test_only_the_public_api_of_the_library_is_imported():
    public = "paxos", "paxos.runtime", "paxos.state_machine"
    for file in Path(paxos_etcd.__file__).parent.glob("*.py"):
        for node in ast.walk(ast.parse(file.read_text())):
            if isinstance(node, ast.Import):
                assert all(alias.name.partition(".")[0] != "paxos" for alias in node.names)
            elif isinstance(node, ast.ImportFrom) and node.module.partition(".")[0] == "paxos":
                assert node.module in public
                assert {alias.name for alias in node.names} <= {*import_module(node.module).__all__}

"""A method that `validates_first` runs without undo and checks, but must behave as with them.

Set PAXOS_SEEDS to compare more runs.
"""

import os
import random
from contextlib import suppress
from itertools import islice, product

import pytest
from msgspec import Struct
from msgspec.msgpack import decode, encode
from msgspec.structs import astuple

from objects.commands import random_calls
from paxos._history.objects import KEEPS_REWRITTEN
from paxos.objects._machine import locks, suspects
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.state import LARGEST, digest_of
from paxos.objects._machine.structs import Retry, Source, Watched
from paxos.state_machine import CommandError, MachineError
from paxos.state_machine._classes.application import MachineMethod, command, validates_first
from paxos.state_machine._classic.containers import SPARE_KEYS

LONG_SEEDS = range(1, int(os.environ.get("PAXOS_SEEDS", "3")))

EXTREMES = {
    int: [0, -1, LARGEST, -LARGEST - 1, 2 * LARGEST + 1],
    bytes: [b"", b"\xc1", encode(1.5), encode(2 * LARGEST + 1)],
    str: ["", "é", "a", "dict", "hits", "counter"],
}


def declared(version):
    """Return the names of the methods that run without undo in this version."""
    members = [getattr(Objects, name, None) for name in dir(Objects)]
    methods = [member for member in members if isinstance(member, MachineMethod)]
    return {each.name for each in methods if max(each.since, each.validates_first_since) <= version}


def more_calls(rng, last_change):
    """Return the calls that `random_calls` lacks, on the same keys."""
    place = (rng.choice("ab"), "dict", b"%d" % rng.randrange(6))
    old = rng.choice([b"0", b"1"])
    new = rng.choice([b"0", b"1", None])
    return [
        Objects.replace.call(*place, rng.choice([old, None]), new),
        Objects.swap.call(*place, digest_of(old), new),
        Objects.add.call("hits", "counter", rng.choice([1, LARGEST, -LARGEST])),
        Objects.get.call(*place),
        Objects.size.call(*place[:2]),
        Objects.get_many.call(*place[:2], [b"0", b"1"]),
        # A distorted call can give either name another type for the rest of the run.
        Objects.ready_queues.call([("jobs" if last_change % 2 else "mail", "queue")]),
        Objects.tokens.call(1),
        Objects.token_of.call(1, 1),
        Objects.item.call(1, 1),
        Objects.delivery.call(1, 1),
        Objects.first_in_line.call("x"),
        Objects.catalog.call(None),
        Objects.export.call(["a", "hits", "jobs", "mail"]),
        Objects.has_lifetimes.call(*place[:2]),
        Objects.lifetimes.call(*place[:2], [place[2]]),
        Objects.view.call(*place[:2], last_change, 0),
        Objects.sample_keys.call(*place[:2]),
        Objects.values_since.call(*place[:2], [place[2]], last_change),
        Objects.changed_locks.call([("x", 0)]),
        Objects.since.call(*place[:2], last_change - rng.randrange(7)),
        Objects.news.call([Watched(*place[:2], last_change - rng.randrange(7))]),
        Objects.is_current.call({place[0]: ("dict", {place[2]: digest_of(old)})}),
        failing_transaction(*place),
        Objects.transact_plain.call(
            {place[0]: ("dict", {place[2]: digest_of(old)}), "jobs": ("queue", {})},
            [(place[0], place[2], old), ("jobs", None, old), (rng.choice("ab"), b"0", old)],
        ),
    ]


class Cramped(Objects):
    """Reaches every limit within a few commands."""

    max_change_bytes = 20
    max_removed = 2
    max_returned = 2
    max_lapsed = 2
    max_lapsed_bytes = 1


def crashing_workers(objects, rng):
    """Yield the calls of clients whose leases keep expiring while they have jobs and keys."""
    sources = [Source("jobs", "queue", Retry(0, 3, "mail"))]
    while True:
        lease = KEEPS_REWRITTEN + rng.randrange(2)
        if lease not in objects.leases:
            yield Objects.open_lease.call(lease, 1000)
        place = "a", "dict", b"%d" % rng.randrange(6)
        number = rng.choice([0, *objects._taken_by(lease)])
        yield rng.choice(
            [
                *[Objects.append.call("jobs", "queue", encode(objects.last))] * 2,
                *[Objects.take_many.call(sources, True, 3, lease, objects.token + 1)] * 2,
                rng.choice([Objects.finish, Objects.release]).call(lease, number),
                Objects.finish_many.call(lease, [number, number + 1, number]),
                Objects.put_under.call(*place, b"0", lease, []),
                Objects.put_keeping.call(*place, b"1", 0),
                Objects.elapse.call(objects.now, 400, objects.timers_set),
            ]
        )


def failing_transaction(*place):
    """Return a command that removes a key, and is then undone."""
    return Objects.transact.call({}, [Objects.remove.call(*place).payload, b"invalid"])


def distorted(payload, rng):
    """Replace one argument by an extreme value of its type."""
    parts = decode(payload)
    if len(parts) == 1:  # it has no argument
        return payload
    index = rng.randrange(1, len(parts))
    parts[index] = rng.choice(EXTREMES.get(type(parts[index]), [parts[index]]))
    return encode(parts)


def outcome(objects, kind, payload):
    run = objects.apply if kind == "command" else objects.query
    try:
        return run(payload)
    except CommandError as error:
        return type(error), str(error)
    except Exception as error:  # noqa: BLE001 - its class becomes the result
        return type(error)


SCALARS = {type(None), bool, int, float, str, bytes}


def with_types(value):
    """Return a value in which equal parts of different types differ, as do untracked dicts."""
    if type(value) in SCALARS:  # most are, and the other checks are slow
        return type(value), value
    if isinstance(value, dict):
        parts = [*value.items()]
    elif isinstance(value, Struct):
        parts = astuple(value)
    elif isinstance(value, list | tuple):
        parts = value
    else:
        return type(value), value
    return type(value), [*map(with_types, parts)]


def state_of(objects):
    return {name: with_types(getattr(objects, name)) for name in objects._attributes}


def compare(cls, seed, version, steps, workload=random_calls):
    """Run random calls with and without undo. Return the names of those that have succeeded."""
    rng = random.Random(seed)
    fast = type("Fast", (cls,), {"max_changes": 5})()
    reference = type("Reference", (cls,), {"max_changes": 5, "_always_undoes": True})()
    fast.active_version = version
    reference.active_version = version
    names = declared(version)
    succeeded = set()
    calls = workload(reference, rng)
    for _ in range(steps // 50):
        expected = [*reference.snapshot()]
        in_progress = fast.snapshot() if rng.random() < 0.5 else [*fast.snapshot()]
        for drawn in islice(calls, 50):
            for call in (drawn, rng.choice(more_calls(rng, fast.last))):
                is_distorted = call.name in names and rng.random() < 0.15
                payload = distorted(call.payload, rng) if is_distorted else call.payload
                result = outcome(fast, call.kind, payload)
                expected_result = outcome(reference, call.kind, payload)
                if call.name == "delivery" and result != expected_result and version < 5:
                    known_fields = decode(expected_result)  # these versions had a shorter record
                    assert decode(result)[: len(known_fields)] == known_fields
                else:
                    assert result == expected_result, decode(payload)
                if isinstance(result, bytes):
                    succeeded.add(call.name)
            assert state_of(fast) == state_of(reference), drawn.name
        assert [*in_progress] == expected
    return succeeded


def test_a_short_run_has_the_same_results_and_states_as_with_undo():
    assert compare(Objects, 0, Objects.version, 200)


@pytest.mark.long
@pytest.mark.parametrize("version", range(2, Objects.version + 1))
@pytest.mark.parametrize("seed", LONG_SEEDS)
def test_every_declared_method_has_the_same_results_and_states_as_with_undo(seed, version):
    untried = declared(version)
    for run in range(4):  # one random run may have no successful call of some method
        if untried:
            untried -= compare(Objects, seed + 1000 * run, version, 1000)
    assert not untried


@pytest.mark.long
@pytest.mark.parametrize("workload", [random_calls, crashing_workers])
@pytest.mark.parametrize("seed", LONG_SEEDS)
def test_reaching_a_limit_gives_the_same_states_as_with_undo(seed, workload, monkeypatch):
    monkeypatch.setattr(locks, "MAX_RECORDS", 3)
    monkeypatch.setattr(suspects, "MAX_SUSPECTS", 3)
    assert compare(Cramped, seed, Objects.version, 500, workload)


def test_the_comparison_finds_a_command_that_validates_too_late():
    class Hasty(Objects):
        @validates_first()
        @command
        def add(self, name: str, kind: str, amount: int) -> int:
            self.token += 1
            amount.to_bytes(8)
            return 0

    with pytest.raises(AssertionError):
        compare(Hasty, 0, Objects.version, 1000)


@pytest.mark.parametrize("error", [MemoryError, RecursionError])
def test_a_local_failure_halfway_is_fatal_instead_of_being_retried(monkeypatch, error):
    def fail(_name):
        raise error

    objects = Objects()
    monkeypatch.setattr(objects._touched, "add", fail)
    with pytest.raises(MachineError, match="cannot be undone"):
        objects.apply(Objects.add.call("hits", "counter", 1).payload)


def test_an_attempt_count_never_outgrows_a_snapshot():
    objects = Objects()
    objects.active_version = Objects.version
    objects.open_lease(1, 1000)
    objects.append_attempted("jobs", "queue", b"1", 2 * LARGEST + 1, 0)
    objects.take("jobs", "queue", 1, 1)
    assert objects.apply(Objects.attempt.call(1, 1, Retry()).payload) == encode(LARGEST)
    assert [*objects.snapshot()]


@pytest.mark.parametrize("set_in_version", [3, Objects.version])
def test_no_tick_or_ttl_breaks_snapshots(set_in_version):
    for ttl, passed, waited in product(EXTREMES[int], [1, *EXTREMES[int]], EXTREMES[int]):
        objects = Objects()
        objects.active_version = set_in_version
        objects.put_for("a", "dict", b"key", b"1", ttl)
        objects.active_version = Objects.version
        for _ in range(2):
            objects.apply(Objects.elapse_after.call(objects.now, passed, 1, [(1, waited)]).payload)
            assert encode([objects.now, objects.starting, objects.deadlines, objects.schedule])


def test_a_dict_does_not_remember_every_key_that_was_removed_without_undo():
    objects = Objects()
    objects.put("a", "dict", b"first", b"1")
    objects.remove("a", "dict", b"first")
    for key in map(encode, range(3 * SPARE_KEYS)):
        objects.apply(Objects.put.call("a", "dict", key, b"1").payload)
        objects.apply(Objects.remove.call("a", "dict", key).payload)
    assert len(objects.objects["a"].entries._keys or ()) < 2 * SPARE_KEYS


def test_a_snapshot_in_progress_does_not_see_a_command_without_undo():
    objects = Objects()
    objects.apply(Objects.put.call("a", "dict", b"key", b"old").payload)
    expected = [*objects.snapshot()]
    chunks = objects.snapshot()
    objects.apply(Objects.put.call("a", "dict", b"key", b"new").payload)
    assert [*chunks] == expected
    assert objects.query(Objects.get.call("a", "dict", b"key").payload) == encode(b"new")


def with_two_jobs():
    objects = Objects()
    objects.active_version = Objects.version
    objects.open_lease(1, 1000)
    objects.append_attempted("jobs", "queue", b"1", 0, 0)
    objects.append_attempted("jobs", "queue", b"2", 1, 0)
    return objects


@pytest.mark.parametrize("first", EXTREMES[int])
def test_no_claim_number_or_retry_option_loses_a_job_or_breaks_snapshots(first):
    for delay, max_attempts in product(EXTREMES[int], [None, 2, 0, -1]):
        objects = with_two_jobs()
        sources = [Source("jobs", "queue", Retry(delay, max_attempts))]
        with suppress(CommandError):
            objects.apply(Objects.take_many.call(sources, True, 2, 1, first).payload)
        assert [*objects.snapshot()]
        objects.apply(Objects.release.call(1, first).payload)
        assert sum(astuple(objects.stats("jobs", "queue"))) == 2


@pytest.mark.parametrize("max_attempts", [0, -1])
def test_a_job_that_is_allowed_no_attempt_is_not_lost(max_attempts):
    objects = with_two_jobs()
    objects.take("jobs", "queue", 1, 1)
    outcome(objects, "command", Objects.attempt.call(1, 1, Retry(0, max_attempts)).payload)
    assert sum(astuple(objects.stats("jobs", "queue"))) == 2


def test_cleaning_up_after_a_failure_does_not_undo_an_earlier_one_again():
    objects = Objects()
    objects.active_version = Objects.version
    place = "a", "dict", b"key"
    put = Objects.put.call(*place, encode("text"))
    for call in (put, failing_transaction(*place), put, Objects.increment.call(*place, 1, 0, None)):
        outcome(objects, "command", call.payload)
    expected = state_of(objects)
    objects.run_undone(lambda: None)
    assert state_of(objects) == expected

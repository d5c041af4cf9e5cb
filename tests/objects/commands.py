"""Random commands of every kind, over so few names and leases that they often collide."""

from __future__ import annotations

import random
from collections.abc import Iterator
from typing import Any

from objects.clock_commands import clock_calls
from paxos.objects._machine.queue_admin import checksum_of
from paxos.objects._machine.structs import Retry, Source, Stored

NAMES = {"a": "dict", "b": "dict", "jobs": "queue", "mail": "queue"}
LOCKS = ["x", "y", "gpu", "config"]
LEASES = range(1, 6)


def random_calls(objects: Any, rng: random.Random) -> Iterator[Any]:
    """Yield calls for this machine forever. Apply each one before taking the next."""
    calls = type(objects)
    while True:
        lease, number = rng.choice(LEASES), rng.randrange(1, 5)
        name, queue = rng.choice("ab"), rng.choice(["jobs", "mail"])
        key, value = b"%d" % rng.randrange(6), b"%d" % rng.randrange(2)
        earlier = rng.sample(LEASES, rng.randrange(3))
        if lease not in objects.leases and rng.random() < 0.7:
            yield calls.open_lease.call(lease, rng.choice([1000, 3000]))
        retry = Retry(rng.choice([0, 500]), 1 + number % 2, "mail")
        timed = [
            calls.put_for.call(name, "dict", key, value, 1000 * number),
            calls.swap_for.call(name, "dict", key, None, value, 1000 * number),
            calls.swap_under.call(name, "dict", key, None, value, lease),
            calls.claim_as.call("semaphore(limit=2)", 2, "gpu", lease, number, ""),
            calls.claim_as.call("rwlock", 1 if number == 1 else 99, "config", lease, number, ""),
            calls.identify.call(lease, "web-1", number),
            calls.add_for.call("hits", "counter", 1, 1000 * number),
            calls.append_later.call(queue, "queue", value, 1000 * number),
            calls.take_job.call(queue, "queue", retry, lease, number),
            *[calls.attempt.call(lease, number, retry)] * 2,
            calls.refund.call(lease, number),
            calls.elapse.call(objects.now, 700 * number, objects.timers_set),
            calls.transact.call(
                {name: ("dict", {key: None})},
                [calls.put.call(name, "dict", it, value).payload for it in (key, b"0")],
            ),
        ]
        if objects.active_version >= 4:
            timed += calls_of_version_4(objects, rng)
        if objects.active_version >= 5:
            sources = [Source("jobs", "queue", retry), Source("mail", "queue", None)]
            first = 5 + objects.token  # never used before
            timed += [calls.take_many.call(sources, name == "a", number, lease, first)] * 2
            timed.append(calls.delete_if_empty.call(queue, "queue"))
        if objects.active_version >= 6:
            timed.append(calls.record_time.call(objects.unix_time + rng.randrange(-500, 1000)))
        if objects.active_version >= 9:
            ttl = rng.choice([0, 1000])
            timed.append(calls.put_fitting.call(name, "dict", key, b"", value, ttl, number == 1))
            entries = [(key, value), (b"0", value)]
            timed.append(calls.put_many.call(name, "dict", entries, ttl, number == 1))
            timed += clock_calls(objects, rng)
            windows = b"old", b"new"
            timed.append(calls.hit_sliding.call("w", "dict", windows, 0.5, 9, [1, number], 1000))
            timed.append(calls.hit_moving.call("m", "dict", key, objects.now, 9, [number], 1000))
            timed.append(calls.end_delays_early.call(queue, "queue", 1))
        if objects.active_version >= 10:
            timed += bulk_writes(objects, (name, key, value), queue, lease, number)
        if objects.active_version >= 7:
            timed += [calls.record_time.call(objects.unix_time // 2), calls.reset_time.call()] * 2
        yield rng.choice(
            [
                calls.put.call(name, "dict", key, value),
                *(timed if objects.active_version >= 3 else ()),
                calls.remove.call(name, "dict", key),
                calls.delete.call(*rng.choice([*NAMES.items(), *[("c", "dict")] * 6])),
                *[calls.put_under.call(name, "dict", key, value, lease, earlier)] * 4,
                *[calls.append.call(queue, "queue", value)] * 2,
                calls.pop_first.call(queue, "queue"),
                *[calls.take.call(queue, "queue", lease, number)] * 2,
                calls.finish.call(lease, number),
                *[calls.claim.call(rng.choice(LOCKS[:2]), lease, number, "")] * 3,
                calls.release.call(lease, number),
                calls.renew.call(lease, number, rng.sample(range(1, 5), 2)),
                calls.end_lease.call(lease),
                *[calls.tick.call(objects.now, rng.choice([100, 2000]))] * 2,
            ]
        )


def bulk_writes(objects, write, queue, lease, number):
    name, key, value = write
    reads = {name: ("dict", {key: None}), queue: ("queue", {})}
    writes = [write, (queue, None, value), (name, b"0", value)]
    finish = type(objects).finish_many.call(lease, [number, *objects._taken_by(lease)])
    return [type(objects).transact_plain.call(reads, writes), finish, finish]


def calls_of_version_4(objects: Any, rng: random.Random) -> list[Any]:
    """Return one random call of each command that version 4 has added."""
    calls = type(objects)
    place = rng.choice("ab"), "dict", b"%d" % rng.randrange(6)
    ttl = rng.choice([0, 1000, 3000])
    waits = [(objects.timers_set - 1, 300), (objects.timers_set, 20)]
    queue, other = rng.sample(["jobs", "mail"], 2)
    stored = objects.objects.get(queue) or Stored("queue")
    items = [(False, key, item) for key, item in stored.entries.items()]
    items += [(True, key, item) for key, (item, _) in stored.delayed.items()]
    is_delayed, key, item = rng.choice(items or [(False, b"", b"")])
    number = int.from_bytes(key)
    if objects.active_version >= 5 and not is_delayed:
        number = objects._unique_number(queue, number)
    held = [(lease, number) for lease, found in objects.leases.items() for number in found.taken]
    return [
        calls.cancel.call(queue, "queue", is_delayed, number, checksum_of(item)),
        calls.move.call(queue, "queue", other, 2),
        calls.append_attempted.call(queue, "queue", b"1", 1, ttl),
        calls.return_later.call(*rng.choice(held or [(1, 1)]), ttl),
        calls.create.call(*place[:2]),
        calls.put_keeping.call(*place, b"1", ttl),
        calls.swap_keeping.call(*place, None, b"1", ttl),
        calls.increment.call(*place, 1, ttl, 50),
        calls.set_ttl.call(*place, ttl),
        calls.elapse_after.call(objects.now, 700, objects.timers_set, waits),
    ]

"""Generates short programs that use the public API, and runs them with any release.

    PYTHONPATH=RELEASE/src:tests python -m objects.programs SEED COUNT ADDRESS

It prints the outcomes as JSON, and starts a node on ADDRESS, with files in the current directory.
"""

import asyncio
import io
import json
import logging
import sys
from contextlib import aclosing, redirect_stderr, redirect_stdout, suppress
from datetime import date, timedelta
from decimal import Decimal
from importlib.util import find_spec
from itertools import groupby, permutations, product
from pathlib import Path
from random import Random
from typing import Any, NamedTuple
from uuid import UUID

import paxos
from objects.samples import CONTAINERS, SAMPLES, Color, Html, Level, Mean, Shade, Size
from paxos import blocking, cli, runtime
from paxos.testing import AsyncLocalCluster, run_in_virtual_time

VALUES = [value for values in SAMPLES.values() for value in values]
NAMES = ["é/ ", "", Color.RED, Shade.DARK, Size.SMALL, Html("a"), UUID(int=7), date.max, Decimal(1)]
NUMBERS = [2, 2.0, True, Level.HIGH, Mean(2), Decimal(2), timedelta(seconds=2)]


async def first_of(changes):
    async with aclosing(changes):
        return await anext(changes)


# Each script yields what a program would see.


async def put_and_pop(cluster, name, declared, value):
    queue = cluster.queue[declared](name)
    await queue.put(value)
    yield await queue.pop()


async def use_as_value(cluster, name, declared, value):
    shared = cluster.dict[str, declared](name)
    await shared.set("key", value)
    yield await shared.get("key")
    yield await first_of(shared.watch())
    yield await shared.compare_and_set("key", value, value)
    yield await shared.pop("key")
    yield shared.name, shared.kind


async def use_as_key(cluster, name, declared, value):
    shared = cluster.dict[declared, int](name)
    await shared.set(value, 1)
    yield next(iter(await shared.copy()))
    yield await shared.get(value)
    yield await shared.increment(value)
    yield await shared.get_many([value])
    yield await shared.pop(value)


async def use_in_set(cluster, name, declared, value):
    shared = cluster.set[declared](name)
    await shared.add(value)
    yield next(iter(await shared.copy()))
    yield await shared.add(value)
    yield await shared.contains(value)
    yield await shared.discard(value)


async def use_in_transaction(cluster, name, declared, value):
    async def copy_value(transaction):
        shared = transaction.dict[str, declared](name)
        await shared.set("first", value)
        await shared.set("second", await shared.get("first"))

    await cluster.transact(copy_value)
    yield await cluster.dict[str, declared](name).get("second")


async def use_as_ephemeral(cluster, name, declared, value):
    shared = cluster.dict[str, declared](name)
    await shared.set("key", value, ephemeral=True)
    yield await shared.get("key")
    yield await shared.wait_for_change({"key": None}, timeout=5)


async def take_jobs(cluster, name, declared, value):
    queue = cluster.queue[declared](name)
    for _ in range(5):  # enough for `take` to switch to batches
        await queue.put(value)
    for _ in range(5):
        async with queue.take(timeout=5) as item:
            pass
        yield item


async def receive_job(cluster, name, declared, value):
    queue = cluster.queue[declared](name, max_attempts=2, dead_letters=f"{name} failed")
    await queue.put(value)
    job = await queue.receive(timeout=5)
    await job.ack()
    yield job.item
    yield job.queue == name, job.attempt
    yield await queue.size()


async def fail_job(cluster, name, declared, value):
    queue = cluster.queue[declared](f"{name} failing", max_attempts=1, dead_letters=name)
    await queue.put(value)
    with suppress(ZeroDivisionError):
        async with queue.take(timeout=5):
            raise ZeroDivisionError
    yield await cluster.queue[declared](name).pop()


async def hold_locks(cluster, name, _declared, _value):
    async with cluster.lock(name, note=name, timeout=5) as held:
        yield await cluster.counter(name).add(holding=held)
        yield [claim.note for claim in await cluster.contenders(name)]
    async with cluster.election(name).lead(name):
        yield await cluster.election(name).leader()
    async with cluster.rwlock(name).read(timeout=5):
        yield [lock.name for lock in await cluster.list_locks()]


async def use_as_amount(cluster, name, _declared, value):
    yield await cluster.counter(name).add(value)
    yield await cluster.dict[str, int](f"{name} totals").increment("key", value, limit=value)


async def use_as_duration(cluster, name, _declared, value):
    shared = cluster.set[int](name)
    await shared.add(1, ttl=value)
    yield round(await shared.ttl(1))
    async with cluster.lock(name, timeout=value):
        yield "held"


SCRIPTS = [
    *(use_as_value, use_as_key, use_in_set, use_in_transaction, use_as_ephemeral),
    *(put_and_pop, take_jobs, receive_job, fail_job),
]


class Program(NamedTuple):
    """A script with its arguments. The value is wrapped in the containers, innermost first."""

    script: Any
    declared: Any
    value: Any
    containers: tuple[str, ...] = ()
    name: Any = None
    """The name of its object. By default, it gets a string of its own."""

    def __str__(self):
        place = "".join(f" in a {container}" for container in self.containers)
        value = f"{self.value!r} ({type(self.value).__name__})"
        return f"{self.script.__name__}({self.name!r}): {value} as {self.declared}{place}"


def generate(seed, count):
    """Yield each simple combination, and then `count` random ones."""
    for declared, value in product(SAMPLES, VALUES):
        yield Program(put_and_pop, declared, value)
    for own, values in SAMPLES.items():
        for declared, value in product([own, Any], values):
            yield Program(put_and_pop, declared, value, ("model",))
    for first, second in permutations([int, bool, float, Decimal, Level, str], 2):
        for value in SAMPLES[first] + SAMPLES[second]:
            yield Program(put_and_pop, first | second, value, ("model",))
    for script, number in product([use_as_amount, use_as_duration], NUMBERS):
        yield Program(script, int, number)

    rng = Random(seed)
    for _ in range(count):
        own, other = rng.sample(list(SAMPLES), 2)
        containers = rng.choices(list(CONTAINERS), k=rng.randrange(3))
        declared = rng.choice([own, own, Any, other, own | other, other | own])
        if rng.random() < 0.5:  # a model allows more types and unions
            containers.insert(0, "model")
        yield Program(rng.choice(SCRIPTS), declared, rng.choice(SAMPLES[own]), tuple(containers))

    for name, script in product(NAMES, [*SCRIPTS, hold_locks]):
        yield Program(script, int, 1, name=name)


async def outcome_of(program, cluster, name):
    """Return the results of a program, up to its first error."""
    results = []
    outcome = {"error": None}
    declared = program.declared
    value = program.value
    try:
        for container in program.containers:
            declared, value = CONTAINERS[container](declared, value)
        async with asyncio.timeout(10):
            async for result in program.script(cluster, name, declared, value):
                results.append(result)  # noqa: PERF401 - they must survive an error
    except Exception as error:  # noqa: BLE001 - any error is an outcome
        outcome["error"] = f"{type(error).__name__}: {error}"
    outcome["results"] = [repr(result) for result in results]
    outcome["is_equal"] = results[:1] == [value]
    return outcome


async def run_in_one_cluster(programs):
    outcomes = []
    async with AsyncLocalCluster(nodes="A", seed=1) as cluster:
        await asyncio.sleep(2)  # in virtual time, until the newest commands are active
        for number, program in enumerate(programs):
            name = str(number) if program.name is None else program.name
            outcomes.append(await outcome_of(program, cluster, name))
    return outcomes


def run_programs(programs):
    """Return the outcomes. A program that chooses its name gets a cluster of its own."""
    outcomes = []
    for _, group in groupby(programs, lambda program: program.name is None or str(program)):
        outcomes += run_in_virtual_time(run_in_one_cluster(group))
    return outcomes


def shell(*words):
    """Run `paxos objects`, and return its error message or None."""
    with redirect_stdout(io.StringIO()), redirect_stderr(io.StringIO()) as errors:
        code = cli.main(["objects", *words, "--cluster", "cluster.toml", "--timeout", "60"])
    return errors.getvalue() if code else None


def dump_and_load(cluster, rng, object_count):
    """Return what a script reads from a dump of random objects, before and after loading it."""
    plain_types = [int, bool, Decimal, bytes, UUID, date, Color, tuple[int, ...]]
    for name in map(str, range(object_count)):
        declared = rng.choice(plain_types)
        for key, value in enumerate(rng.choices(SAMPLES[declared], k=rng.randint(1, 3))):
            cluster.dict[int, declared](f"dict {name}").set(key, value)
            cluster.queue[declared](f"queue {name}").put(value)
            cluster.set[declared](f"set {name}").add(value)
            cluster.counter(f"counter {name}").add()

    def dump_and_delete():
        assert shell("dump", "dump.jsonl") is None
        for info in cluster.list_objects():
            flags = ["--all"] if hasattr(runtime, "init_cluster") else []  # as of 0.12.0
            assert shell("delete", info.name, *flags) is None
        return [*map(json.loads, Path("dump.jsonl").read_text().splitlines())]

    before = dump_and_delete()
    error = shell("load", "dump.jsonl")
    return {"results": [before, dump_and_delete()], "error": error}


def run_dumps(seed, address):
    if find_spec("paxos.cli._objects.dump") is None:  # before 0.5.0
        return []
    file = Path("cluster.toml")
    file.write_text(f'cluster = "shop"\nmode = "log"\nnodes.A.address = "{address}"\n')
    rng = Random(seed)
    with blocking.join(file, "A", timeout=60) as cluster:
        return [dump_and_load(cluster, rng, count) for count in (0, 1, 4)]


def main(seed, count, address):
    logging.disable()
    report = {
        "source": paxos.__file__,
        "programs": run_programs(generate(int(seed), int(count))),
        "dumps": run_dumps(int(seed), address),
    }
    json.dump(report, sys.stdout)


if __name__ == "__main__":
    main(*sys.argv[1:])

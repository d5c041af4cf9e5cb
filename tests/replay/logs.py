"""Seeded logs for the machines in `machines.py`."""

from itertools import islice
from random import Random

from msgspec.msgpack import encode

from objects.clock_commands import DAY, NOON
from objects.commands import LEASES, random_calls
from objects.machine.test_validates_first import crashing_workers, distorted
from paxos.log import Commands
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.state import SAFE_DEFAULTS, digest_of
from paxos.objects._machine.structs import Retry
from paxos.objects._node.combined import MARK
from paxos.state_machine import ActivateVersion, ClientRequest, OpenSession, Replica, encode_request
from paxos.state_machine._types.versions import version_of
from replay.machines import ENDINGS, HEAPS, MACHINES, VALUES, WRITES

NUMBERS = ["small", "large", "whole float", "fraction", "bool"]


def conditional_calls(objects, rng):
    """Yield the commands that `random_calls` lacks, on the same names."""
    for inner in random_calls(objects, rng):
        place = rng.choice("ab"), "dict", b"%d" % rng.randrange(6)
        old = rng.choice([b"0", b"1"])
        new = rng.choice([b"0", b"1", None])
        lease, *earlier = rng.sample(LEASES, 3)
        reads = {place[0]: ("dict", {place[2]: rng.choice([None, digest_of(old)])})}
        writes = [Objects.put_keeping.call(*place, old, 1000).payload, inner.payload]
        token = objects.token - rng.randrange(3)
        yield rng.choice(
            [
                Objects.add.call("hits", "counter", rng.randrange(-2, 3)),
                Objects.replace.call(*place, rng.choice([old, None]), new),
                Objects.swap.call(*place, digest_of(old), new),
                Objects.guarded.call(rng.choice("xy"), token, inner.payload),
                Objects.put_again.call(*place, old, lease, earlier, rng.random() < 0.5),
                Objects.transact_4.call(reads, writes),
                Objects.while_leased.call(earlier, inner.payload),
                Objects.move_to_end.call("jobs", "queue", digest_of(old)),
            ]
        )


def simultaneous_timers(objects, rng):
    """Yield calls whose timers of all kinds expire in one tick, where their order matters."""
    while True:
        holder, waiter = rng.sample(range(10, 10_000), 2)
        queue = f"queue {rng.randrange(3)}", "queue"
        yield Objects.delete.call(*queue)
        yield Objects.open_lease.call(holder, 1000)
        yield Objects.open_lease.call(waiter, 6000)
        calls = [
            Objects.put_under.call("a", "dict", b"0", b"0", holder, []),
            Objects.put_for.call("a", "dict", b"1", b"0", 1000),
            Objects.set_ttl.call("a", "dict", b"0", 1000),
            Objects.append.call(*queue, b"0"),
            Objects.append_later.call(*queue, b"1", 1000),
            Objects.take_job.call(*queue, Retry(0, 2, "mail"), holder, 1),
            Objects.take.call(*queue, waiter, 1),
        ]
        yield from rng.sample(calls, 6)
        for _ in range(3):
            yield Objects.elapse.call(objects.now, 1000, objects.timers_set)


def long_gaps(objects, rng):
    """Yield fenced writes and delayed items, and then a gap that holds their timers."""
    while True:
        lease = rng.randrange(10, 10_000)
        yield Objects.open_lease.call(lease, 1000)
        yield Objects.claim.call(f"lock {lease}", lease, 1, "")
        write = Objects.put_for.call("a", "dict", b"0", b"0", 5000)
        yield Objects.fenced.call([(f"lock {lease}", objects.token)], write.payload)
        yield from [Objects.append_later.call("later", "queue", b"0", 5000)] * 2
        yield Objects.end_delays_early.call("later", "queue", 1)
        start, _ = objects.clock_reading or (NOON, NOON)
        for now in (start, start + 30 * DAY):
            yield Objects.record_clocks.call((1, 1), (now, now))
            yield Objects.elapse_at.call(objects.now, 100, objects.timers_set, [], (now, now))
        yield Objects.confirm_gap.call()


def object_commands(objects, rng):
    """Yield commands in bursts of each workload. Some have extreme arguments."""
    workloads = [*[random_calls] * 4, conditional_calls, crashing_workers, simultaneous_timers]
    while True:
        newer = [long_gaps] if objects.active_version >= SAFE_DEFAULTS else []
        for call in islice(rng.choice(workloads + newer)(objects, rng), 12):
            yield distorted(call.payload, rng) if rng.random() < 0.04 else call.payload


def sloppy_call(rng):
    """Return the name and the arguments of a command of `Sloppy`."""
    values = rng.choice([NUMBERS, [*VALUES]])
    ending = rng.choice(["return", "return", *ENDINGS])
    writes = [(rng.choice([*WRITES]), rng.choice(values)) for _ in range(rng.randint(1, 2))]
    return rng.choice(
        [
            *[["write", writes, ending]] * 5,
            *[["push", rng.choice(HEAPS), rng.choice(NUMBERS), ending]] * 2,
            *[["drain", rng.choice(HEAPS)]] * 2,
            ["answer", rng.choice(values)],
        ]
    )


def typed_commands(_, rng):
    while True:
        call = sloppy_call(rng)
        malformed = [call[:-1], [*call, 1], ["unknown"], [call[0], 2.0], None]
        yield encode(rng.choice(malformed) if rng.random() < 0.05 else call)


def combined_commands(machine, rng):
    own = typed_commands(machine.own, rng)
    shared = object_commands(machine.objects, rng)
    while True:
        yield next(own)
        yield MARK + next(shared)


COMMANDS = {
    "objects": object_commands,
    "cramped": object_commands,
    "typed": typed_commands,
    "combined": combined_commands,
}


def random_log(machine, versions, seed, length=300):
    """Return entries that activate these versions in turn, with about `length` commands."""
    rng = Random(f"{machine} {versions} {seed}")
    replica = Replica(MACHINES[machine])  # the workloads look at its state
    log = []

    def append(request):
        data = encode_request(request)
        if len(log) > 1 and rng.random() < 0.2:
            log[-1].append(data)
        else:
            log.append([data])
        (outcome,) = replica.apply(replica.applied_below, Commands((data,)))
        return outcome

    session = append(OpenSession(1)).session
    commands = enumerate(COMMANDS[machine](replica.machine, rng))
    for version in versions:
        append(ActivateVersion(version_of(version, 1) if machine == "combined" else version, 0))
        for sequence, command in islice(commands, length // len(versions)):
            request = ClientRequest(session, sequence, max(0, sequence - 2), command)
            append(request)
            if rng.random() < 0.03:
                append(request)  # a retry
    return log

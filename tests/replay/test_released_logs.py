"""A chosen entry has the same effect as in earlier releases: results and snapshots, byte for byte.

`PAXOS_SEEDS=100` runs more seeds, and `PAXOS_SEED` sets the first. A test's ID has its seed.
"""

import os
from functools import lru_cache
from itertools import chain, product
from random import Random

import pytest
from msgspec.msgpack import decode

from paxos.log import Commands
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.queues import DELAYED
from paxos.objects._machine.timers import LEASE
from paxos.state_machine import ClientRequest, MachineMethod, Replica
from paxos.state_machine._calls.sessions import decode_request
from releases import RELEASES
from replay.logs import random_log, sloppy_call
from replay.machines import HEAPS, MACHINES
from replay.player import effect_of, serve

pytestmark = pytest.mark.long

FIRST_SEED = int(os.environ.get("PAXOS_SEED", "0"))
SEEDS = range(FIRST_SEED, FIRST_SEED + int(os.environ.get("PAXOS_SEEDS", "2")))

OBJECTS_VERSIONS = {
    "0.3.0": 2,
    "0.4.0": 3,
    "0.5.0": 4,
    "0.6.0": 5,
    "0.7.0": 5,
    "0.8.0": 6,
    "0.9.0": 7,
    "0.10.0": 8,
    "0.11.0": 8,
    "0.12.0": 9,
}
"""The newest version of the shared objects in each release."""

SINCE_0_5 = [*RELEASES][4:]
SINCE_0_6 = [*RELEASES][5:]


def activations(release):
    """Return each version alone, each upgrade to the newest, and all upgrades in turn."""
    *older, newest = versions = range(1, OBJECTS_VERSIONS[release] + 1)
    alone = [(version,) for version in versions]
    upgrades = [(version, newest) for version in older]
    return sorted({*alone, *upgrades, tuple(versions)})


PLANS = [
    *[
        (release, machine, versions)
        for release in [*RELEASES][2:]
        for machine, versions in product(["objects", "cramped"], activations(release))
        if machine == "objects" or (release in SINCE_0_6 and len(versions) != 2)
    ],
    *product(SINCE_0_5, ["combined"], [(1, 2, 3, 4), (4,)]),
    *product(SINCE_0_6, ["combined"], [(0, 4, 5), (5,)]),
    *product(SINCE_0_6, ["typed"], [(1,), (1, 2)]),
]
PLANS.sort(key=lambda plan: plan[1:])  # so that the releases share the result of `generated`


def effects_of(make, log):
    replica = Replica(make)
    return (effect_of(replica, entry) for entry in log)


@lru_cache(maxsize=len(SEEDS))
def generated(machine, versions, seed):
    """Return a log, and the effects that it has today."""
    log = random_log(machine, versions, seed)
    return log, [*effects_of(MACHINES[machine], log)]


def compare(in_release, release, machine, log, effects):
    """Assert that each entry has the effect that it has in a release."""
    encoded = [[request.hex() for request in entry] for entry in log]
    released = in_release(release, "apply", machine, encoded)
    for slot, (entry, effect, expected) in enumerate(zip(log, effects, released, strict=True)):
        for part, found in effect.items():
            assert found == expected[part], f"other {part} in slot {slot}: {entry}"


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(("release", "machine", "versions"), PLANS, ids=str)
def test_each_entry_has_the_effect_that_it_had(in_release, release, machine, versions, seed):
    compare(in_release, release, machine, *generated(machine, versions, seed))


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("release", SINCE_0_5)
def test_a_data_directory_opens_with_the_state_that_it_had(in_release, cluster_file, release, seed):
    rng = Random(seed)
    calls = [sloppy_call(rng) for _ in range(150)]
    calls.insert(rng.randrange(100, 150), None)
    calls += [["drain", heap] for heap in HEAPS]
    *_, state = in_release(release, "serve", cluster_file, "Sloppy", [*calls, ["state"]])
    assert serve(cluster_file, "Sloppy", [["state"]]) == [state]


def test_every_command_of_the_objects_changes_the_state_in_some_log():
    members = [getattr(Objects, name, None) for name in dir(Objects)]
    methods = [member for member in members if isinstance(member, MachineMethod)]
    missing = {method.name for method in methods if method.kind == "command"}
    for seed, versions in product(range(3), [*activations(SINCE_0_6[-1]), (Objects.version,)]):
        replica = Replica(Objects)
        for data in chain.from_iterable(random_log("objects", versions, seed)):
            request = decode_request(data)
            name = decode(request.command)[0] if isinstance(request, ClientRequest) else None
            before = name in missing and [*replica.machine.snapshot()]
            replica.apply(replica.applied_below, Commands((data,)))
            if before and before != [*replica.machine.snapshot()]:
                missing.remove(name)
    assert missing == {"retry_failed", "discard_failed"}  # they need the timers of a user's class


@pytest.mark.parametrize("first", [LEASE, DELAYED])
def test_another_order_of_timers_is_noticed(in_release, first):
    class Reordered(Objects):
        def _fire(self, timers):
            early = [timer for timer in timers if timer[0] == first]
            if early:
                super()._fire(early)
            super()._fire([timer for timer in timers if timer not in early])

    log = random_log("objects", (5,), FIRST_SEED, length=1000)
    with pytest.raises(AssertionError, match="other snapshot"):
        compare(in_release, "0.6.0", "objects", log, effects_of(Reordered, log))

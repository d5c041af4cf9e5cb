"""The running totals of the objects' memory."""

import random
from contextlib import suppress
from itertools import islice

import pytest

from objects.commands import random_calls
from paxos.objects._machine.machine import Objects
from paxos.state_machine import CommandError


def new_objects(version: int = Objects.version) -> Objects:
    objects = Objects()
    objects.active_version = version
    return objects


def assert_matches_recount(objects: Objects) -> None:
    restored = new_objects(objects.active_version)
    restored.restore(objects.snapshot())
    assert objects.sizes.by_name == restored.sizes.by_name
    assert objects.sizes.total == restored.sizes.total


@pytest.mark.parametrize("version", range(2, Objects.version + 1))
@pytest.mark.parametrize("seed", range(2))
def test_running_totals_equal_a_recount(version: int, seed: int) -> None:
    objects = new_objects(version)
    calls = random_calls(objects, random.Random(seed))
    for _ in range(8):
        for call in islice(calls, 60):
            with suppress(CommandError, ValueError):
                objects.apply(call.payload)
        assert_matches_recount(objects)
    objects.run_kept(lambda: objects.on_new_cluster(1 << 40))
    assert_matches_recount(objects)


def test_a_command_that_is_undone_counts_for_nothing() -> None:
    objects = new_objects()
    put = Objects.put.call("a", "dict", b"key", b"value").payload
    with pytest.raises(ValueError, match="invalid write"):
        objects.apply(Objects.transact.call({}, [put, b"invalid"]).payload)
    assert objects.sizes.total == 0

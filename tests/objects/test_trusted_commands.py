"""Trusted commands skip the checks of a typed machine, so they must behave as if checked."""

import random
from itertools import islice

import pytest
from msgspec import Struct
from msgspec.msgpack import encode
from msgspec.structs import astuple

from objects.commands import random_calls
from paxos.objects._machine.store import LARGEST, digest_of
from paxos.objects.machine import Objects
from paxos.state_machine import CommandError


class CheckedObjects(Objects):
    _trusted_methods = frozenset()


def trusted_calls(rng):
    """Return one call of each trusted method, on the keys that `random_calls` uses."""
    place = (rng.choice("ab"), "dict", b"%d" % rng.randrange(6))
    old = rng.choice([b"0", b"1"])
    new = rng.choice([b"0", b"1", None])
    return [
        Objects.put.call(*place, old),
        Objects.replace.call(*place, rng.choice([old, None]), new),
        Objects.swap.call(*place, digest_of(old), new),
        Objects.remove.call(*place),
        Objects.add.call("hits", "counter", rng.choice([1, LARGEST, -LARGEST])),
        Objects.get.call(*place),
        Objects.size.call(*place[:2]),
    ]


def outcome(objects, call):
    run = objects.apply if call.kind == "command" else objects.query
    try:
        return run(call.payload)
    except CommandError as error:
        return type(error), str(error)


def with_types(value):
    """Return a value in which equal parts of different types differ, as do untracked dicts."""
    if isinstance(value, dict):
        parts = [*value.items()]
    elif isinstance(value, Struct):
        parts = astuple(value)
    elif isinstance(value, list | tuple):
        parts = value
    else:
        return type(value), value
    return type(value), [with_types(part) for part in parts]


def state_of(objects):
    return {name: with_types(getattr(objects, name)) for name in objects._attributes}


def test_every_trusted_method_is_compared():
    assert {call.name for call in trusted_calls(random.Random(0))} == Objects._trusted_methods


@pytest.mark.parametrize("version", range(2, Objects.version + 1))
@pytest.mark.parametrize("seed", [0, *(pytest.param(n, marks=pytest.mark.long) for n in (1, 2, 3))])
def test_trusted_methods_leave_the_same_state_as_checked_ones(seed, version, monkeypatch):
    monkeypatch.setattr(Objects, "max_changes", 5)
    rng = random.Random(seed)
    trusted = Objects()
    checked = CheckedObjects()
    trusted.active_version = version
    checked.active_version = version
    for other in islice(random_calls(trusted, rng), 1000 if seed else 100):
        for call in (other, rng.choice(trusted_calls(rng))):
            assert outcome(trusted, call) == outcome(checked, call), call.name
        assert state_of(trusted) == state_of(checked)
    assert [*trusted.snapshot()] == [*checked.snapshot()]


def test_a_trusted_command_that_fails_halfway_is_undone(monkeypatch):
    monkeypatch.setattr(Objects, "max_changes", 1)
    objects = Objects()
    objects.apply(Objects.put.call("a", "dict", b"key", b"old").payload)
    before = state_of(objects)
    monkeypatch.setattr(objects._index, "drop_through", None)  # the last step of a write
    with pytest.raises(TypeError):
        objects.apply(Objects.put.call("a", "dict", b"key", b"new").payload)
    assert state_of(objects) == before


def test_a_snapshot_in_progress_does_not_see_a_trusted_command():
    objects = Objects()
    objects.apply(Objects.put.call("a", "dict", b"key", b"old").payload)
    expected = [*objects.snapshot()]
    chunks = objects.snapshot()
    objects.apply(Objects.put.call("a", "dict", b"key", b"new").payload)
    assert [*chunks] == expected
    assert objects.query(Objects.get.call("a", "dict", b"key").payload) == encode(b"new")

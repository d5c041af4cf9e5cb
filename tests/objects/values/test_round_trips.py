"""A value of any type is refused, or is read back the same. `PAXOS_EXAMPLES` sets the size."""

import os
from contextlib import suppress
from itertools import permutations
from typing import Any
from unittest.mock import ANY

import pytest
from hypothesis import HealthCheck, find, given, settings
from pydantic import Field, create_model

from cli.test_dump import reload
from cli.test_objects import cluster, node, paxos
from objects.drawn_types import ONLY_IN_MODELS, SCALARS, is_same, writes
from paxos import MisuseError
from paxos.objects._machine.machine import Objects
from paxos.objects._values.stored_coder import StoredCoder

__all__ = ["cluster", "node", "paxos"]

EXAMPLES = int(os.environ.get("PAXOS_EXAMPLES", "500"))
SWEEP = settings(deadline=None, print_blob=True, suppress_health_check=list(HealthCheck))

pytestmark = pytest.mark.long


@settings(SWEEP, max_examples=EXAMPLES)
@given(writes())
def test_a_value_is_refused_exactly_if_it_would_change(write):
    annotation, value, expected = write
    try:
        coder = StoredCoder(annotation)
        unchecked = coder.decode(coder.encode(value, to_store=False))
    except MisuseError:
        with pytest.raises(MisuseError):
            StoredCoder(annotation).encode(value)
        return
    if is_same(expected, unchecked):
        assert is_same(expected, coder.decode(coder.encode(value)))
    else:
        with pytest.raises(MisuseError, match=r"would be read back as(?!.*hunter2)"):
            coder.encode(value)


def test_no_member_of_a_union_comes_back_as_another():
    members = [
        (it.annotation, find(it.pairs, lambda _: True)[0]) for it in SCALARS + ONLY_IN_MODELS
    ]
    for (first, one), (second, other) in permutations(members, 2):
        model = create_model("Box", field=first | second)
        coder = StoredCoder(model)
        for box in (model.model_construct(field=one), model.model_construct(field=other)):
            with suppress(MisuseError):
                assert is_same(box, coder.decode(coder.encode(box))), (first, second)


def test_a_stored_value_is_the_same_on_every_path(cluster, paxos, tmp_path):
    stored = {}

    @settings(SWEEP, max_examples=EXAMPLES // 5)
    @given(writes())
    def store(write):
        annotation, value, expected = write
        name = str(len(stored))

        def copy_and_put(tx):
            values = tx.dict[str, annotation](name)
            values.set("copied", values.get("set"))
            tx.queue[annotation](f"queue-{name}").put(value)

        with suppress(MisuseError):
            cluster.dict[str, annotation](name).set("set", value)
            stored[name] = annotation, expected
        if name in stored:
            cluster.queue[annotation](f"queue-{name}").put(value)
            cluster.transact(copy_and_put)

    store()
    assert len(stored) > EXAMPLES // 20
    reload(cluster, paxos, tmp_path / "dump")
    restored = restored_from_a_snapshot(cluster)
    for name, (annotation, expected) in stored.items():
        found = [*cluster.dict[str, annotation](name).copy().values()]
        for _ in range(2):
            with cluster.queue[annotation](f"queue-{name}").take() as item:  # it may be None
                found.append(item)
        found += map(StoredCoder(annotation).decode, restored.objects[name].entries.values())
        assert is_same([expected] * 6, found), annotation


def restored_from_a_snapshot(cluster):
    async def take_snapshot():
        return list(cluster._inner.server.replica.machine.objects.snapshot())

    restored = Objects()
    restored.restore(cluster._wait(take_snapshot()))
    return restored


def test_an_excluded_value_that_equals_everything_is_refused():
    model = create_model("Model", field=(Any, Field(default=None, exclude=True)))
    with pytest.raises(MisuseError, match="would be read back as"):
        StoredCoder(model).encode(model(field=ANY))

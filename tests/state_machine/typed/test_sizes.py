"""The estimate of a value's size follows what would be stored, and nothing else."""

import tracemalloc
from dataclasses import dataclass
from typing import Any, NamedTuple

import attrs
import pytest
from msgspec import Struct
from pydantic import BaseModel

from paxos.state_machine._types.sizes import is_far_larger

HUGE = [bytes(100_000)] * 1000


@dataclass
class Data:
    part: Any


@attrs.define
class Attrs:
    part: Any


class Named(NamedTuple):
    part: Any


class Untracked(Struct, gc=False):
    part: Any


class Model(BaseModel):
    part: Any


@pytest.mark.parametrize("record", [Data, Attrs, Named, Untracked, Model, dict])
def test_the_fields_of_each_kind_of_record_count(record):
    assert is_far_larger([record(part=HUGE)], 1000)
    assert not is_far_larger([record(part=HUGE[:1])], 1000)


def test_other_attributes_do_not_count():
    record = Data(1)
    record.catalog = HUGE
    assert not is_far_larger([record], 1000)


def test_the_keys_of_a_dict_count():
    assert is_far_larger([{"k" * 100_000: 1}] * 1000, 1000)


@pytest.mark.parametrize("links", [1, 2])
def test_a_value_that_contains_itself_ends_the_estimate(links):
    cycle = []
    cycle += [cycle] * links
    assert not is_far_larger(cycle, 1000)


def test_the_estimate_does_not_list_each_copy_of_a_shared_part():
    grid = [[None] * 500] * 500
    tracemalloc.start()
    try:
        is_far_larger(grid, 1000)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 500_000

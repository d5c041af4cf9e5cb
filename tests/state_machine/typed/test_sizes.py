"""The estimate of a value's size follows what would be stored, and nothing else."""

from dataclasses import dataclass
from typing import Any, NamedTuple

import attrs
import pytest
from msgspec import Struct
from pydantic import BaseModel

from paxos.state_machine._typed.sizes import is_far_larger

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


def test_a_value_that_contains_itself_ends_the_estimate():
    cycle = []
    cycle.append(cycle)
    assert not is_far_larger(cycle, 1000)

"""What 0.12.0 has written for each type in each place, and what it read back from that."""

import json
from pathlib import Path

import pytest

from state_machine.evaluation.tree_kit import exact
from state_machine.values import places
from state_machine.values.released_values import VALUES

FIXTURE = json.loads((Path(__file__).parents[1] / "fixtures" / "types-0.12.0.json").read_text())

WITH_OFFSETS = [name for name in VALUES if name.endswith(("an offset", "datetime with a zone"))]
NEW_BYTES = {
    *[f"{name}: {place.__name__}" for name in WITH_OFFSETS for place in places.PLACES],
    "dict by datetime: ErrorAttribute",  # with the offsets of its keys
    "set of datetimes: ErrorAttribute",
    "dataclass with containers: Argument",  # the same fields, which 0.12.0 has sorted
    "dataclass with containers: Timer",
    "dataclass with containers: Result",
    "whole float: Job",  # the worker converts it
    "frozendict: State",  # a new attribute no longer depends on Pydantic
    "model with JSON: State",  # the schema no longer has places for its parts
}


def cases_of(place):
    for name, (annotation, value) in VALUES.items():
        if (key := f"{name}: {place.__name__}") in FIXTURE:
            data, read = FIXTURE[key]
            yield key, place(annotation), value, bytes.fromhex(data), read


@pytest.mark.parametrize("place", places.PLACES)
def test_each_value_is_read_as_before(place):
    for key, found, _, data, read in cases_of(place):
        assert repr(exact(found.read(data))) == read, key


@pytest.mark.parametrize("place", places.PLACES)
def test_each_value_keeps_its_bytes_and_the_name_of_its_type(place):
    for key, found, value, data, _ in cases_of(place):
        if key not in NEW_BYTES or place in {places.ObjectKey, places.Classic}:
            assert found.write(value) == data, key

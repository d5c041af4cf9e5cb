"""Which variants of a test are quick, and which are long."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import pytest


def first_quick(variants: Iterable[Any], quick: int = 1) -> list[Any]:
    """Mark all of these parameters as long, except the first ones."""
    first, others = [*variants][:quick], [*variants][quick:]
    return [*first, *(pytest.param(each, marks=pytest.mark.long) for each in others)]

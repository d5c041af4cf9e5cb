"""How the arguments of a write determine the lifetime of its key."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest

from paxos import MisuseError
from paxos.objects import HeldLock
from paxos.objects.lifetimes import Lifetime, lifetime_of


@pytest.mark.parametrize(
    ("ttl", "options", "expected"),
    [
        (None, {}, Lifetime(0, keeps_ttl=False, is_ephemeral=False)),
        (1.5, {}, Lifetime(1500)),
        (timedelta(seconds=2), {"keep_ttl": True}, Lifetime(2000, keeps_ttl=True)),
        (None, {"keep_ttl": True}, Lifetime(keeps_ttl=True)),
        (None, {"ephemeral": True}, Lifetime(is_ephemeral=True)),
    ],
)
def test_each_combination_of_arguments_has_its_lifetime(
    ttl: object, options: dict[str, bool], expected: Lifetime
) -> None:
    assert lifetime_of(ttl, **options) == expected


@pytest.mark.parametrize(
    ("name", "value"), [("holding", HeldLock("x", 1)), ("ttl", 5), ("keep_ttl", True)]
)
def test_an_argument_that_contradicts_ephemeral_is_named(name: str, value: object) -> None:
    arguments: dict[str, Any] = {"ttl": None, name: value}
    with pytest.raises(MisuseError, match=f"pass `ephemeral` or `{name}`, but not both"):
        lifetime_of(**arguments, ephemeral=True)


def test_a_ttl_of_zero_is_refused() -> None:
    with pytest.raises(MisuseError, match="`ttl` must be a positive number"):
        lifetime_of(0)

"""How the arguments of a write determine the lifetime of its key."""

from __future__ import annotations

from datetime import timedelta

import pytest

from paxos import MisuseError
from paxos.objects._containers.lifetimes import Lifetime, lifetime_of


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


def test_a_ttl_of_zero_is_refused() -> None:
    with pytest.raises(MisuseError, match="`ttl` must be a positive number"):
        lifetime_of(0)

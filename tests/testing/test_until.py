"""The tests' `until` helpers time out, and point to the condition that stayed false."""

from __future__ import annotations

import pytest

from objects import local
from paxos.testing import run_in_virtual_time
from runtime.event_loop import in_real_time, until

STILL_FALSE = r"test_until\.py:\d+ is still false after"


@in_real_time
async def test_until_times_out_in_real_time() -> None:
    with pytest.raises(AssertionError, match=STILL_FALSE):
        await until(lambda: False, timeout=0)


def test_until_times_out_although_it_blocks_a_virtual_clock() -> None:
    with pytest.raises(AssertionError, match=STILL_FALSE):
        run_in_virtual_time(until(lambda: False, timeout=0))


def test_until_times_out_in_virtual_time() -> None:
    with pytest.raises(AssertionError, match=STILL_FALSE):
        run_in_virtual_time(local.until(lambda: False, timeout=1))

"""Durations as the log stores them."""

from datetime import timedelta
from math import ceil
from typing import Final

from paxos.errors import MisuseError

LONGEST_DELAY: Final = 100 * 365 * 86_400
"""The maximum duration in seconds, so that log time fits into 64 bits."""


def milliseconds(name: str, duration: object, *, may_be_zero: bool = False) -> int:
    """Convert seconds or a `timedelta` to milliseconds. Raises `MisuseError` if invalid."""
    seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if isinstance(seconds, int | float) and not isinstance(seconds, bool):
        is_long_enough = seconds >= 0 if may_be_zero else seconds > 0
        if is_long_enough and seconds <= LONGEST_DELAY:
            return ceil(seconds * 1000 * (1 - 1e-15))  # 2.007 * 1000 is slightly above 2007
    sign = "non-negative" if may_be_zero else "positive"
    raise MisuseError(
        f"`{name}` must be a {sign} number of seconds or a timedelta, of at most 100 years, "
        f"not {duration!r:.100}"
    )

"""Checks of the names, numbers and timeouts that callers pass to shared objects."""

from datetime import timedelta
from typing import TypeAlias

from paxos.errors import MisuseError
from paxos.state_machine._errors import shown
from paxos.state_machine._types.durations import milliseconds

Timeout: TypeAlias = float | timedelta | None


def check_integer(name: str, number: object) -> None:
    """Raise `MisuseError` unless this argument is an integer of 64 bits."""
    if isinstance(number, bool) or not isinstance(number, int) or number.bit_length() > 63:
        raise MisuseError(f"`{name}` must be a 64-bit integer, not {shown(number)}")


def check_seconds(timeout: Timeout, *, is_strict: bool = False) -> float | None:
    """Return a timeout in seconds, or None. Raises `MisuseError` if it is invalid.

    Without `is_strict`, any number is accepted, such as the negative time to a past deadline.
    """
    if timeout is None:
        return None
    if is_strict or isinstance(timeout, timedelta):
        return milliseconds("timeout", timeout, may_be_zero=True) / 1000
    try:
        return 0.0 + timeout  # unlike `float`, this rejects a string
    except TypeError, OverflowError:
        raise MisuseError(f"`timeout` is a number of seconds, not {timeout!r:.100}") from None

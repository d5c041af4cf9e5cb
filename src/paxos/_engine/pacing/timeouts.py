"""How the library's own timeouts grow on a slow network. They never shrink. No I/O.

A timeout that must work before anything was measured is `stretched` by the configured `window`.
One that follows an answer uses the measured round trip.
"""

from typing import Final

from paxos.timing import Timing

DEFAULT_TIMING: Final = Timing()

LONGEST_ROUND_TRIP: Final = 1.0
"""The cap on a round trip at the default `window`, in seconds. A longer one suggests a pause."""

ROUND_TRIPS_PER_ANSWER: Final = 5
"""A read on a follower takes three: to that node, to the leader, and to a quorum. It may also wait
for the confirmation of an earlier read.
"""

MAX_RESTARTS: Final = 10
"""An idle timeout ends after this many times its length, even if answers keep coming."""


class IdleTimeout(float):
    """Seconds of silence: the timeout restarts after each step that the cluster answers."""

    __slots__ = ()


class NetworkTimeout(IdleTimeout):
    """An idle timeout that a client also stretches for its cluster's `window`."""

    __slots__ = ()


def stretched(seconds: float, timing: Timing) -> float:
    """Return a timeout for this `window`. `seconds` must suffice for round trips of one second."""
    return seconds * max(1.0, timing.window / DEFAULT_TIMING.window)


def for_round_trip(seconds: float, round_trip: float) -> float:
    """Return a timeout that is long enough for one answer."""
    return max(seconds, ROUND_TRIPS_PER_ANSWER * round_trip)


def idle_deadline(started_at: float, answered_at: float, seconds: float) -> float:
    """Return when an idle timeout ends, unless another answer comes."""
    restarted_at = max(started_at, answered_at)
    return min(restarted_at + seconds, started_at + MAX_RESTARTS * seconds)

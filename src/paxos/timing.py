"""The timeouts of leader election, and how they adapt to failed ballots and slow disks.

This is tuning. It decides how soon a cluster makes progress, and never what is chosen.
"""

import hashlib
from dataclasses import dataclass

from paxos.errors import MisuseError

NEVER = float("inf")
"""A time that never comes, for a timer that is not set. `-NEVER` is before all other times."""

MAX_DOUBLINGS = 6
"""The backoff stops growing at 64 times its initial length, longer than most partitions last."""

MAX_CHALLENGE_WINDOWS = 7
"""A challenge lasts one election timeout, plus one for each failure, up to this many. Two syncs of
a slow but healthy disk may take longer than one election timeout.
"""

MAX_LAG = 12
"""The extra election timeouts allowed after one slow persist. More slow ones may raise it."""

PERSISTS_PER_LAG = 3
"""After a slow persist, the disk lag is long enough for this many of them."""

LAG_GROWTH = 2
"""Each further slow persist may raise the disk lag to this multiple of itself, plus `MAX_LAG`."""

LAG_DECAY = 0.9
"""Each persist keeps this fraction of the disk lag. It is close to 1, because latency is bursty."""

LAGS_PER_CHALLENGE = 2
"""A challenge needs two persists, for its Prepare and for a Promise, and gets a lag for each."""

MIN_JITTER = 0.5
"""Each backoff is multiplied by a factor from `MIN_JITTER` to `MIN_JITTER + 1`."""

SMALL_PERSIST_BYTES = 64 << 10
MIN_DISK_RATE = 1_000_000
"""A persist gets one more second per this many bytes beyond `SMALL_PERSIST_BYTES`."""


@dataclass(frozen=True, slots=True)
class Timing:
    """Timeouts, in seconds. All nodes of a cluster need the same ones, except for the seed."""

    interval: float = 0.05
    """The interval between heartbeats, and between retransmissions."""

    window: float = 0.3
    """The election timeout: how long a leader may be silent. It should exceed several intervals,
    and two slow syncs. On a slow network, servers extend it by themselves.
    """

    backoff: float = 0.05
    """The base of the backoff: after k failed ballots, it is 0.5 to 1.5 times `backoff * 2**k`."""

    seed: int = 0
    """Varies the backoff between runs. Different nodes get different delays with any seed."""

    def __post_init__(self) -> None:
        if not 0 < self.interval < self.window < NEVER or not 0 < self.backoff < NEVER:
            raise MisuseError(
                "timing needs 0 < interval < window and 0 < backoff, in seconds, got "
                f"interval={self.interval}, window={self.window}, backoff={self.backoff}"
            )

    def delay(self, node_id: str, attempt: int) -> float:
        """Return the backoff before this attempt, as a pure function of the seed and the arguments.

        Delays grow and differ by node, so one of two dueling proposers eventually finishes first.
        """
        key = f"{self.seed}/{node_id}/{attempt}".encode()
        digest = hashlib.blake2b(key, digest_size=8).digest()
        fraction = int.from_bytes(digest, "big") / 2**64
        growth = 2.0 ** min(attempt, MAX_DOUBLINGS)
        return self.backoff * growth * (MIN_JITTER + fraction)


def challenge_timeout(election_timeout: float, failed_ballots: int, disk_lag: float) -> float:
    """Return how long a challenger waits for a quorum of promises."""
    factor = min(1 + failed_ballots, MAX_CHALLENGE_WINDOWS)
    return election_timeout * factor + LAGS_PER_CHALLENGE * disk_lag


def allowance_for_size(size: int, timeout: float) -> float:
    """Return the extra time for a persist of `size` bytes, which exceeds `SMALL_PERSIST_BYTES`."""
    seconds = (size - SMALL_PERSIST_BYTES) / MIN_DISK_RATE
    return min(seconds, MAX_LAG * timeout)


def next_disk_lag(disk_lag: float, duration: float, timeout: float) -> float:
    """Return the extra time to allow the disk, after a persist that took `duration` seconds.

    Without it, nodes whose disks are slower than the timeout would consider them hung, and depose
    one leader after another. Only several slow persists in a row raise the lag above `MAX_LAG`
    timeouts, since a disk may hang just once.
    """
    limit = MAX_LAG * timeout
    if duration > timeout:
        needed = min(PERSISTS_PER_LAG * duration, limit + LAG_GROWTH * disk_lag)
        lag = max(needed, LAG_DECAY * disk_lag)
    else:
        lag = LAG_DECAY * min(disk_lag, limit)
    return lag if lag > timeout else 0.0

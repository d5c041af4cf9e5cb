"""The timeouts of leader election, and how they adapt to failed ballots and slow disks.

This is tuning. It decides how soon a cluster makes progress, and never what is chosen.
"""

import hashlib
from dataclasses import dataclass

from paxos.errors import MisuseError

NEVER = float("inf")

MAX_DOUBLINGS = 6
"""The backoff stops growing at 64 times its initial length, longer than most partitions last."""

MAX_CHALLENGE_WINDOWS = 7
"""A challenge lasts one election timeout, plus one for each failure, up to this many. Two syncs of
a slow but healthy disk may take longer than one window.
"""

MAX_LAG = 12
"""The extra election timeouts allowed after one slow persist. More slow ones may raise it."""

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
            raise MisuseError("timing needs 0 < interval < window and 0 < backoff, in seconds")

    def delay(self, node_id: str, attempt: int) -> float:
        """Return the backoff before this attempt, as a pure function of the seed and the arguments.

        Delays grow and differ by node, so one of two dueling proposers eventually finishes first.
        """
        draw = hashlib.blake2b(f"{self.seed}/{node_id}/{attempt}".encode(), digest_size=8)
        fraction = int.from_bytes(draw.digest(), "big") / 2**64
        return self.backoff * 2.0 ** min(attempt, MAX_DOUBLINGS) * (0.5 + fraction)

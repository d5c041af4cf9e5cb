"""Flow control by delay: how much work may be in flight, so that no long queue builds up.

Whatever is in flight waits in some buffer: of a link, a disk, or the next node. Nothing can
overtake it there, or withdraw it. So each sender keeps just enough in flight to keep the
bottleneck busy, and holds the rest in a queue of its own, where urgent work goes first and late
work is dropped. Links, the leader and clients all size their share with a `DelayWindow`.

The rule resembles those of TCP Vegas and LEDBAT. If a load of F took r seconds, the bottleneck
handles at least F / r per second. The window is what it handles within the allowed latency.
"""

from typing import Final

from paxos.timing import NEVER

REVIEW_INTERVAL: Final = 2.0
"""Seconds after which a window that is not used shrinks, because its measurements are outdated."""

LATENCY_DECAY: Final = 0.8
"""The factor by which `DelayWindow.latency` may fall with each measurement."""

MAX_PIPELINED_LATENCY: Final = 2.0
"""The latency, in seconds, up to which a second request may follow one that fills the window."""

REQUEST_COST: Final = 128
"""The fixed cost of a request, in bytes. It makes a window limit the number of small requests."""


class DelayWindow:
    """Adapts a limit on the load in flight, in bytes, to the measured latency."""

    def __init__(self, *, target: float, minimum: int, initial: int) -> None:
        """Aim at a queueing delay of `target` seconds. The size starts at `initial`."""
        self.latency = 0.0
        """The highest recent latency, in seconds."""

        self._size: float = initial
        self._target = target
        self._minimum = minimum
        self._initial = initial
        self._base = NEVER
        """The latency without queueing, in seconds."""

        self._seconds_per_byte = 0.0
        """The latency above the base per byte of load, from the measurement that set `latency`."""

        self._peak_load = 0
        """The highest load since the last review."""

        self._measured_at = -NEVER
        self._review_at = -NEVER

    @property
    def min_requests(self) -> int:
        """How many requests may be in flight, however large. One keeps only one stage busy."""
        return 2 if self.latency < MAX_PIPELINED_LATENCY else 1

    def size(self, now: float) -> float:
        """Return the load at which the sender must wait."""
        if now >= self._review_at:
            self._review(now)
        return self._size

    def pipelined_latency(self, cost: int, ahead: int) -> float:
        """Estimate the latency of a request that follows one whose cost is `ahead`.

        The result is one to two times `latency`, which may reflect only one request in flight.
        """
        base = min(self._base, self.latency)  # 0 before the first measurement
        # Cap each request's delay at the measured delay and at the pipelining threshold.
        limit = min(self.latency - base, MAX_PIPELINED_LATENCY)
        own_delay = min(cost * self._seconds_per_byte, limit)
        delay_ahead = min(ahead * self._seconds_per_byte, limit)
        return max(self.latency, base + delay_ahead + own_delay)

    def observe(self, load: int, latency: float, now: float, *, max_base: float = NEVER) -> None:
        """Record that work took `latency` seconds, with `load` in flight once it was sent.

        If this measurement becomes the base latency, it counts as at most `max_base` seconds.
        """
        self._measured_at = now
        self._peak_load = max(self._peak_load, load)
        self.latency = max(latency, LATENCY_DECAY * self.latency)
        # The smallest load builds no queue. So it also reveals that the path has become longer.
        if load <= self._minimum or latency < self._base:
            self._base = min(latency, max_base)
        if latency >= self.latency:  # this measurement is the recent peak
            # Put a floor on the load: a delay under light load is probably a stall.
            self._seconds_per_byte = (latency - self._base) / max(load, self._initial)
        allowed_latency = self._allowed_latency
        if latency > allowed_latency:  # too slow: shrink
            fitting_load = load * allowed_latency / latency
            self._size = max(self._minimum, min(self._size, fitting_load))
        elif 2 * latency > allowed_latency:  # near the limit: grow in proportion
            self._size = max(self._size, load * allowed_latency / latency)
        else:  # far below it: only double the load, because a short burst may overstate the rate
            self._size = max(self._size, 2 * load)

    def observe_at_most(self, load: int, latency: float, now: float) -> None:
        """Like `observe`, if part of `load` may have passed the bottleneck long before.

        That proves no rate, so the window does not grow. If the path turns out to be shorter, the
        window shrinks in proportion, or the next burst would queue for the old path's latency.
        """
        size_before = self._size
        allowed_before = self._allowed_latency
        self.observe(load, latency, now)
        fitting_size = size_before * self._allowed_latency / allowed_before
        self._size = min(self._size, size_before, max(fitting_size, self._initial))

    def halve(self, load: int) -> None:
        """Record that work was refused or lost, with `load` in flight once it was sent."""
        # No minimum applies, or the same small burst could be refused forever.
        self._size = min(self._size, load / 2)

    def lower_initial(self, size: int) -> None:
        """Lower the size to which an unused window shrinks, unless it is already lower."""
        self._initial = min(self._initial, size)

    @property
    def _allowed_latency(self) -> float:
        # Doubling the base keeps a long path busy although work is acknowledged in large pieces.
        return 2 * self._base + self._target

    def _review(self, now: float) -> None:
        is_recent = now < self._measured_at + REVIEW_INTERVAL
        proven = 2 * self._peak_load if is_recent else 0
        self._size = min(self._size, max(proven, self._initial))
        self._peak_load = 0
        self._review_at = now + REVIEW_INTERVAL

"""Simulated clocks."""

import math


class Clock:
    """A node's monotonic clock, which may differ from simulated time in offset and rate.

    Each `now` argument is a simulated time in seconds, and must never decrease.
    """

    __slots__ = ("_reading", "_since", "rate")

    def __init__(self) -> None:
        self.rate = 1.0
        """Seconds on this clock per second of simulated time."""

        self._since = 0.0
        self._reading = 0.0

    def reading(self, now: float) -> float:
        """Return the clock's reading at simulated time `now`."""
        return self._reading + self.rate * (now - self._since)

    def instant_of(self, reading: float, now: float) -> float:
        """Return the earliest simulated time, from `now` on, when the clock reaches `reading`."""
        instant = max(now, self._since + (reading - self._reading) / self.rate)
        while self.reading(instant) < reading:  # compensate for floating-point rounding
            instant = math.nextafter(instant, math.inf)
        return instant

    def set(self, now: float, *, rate: float | None = None, reading: float | None = None) -> None:
        """Change the clock's rate or reading, effective at `now`."""
        self._reading = self.reading(now) if reading is None else reading
        self._since = now
        self.rate = self.rate if rate is None else rate


class WorkClock:
    """The clock of a time budget. Simulated work takes no time, so each reading advances it."""

    def __init__(self, seconds_per_reading: float) -> None:
        self._step = seconds_per_reading
        self._reading = 0.0

    def read(self) -> float:
        """Advance the clock, and return its reading."""
        self._reading += self._step
        return self._reading

"""Records when locks and queue items were granted, at no cost to a grant.

Tokens only increase. So it is enough that each tick records the latest one.
"""

from bisect import bisect_left
from itertools import pairwise
from typing import Final

from paxos.objects._machine.state import RECORDS_GRANT_TIMES, query_since
from paxos.objects._machine.timers import TimerStore

PRECISION: Final = 32
"""Old records are thinned out, until the gap between two is up to their age divided by this."""

MAX_RECORDS: Final = 2000
"""How many records cause a thinning. It leaves fewer than 1,500, even after a century."""


class GrantTimeStore(TimerStore):
    """Adds the time for which each lock and item has been held."""

    @query_since(4)
    def held_for(self, tokens: list[int]) -> list[int]:
        """Return at least how many milliseconds ago each of these tokens was granted."""
        return [*map(self._held_for, tokens)]

    def _held_for(self, token: int) -> int:
        """Estimate the age of a token. Not deterministic, so only for queries."""
        granted_at = self._granted_at(token)
        return 0 if granted_at is None else self.now - granted_at + self.local_clock.since_tick()

    def _granted_at(self, token: int) -> int | None:
        """Return a log time by which a token had been granted, or None before the next tick."""
        place = bisect_left(self.grant_times, (token,))
        return self.grant_times[place][1] if place < len(self.grant_times) else None

    def _record_grant_time(self) -> None:
        """Record the latest token. Tokens only increase, so once per tick is enough."""
        if self.active_version >= RECORDS_GRANT_TIMES and self._granted_at(self.token) is None:
            self.grant_times.append((self.token, self.now))
            if len(self.grant_times) > MAX_RECORDS:
                self._thin_out()

    def _thin_out(self) -> None:
        """Drop each record whose tokens the next record describes precisely enough."""
        kept = self.grant_times[:1]
        for record, (_, next_time) in pairwise(self.grant_times[1:]):
            gap = next_time - kept[-1][1]
            if gap * PRECISION > self.now - next_time:
                kept.append(record)
        kept.append(self.grant_times[-1])
        self.grant_times[:] = kept

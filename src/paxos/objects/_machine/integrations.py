"""The commands that only the integrations use: hits of rate limits, and the early end of delays."""

from itertools import islice
from operator import sub
from typing import Final, TypeAlias

from msgspec.msgpack import decode, encode

from paxos.codec._decoders import msgpack_decoder
from paxos.objects._machine.queues import DELAYED, QueueStore
from paxos.objects._machine.state import SAFE_DEFAULTS
from paxos.state_machine._classes.application import command, query, validates_first

Hits: TypeAlias = list[tuple[int, int]]
"""The time in microseconds and the cost of each hit in a moving window, oldest first."""

MAX_HITS: Final = 200
"""How many hits a moving window stores separately. This bounds the size of each write."""

_HITS: Final = msgpack_decoder(Hits)


class IntegrationStore(QueueStore):
    """A command for hits returns whether each of them is admitted. `ttl` is in milliseconds."""

    @validates_first()
    @command(since=SAFE_DEFAULTS)
    def hit_sliding(
        self,
        name: str,
        kind: str,
        keys: tuple[bytes, bytes],
        overlap: float,
        limit: int,
        costs: list[int],
        ttl: int,
    ) -> list[bool]:
        """Count hits in the second of two windows. `overlap` is the weight of the first."""
        previous, current = (self._count_at(name, kind, key) for key in keys)
        verdicts, total = admit(costs, limit - int(previous * overlap) - current)
        if total:
            self.increment(name, kind, keys[1], total, ttl, None)
        return verdicts

    @validates_first()
    @command(since=SAFE_DEFAULTS)
    def hit_moving(
        self, name: str, kind: str, key: bytes, now: int, limit: int, costs: list[int], ttl: int
    ) -> list[bool]:
        """Add hits to a window of length `ttl`. `now` is the client's time in microseconds."""
        stored = self.get(name, kind, key)
        hits = [] if stored is None else hits_after(_HITS.decode(stored), now - 1000 * ttl)
        verdicts, total = admit(costs, limit - sum([cost for _, cost in hits]))
        if total > 0:
            add_hit(hits, now, total)
            self.put_for(name, kind, key, encode(hits), ttl)
        return verdicts

    def _count_at(self, name: str, kind: str, key: bytes) -> int:
        stored = self.get(name, kind, key)
        return 0 if stored is None else decode(stored, type=int)

    @command(since=SAFE_DEFAULTS)
    def end_delays_early(self, name: str, kind: str, count: int) -> None:
        """Make up to `count` delayed items of a queue ready, in the order of their arrival."""
        queue = self._lookup(name, kind)
        if queue is None:
            return
        for key in list(islice(queue.delayed, max(0, min(count, self.max_removed)))):
            self._cancel_timer((DELAYED, name, key))
            self._end_delay(queue, name, key)

    @query
    def waiting_counts(self, queues: list[tuple[str, str]]) -> list[tuple[int, int]]:
        """Count the ready and the delayed items of each queue, given its name and type."""
        found = [self._lookup(name, kind) for name, kind in queues]
        return [(0, 0) if it is None else (len(it.entries), len(it.delayed)) for it in found]


def admit(costs: list[int], room: int) -> tuple[list[bool], int]:
    """Return whether each hit still fits after the earlier ones, and the cost of those that do."""
    verdicts: list[bool] = []
    total = 0
    for cost in costs:
        fits = total + cost <= room
        verdicts.append(fits)
        if fits:
            total += cost
    return verdicts, total


def hits_after(hits: Hits, start: int) -> Hits:
    """Return the hits after a time. A stored negative cost earns no credit."""
    return [hit for hit in hits if hit[0] > start and hit[1] > 0]


def add_hit(hits: Hits, now: int, cost: int) -> None:
    """Add a hit to a moving window, and keep its size bounded."""
    hits.append((now, cost))
    hits.sort()  # the clocks of clients may differ
    if len(hits) > MAX_HITS:
        _merge_densest(hits)


def _merge_densest(hits: Hits) -> None:
    """Merge a hit into the next one, where they are densest. It then counts slightly longer."""
    times = [at for at, _ in hits]
    gaps = list(map(sub, times[2:], times))  # if each hit but the first and the last were removed
    index = gaps.index(min(gaps)) + 1
    _, earlier_cost = hits.pop(index)
    later_time, later_cost = hits[index]
    hits[index] = later_time, earlier_cost + later_cost

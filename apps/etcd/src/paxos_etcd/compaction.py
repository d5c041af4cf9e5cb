"""When the leader compacts the history on its own. No I/O."""

from collections import deque

from paxos_etcd.limits import Limits
from paxos_etcd.machine import SWEEP_LIMIT, Store

SAMPLES = 10
"""How often the revision is sampled during one period of `keep_seconds`."""


class Compactor:
    """Bounds the history by revisions, by age, and by the room that the quota leaves."""

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._samples: deque[tuple[float, int]] = deque()
        """Pairs of a time and the revision at that time."""

        self._expired = 0
        """The newest sampled revision that is older than `keep_seconds`."""

    def due(self, store: Store, now: float) -> int | None:
        """Return the revision to compact to, if any. Call this regularly, on followers too."""
        if not self._limits.compacts:
            return None
        revision = max(self._by_count(store), self._by_age(store, now), self._by_size(store))
        return revision if revision > max(store.state.compacted, 1) else None

    def _by_count(self, store: Store) -> int:
        state = store.state
        keep = self._limits.keep_revisions
        if keep and state.revision - state.compacted > keep + keep // 10:
            return state.revision - keep
        return 0

    def _by_age(self, store: Store, now: float) -> int:
        period = self._limits.keep_seconds
        samples = self._samples
        if not period:
            return 0
        if not samples or now >= samples[-1][0] + period / SAMPLES:
            samples.append((now, store.state.revision))
        while samples and samples[0][0] <= now - period:
            _, self._expired = samples.popleft()
        return self._expired

    def _by_size(self, store: Store) -> int:
        """Once the history takes half of the quota left by live data, shrink it to a quarter.

        The current revision is left to clients, whose scripts compact it and expect success.
        """
        keys = store.keys
        room = max(0, self._limits.quota_bytes - store.live_size)
        history_size = store.size - store.live_size
        is_sweeping = keys.oldest < store.state.compacted
        if history_size <= room // 2 or is_sweeping:
            return 0
        revision = 0
        for record in keys.changes(keys.oldest + 1, SWEEP_LIMIT):
            if history_size <= room // 4:
                break
            revision = record.mod_revision
            # Compacting a change frees the record that it replaced.
            previous = keys.get(record.key, (record.mod_revision, record.step))
            if previous is not None:
                history_size -= previous.size
            if not record.version:  # a deletion also frees its own record
                history_size -= record.size
        return min(revision, store.state.revision - 1)

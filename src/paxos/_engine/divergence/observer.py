"""Follows a replica from its first replayed entry on, and feeds both comparisons."""

from collections.abc import Callable
from typing import Any

from paxos._engine.divergence.comparison import Comparison
from paxos._engine.divergence.first_run import Sample
from paxos._engine.divergence.replay import ReplayCheck
from paxos._engine.divergence.sampler import SMALL_BYTES, Sampler
from paxos._engine.pacing.budget import Clock
from paxos.log.entries import Commands, Entry
from paxos.state_machine._calls.markers import ACKNOWLEDGMENT, COMPARISON
from paxos.state_machine._calls.sessions import Outcome
from paxos.state_machine._disk.stored import durable_receipts
from paxos.state_machine._inspection.checksums import Checksummer
from paxos.state_machine._replica.executor import ReplicaObserver
from paxos.state_machine._replica.replica import (
    Replica,
    executor_of,
)


class Observer(ReplicaObserver):
    """Collects the results, digests and samples of a replica that has not applied anything yet."""

    def __init__(
        self, replica: Replica[Any], replay: ReplayCheck, epoch: int, clock: Clock
    ) -> None:
        self.replay = replay
        self.comparison = Comparison(replica.applied_below, replica.digest, epoch)
        self.sampler = Sampler(replica, clock)
        self.on_change: Callable[[], None] | None = None
        """Called after each event. It is None until the node runs."""

        self.on_marker: Callable[[], None] | None = None
        self.after_entry: Callable[[], None] | None = None
        self.after_install: Callable[[], None] | None = None
        """Called before `on_change`. `after_entry` is None without a database."""

        self._replica = replica
        executor_of(replica).observer = self

    def on_entry(self, slot: int, entry: Entry[bytes], outcomes: list[Outcome]) -> None:
        """Raises `LostCommandError` or `ChangedReplayError`."""
        applied_below = slot + 1
        self.comparison.history.append(self._replica.digest)
        if isinstance(entry, Commands) and self.replay.check_entry(slot, entry, outcomes):
            self._on_failed_commands(slot, entry, outcomes)
        elif self.replay.is_replaying:
            self.replay.end_entry()
        if self.on_change is not None:
            if applied_below % self.sampler.stride == 0:
                self.sample()
            if self.after_entry is not None:
                self.after_entry()
            self.on_change()

    def _on_failed_commands(
        self, slot: int, entry: Commands[bytes], outcomes: list[Outcome]
    ) -> None:
        """Finish an entry that may have an acknowledgment or a marker."""
        if ACKNOWLEDGMENT in entry.commands:
            self.comparison.acknowledge(slot + 1, self._replica.digest)
        if self.replay.is_replaying:
            self.replay.end_entry()
        if COMPARISON not in entry.commands:
            return
        if len(outcomes) == 1:  # no call or timer has run beside it
            self.comparison.add_marker(slot)
        if self.on_marker is not None:
            self.on_marker()

    def on_snapshot(self, applied_below: int, checksummer: Checksummer) -> None:
        self.replay.doubtful.clear()
        self.sampler.record_sizes(checksummer.sizes)
        self.comparison.add_state(Sample(applied_below, checksummer.checksums))
        if self.on_change is not None:
            self.on_change()

    def on_install(self, checksummer: Checksummer) -> None:
        applied_below = self._replica.applied_below
        if self.after_install is not None:  # otherwise, the node is loading its own snapshot
            self.after_install()
        self.replay.skip_to(applied_below)
        self.comparison.start_over(applied_below, self._replica.digest)
        self.on_snapshot(applied_below, checksummer)

    def commit_storage(self) -> None:
        """Commit the commands that a database has run so far."""
        receipts = durable_receipts(self._replica.machine)
        if receipts is not None:
            receipts.commit_early()

    def sample(self, max_bytes: int = SMALL_BYTES) -> None:
        """Sample the current state, for the peers and for the next replay."""
        sample = self.sampler.take(max_bytes)
        if sample is not None:
            self.comparison.add_state(sample)
            self.replay.record_state(sample)

"""Connects the check of a replay to the files of a data directory."""

import asyncio
import logging
import secrets
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any

from paxos._engine.divergence.findings import describe_replay
from paxos._engine.divergence.first_run import FirstRun, FirstRunOwner, Sample, handles_in
from paxos._engine.divergence.observer import Observer
from paxos._engine.divergence.replay import ReplayCheck
from paxos._engine.replication.catch_up import catch_up
from paxos._engine.storage.storage_upkeep import is_partial
from paxos.durable.disk import Disk, real_disk
from paxos.durable.errors import StorageError
from paxos.log.entries import Commands, Entry
from paxos.messages import Proposal
from paxos.runtime._data_dir.results import ResultsFile
from paxos.runtime._data_dir.verdict import VerdictFile
from paxos.runtime._driver.disk_thread import DiskThread, on_the_loop
from paxos.runtime._driver.loading import apply_in_steps, restored
from paxos.runtime._recovery.own_copy import forget_own_copy, is_own_copy, record_own_copy
from paxos.state_machine._calls.combined import OWN, own_machine
from paxos.state_machine._calls.sessions import ActivateVersion, Migrate, decode_requests
from paxos.state_machine._disk.stored import disk_machine_in, durable_receipts
from paxos.state_machine._errors import MachineError
from paxos.state_machine._inspection.checksums import Checksummer
from paxos.state_machine._replica.replica import Replica, executor_of
from paxos.state_machine._replica.snapshots import MAX_COMPARED, Description
from paxos.store._disk_tasks import DiskTask, FinishSnapshot, InstallFetched
from paxos.store._log_store import LogStore, files_of
from paxos.store._task_results import Chunks

log = logging.getLogger("paxos.runtime")


class CheckedReplay:
    """Observes a new replica. All calls block, except for `record_large_state`."""

    def __init__(
        self,
        replica: Replica[Any],
        store: LogStore,
        data_dir: Path,
        disk: Disk | None,
        *,
        accepts_loss: bool,
        accepts_changes: bool,
    ) -> None:
        self._replica = replica
        self._store = store
        self._has_database = durable_receipts(replica.machine) is not None
        self._node_id = store.owner.node_id
        self._data_dir = data_dir.absolute()
        self.verdict_file = VerdictFile(self._data_dir, store.owner.incarnation, disk)
        owner = FirstRunOwner(store.owner.incarnation, store.machine)
        self._file = ResultsFile(disk or real_disk(), self._data_dir, owner)
        first_run = self._file.read()
        self.former_handles = handles_in(first_run)

        logged = range(self._snapshot_below, store.state.first + len(store.state.votes))
        if accepts_changes:
            executor_of(replica).accepts_rows_below = logged.stop
        self._check = ReplayCheck(
            replica, first_run, logged, accepts_loss=accepts_loss, accepts_changes=accepts_changes
        )
        self.observer = Observer(replica, self._check, secrets.randbits(61), time.monotonic)

    def replay(self, chunks: Chunks | None) -> None:
        """Load the snapshot, and apply the entries that are known to be chosen."""
        catch_up(self._replica, self._store, chunks, restore=self._restore, apply=self._apply)

    @property
    def has_recorded_votes(self) -> bool:
        """Whether the results cover entries that are not known to be chosen, as after a kill."""
        return self._check.recorded_below > self._store.chosen_below

    def replay_votes(self) -> None:
        """Also check those entries. They may not be the chosen ones, so discard the replica."""
        state = self._store.state
        for vote in state.votes[self._replica.applied_below - state.first :]:
            if not self._check.is_replaying or not isinstance(vote, Proposal):
                return
            if self._has_database and _may_migrate(vote.value):  # that would commit
                return
            self._apply(self._replica, [vote.value])

    def _restore(self, replica: Replica[Any], description: Description, chunks: Chunks) -> None:
        loaded = restored(replica, description, chunks)
        receipts = durable_receipts(loaded.machine)
        if receipts is not None and self._has_own_copy():
            receipts.storage.keep_if_ahead(receipts.applied)
        on_the_loop(partial(replica.install, loaded))

    def _has_own_copy(self) -> bool:
        snapshot = self._store.snapshot
        return snapshot is not None and is_own_copy(self._data_dir, snapshot)

    def _apply(self, replica: Replica[Any], entries: Iterable[Entry[bytes]]) -> None:
        """Apply entries, and pause at the slot of the last clean stop to compare a large state."""
        rest = iter(entries)
        expected = self._check.expected_stop_state
        if expected is not None and expected.checksums:
            apply_in_steps(replica, islice(rest, expected.applied_below - replica.applied_below))
            if replica.applied_below == expected.applied_below:
                checksummer = Checksummer(replica.machine)
                steps = self._read_own_state(checksummer)
                while on_the_loop(lambda: next(steps, False)):
                    pass
                self._check.check_stop_state(checksummer.checksums)
        apply_in_steps(replica, rest)

    def before_task(self, task: DiskTask) -> None:
        """Record where a copy of a database comes from, before a task installs it."""
        if not self._has_database:
            return
        if isinstance(task, InstallFetched):
            with suppress(StorageError):  # a lack of file descriptors must not stop the node
                forget_own_copy(self._data_dir)
        elif isinstance(task, FinishSnapshot) and not is_partial(task.info):
            record_own_copy(self._data_dir, task.info, self._store.snapshot)

    async def record_large_state(self, disk_thread: DiskThread) -> None:
        """After a clean stop, read a state that is too large for one step of the event loop."""
        replica = self._replica
        is_large = self.observer.sampler.is_larger(OWN, MAX_COMPARED)
        is_replayed = replica.applied_below > self._snapshot_below
        if not is_large or not is_replayed or disk_machine_in(replica.machine) is not None:
            return
        if not self._check.may_record_state:
            return
        checksummer = Checksummer(replica.machine)
        for _ in self._read_own_state(checksummer):
            await asyncio.sleep(0)
        self._check.record_stop_state(Sample(replica.applied_below, checksummer.checksums))
        save = partial(self.save, self._check.take_unsaved(), sync=True)
        disk_thread.perform(save, lambda _result, _error: None)  # `save` logs a failure

    def _read_own_state(self, checksummer: Checksummer) -> Iterator[bool]:
        """Yield True after each step. For timers and jobs, each entry's result suffices."""
        with suppress(MachineError):  # the next snapshot reports it
            for _ in checksummer.read_in_steps(OWN, own_machine(self._replica.machine)):
                yield True

    def finish(self) -> None:
        """After the replay, report and record what it has found.

        Raises `LostCommandError` or `ChangedReplayError` before it writes anything. Otherwise, the
        start is accepted, and the directory gets the current format. Up to here, a start must write
        only what the release of the directory would, so that it can be used again after a refusal.
        """
        check = self._check
        state = self._store.state
        for slot, vote in enumerate(state.votes, start=state.first):
            if isinstance(vote, Proposal):
                check.check_vote(slot, vote.value)
        check.check_code()
        if (removed_apply := executor_of(self._replica).removed_apply) is not None:
            unapplied = state.votes[self._replica.applied_below - state.first :]
            entries = [vote.value for vote in unapplied if isinstance(vote, Proposal)]
            removed_apply.check_votes(self._replica.machine, entries)
        files_of(self._store).upgrade_format()
        for name, where in check.doubtful.items():
            log.warning(
                "%s cannot decode the command %s %s, and has no record of its result. If "
                "earlier code ran it, its data is missing: go back to that code",
                self._node_id,
                name,
                where,
            )
        for error in check.edited_timers:
            log.error("%s", error)
        if check.difference is not None:
            log.error("%s", describe_replay(self._node_id, check.difference))
        check.is_unreported = False
        self.save(check.take_unsaved())

    def saves_quickly(self, first_run: FirstRun) -> bool:
        """Whether `save` needs no sync. The event loop may ask while the disk thread is idle."""
        return self._file.is_quick(first_run, self._snapshot_below)

    def save(self, first_run: FirstRun, *, sync: bool = False) -> None:
        """Add a page to the file of results."""
        self._file.save(first_run, self._snapshot_below, sync=sync)

    @property
    def _snapshot_below(self) -> int:
        snapshot = self._store.snapshot
        return 0 if snapshot is None else snapshot.chosen_below


def _may_migrate(entry: Entry[bytes]) -> bool:
    requests = decode_requests(entry.commands) if isinstance(entry, Commands) else ()
    return any(isinstance(request, ActivateVersion | Migrate) for request in requests)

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

from msgspec.structs import replace

from paxos._engine.divergence.findings import EARLIER_STATE, MANUAL, describe_replay
from paxos._engine.divergence.observer import Observer
from paxos._engine.divergence.record import RecordOwner, RunRecord, Sample
from paxos._engine.divergence.replay import ReplayCheck
from paxos._engine.divergence.rewrites import Refusing, Rewrite
from paxos._engine.divergence.verdict import NodeHistory
from paxos._engine.replication.catch_up import catch_up
from paxos._engine.storage.storage_upkeep import is_partial
from paxos.durable.disk import Disk, real_disk
from paxos.durable.errors import StorageError
from paxos.errors import FaultError
from paxos.log.entries import Entry
from paxos.messages import Proposal
from paxos.runtime._data_dir.results import ResultsFile
from paxos.runtime._data_dir.verdict import VerdictFile
from paxos.runtime._driver.disk_thread import DiskThread, on_the_loop
from paxos.runtime._driver.loading import apply_in_steps, restored
from paxos.runtime._recovery.earlier_database import keep_database
from paxos.runtime._recovery.earlier_state import has_earlier_state
from paxos.runtime._recovery.kept_copies import keep_state, make_room
from paxos.runtime._recovery.own_copy import forget_own_copy, is_own_copy, record_own_copy
from paxos.state_machine._calls.composite import OWN, own_machine
from paxos.state_machine._disk.stored import disk_machine_in, durable_receipts
from paxos.state_machine._errors import MachineError
from paxos.state_machine._inspection.checksums import Checksummer
from paxos.state_machine._replica.replica import Replica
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
        refusing: Refusing,
    ) -> None:
        self._replica = replica
        self._store = store
        self._has_database = durable_receipts(replica.machine) is not None
        self._node_id = store.owner.node_id
        self._data_dir = data_dir.absolute()
        self._disk = disk or real_disk()
        self.verdict_file = VerdictFile(self._data_dir, store.owner.incarnation, disk)
        owner = RecordOwner(store.owner.incarnation, store.machine)
        self._file = ResultsFile(self._disk, self._data_dir, owner)
        record = self._file.read()
        self._must_keep_copy = record.is_unresolved
        """Whether the copy of an earlier state belongs to a difference that is not resolved."""

        logged = range(self._snapshot_below, store.state.first + len(store.state.votes))
        self._check = ReplayCheck(
            replica, record, logged, accepts_loss=accepts_loss, refusing=refusing
        )
        self.observer = Observer(replica, self._check, secrets.randbits(61), time.monotonic)
        self.history = self._history_after_restart()
        self._check.note_earlier_answers(self.history.answers.below)
        self._install_refusal: FaultError | None = None

    def _history_after_restart(self) -> NodeHistory:
        history = self.verdict_file.at_start
        state = self._store.state
        recorded_below = self._check.recorded_below
        ran_below = max(self._check.logged.stop, recorded_below)
        was_last_leader = state.promised.node_id == self._node_id
        led_below = ran_below if was_last_leader else 0
        answers = history.answers.after_restart(state.ballot, ran_below, led_below, recorded_below)
        return replace(history, answers=answers)

    def replay(self, chunks: Chunks | None) -> None:
        """Load the snapshot, and apply the entries that are known to be chosen."""
        self._watch_commits()
        try:
            catch_up(self._replica, self._store, chunks, restore=self._restore, apply=self._apply)
        except MachineError as error:
            rewrite = self._check.rewrite
            if rewrite is None:
                raise
            raise self._check.rewrites.error(rewrite, self._node_id) from error

    def _restore(self, replica: Replica[Any], description: Description, chunks: Chunks) -> None:
        loaded = restored(replica, description, chunks)
        receipts = durable_receipts(loaded.machine)
        if receipts is not None and self._has_own_copy():
            receipts.storage.keep_if_ahead(receipts.applied)
        on_the_loop(partial(replica.install, loaded))
        self._watch_commits()  # of the new machine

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

    def _watch_commits(self) -> None:
        receipts = durable_receipts(self._replica.machine)
        if receipts is not None:
            receipts.before_commit = self._before_commit

    def before_task(self, task: DiskTask) -> None:
        """Record where a copy of a database comes from, before a task installs it."""
        if isinstance(task, InstallFetched) and self._install_refusal is not None:
            raise self._install_refusal
        if not self._has_database:
            return
        if isinstance(task, InstallFetched):
            self._before_install()
        elif isinstance(task, FinishSnapshot) and not is_partial(task.info):
            record_own_copy(self._data_dir, task.info, self._store.snapshot)

    def _before_install(self) -> None:
        """Keep a restarted node from claiming that it ran the entries in a peer's snapshot."""
        with suppress(StorageError):  # the history is rewritten after the install
            forget_own_copy(self._data_dir)
            # An interrupted replacement resumes only if the run of its cause is known.
            verdict = self.verdict_file.read().verdict
            self.verdict_file.end_runs(0 if verdict is None else verdict.cause.last + 1)

    def _before_commit(self) -> None:
        """Keep a restart from mistaking the commands of this process for those of the last one."""
        start = self.observer.first_executed
        if start is None:  # that entry is still being applied
            start = self._replica.applied_below
        with suppress(StorageError):  # a lack of file descriptors must not stop the node
            self.verdict_file.end_earlier_runs(start)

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
        self._check.record_stop()
        self._check.record_stop_state(Sample(replica.applied_below, checksummer.checksums))
        save = partial(self.save, self._check.take_unsaved(), sync=True)
        disk_thread.perform(save, lambda _result, _error: None)  # `save` logs a failure

    def _read_own_state(self, checksummer: Checksummer) -> Iterator[bool]:
        """Yield True after each step. For timers and jobs, each entry's record suffices."""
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
        if check.rewrite is not None:
            self._prepare_probation(check.rewrite)
        files_of(self._store).upgrade_format()
        if check.is_provisional:  # the running node continues
            return
        for name, where in check.doubtful.items():
            log.warning(
                "%s cannot decode the command %s %s, and has no record of its result. If "
                "earlier code ran it, its data is missing: go back to that code",
                self._node_id,
                name,
                where,
            )
        if check.difference is not None:
            is_old = check.runs_old_code
            log.error("%s", describe_replay(self._node_id, check.difference, runs_old_code=is_old))
        if check.is_unreported or check.doubtful:
            check.is_unreported = False
            self.keep_earlier_state()
        self._save_need_for_marker()
        self.save(check.take_unsaved())

    def _save_need_for_marker(self) -> None:
        """Call this before the new code is recorded: after that, a restart sees no edit."""
        if self._check.rewrites.edited and not self.history.wants_marker:
            with suppress(StorageError):  # the running node saves it too
                self.verdict_file.write(replace(self.history, wants_marker=True))

    def _prepare_probation(self, rewrite: Rewrite) -> None:
        """Raise `ChangedReplayError` if no peer could confirm the replay.

        Asking one writes to the log, after which an earlier release could not open it.
        """
        members = self._store.state.configurations.newest.quorums.members
        is_alone = members == (self._node_id,)
        cannot_ask = is_alone or files_of(self._store).has_earlier_format
        if cannot_ask or self._check.rewrites.changes_answers(self.history.answers.below):
            raise self._check.rewrites.error(rewrite, self._node_id)

    def saves_quickly(self, record: RunRecord) -> bool:
        """Whether `save` needs no sync. The event loop may ask while the disk thread is idle."""
        return self._file.is_quick(record, self._snapshot_below)

    def save(self, record: RunRecord, *, sync: bool = False) -> None:
        """Add a page to the record."""
        self._must_keep_copy = record.is_unresolved
        try:
            self._save_unrecorded_answers()
        except StorageError as error:
            self._file.report_failure(error)
        else:
            self._file.save(record, self._snapshot_below, sync=sync)

    def _save_unrecorded_answers(self) -> None:
        """Prevent a later restart from mistaking replayed results for those sent to clients."""
        file = self.verdict_file
        has_new_slots = self.history.answers.unrecorded != file.at_start.answers.unrecorded
        if has_new_slots and not file.was_written:
            file.write(self.history)

    def keep_earlier_state(self) -> None:
        """Copy the snapshot and the log, unless an unresolved replay already has a copy."""
        if self._has_database:  # it holds only the present state
            return
        try:
            if not (self._must_keep_copy and has_earlier_state(self._disk, self._data_dir)):
                keep_state(self._disk, self._data_dir)
        except (OSError, StorageError) as error:
            self._log_missing_copy(str(error))
            return
        self._must_keep_copy = True
        log.warning(
            "%s keeps its snapshot and log from before the first unresolved difference. To recover "
            "that state, run `paxos backup --data-dir %s --with OLD.py:CLASS FILE`",
            self._node_id,
            self._data_dir / EARLIER_STATE,
        )

    def _log_missing_copy(self, cause: str) -> None:
        log.error(
            "%s cannot keep its earlier state, which its next snapshot discards. Stop it, and "
            "copy its data directory: %s",
            self._node_id,
            cause,
        )

    def keep_database(self) -> bool:
        """Ask for the database to outlast its replacement. Return whether there is room."""
        try:
            make_room(self._disk, self._data_dir)
            return keep_database(self._data_dir)
        except (OSError, StorageError) as error:
            log.warning("%s cannot keep its earlier state: %s", self._node_id, error)
            return False

    def keep_overwritten(self, history: NodeHistory) -> None:
        """Keep the state before a peer's snapshot replaces it, or else forbid that."""
        try:
            keep_state(self._disk, self._data_dir)
            self.verdict_file.write(history)
        except (OSError, StorageError) as error:
            self._refuse_install(str(error))

    def _refuse_install(self, cause: str) -> None:
        self._install_refusal = FaultError(
            f"{self._node_id} needs a peer's snapshot, but its own state may differ, and it cannot "
            f"keep a copy of that: {cause}. The data directory is intact. Fix the cause, for "
            "example by freeing disk space, and restart the node. "
            f"See {MANUAL}#recover-the-earlier-state"
        )

    @property
    def _snapshot_below(self) -> int:
        snapshot = self._store.snapshot
        return 0 if snapshot is None else snapshot.chosen_below

"""Replaces the files that another program has deleted, or stops voting if it cannot."""

import asyncio
import logging
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

from paxos._engine.events import SnapshotWanted, StepDown
from paxos._engine.log_service import LogService, controls_of
from paxos._engine.reports.advice import lost_directory
from paxos.durable.errors import LostError, StorageError
from paxos.machine import Tick
from paxos.runtime._driver.loop import AsyncioWorld
from paxos.runtime._process.log_once import log_once
from paxos.state_machine._database.storage import Storage
from paxos.state_machine._disk.stored import durable_receipts
from paxos.state_machine._trust import Doubt
from paxos.store._log_store import LogStore, files_of

CHECK_INTERVAL: Final = 5.0
MAX_CHECK_INTERVAL: Final = 60.0
"""Seconds between two checks. The interval doubles while a file stays missing."""

LAST_CHECK_TIMEOUT: Final = 0.5
SNAPSHOT_TIMEOUT: Final = 60.0
"""Seconds that a stopping node waits for its last check, and for a snapshot that it then needs."""

POLL_INTERVAL: Final = 0.05

log = logging.getLogger("paxos.runtime")


class _Findings(NamedTuple):
    deleted: list[str]
    """The files that were found missing."""

    remaining: list[str]
    """Those that only a new snapshot can replace."""

    is_directory_lost: bool = False


class FileWatch:
    """Checks a node's data directory regularly, and before the node stops."""

    def __init__(
        self, world: AsyncioWorld[Any, Any], service: LogService[Any], store: LogStore
    ) -> None:
        self._world = world
        self._service = service
        self._store = store
        self._files = files_of(store)
        self._interval = CHECK_INTERVAL
        self._world.background.call_later(self._interval, self._check)
        self._needed_snapshot = False
        """Whether the last check has found a file that only a snapshot replaces."""

        self._warn = log_once(log.warning)

    async def finish(self) -> None:
        """Check once more, and wait for the snapshot that replaces a missing file."""
        with suppress(TimeoutError):
            async with asyncio.timeout(LAST_CHECK_TIMEOUT):
                await self._check().wait()
        # The check itself may still be copying files.
        if not (self._files.known_missing or self._needed_snapshot):
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(SNAPSHOT_TIMEOUT):
                await self._wait_for_snapshot()  # it may have begun too early to cover the files
                await self._check().wait()
                await self._wait_for_snapshot()

    async def _wait_for_snapshot(self) -> None:
        while controls_of(self._service).schedule.is_taking and not self._world.is_closed:  # noqa: ASYNC110 - no event marks its end
            await asyncio.sleep(POLL_INTERVAL)

    def _check(self) -> asyncio.Event:
        """Start a check. The result is set when it has ended."""
        ended = asyncio.Event()
        if self._world.is_closed:
            ended.set()
            return ended
        storage = self._storage()
        work = partial(_repair, self._store, storage)
        self._world.disk.perform(work, partial(self._checked, ended, storage))
        return ended

    def _storage(self) -> Storage | None:
        receipts = durable_receipts(self._service.replica.machine)
        return None if receipts is None else receipts.storage

    def _checked(
        self,
        ended: asyncio.Event,
        storage: Storage | None,
        findings: _Findings | None,
        error: BaseException | None,
    ) -> None:
        ended.set()
        if self._world.is_closed:
            return
        if error is not None and not (isinstance(error, StorageError) and self._files.is_usable):
            self._world.fail(error)
            return
        needs_snapshot = findings is not None and bool(findings.remaining)
        is_unresolved = needs_snapshot or error is not None
        delay = self._interval if is_unresolved else CHECK_INTERVAL
        self._interval = min(2 * delay, MAX_CHECK_INTERVAL) if is_unresolved else CHECK_INTERVAL
        self._world.background.call_later(delay, self._check)
        if needs_snapshot and not self._needed_snapshot and storage is not None:
            self._world.feed(StepDown())  # it applies nothing while it copies a storage
        self._needed_snapshot = needs_snapshot
        if needs_snapshot:
            self._world.feed(SnapshotWanted())
        if findings is None:
            self._warn(f"{self._store.owner.node_id} cannot check or replace its files: {error}")
            return
        self.record_directory(is_lost=findings.is_directory_lost)
        if storage is self._storage():  # otherwise, the node itself has replaced its files
            self._report(findings)

    def record_directory(self, *, is_lost: bool) -> None:
        """Stop voting and serving while the data directory is gone."""
        trust = controls_of(self._service).requests.trust
        was_lost = Doubt.NO_DIRECTORY in trust.doubts
        if is_lost == was_lost:
            return
        node_id = self._store.owner.node_id
        if is_lost:
            self._world.feed(StepDown())
            log.error("%s neither votes nor serves: %s", node_id, lost_directory(node_id))
        else:
            log.warning("%s votes again, because its data directory is back", node_id)
        trust.set(Doubt.NO_DIRECTORY, "the node's data directory is gone" if is_lost else "")
        self._world.feed(Tick())  # this sends the replies to waiting clients

    def _report(self, findings: _Findings) -> None:
        node_id = self._store.owner.node_id
        if findings.deleted:
            self._warn(
                f"{node_id} is replacing files that were deleted from its data directory: "
                f"{', '.join(findings.deleted)}. Keep cleanup jobs away from that directory"
            )


def _repair(store: LogStore, storage: Storage | None) -> _Findings:
    """Restore the files that are still open, and drop unneeded ones. Runs on the disk thread."""
    files = files_of(store)
    of_storage = [] if storage is None else storage.missing_files()
    try:
        deleted = files.missing_files()
    except LostError:
        return _Findings([], [], is_directory_lost=True)
    if not deleted:
        return _Findings(of_storage, of_storage)
    files.restore_files()
    remaining = files.missing_files()
    # Until a missing snapshot is replaced, the old segments may be the only copy of their entries.
    if remaining and not any(name.startswith("snapshot") for name in remaining):
        store.trim()
    return _Findings(deleted + of_storage, files.missing_files() + of_storage)

"""The file with the results against which a replay is checked."""

import logging
from contextlib import suppress
from pathlib import Path
from typing import Final

from paxos._engine.divergence.findings import Difference
from paxos._engine.divergence.first_run import (
    FirstRun,
    FirstRunOwner,
    Header,
    Page,
    compacted,
    decode_first_run,
    encode_page,
)
from paxos.durable.disk import Directory, Disk
from paxos.durable.errors import DiskError, LostError, StorageError

RESULTS_FILE: Final = "results"

MIN_COMPACTED_BYTES: Final = 64 << 10
"""A smaller file is not worth the sync of a compaction."""

log = logging.getLogger("paxos.runtime")


def read_results(directory: Directory) -> bytes:
    """Return the contents of the file, or no bytes if it is missing or unreadable."""
    with suppress(LostError, DiskError):
        file = directory.open(RESULTS_FILE)
        return file.read(file.size)
    return b""


class ResultsFile:
    """Writes the file, in a data directory that the caller has locked. All calls block."""

    def __init__(self, disk: Disk, data_dir: Path, owner: FirstRunOwner) -> None:
        self._disk = disk
        self._data_dir = data_dir
        self._owner = owner
        self._header: Header | None = None
        """The header that this process has written."""

        self._size = 0
        self._compacted_below = 0
        self._difference: Difference | None = None
        self._has_failed = False

    def read(self) -> FirstRun:
        """Return what an earlier process has recorded."""
        with Directory(self._disk, self._data_dir) as directory:
            return decode_first_run(read_results(directory), self._owner)

    def is_quick(self, first_run: FirstRun, snapshot_below: int) -> bool:
        """Whether `save` would only append to the page cache. This does not block."""
        return not (self._must_rewrite(first_run, snapshot_below) or self._must_sync(first_run))

    def _must_rewrite(self, first_run: FirstRun, snapshot_below: int) -> bool:
        is_outdated = snapshot_below > self._compacted_below and self._size > MIN_COMPACTED_BYTES
        return is_outdated or Header(self._owner, first_run.code) != self._header

    def _must_sync(self, first_run: FirstRun) -> bool:
        return first_run.page.difference != self._difference

    def save(self, first_run: FirstRun, snapshot_below: int, *, sync: bool = False) -> None:
        """Add a page. A failure only weakens the next check, so it is just logged."""
        page = first_run.page
        try:
            with Directory(self._disk, self._data_dir) as directory:
                if self._must_rewrite(first_run, snapshot_below):
                    header = Header(self._owner, first_run.code)
                    self._rewrite(directory, header, page, snapshot_below)
                else:
                    self._append(directory, page, sync=sync or self._must_sync(first_run))
        except StorageError as error:
            self.report_failure(error)
            if isinstance(error, LostError):
                self._header = None
        else:
            self._difference = page.difference
            self._has_failed = False

    def report_failure(self, error: StorageError) -> None:
        """Warn that a page was not saved, once per series of failures."""
        if not self._has_failed:
            log.warning("cannot record results, so a replay is not fully checked: %s", error)
        self._has_failed = True

    def _append(self, directory: Directory, page: Page, *, sync: bool) -> None:
        frame = encode_page(page)
        file = directory.open(RESULTS_FILE, writable=True)
        file.write(self._size, frame)
        self._size += len(frame)
        if sync:
            file.sync()

    def _rewrite(
        self, directory: Directory, header: Header, page: Page, snapshot_below: int
    ) -> None:
        self._compacted_below = snapshot_below  # after a failure, wait for the next snapshot
        data = compacted(read_results(directory), header, snapshot_below) + encode_page(page)
        unfinished = f"{RESULTS_FILE}.new"
        file = directory.create(unfinished)
        file.write(0, data)
        file.sync()
        directory.rename(unfinished, RESULTS_FILE)
        self._header = header
        self._size = len(data)
        directory.sync()

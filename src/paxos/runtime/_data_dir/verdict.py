"""The file with a node's verdict, and the runs that built its database. Old releases ignore it."""

from contextlib import suppress
from pathlib import Path
from threading import RLock
from typing import Final

from msgspec import msgpack

from paxos.codec.decision import UNREADABLE
from paxos.codec.decoders import msgpack_decoder
from paxos.durable.disk import Directory, Disk, real_disk
from paxos.durable.errors import StorageError
from paxos.engine._divergence.verdict import NodeHistory, Run
from paxos.runtime._data_dir.small_files import read_small_file, write_small_file

VERDICT_FILE: Final = "verdict"
VERSION: Final = 1

_contents = msgpack_decoder(tuple[str, NodeHistory])


class VerdictFile:
    """The file of the node with this incarnation. All calls block, and raise `StorageError`."""

    def __init__(self, data_dir: Path, incarnation: str, disk: Disk | None = None) -> None:
        self.data_dir = data_dir
        self._incarnation = incarnation
        self._disk = disk or real_disk()
        self._lock = RLock()  # a database commits on the event loop, not on the disk thread
        self.at_start = self.read()
        self._have_earlier_runs_ended = not self.at_start.runs

    def read(self) -> NodeHistory:
        """Return the history. It is empty if the file is missing, damaged, or of another node."""
        data = read_small_file(self._disk, self.data_dir / VERDICT_FILE, VERSION)
        with suppress(*UNREADABLE):
            incarnation, history = _contents.decode(data)
            if incarnation == self._incarnation:
                return history
        return NodeHistory()

    def write(self, history: NodeHistory) -> None:
        """Save the history atomically, in a directory that the caller has locked."""
        data = msgpack.encode((self._incarnation, history))
        with self._lock:
            write_small_file(self._disk, self.data_dir / VERDICT_FILE, VERSION, data)
            if history.runs != self.at_start.runs:
                self._have_earlier_runs_ended = True

    def end_earlier_runs(self, slot: int) -> None:
        """Before a commit, record that this process has run the entries from this slot on.

        Otherwise, a restart would credit them to the process that was running when they were new.
        This raises no `StorageError`, because a node must be able to run on a full disk.
        """
        if self._have_earlier_runs_ended:
            return
        with self._lock, suppress(StorageError):
            if not self._have_earlier_runs_ended:  # the disk thread may have just written the run
                self._write_or_remove(self.read().with_run(Run(slot)))
                self._have_earlier_runs_ended = True

    def _write_or_remove(self, history: NodeHistory) -> None:
        """It is safe to forget the runs, but not a verdict."""
        try:
            self.write(history)
        except StorageError:
            if history.verdict is not None:
                raise
            with Directory(self._disk, self.data_dir) as directory:
                directory.remove(VERDICT_FILE)
                directory.sync()

"""The interface to a storage that follows records. It knows nothing about SQL.

A replica only queues the statements of each chosen step. Other threads run them, so that a long
one never blocks the event loop. So the rows are *behind* their replica until `commit`.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from datetime import datetime
from typing import Any, Final, NamedTuple
from zlib import crc32

from paxos.state_machine._database.storage import Space

effect_followers: Final[list[Callable[[Callable[[], None]], None]]] = []
"""Each learns of a command's timers and jobs, so that a rollback of rows can take them back.

It gets a function that withdraws the new one, and all later ones.
"""


def step_mark(statements: bytes) -> bytes:
    """Return what a commit stores of its last step, to reveal a log that has another one."""
    return crc32(statements).to_bytes(4)


class Written(NamedTuple):
    """What one run of a command or migration has done to the rows."""

    statements: bytes = b""
    error: BaseException | None = None
    """Why the run must be undone, whatever the user's code has made of that."""

    wants_scan: bool = False


class RowsFork(ABC):
    """A leader's steps that are not chosen yet. Only its own commands see them."""

    is_stale: bool = False
    """Whether its steps were undone. Then it runs nothing more."""

    @abstractmethod
    def run_series(self, series: Callable[[], None]) -> None:
        """Run the chosen steps that are queued. Unless stale, then let a function run commands."""

    @abstractmethod
    def run(
        self,
        command: Callable[[], bool],
        now: datetime,
        *,
        migrates: bool = False,
        has_checksums: bool = True,
    ) -> Written:
        """Run a command, which returns whether it is undone, and never raises. `end` follows.

        One that `migrates` must be the only step that is not chosen.
        """

    @abstractmethod
    def migrate(self, first: int, last: int, now: datetime, *, is_new: bool) -> Written:
        """Run this code's migrations, as the only step that is not chosen. `end` must follow."""

    @abstractmethod
    def used_bytes(self) -> int:
        """Return the size of the rows, including the steps and the run so far."""

    @abstractmethod
    def end(self, statements: bytes) -> None:
        """Make the latest run the next step, with its statements. Without any, undo it."""

    @abstractmethod
    def abandon(self) -> None:
        """Become stale, and interrupt the running statement. This is quick, on any thread."""


class Rows(ABC):
    """Any thread may use it. An error that is specific to this node raises `MachineError`."""

    is_deferred: bool = False
    """Whether a service sees to `commit`. Otherwise, `append` runs the statements itself."""

    mismatch: str = ""
    """How a statement has differed from its record. From then on, the rows no longer change."""

    accepts_differences: bool = False
    """Whether the steps that are appended now may write other rows than their records say."""

    release: str = ""
    """That of the software which runs the statements. Another one may not have the `mismatch`."""

    is_closed: bool = False
    """Whether the node has stopped, or replaced the rows. That is no error for a running job."""

    space: Space = Space()
    """As of the last commit."""

    @property
    def is_following(self) -> bool:
        """Whether the rows still get the chosen steps. If not, `commit` does nothing."""
        return not self.mismatch and not self.is_closed

    # These are quick if `is_deferred`.

    @abstractmethod
    def append(self, statements: bytes, version: int) -> None:
        """Queue a chosen step. `version` is that of the last migration, including this step."""

    @property
    @abstractmethod
    def uncommitted(self) -> int:
        """How many chosen steps, exports and stale forks wait for `commit`."""

    @property
    @abstractmethod
    def queued_bytes(self) -> int:
        """The size of the chosen steps that have yet to run."""

    @property
    @abstractmethod
    def is_export_late(self) -> bool:
        """Whether reading an export would have to run queued steps first."""

    @abstractmethod
    def export(self) -> Iterator[bytes]:
        """Like `Storage.export`, for the rows after the steps that were appended so far."""

    @abstractmethod
    def commit_briefly(self) -> None:
        """Like `commit`, but if `is_deferred`, wait only for a moment."""

    @abstractmethod
    def fork(self) -> RowsFork:
        """Return a fork of the chosen steps. Its first use makes each earlier fork stale."""

    @abstractmethod
    def forget_receipts(self) -> None:
        """Drop the receipts of all old calls, with the next commit."""

    @abstractmethod
    def abandon_queries(self) -> None:
        """Take the connection from each running query, whose transaction would grow the journal."""

    @abstractmethod
    def close(self) -> None:
        """Interrupt what is running, and close the storage without a commit."""

    # These may take as long as any statement.

    @abstractmethod
    def catch_up(self) -> None:
        """Run the queued steps, and commit if there are enough."""

    @abstractmethod
    def commit(self) -> None:
        """Let readers see the chosen steps so far, and no others."""

    @abstractmethod
    def sync(self) -> None:
        """Commit, and block until that survives a power cut. Replace any deleted files."""

    @abstractmethod
    def read[R](self, query: Callable[[], R], *, is_limited: bool = True) -> R:
        """Run a query on the last commit. By default, its time in SQL has a limit."""

    @abstractmethod
    def one_read_transaction(self) -> AbstractContextManager[None]:
        """Let this thread's calls of `read` in the block see the same commit, which is faster."""

    # For the running command or query.

    @abstractmethod
    def savepoint(self) -> AbstractContextManager[None]:
        """Undo the statements of a block that raises."""

    @abstractmethod
    def request_scan(self) -> None:
        """Make all nodes compare their rows after this command."""

    @abstractmethod
    def open_reader(self) -> Any:
        """Return a new connection to the last commit."""

"""The interface to a storage whose migrations are scripts, which an entry can carry."""

from abc import abstractmethod
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from paxos.state_machine._database.rows import Rows
from paxos.state_machine._database.storage import Progress, Storage
from paxos.state_machine._errors import MachineError

NEW_INDEX_RELEASE: Final = 3_044_000
"""SQLite 3.44. An earlier release must optimize a full-text index that this one has written."""


class MigrationTrial(NamedTuple):
    """What the pending migrations would do."""

    failure: str = ""
    seconds: float = 0.0
    """How long they would block a node."""

    warnings: Sequence[str] = ()


def lacks_migration(version: int) -> MachineError:
    """Return the error of code that is older than its database."""
    return MachineError(f"this class lacks migration {version}: install newer code")


class ScriptedStorage(Storage):
    """A storage that can undo a failed migration, and describe itself to the other members."""

    @abstractmethod
    def script(self, version: int) -> str:
        """Return this code's migration to a version."""

    @abstractmethod
    def change_tables(self, method: Callable[[], object]) -> None:
        """Run a `@migration` of a plain instance, and commit it unless it fails."""

    @abstractmethod
    def new_rows(self, progress: Progress) -> Rows:
        """Follow records from now on. The storage is open, and has committed this progress."""

    @abstractmethod
    def start_empty(self) -> Progress:
        """Replace the open state with a new one, which has run no migration."""

    @abstractmethod
    def sample(self) -> Iterator[bytes]:
        """Return all of the last commit if it is small, and else a part that favors new data.

        Equal states have equal chunks, in every release.
        """

    @abstractmethod
    def batch_size(self, scripts: Sequence[str]) -> int:
        """Return how many of these scripts, from the first, can run as one transaction."""

    @abstractmethod
    def run_scripts(self, first: int, scripts: Sequence[str]) -> str:
        """Run a batch between two commits. If it fails as on every node, undo it, and return why.

        `first` is the version of the first script. The wording may differ between nodes.
        """

    @abstractmethod
    def why_unfit(self, version: int) -> str:
        """Return why the migrations up to a version fail even without rows, or "". It is quick."""

    @abstractmethod
    def try_migrations(self, version: int) -> MigrationTrial:
        """Run the migrations up to a version on a copy of the last commit."""

    @abstractmethod
    def index_release(self) -> int:
        """Return the number of this SQLite's release, or 0 without a full-text index."""

    @abstractmethod
    def why_refused(self, error: BaseException) -> str:
        """Return the rule or constraint behind the error of a command, for its result, or ""."""

"""The base class of all state machines."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from typing import ClassVar

from paxos._removed_names import refuse_removed_names
from paxos.errors import MisuseError
from paxos.messages import MAX_NAME_LENGTH
from paxos.state_machine._errors import UnknownCommandError


class StateMachine(ABC):
    """The low-level base class of state machines. Commands, queries and results are bytes.

    A class that implements these methods itself is *classic*: every node runs its commands.
    """

    version: ClassVar[int] = 1
    """The newest version of the commands that this code supports."""

    starts_at_newest_version: ClassVar[bool] = False
    """Whether a new cluster starts with `version` active, instead of version 1."""

    machine_name: ClassVar[str] = ""
    """The name that identifies this machine in data directories and to peers. It defaults to the
    class name. If you rename the class, put its old name here, so that existing logs still open.
    """

    snapshot_is_stable: ClassVar[bool] = False
    """Whether the result of `snapshot` stays valid while more commands are applied. If not,
    commands wait until all chunks have been read.
    """

    undoes_failures: ClassVar[bool] = False
    """Whether a failed `apply` leaves no changes behind. If not, the library keeps the last
    snapshot in memory, and uses it to rebuild the machine after a failure.
    """

    active_version: int = 1
    """The version that the cluster has activated, set by the library. Commands of a newer version
    are treated as unknown, even by code that supports them.
    """

    def __init_subclass__(cls) -> None:
        """Refuse an override that the library would ignore."""
        super().__init_subclass__()
        replacements = {"begin_anew": "on_new_cluster", "snapshot_stays": "snapshot_is_stable"}
        refuse_removed_names(cls, replacements)

    @abstractmethod
    def apply(self, command: bytes) -> bytes:
        """Apply a command and return its result. This must be deterministic.

        A `CommandError` is sent to the client. For any other exception, the client gets the
        exception's name and the cluster continues, unless the error may be specific to this node:
        see `MachineError`.
        """

    def query(self, query: bytes) -> bytes:
        """Run a query without changing the state. It runs on one node only."""
        raise UnknownCommandError("this machine answers no queries: give it a method `query`")

    @abstractmethod
    def snapshot(self) -> Iterable[bytes]:
        """Yield the whole state as chunks of bytes.

        Equal states must yield equal chunks, also after `restore`. This may be a generator if
        `snapshot_is_stable` is false, because then all chunks are read before the next `apply`.
        """

    @abstractmethod
    def restore(self, chunks: Iterable[bytes]) -> None:
        """Load the state from the chunks that `snapshot` yielded. Called once, on a new machine.

        Raise any exception to reject the chunks. The node then discards this machine, and keeps the
        old one.
        """

    def has_converted(self, chunks: Iterable[bytes]) -> bool:
        """Return whether `restore` loaded these chunks from another code version without loss.

        This is called if the restored machine's `snapshot` yields different chunks. If it returns
        False, the snapshot is rejected.
        """
        return False

    def run_undone(self, run: Callable[[], object]) -> None:
        """Call `run`, and undo its changes to the state if this machine supports undo."""
        run()

    def run_kept(self, run: Callable[[], object]) -> None:
        """Call `run` as if it were a command, and keep its changes to the state."""
        run()

    def on_new_cluster(self, position: int) -> None:  # noqa: B027 - most machines need nothing here
        """Reset what belonged to the old cluster when a new one is restored from a backup.

        For example, revoke all leases. The first leader runs this like a command, before any other.
        A classic machine runs it on each initial member instead, so there it must be deterministic.

        Args:
            position: The first slot of the new log. It is higher than any slot of an earlier log,
                so counters that must never repeat can continue from it.
        """


def name_of(machine: StateMachine) -> str:
    """Return the name that identifies this machine. Raises `MisuseError` if it is too long."""
    name = machine.machine_name or type(machine).__name__
    if len(name) > MAX_NAME_LENGTH:
        raise MisuseError(
            f"{name} is too long: set a machine_name of at most {MAX_NAME_LENGTH} characters"
        )
    return name

"""The base class of state machines that keep their state in SQLite."""

from collections.abc import Iterable, Sequence
from math import inf
from sqlite3 import Connection
from typing import ClassVar, Final, NoReturn, cast

from paxos._history.sqlite_statistics import without_statistics
from paxos.errors import MisuseError
from paxos.sqlite._calls.database import Database
from paxos.sqlite._dbapi.current import check_orms, current
from paxos.sqlite._node.storage import SQLiteStorage
from paxos.state_machine._classes.application import StateMachine, command
from paxos.state_machine._classic.undo import Tracker
from paxos.state_machine._database.storage import Place, Storage
from paxos.state_machine._declarations.running import RUNNING
from paxos.state_machine._disk.machine import DiskStateMachine, receipts_of
lazy from paxos.sqlite._node.late_objects import with_late_objects

_UPGRADE: Final = "To upgrade one node at a time, first deploy only that edit with 0.12.0"

_NO_READER: Final = "a command or query cannot open a reader: use self.db"


class SQLiteStateMachine(DiskStateMachine):
    """A typed state machine whose commands and queries use `db`, instead of attributes.

    A command runs on the leader only, and the log carries its SQL. Each node has its own database,
    in its data directory. A plain instance has a temporary one.
    """

    migrations: ClassVar[Sequence[str]] = ()
    """One SQL script for each version, which runs when the cluster activates that version.

    Their number is the `version` of the class. Never edit one that has run: append another.
    A plain instance runs all, unless you lower its `active_version` before its first call.
    """

    query_seconds: ClassVar[float] = inf
    """How long a query may run SQL, if that is to be less than the node's `max_query_seconds`."""

    def __init_subclass__(cls) -> None:
        """Check the class, and derive its version from the migrations."""
        cls._refuse_classic()
        super().__init_subclass__()
        scripts = cast("object", cls.migrations)
        is_list = isinstance(scripts, list | tuple)
        if not is_list or not all(type(script) is str for script in cls.migrations):
            raise MisuseError(f"{cls.__qualname__}.migrations must be a list of SQL scripts")
        version = max(len(cls.migrations), 1)
        if vars(cls).get("version", version) != version:
            raise MisuseError(
                f"{cls.__qualname__}.version is the number of its migrations: remove it. For a "
                'version that changes no table, append "" to the migrations'
            )
        cls.version = version

    @classmethod
    def _new_storage(cls, place: Place | None) -> Storage:
        check_orms()
        return SQLiteStorage(place, cls.migrations, cls.query_seconds)

    @classmethod
    def _refuse_classic(cls) -> None:
        """Raise `MisuseError` if the class asks to run on every node."""
        name = cls.__qualname__
        if cls.runs_on_every_node:
            raise MisuseError(
                f"{name} sets `runs_on_every_node = True`, but an SQLiteStateMachine runs on the "
                f"leader only: set it to False. Its data still opens. {_UPGRADE}"
            )
        for method in ("apply", "query", "snapshot", "restore"):
            if getattr(cls, method) is not getattr(SQLiteStateMachine, method):
                raise MisuseError(
                    f"{name} overrides `{method}`, but an SQLiteStateMachine runs on the leader "
                    "only: remove or rename it. If it wrote any data, first follow the "
                    f"changelog's upgrade steps. {_UPGRADE}"
                )

    def __with_objects__(self) -> StateMachine:
        return with_late_objects(self)

    @property
    def db(self) -> Database:
        """This node's database. Only a command can change it."""
        if Tracker.KEY not in self.__dict__:  # this instance exists for one call
            return current() or _refuse_other_thread()
        storage: SQLiteStorage = receipts_of(self).storage  # type: ignore[assignment] # see `_new_storage`
        if not storage.is_in_use:  # a command or query has prepared it already
            receipts_of(self).prepare_to_read(self.active_version)
            if receipts_of(self).has_records:
                receipts_of(self).commit()
        return storage.running_database()

    @command
    def compare_rows(self) -> None:
        """Make all nodes scan their rows as of this command, and report any difference."""
        if Tracker.KEY in self.__dict__:
            receipts_of(self).is_scan_requested = True
        else:
            getattr(self, RUNNING).rows.request_scan()

    def open_reader(self) -> Connection:
        """Commit, and open a read-only connection that any thread can use. The caller closes it.

        Call this on the node's event loop, as in `cluster.read_local(Orders, Orders.open_reader)`.
        The connection never blocks the node. Each of its transactions sees the latest commit.

        Raises:
            MisuseError: A command or query is running.
        """
        if Tracker.KEY not in self.__dict__:  # `read_local` has just committed
            call = getattr(self, RUNNING)
            if call.is_command:
                raise MisuseError(_NO_READER)
            return cast("Connection", call.rows.open_reader())
        receipts_of(self).prepare(self.active_version)
        storage = cast("SQLiteStorage", receipts_of(self).storage)
        if storage.is_in_use:
            raise MisuseError(_NO_READER)
        receipts_of(self).commit()
        return storage.open_reader()

    def has_converted(self, chunks: Iterable[bytes]) -> bool:
        """Return whether the restored database has exactly these rows."""
        return super().has_converted(without_statistics(chunks))


def _refuse_other_thread() -> NoReturn:
    raise MisuseError("only the thread of a command or query can use its database: pass rows on")

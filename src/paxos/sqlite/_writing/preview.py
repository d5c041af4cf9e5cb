"""What a stale read sees until the log has run the first migration, which creates the tables."""

from contextlib import closing
from pathlib import Path

from paxos.sqlite._calls.context import Context
from paxos.sqlite._calls.guard import Guard
from paxos.sqlite._disk.files import Files, connect
from paxos.sqlite._disk.own_tables import OWN_SCHEMA
from paxos.sqlite._reading.readers import Readers
from paxos.sqlite._writing.trials import runs_alike_everywhere, try_without_rows
from paxos.state_machine._errors import MachineError


class Preview:
    """A temporary database with this code's first migration.

    It has the script's rows only if they are quick to make, and the leader will get the same ones.
    """

    def __init__(self, context: Context, script: str) -> None:
        """Raises `MachineError` if the script fails."""
        self._files = Files(None)
        path = self._files.current()
        with closing(_open(path, context)) as guard:
            for statement in OWN_SCHEMA:
                guard.execute(statement)
            is_complete = runs_alike_everywhere(guard, script)
            if is_complete:
                guard.execute("commit")
        if not is_complete:
            with closing(_open(path, context)) as guard:
                if failure := try_without_rows(guard, (), 1, [script]):
                    raise MachineError(failure)
                if guard.connection.in_transaction:  # an interrupt may have ended it
                    guard.execute("commit")
        self.readers = Readers(path, context)


def _open(path: Path, context: Context) -> Guard:
    guard = Guard(connect(path, "rwc"), path, context)
    guard.execute("pragma synchronous = off")
    guard.execute("pragma trusted_schema = on")
    return guard

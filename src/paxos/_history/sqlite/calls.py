"""Runs old commands and migrations. They share a transaction, in which each has a savepoint."""

import logging
import sqlite3
from collections.abc import Callable, Sequence
from functools import partial

from paxos._history.sqlite.database import ClassicDatabase
from paxos._history.sqlite.guard import ClassicGuard
from paxos.errors import MisuseError
from paxos.sqlite._calls.children import ChildRows, check_parents
from paxos.sqlite._disk.own_tables import add_checksums
from paxos.sqlite._disk.owned_connection import COMMAND, MIGRATION
from paxos.sqlite._language.constraints import violation_in
from paxos.sqlite._writing.scripts import ScriptError, Scripts, checksum_of
from paxos.state_machine._errors import CommandError, is_from_signal

log = logging.getLogger("paxos.runtime")

type Begin = Callable[[], None]
"""Begins a transaction, unless one is open."""


class ClassicCalls:
    """It lasts as long as its connection."""

    def __init__(self, guard: ClassicGuard) -> None:
        self.guard = guard
        self.database = ClassicDatabase(guard)

    def change[R](self, command: Callable[[], R]) -> R:
        """Run a command in the open transaction. A `CommandError` keeps its changes."""
        guard = self.guard
        guard.begin_command()
        try:
            return guard.run(COMMAND, command)
        except CommandError:
            raise
        except BaseException:
            guard.control("rollback to _paxos_command")
            raise
        finally:
            guard.control("release _paxos_command")

    def why_refused(self, error: BaseException) -> str:
        """Return the rule or constraint behind the error of a command, for its result, or ""."""
        guard = self.guard
        if guard.context.has_version_8 and (violation := violation_in(error)):
            return violation
        return guard.reason if error is guard.refusal and guard.context.is_revised else ""

    def migrate(self, version: int, script: str, begin: Begin) -> None:
        """Run this code's script for an entry that only activates its version.

        Raises:
            ScriptError: The script was undone.
        """
        context = self.guard.context
        if version == 1 or context.is_revised:
            # A new cluster has no rows to lose, and a later script may restore a parent.
            batch = _Scripts(self.guard, version, [script])
            begin()
            batch.run(may_lose_rows=True, may_leave_orphans=version < context.last_version)
        else:
            begin()
            try:
                self.change(partial(self.database.executescript, script))
            except (sqlite3.Error, MisuseError) as error:
                raise ScriptError(version, error) from error
        add_checksums(self.guard.execute, version, [checksum_of(script)])

    def run_scripts(self, first: int, scripts: Sequence[str], begin: Begin) -> str:
        """Run the scripts that an entry carries. If they fail, undo them, and return why."""
        for version, script in enumerate(scripts, start=first):
            log.info("running migration %d, with checksum %s", version, checksum_of(script).hex())
        batch = _Scripts(self.guard, first, scripts)
        begin()
        try:
            batch.run()
        except ScriptError as error:
            return str(error)
        add_checksums(self.guard.execute, first, map(checksum_of, scripts))
        return ""


class _Scripts(Scripts):
    """Migrations that every node runs by itself."""

    def __init__(self, guard: ClassicGuard, first: int, scripts: Sequence[str]) -> None:
        guard.close_cursors()
        super().__init__(guard, first, scripts, ClassicDatabase(guard), guard.execute)
        self._classic_guard = guard

    def run(self, *, may_lose_rows: bool = False, may_leave_orphans: bool = False) -> None:
        """Run the scripts, or undo them and raise `ScriptError`."""
        guard = self._classic_guard
        guard.execute("savepoint _paxos_migration")
        guard.execute("pragma defer_foreign_keys = on")
        version = 0
        try:
            for version, script in self._scripts.items():
                children = ChildRows(guard) if self.has_keys and not may_lose_rows else None
                guard.has_clock = version > 1  # the first one runs outside the log
                guard.reset_history()
                guard.run(MIGRATION, partial(self._run_script, script, children))
            if not may_leave_orphans:
                changed = None if may_lose_rows else self._changed
                guard.inspect(partial(check_parents, changed=changed))
        except (sqlite3.Error, MisuseError, ValueError) as error:
            if is_from_signal(error):
                guard.fail(error)
            guard.execute("rollback to _paxos_migration")
            guard.forget_schema()
            raise ScriptError(version, error) from error
        finally:
            # This resets SQLite's count of violations, which a rebuild leaves too high.
            guard.execute("pragma defer_foreign_keys = off")
            guard.execute("release _paxos_migration")

"""What the connections and ORMs of one command or query have open."""

# pyright: reportPrivateUsage=false
# `Database` hides these members from users, not from its own package.

from collections.abc import Callable
from contextlib import ExitStack
from typing import NoReturn

from paxos.errors import MisuseError
from paxos.sqlite._calls.database import Database
from paxos.sqlite._calls.journal import Journal
from paxos.sqlite._dbapi.transactions import Transactions
from paxos.sqlite._disk.owned_connection import MIGRATION
from paxos.sqlite._language.schema import Schema


class Scope:
    """A running command or query."""

    # Most calls use no ORM, so these are not set for each.

    outer: Scope | None = None
    """The call that has made this one, on a plain instance."""

    has_ended = False
    _refusal = ""
    _transactions: Transactions | None = None

    def __init__(self, database: Database) -> None:
        self.database = database
        self.checks: dict[object, Callable[[], str]] = {}
        """Each returns a `refusal` if its key has unsaved changes."""

        self.cleanups: dict[object, Callable[[], object]] = {}
        """Each resets its key for the next call."""

        self.before_effect: dict[object, Callable[[], object]] = {}
        """Each runs when the command adds a timer or a job."""

    @property
    def is_query(self) -> bool:
        """Whether the call can only read."""
        return self.database._is_read_only

    @property
    def is_migration(self) -> bool:
        """Whether the call is a `@migration`."""
        return self.database._call.role is MIGRATION

    @property
    def is_on_plain_instance(self) -> bool:
        """Whether the call runs outside of a node, as in a unit test."""
        return self.database._owner.is_plain_instance

    @property
    def outermost(self) -> Scope:
        """The first of the running calls on this thread."""
        return self if self.outer is None else self.outer.outermost

    @property
    def schema(self) -> Schema:
        """The present definitions."""
        return self.database._schema

    @property
    def journal(self) -> Journal:
        """What the call has done so far."""
        return self.database._call.journal

    @property
    def transactions(self) -> Transactions:
        """Those of the DB-API connections."""
        if self._transactions is None:
            execute = None if self.is_query else self.database.execute
            self._transactions = Transactions(self.journal, execute)
        return self._transactions

    @property
    def refusal(self) -> str:
        """Why the command must fail, unless it is undone anyway."""
        if self._refusal or self._transactions is None:
            return self._refusal
        return self._transactions.refusal

    def fail_later(self, reason: str) -> None:
        """From any thread, make the command fail when it ends."""
        self._refusal = self._refusal or reason

    def refuse(self, reason: str) -> NoReturn:
        """Raise `MisuseError`, and make the command fail even if it catches that."""
        self.fail_later(reason)
        raise MisuseError(reason)

    def note_effect(self, withdraw: Callable[[], None]) -> None:
        """Note a timer or a job, with the function that takes it out of the command."""
        for prepare in self.before_effect.values():
            prepare()
        self.journal.note_effect(withdraw)

    def look_for_loss(self) -> None:
        """Set `refusal` if the command would lose a change that an ORM has not saved."""
        if self.checks and not self.is_query:
            for why_refuse in list(self.checks.values()):
                self.fail_later(why_refuse())

    def clean_up(self) -> None:
        """Reset the ORMs. Transactions that are still open share the fate of the command."""
        if not self.cleanups:
            return
        self._refusal = self.refusal
        self._transactions = None
        with ExitStack() as stack:  # one that fails must not keep the others from running
            for cleanup in self.cleanups.values():
                stack.callback(cleanup)
            stack.callback(self.checks.clear)
            stack.callback(self.before_effect.clear)
        self.cleanups.clear()

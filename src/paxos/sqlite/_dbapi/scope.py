"""What the connections of one command or query have open."""

# pyright: reportPrivateUsage=false
# `Database` hides these members from users, not from its own package.

import sqlite3
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from paxos.errors import MisuseError
from paxos.sqlite._calls.database import Database
from paxos.sqlite._language.schema import Schema

_OVERLAP: Final = (
    "an ORM's transaction overlaps another one, a `with self.db:` block or an inner command, so "
    "it cannot end by itself. End each transaction in the block that began it"
)


@dataclass(slots=True)
class _Transaction:
    savepoint: str
    depth: int
    """The position of the savepoint among all that are open."""

    is_entangled: bool = False
    """Whether an older transaction has written since, so that a rollback would undo that too."""

    is_undone: bool = False
    """Whether the rollback of an older transaction has undone this one."""


class Scope:
    """A running command or query. Each connection can have a transaction in it, and those nest."""

    def __init__(self, database: Database) -> None:
        self.database = database
        self.is_query = database._is_read_only
        self.refusal = ""
        """Why the command must fail, unless it is undone anyway."""

        self.checks: dict[object, Callable[[], str]] = {}
        """Each returns a `refusal` if its key has unsaved changes."""

        self.cleanups: dict[object, Callable[[], object]] = {}
        """Each resets its key for the next call."""

        self._transactions: dict[object, _Transaction] = {}
        """By their connections, the oldest first."""

        self._begun = 0

    @property
    def schema(self) -> Schema:
        """The present definitions."""
        return self.database._schema

    def has_transaction(self, connection: object) -> bool:
        """Whether a connection has begun a transaction, and not ended it."""
        return connection in self._transactions

    def begin(self, connection: object) -> None:
        """Open a transaction. That of a query needs no savepoint."""
        if connection in self._transactions:
            raise sqlite3.OperationalError("cannot start a transaction within a transaction")
        self._begun += 1
        transaction = _Transaction(f"transaction_{self._begun}", len(self.database._savepoints))
        if not self.is_query:
            self.database.execute(f"savepoint {transaction.savepoint}")
        self._transactions[connection] = transaction

    def prepare_write(self, connection: object, *, begins: bool) -> None:
        """Note that a connection is about to write, and open its transaction if it `begins` one."""
        if connection in self._transactions:
            for newer in self._newer_than(connection):
                newer.is_entangled = True
        elif begins:
            self.begin(connection)

    def commit(self, connection: object) -> None:
        """Make the writes of a connection part of the enclosing transaction, or of the command."""
        transaction = self._transactions.pop(connection, None)
        if transaction is None or self.is_query:
            return
        if transaction.is_undone:
            self.refusal = _OVERLAP
            raise MisuseError(_OVERLAP)
        # Otherwise it stays until the command ends, because a release would end the newer ones too.
        if self._is_open(transaction) and len(self.database._savepoints) == transaction.depth + 1:
            self.database.execute(f"release {transaction.savepoint}")

    def rollback(self, connection: object) -> None:
        """Undo all SQL since the transaction of a connection began."""
        if connection not in self._transactions:
            return
        newer = self._newer_than(connection)
        transaction = self._transactions.pop(connection)
        if transaction.is_undone or self.is_query:
            return
        if transaction.is_entangled or not self._is_open(transaction):
            self.refusal = _OVERLAP  # raising here would hide the error that caused the rollback
            return
        for each in newer:
            each.is_undone = True
        self.database.execute(f"rollback to {transaction.savepoint}")
        self.database.execute(f"release {transaction.savepoint}")

    def look_for_loss(self) -> None:
        """Set `refusal` if the command would lose a write, or keep one that it has rolled back."""
        if any(transaction.is_undone for transaction in self._transactions.values()):
            self.refusal = _OVERLAP
        if not self.is_query:
            for why_refuse in self.checks.values():
                self.refusal = self.refusal or why_refuse()

    def clean_up(self) -> None:
        """Reset the ORMs. Transactions that are still open share the fate of the command."""
        self._transactions.clear()
        while self.cleanups:
            _, cleanup = self.cleanups.popitem()
            cleanup()

    def _is_open(self, transaction: _Transaction) -> bool:
        """False once the end of an enclosing savepoint has ended its own."""
        names = self.database._savepoints
        return transaction.depth < len(names) and names[transaction.depth] == transaction.savepoint

    def _newer_than(self, connection: object) -> list[_Transaction]:
        position = list(self._transactions).index(connection)
        return list(self._transactions.values())[position + 1 :]

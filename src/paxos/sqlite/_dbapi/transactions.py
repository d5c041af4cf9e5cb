"""The transactions of one call's connections, which all share a real one.

Each transaction and each of its savepoints is a `_Level`, with a real savepoint. A rollback undoes
the writes of its own connection, as in a file. If it cannot undo exactly those, the command fails.
"""

import sqlite3
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final, Protocol

from paxos.errors import MisuseError
from paxos.sqlite._calls.journal import Journal, Savepoint

_OVERLAP: Final = (
    "an ORM's transaction overlaps the writes of another one or of `self.db`, or a `with self.db:` "
    "block or an inner command, so it cannot end by itself. Commit it or roll it back before those"
)

_TOO_LATE: Final = (
    "this rollback is too late: as with a file, a savepoint or a statement such as ALTER or WITH "
    "has committed, because it began no transaction. Closing a session rolls back too. Call "
    "commit() first, or use `connect(autocommit=False)`, which for SQLAlchemy is "
    '`create_engine("sqlite+paxos://", connect_args={"autocommit": False})`'
)


class Client(Protocol):
    """What a transaction needs to know about its connection."""

    has_blocks: bool

    @property
    def begins_implicitly(self) -> bool: ...


@dataclass(slots=True)
class Start:
    """The moment since which a rollback takes the timers and jobs with it."""

    moment: int | None = None
    """None stands for that of the first write."""


@dataclass(slots=True)
class _Level:
    name: str | None
    """None for the transaction itself."""

    start: Start
    moment: int
    savepoint: Savepoint | None = None
    """A query needs none. It is replaced if others write first, so that their writes stay."""


@dataclass(slots=True, eq=False)
class _Transaction:
    has_blocks: bool
    ends_with_savepoint: bool = False
    """Whether a `SAVEPOINT` has begun it, whose `RELEASE` then commits."""

    levels: list[_Level] = field(default_factory=list[_Level])

    def owns(self, author: object) -> bool:
        """Whether the writes of this author are part of it."""
        return author is self or (author is None and self.has_blocks)

    def position_of(self, name: str) -> int:
        """Return the position of the latest level with this name."""
        for position in reversed(range(len(self.levels))):
            if self.levels[position].name == name:
                return position
        raise _no_such_savepoint(name)


class Transactions:
    """Each connection can have one. A commit makes its writes part of the command."""

    def __init__(self, journal: Journal, execute: Callable[[str], object] | None) -> None:
        """`execute` runs a statement in a command. A query has none."""
        self.refusal = ""
        """Why the command must fail. A rollback that raised would hide the error behind it."""

        self._journal = journal
        self._execute = execute
        self._open: dict[Client, _Transaction] = {}
        self._starts: dict[Client, Start] = {}
        """Of the transactions that an ORM has begun, and its connection has not."""

        self._committed_early = set[Client]()
        """Those with writes that are committed, although their users may expect a transaction."""

    def is_open(self, client: Client) -> bool:
        """Whether a connection has begun a transaction, and not ended it."""
        return client in self._open

    def set_start(self, client: Client, start: Start) -> None:
        """Say when the latest savepoint, or else the transaction, has begun for its ORM."""
        if client in self._open:
            self._open[client].levels[-1].start = start
        else:
            self._starts[client] = start

    def begin(self, client: Client) -> None:
        """Open a transaction for a connection that has none."""
        transaction = _Transaction(client.has_blocks)
        self._add_level(transaction, None, self._starts.pop(client, Start(self._journal.now)))
        self._open[client] = transaction

    def prepare_write(self, client: Client) -> object:
        """Get ready for a write of a connection, and return its author for the journal."""
        if client not in self._open:
            return client
        transaction = self._open[client]
        must_move = False
        for level in transaction.levels:
            if level.start.moment is None:
                level.start.moment = self._journal.now
            must_move = must_move or self._is_outdated(transaction, level.savepoint)
            if must_move:  # the inner ones must stay inside
                level.savepoint = self._new_savepoint(transaction)
        return transaction

    def note_early_commit(self, client: Client) -> None:
        """Fail a rollback of this connection, until it commits or closes."""
        self._committed_early.add(client)

    def commit(self, client: Client) -> None:
        """End the transaction, if there is one, and keep its writes."""
        self._starts.pop(client, None)
        self._committed_early.discard(client)
        transaction = self._open.pop(client, None)
        if transaction is None:
            return
        if transaction in self._journal.overruled and not transaction.has_blocks:
            self.refusal = _OVERLAP
            raise MisuseError(_OVERLAP)
        self._release_unused()

    def rollback(self, client: Client) -> None:
        """End the transaction, if there is one, and undo its writes."""
        if client in self._committed_early:
            self.refusal = _TOO_LATE
        self.close(client)

    def close(self, client: Client) -> None:
        """Like `rollback`, for a user who does not expect it to undo anything in particular."""
        self._starts.pop(client, None)
        self._committed_early.discard(client)
        transaction = self._open.pop(client, None)
        if transaction is not None:
            self._undo(transaction, transaction.levels[0])
            self._release_unused()

    def savepoint(self, client: Client, name: str) -> None:
        """Open a savepoint, whose name concerns no other connection."""
        if client not in self._open:
            self.begin(client)
            self._open[client].ends_with_savepoint = True
        self._add_level(self._open[client], name, Start(self._journal.now))

    def release(self, client: Client, name: str) -> None:
        """End a savepoint and those after it, and keep their writes."""
        transaction = self._with_savepoint(client, name)
        position = transaction.position_of(name)
        del transaction.levels[position:]
        if position > 1 or not transaction.ends_with_savepoint:
            self._release_unused()
            return
        was_early = client in self._committed_early
        has_written = self._has_written(transaction, transaction.levels[0].moment)
        self.commit(client)
        if was_early or (has_written and client.begins_implicitly):
            self._committed_early.add(client)

    def rollback_to(self, client: Client, name: str) -> None:
        """Undo the writes since a savepoint, which stays open."""
        transaction = self._with_savepoint(client, name)
        position = transaction.position_of(name)
        del transaction.levels[position + 1 :]
        self._undo(transaction, transaction.levels[position])

    def _with_savepoint(self, client: Client, name: str) -> _Transaction:
        if client not in self._open:
            raise _no_such_savepoint(name)
        return self._open[client]

    def _add_level(self, transaction: _Transaction, name: str | None, start: Start) -> None:
        level = _Level(name, start, self._journal.now, self._new_savepoint(transaction))
        transaction.levels.append(level)

    def _new_savepoint(self, transaction: _Transaction) -> Savepoint | None:
        if self._execute is None:
            return None
        savepoints = self._journal.savepoints
        # Named by depth, so that SQLite and the log see few distinct statements.
        self._run(f"savepoint transaction_{len(savepoints)}", transaction)
        return savepoints[-1]

    def _has_written(self, transaction: _Transaction, moment: int) -> bool:
        return any(transaction.owns(author) for _, author in self._journal.writes_since(moment))

    def _is_outdated(self, transaction: _Transaction, savepoint: Savepoint | None) -> bool:
        """Whether a savepoint has nothing to undo yet, and a new one would undo less of others."""
        if savepoint is None or self._has_written(transaction, savepoint.moment):
            return False
        return not savepoint.is_open or any(self._journal.writes_since(savepoint.moment))

    def _undo(self, transaction: _Transaction, level: _Level) -> None:
        savepoint = level.savepoint
        if savepoint is None or not self._has_written(transaction, level.moment):
            return
        start = level.moment if level.start.moment is None else level.start.moment
        if self._can_undo(transaction, level.moment, savepoint, start):
            self._run(f"rollback to {savepoint.name}", transaction)
            self._journal.withdraw_effects(start)
        else:
            self.refusal = _OVERLAP

    def _can_undo(
        self, transaction: _Transaction, began: int, savepoint: Savepoint, start: int
    ) -> bool:
        """Whether a rollback to the real savepoint would undo all of a level, and nothing else."""
        journal = self._journal
        if not savepoint.is_open:
            return False
        for block in journal.savepoints:
            if block.author is None:  # it is that of `self.db`, and must lose nothing from outside
                is_newer = block.moment > savepoint.moment
                if is_newer or journal.has_effects_between(start, block.moment):
                    return False
        for moment, author in journal.writes_since(began):
            if transaction.owns(author) != (moment > savepoint.moment):
                return False
        # A job from before the first write may belong to a write that stays.
        is_shared = any(moment < savepoint.moment for moment, _ in journal.writes_since(start))
        return not (is_shared and journal.has_effects_between(start, savepoint.moment))

    def _release_unused(self) -> None:
        """Release the latest real savepoints, as far as no level or block needs them."""
        needed = {level.savepoint for it in self._open.values() for level in it.levels}
        oldest = None
        for savepoint in reversed(self._journal.savepoints):
            if savepoint.author is None or savepoint in needed:
                break
            oldest = savepoint
        if oldest is not None:
            self._run(f"release {oldest.name}", oldest.author)

    def _run(self, sql: str, author: object) -> None:
        if self._execute is not None:
            self._journal.run_as(author, self._execute, sql)


def _no_such_savepoint(name: str) -> sqlite3.OperationalError:
    return sqlite3.OperationalError(f"no such savepoint: {name}")

"""Adapts peewee's `SqliteDatabase`, which has no hooks. Its other connections behave as before."""

# Only the methods that are replaced here matter, not their signatures.
# mypy: disable-error-code="assignment, import-not-found, import-untyped, method-assign"
# pyright: basic, reportMissingImports=false, reportAttributeAccessIssue=false

from functools import partial, wraps
from typing import Any, Final

from peewee import SqliteDatabase

from paxos.errors import MisuseError
from paxos.sqlite._dbapi.connection import ScopedConnection
from paxos.sqlite._dbapi.current import running_scope

_peewee_connect: Final = SqliteDatabase.connect
_peewee_after_commit: Final[Any] = getattr(SqliteDatabase, "after_commit", None)


@wraps(_peewee_connect)
def _connect(database: Any, *arguments: Any, **options: Any) -> Any:
    """A command may connect even if an earlier one has failed before it could close."""
    scope = running_scope()
    if scope is not None and not database.is_closed():
        earlier = database.connection()
        if isinstance(earlier, ScopedConnection) and earlier not in scope.cleanups:
            database.dispose()
    result = _peewee_connect(database, *arguments, **options)
    if scope is not None and isinstance(ours := database.connection(), ScopedConnection):
        ours.after_call = partial(_reset, database)
        ours.has_blocks = True
        ours.join_call()
    return result


def _reset(database: Any) -> None:
    if database.in_transaction():
        database.dispose()


def _after_commit(database: Any, *arguments: Any, **options: Any) -> Any:
    if running_scope() is not None and isinstance(database.connection(), ScopedConnection):
        raise MisuseError(
            "after_commit is refused, because it would run before the cluster has committed the "
            "command, and perhaps twice. Put a job into an Outbox instead"
        )
    return _peewee_after_commit(database, *arguments, **options)


SqliteDatabase.connect = _connect
if _peewee_after_commit is not None:
    SqliteDatabase.after_commit = _after_commit

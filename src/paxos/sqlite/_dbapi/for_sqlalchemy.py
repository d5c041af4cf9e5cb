"""Adapts SQLAlchemy, and so SQLModel, through its events. They ignore other engines."""

from functools import partial
from typing import TYPE_CHECKING, cast

from sqlalchemy import event
from sqlalchemy.orm import Session
from sqlalchemy.pool import Pool

from paxos.sqlite._dbapi.connection import ScopedConnection, connect
from paxos.sqlite._dbapi.current import running_scope

if TYPE_CHECKING:  # a program that never calls `connect` may have a release without these
    from sqlalchemy.engine import Connection as EngineConnection
    from sqlalchemy.engine.interfaces import DBAPIConnection
    from sqlalchemy.pool import PoolProxiedConnection


@event.listens_for(Pool, "checkout")
def _separate(pooled: object, _record: object, proxy: PoolProxiedConnection) -> None:
    """Give each user of a `StaticPool` a transaction of its own.

    Otherwise, closing or garbage-collecting one session would roll back the writes of another.
    """
    if isinstance(pooled, ScopedConnection):
        duplicate = cast("DBAPIConnection", pooled.duplicate())
        proxy.dbapi_connection = duplicate  # type: ignore[misc] # the slot is in a subclass


@event.listens_for(Session, "after_begin")
def _watch_connected(session: Session, _transaction: object, connection: EngineConnection) -> None:
    if running_scope() is not None:
        used: object = connection.connection.dbapi_connection
        if isinstance(used, ScopedConnection):
            _watch(session)


@event.listens_for(Session, "after_transaction_create")
def _watch_unconnected(session: Session, _transaction: object) -> None:
    """`add` alone does not connect."""
    pool = getattr(session.bind, "pool", None)
    if getattr(pool, "_creator", None) is connect:
        _watch(session)


def _watch(session: Session) -> None:
    """Reset a session after the call. Its objects may be undone, or belong to another node."""
    scope = running_scope()
    if scope is not None and session not in scope.checks:
        scope.checks[session] = partial(_why_refuse, session)
        scope.cleanups[session] = partial(_reset, session)


def _why_refuse(session: Session) -> str:
    if not session.in_transaction():
        return ""
    if session.new or session.deleted or any(map(session.is_modified, session.dirty)):
        return (
            "the command has ended while a SQLAlchemy session has unsaved changes, which would "
            "be lost. Call its commit() or rollback(), or use `with Session(engine) as session, "
            "session.begin():`"
        )
    return ""


def _reset(session: Session) -> None:
    if session.in_transaction() or session.identity_map:
        session.reset()

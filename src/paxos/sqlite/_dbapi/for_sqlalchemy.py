"""Adapts SQLAlchemy, and so SQLModel, through its events. They leave other engines alone.

A session belongs to the first call that uses it, until that call ends and resets it. It may not
have connected by then, so each session is followed, and is judged only when that matters.
"""

from contextlib import suppress
from functools import partial
from typing import Final, cast
from weakref import WeakSet, ref

from sqlalchemy import event
from sqlalchemy.engine import Connection, Dialect, Engine
from sqlalchemy.orm import ORMExecuteState, Session, SessionTransaction, object_mapper
from sqlalchemy.pool import Pool

# A program that never calls `connect` may have a release without these.
lazy from sqlalchemy.engine.interfaces import DBAPIConnection
lazy from sqlalchemy.pool import PoolProxiedConnection

from paxos.sqlite._dbapi.connection import ScopedConnection, connect
from paxos.sqlite._dbapi.current import running_scope
from paxos.sqlite._dbapi.scope import Scope
from paxos.sqlite._dbapi.transactions import Start

_SHARED: Final = (
    "another call or thread is using the same SQLAlchemy session, so either could save or "
    "discard the changes of the other. Give each call its own: `with Session(engine) as session:`"
)

_LEFT_OVER: Final = (
    "this SQLAlchemy session had unsaved changes of an earlier call, and is now reset. Give each "
    "call its own: `with Session(engine) as session:`"
)

_UNSAVED: Final = (
    "the command has ended while a SQLAlchemy session has unsaved changes, which would be lost. "
    "Call its commit() or rollback(), or use `with Session(engine) as session, session.begin():`"
)

_our_dialects: Final = WeakSet[Dialect]()
"""One for each engine that has returned a `ScopedConnection`."""

_our_sessions: Final = WeakSet[Session]()
"""Those that have used one."""

_left_over: Final = WeakSet[Session]()
"""The sessions with changes of an earlier call, which could not tell whether they are ours."""


class _Use:
    """One call's use of a session."""

    def __init__(self, session: Session, scope: Scope) -> None:
        self.scope = scope
        self.starts: dict[SessionTransaction, Start] = {}
        self._session = session

    def note_changes(self, scope: Scope) -> None:
        """A transaction without `begin()` starts with its first change, and not with a read."""
        undated = [start for start in self.starts.values() if start.moment is None]
        if undated and _has_changes(self._session):
            for start in undated:
                start.moment = scope.journal.now

    def why_refuse(self) -> str:
        """Return why the command must fail, or ""."""
        return _UNSAVED if _has_changes(self._session) and _is_ours(self._session) else ""

    def end(self) -> None:
        """Reset the session. Its objects may be undone, or belong to another node."""
        session = self._session
        if session.in_transaction() or session.identity_map:
            if _is_ours(session):
                session.reset()
            elif _has_changes(session):
                _left_over.add(session)
        del _uses[session]


_uses: Final[dict[Session, _Use]] = {}


def _has_changes(session: Session) -> bool:
    if not session.in_transaction():
        return False
    return bool(session.new or session.deleted or any(map(session.is_modified, session.dirty)))


def _is_ours(session: Session) -> bool:
    """Whether a session is known to use `connect`, for any of its objects."""
    if session in _our_sessions:
        return True
    binds = [] if session.bind is None else [session.bind]
    for mapper in {object_mapper(instance) for instance in session}:
        with suppress(Exception):  # it may have none, or its own `get_bind` may need more
            binds.append(session.get_bind(mapper))
    return any(_is_our_engine(bind.engine) for bind in binds)


def _is_our_engine(engine: Engine) -> bool:
    is_named = engine.driver == "paxos" or getattr(engine.pool, "_creator", None) is connect
    return is_named or engine.dialect in _our_dialects


def _claim(session: Session) -> _Use | None:
    """Return the running call's use of a session. Refuse one of ours that another call has."""
    scope = running_scope()
    if scope is None:
        return None
    use = _uses.get(session) or _uses.setdefault(session, _Use(session, scope.outermost))
    if use.scope.has_ended:  # it was abandoned in the middle of its reset
        _left_over.add(session)
        use.scope = scope.outermost
    if use.scope is not scope.outermost:
        if _is_ours(session):
            scope.refuse(_SHARED)
        return None
    if session not in scope.checks:
        scope.checks[session] = use.why_refuse
        scope.cleanups[session] = use.end
        scope.before_effect[session] = partial(use.note_changes, scope)
    if session in _left_over and _is_ours(session):
        scope.refuse(_LEFT_OVER)
    return use


def _warn_owner(session: Session) -> None:
    """Fail the command that has a session, if something else has just changed that."""
    use = _uses.get(session)
    scope = running_scope()
    if use is None or (scope is not None and use.scope is scope.outermost):
        return
    if _is_ours(session):
        use.scope.fail_later(_SHARED)


def _scoped(connection: Connection) -> ScopedConnection | None:
    used: object = connection.connection.dbapi_connection
    return used if isinstance(used, ScopedConnection) else None


@event.listens_for(Pool, "checkout")
def _separate(pooled: object, _record: object, proxy: PoolProxiedConnection) -> None:
    """Give each user of a `StaticPool` a transaction of its own.

    Otherwise, closing or garbage-collecting one session would roll back the writes of another.
    """
    if isinstance(pooled, ScopedConnection):
        duplicate = cast("DBAPIConnection", pooled.duplicate())
        proxy.dbapi_connection = duplicate  # type: ignore[misc] # the slot is in a subclass


@event.listens_for(Pool, "reset")
def _close_duplicate(returned: object, *_: object) -> None:
    """With `autocommit=True`, the pool's rollback would not end a transaction that SQL began."""
    if isinstance(returned, ScopedConnection) and returned.autocommit is True:
        returned.close()


@event.listens_for(Engine, "begin")
def _on_begin(connection: Connection) -> None:
    """SQLAlchemy sends nothing at the start of a transaction."""
    scope = running_scope()
    if scope is not None and (ours := _scoped(connection)) is not None:
        _our_dialects.add(connection.dialect)
        scope.transactions.set_start(ours, Start(scope.journal.now))
        scope.cleanups[ours] = partial(_forget_transaction, ref(connection))


def _forget_transaction(reference: ref[Connection]) -> None:
    """Reset a connection that outlives its call. This no longer undoes any row."""
    connection = reference()
    if connection is not None and connection.in_transaction():
        connection.rollback()


@event.listens_for(Session, "before_attach")
@event.listens_for(Session, "before_commit")
@event.listens_for(Session, "before_flush")
def _before_use(session: Session, *_: object) -> None:
    _claim(session)


@event.listens_for(Session, "do_orm_execute")
def _before_statement(state: ORMExecuteState) -> None:
    _claim(state.session)


@event.listens_for(Session, "after_transaction_create")
def _on_transaction(session: Session, transaction: SessionTransaction) -> None:
    use = _claim(session)
    scope = running_scope()
    if use is not None and scope is not None:
        origin = getattr(transaction, "origin", None)  # SQLAlchemy 1.4 has none
        is_implicit = origin is not None and origin.name == "AUTOBEGIN"
        use.starts[transaction] = Start(None if is_implicit else scope.journal.now)


@event.listens_for(Session, "after_begin")
def _on_connection(session: Session, transaction: SessionTransaction, used: Connection) -> None:
    scope = running_scope()
    if scope is None or (ours := _scoped(used)) is None:
        return
    _our_sessions.add(session)
    _warn_owner(session)
    use = _claim(session)
    has_joined = used is session.bind and not transaction.nested  # that connection's transaction
    if use is not None and transaction in use.starts and not has_joined:
        scope.transactions.set_start(ours, use.starts[transaction])


@event.listens_for(Session, "after_transaction_end")
def _on_end(session: Session, transaction: SessionTransaction) -> None:
    """No event comes before a `close` or a `rollback`, so those cannot be refused."""
    _warn_owner(session)
    if (use := _uses.get(session)) is not None:
        use.starts.pop(transaction, None)
    if transaction.parent is None:
        _left_over.discard(session)

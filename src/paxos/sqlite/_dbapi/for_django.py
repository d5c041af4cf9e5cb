"""Adapts Django's SQLite backend. Its other connections behave as before."""

# Django has no type annotations.
# mypy: disable-error-code="import-untyped"
# pyright: basic, reportAttributeAccessIssue=false

from functools import partial, wraps
from typing import Any, Final

from django import conf
from django.db.backends.signals import connection_created
from django.db.backends.sqlite3.base import DatabaseWrapper

from paxos.errors import MisuseError
from paxos.sqlite._calls.journal import caches
from paxos.sqlite._dbapi.connection import ScopedConnection
from paxos.sqlite._dbapi.current import refuses_event_loop
from paxos.sqlite._dbapi.django_caches import clear_django_caches

_django_on_commit: Final = DatabaseWrapper.on_commit


@wraps(_django_on_commit)
def _on_commit(wrapper: Any, *arguments: Any, **options: Any) -> None:
    """Outside of `atomic`, Django would call the function without using the connection."""
    wrapper.ensure_connection()
    if isinstance(wrapper.connection, ScopedConnection):
        raise MisuseError(
            "on_commit is refused, because it would run before the cluster has committed the "
            "command, and perhaps twice. Put a job into an Outbox instead"
        )
    _django_on_commit(wrapper, *arguments, **options)


def _watch(connection: Any, **_: object) -> None:
    """Django's name for its wrapper is `connection`."""
    ours = connection.connection
    if isinstance(ours, ScopedConnection):
        ours.after_call = partial(_reset, connection)
        ours.has_blocks = True
        ours.join_call()


def _reset(wrapper: Any) -> None:
    """Make Django reconnect if a call has left a transaction open. That resets all its flags."""
    if wrapper.in_atomic_block or wrapper.autocommit != wrapper.settings_dict["AUTOCOMMIT"]:
        wrapper.in_atomic_block = False
        wrapper.connection = None


def _has_factory() -> bool:
    """Whether a database may use `connect`, perhaps through a function that wraps it."""
    databases = conf.settings.DATABASES.values() if conf.settings.configured else ()
    return any("factory" in database.get("OPTIONS", ()) for database in databases)


DatabaseWrapper.on_commit = _on_commit
connection_created.connect(_watch)
caches.append(clear_django_caches)
refuses_event_loop.append(_has_factory)

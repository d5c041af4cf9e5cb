"""The backend's classes. Django imports this module by its name."""

# Django has no type annotations.
# mypy: disable-error-code="import-untyped, misc, unreachable, redundant-expr, has-type"
# pyright: basic, reportAttributeAccessIssue=false

import warnings
from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from typing import Any, Final, cast

from django.core.exceptions import ImproperlyConfigured
from django.db import OperationalError, connections, transaction
from django.db.backends.sqlite3 import base, creation

from paxos.errors import MisuseError
from paxos.sqlite._calls.journal import caches
from paxos.sqlite._dbapi.connection import ScopedConnection, connect
from paxos.sqlite._dbapi.current import around_plain_calls, running_scope
from paxos.sqlite._dbapi.django_caches import clear_django_caches
from paxos.sqlite._dbapi.scope import Scope

_TEST_NAME: Final = "file:memorydb_"
"""How the name of a test database begins, also in a worker of `test --parallel`."""


class OutsideOfCallError(MisuseError, ImproperlyConfigured, OperationalError):
    """`runserver` goes on without a database after the second, and `makemigrations` the third."""


class DatabaseCreation(creation.DatabaseCreation):
    """Keeps the test database in memory, under a name that the backend recognizes."""

    def _get_test_db_name(self) -> str:
        return f"{_TEST_NAME}{self.connection.alias}?mode=memory&cache=shared"


class DatabaseWrapper(base.DatabaseWrapper):
    """Uses the database of the running call. In Django's tests, only a cluster's calls do."""

    creation_class = DatabaseCreation

    @property
    def uses_test_database(self) -> bool:
        """Whether the test runner has made an ordinary database, and no node is calling."""
        if not str(self.settings_dict["NAME"]).startswith(_TEST_NAME):
            return False
        scope = running_scope()
        return scope is None or scope.is_on_plain_instance

    def get_connection_params(self) -> dict[str, Any]:
        """Choose the database. `NAME` is ignored."""
        self.settings_dict["NAME"] = self.settings_dict["NAME"] or "cluster"
        parameters: dict[str, Any] = super().get_connection_params()
        if parameters.pop("factory", connect) is not connect:
            raise ImproperlyConfigured(
                f'the ENGINE of DATABASES["{self.alias}"] makes its own connections: remove '
                '"factory" from its OPTIONS'
            )
        if self.uses_test_database:
            return parameters
        if running_scope() is None:
            raise OutsideOfCallError(
                "Django can use the cluster's database only in a command or query, on its own "
                "thread. Move this access into one. To migrate, use `paxos call` with the class's "
                "@migration"
            )
        return parameters | {"factory": connect}

    def init_connection_state(self) -> None:
        """Have each call that uses this connection reset it."""
        super().init_connection_state()
        if isinstance(self.connection, ScopedConnection):
            self.connection.has_blocks = True
            self.connection.after_call = self._reset
            self.connection.join_call()

    def create_cursor(self, name: str | None = None) -> Any:
        """Never let a node use the test database."""
        if not isinstance(self.connection, ScopedConnection) and not self.uses_test_database:
            raise MisuseError(
                "a node cannot run on the thread of Django's test database: use LocalCluster"
            )
        return super().create_cursor(name)

    def on_commit(self, *arguments: Any, **options: Any) -> None:
        """Refuse this in a call."""
        if running_scope() is not None:
            raise MisuseError(
                "on_commit is refused, because it would run before the cluster has committed the "
                "command, and perhaps twice. Put a job into an Outbox instead"
            )
        super().on_commit(*arguments, **options)

    def _reset(self) -> None:
        """Reconnect if a call has left a transaction open. That resets all of Django's flags."""
        if self.in_atomic_block or self.autocommit != self.settings_dict["AUTOCOMMIT"]:
            self.in_atomic_block = False
            self.connection = None


@contextmanager
def _in_test_databases(scope: Scope) -> Generator[None]:
    """Apply the rules for a call of a plain instance to the databases of Django's test runner."""
    with ExitStack() as stack:
        for wrapper in connections.all():
            if not isinstance(wrapper, DatabaseWrapper) or not wrapper.uses_test_database:
                continue
            if scope.is_migration:  # Django cannot change a table inside of `atomic`
                scope.database.execute("select 1")  # a migration must use its own database
            else:
                stack.enter_context(cast("transaction.Atomic", transaction.atomic(wrapper.alias)))
            if scope.is_query:
                stack.enter_context(_read_only(wrapper.connection))
        yield


@contextmanager
def _read_only(connection: Any) -> Generator[None]:
    execute = connection.execute
    ((was_on,),) = execute("pragma query_only")
    execute("pragma query_only = 1")
    try:
        yield
    finally:
        execute(f"pragma query_only = {was_on}")


around_plain_calls.append(_in_test_databases)
caches.append(clear_django_caches)

# `makemigrations` has no database whose history it could check.
warnings.filterwarnings("ignore", "Got an error checking a consistent .* the cluster's database")

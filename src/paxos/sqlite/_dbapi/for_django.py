"""Looks at Django's settings. Its backend is `paxos.sqlite.django`."""

# Django has no type annotations.
# mypy: disable-error-code="import-untyped"
# pyright: basic, reportAttributeAccessIssue=false

from typing import Any, Final

from django import conf
from django.db.backends.signals import connection_created

from paxos.errors import MisuseError
from paxos.sqlite._dbapi.connection import ScopedConnection, connect
from paxos.sqlite._dbapi.current import refuses_event_loop, settings_checks

_ENGINE: Final = "paxos.sqlite.django"


def _check_settings() -> None:
    for alias, database in _databases().items():
        has_factory = database.get("OPTIONS", {}).get("factory") is connect
        if has_factory and database.get("ENGINE") != _ENGINE:
            raise _needs_engine(alias)


def _check_connection(connection: Any, **_: object) -> None:
    """Find a factory that wraps `connect`. Django's name for its wrapper is `connection`."""
    ours = connection.connection
    if isinstance(ours, ScopedConnection) and not hasattr(connection, "uses_test_database"):
        connection.connection = None
        raise _needs_engine(connection.alias)


def _needs_engine(alias: str) -> MisuseError:
    return MisuseError(
        "Django's own backend cannot use paxos.sqlite.connect. In the settings, write: "
        f'DATABASES["{alias}"] = {{"ENGINE": "{_ENGINE}"}}'
    )


def _databases() -> dict[str, Any]:
    return conf.settings.DATABASES if conf.settings.configured else {}


def _may_use_engine() -> bool:
    """An unknown backend may derive from ours."""
    engines = (database.get("ENGINE", "django.") for database in _databases().values())
    return any(not engine.startswith("django.") for engine in engines)


connection_created.connect(_check_connection)
settings_checks.append(_check_settings)
refuses_event_loop.append(_may_use_engine)

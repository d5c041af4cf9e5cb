"""The entry point of the result backend, `Backend`."""

# Celery has no type annotations, and kombu has few.
# mypy: disable-error-code="import-untyped, no-untyped-call"
# pyright: basic

from typing import Any

from celery import current_app
from celery.app.backends import BACKEND_ALIASES
from kombu.utils.imports import symbol_by_name

from _paxos_celery import INTEGRATION


def __getattr__(name: str) -> Any:
    """Prefer a class that the program has registered. Celery would let an entry point hide it."""
    if name != "Backend":
        raise AttributeError(name)
    app: Any = current_app
    aliases = BACKEND_ALIASES | app.loader.override_backends
    return symbol_by_name(aliases.get("paxos", f"{INTEGRATION}:PaxosBackend"))

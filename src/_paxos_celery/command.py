"""The plugin of the `celery` command. It prepares a worker whose broker is another system."""

# Celery has no type annotations.
# mypy: disable-error-code="import-untyped"
# pyright: basic

from importlib import import_module
from typing import Any

import click
from celery import signals

from _paxos_celery import INTEGRATION


def _import_for_backend(conf: Any, **_: Any) -> None:
    """Celery itself would load the backend too late for its handler of `worker_init`."""
    if str(conf.result_backend).startswith("paxos://"):
        import_module(INTEGRATION)


signals.celeryd_init.connect(_import_for_backend)


@click.command(hidden=True)
def paxos() -> None:
    """Do nothing. A plugin must be a command."""

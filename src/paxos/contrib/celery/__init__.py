"""A broker and a result backend for Celery. The broker is a transport, so kombu can use it too.

Celery finds the scheme `paxos://` through entry points. Importing this module registers it too.

    url = "paxos://10.0.0.1:7000,10.0.0.2:7000/shop?secret_file=shop.secret"
    app = Celery(broker=url, backend=url)
"""

# Celery has no type annotations, and kombu has few.
# mypy: disable-error-code="assignment, import-untyped, misc, no-untyped-call, override"
# pyright: basic, reportIncompatibleMethodOverride=false, reportOptionalMemberAccess=false

import logging
from typing import Any

try:
    from celery import signals, version_info
    from celery.app import utils as reports
    from celery.app.backends import BACKEND_ALIASES
    from kombu.transport import TRANSPORT_ALIASES
    from kombu.utils.url import maybe_sanitize_url
except ModuleNotFoundError as error:
    error.add_note("This module needs Celery: pip install 'plain-paxos[celery]'")
    raise

from paxos.contrib.celery._backend import PaxosBackend
from paxos.contrib.celery._broker import PaxosTransport
from paxos.contrib.celery._client import use_reserve
from paxos.contrib.celery._options import checked_url
from paxos.contrib.celery._tasks import prepare_child, track_completion
from paxos.contrib.celery._worker import note_late_acknowledgment, prepare_worker

__all__ = ["PaxosBackend", "PaxosTransport"]

log = logging.getLogger(__name__)
"""The logger of all modules in this package."""


def _url_for_report(url: Any, mask: str = "**") -> Any:
    if isinstance(url, str) and url.startswith("paxos://") and "," in url:
        return checked_url(url, {})
    return maybe_sanitize_url(url, mask)


TRANSPORT_ALIASES["paxos"] = f"{__name__}:PaxosTransport"
BACKEND_ALIASES["paxos"] = f"{__name__}:PaxosBackend"
signals.worker_init.connect(use_reserve)
signals.worker_process_init.connect(use_reserve)
signals.worker_init.connect(prepare_worker)
signals.worker_process_init.connect(prepare_child)
signals.task_received.connect(note_late_acknowledgment)
signals.task_received.connect(track_completion)

if version_info < (5, 7):  # its reports fail on a URL of several hosts, and offer no hook
    reports.maybe_sanitize_url = _url_for_report  # pyright: ignore[reportAttributeAccessIssue] - older Celery

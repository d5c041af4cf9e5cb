"""Finishes all imports before a node starts, or a client makes its first call.

A later import would stall the event loop, and could find another release on disk. And a forked
child waits forever for a module that another thread was importing at the fork.

A node loads what any `lazy import` of the library names. So the modules of a client may defer only
what needs a node, and no function of either may import a module that is not listed here.
"""

import os
import sys
from collections.abc import Iterable
from contextlib import suppress
from importlib import import_module
from typing import Final

from paxos.runtime._config.cluster_file import Cluster
from paxos.runtime._config.secret import SECRET_VARIABLE

_FOR_ALL: Final = (
    "ctypes",
    "encodings.idna",  # for host names
    *("_colorize", "_suggestions", "unicodedata"),  # for tracebacks
    "paxos.runtime._data_dir.errors",  # for an `except` clause with `StorageError`
)

_FOR_NODES: Final = (
    "_strptime",  # for the expiry of certificates
    *("ctypes._layout", "glob", "resource", "sortedcontainers"),
)

_CERTIFICATES: Final = "paxos.runtime._config.secret_certificates"
_METRICS: Final = "paxos.runtime._metrics.prometheus"

_NOT_FOR_NODES: Final = (
    *("paxos.blocking", "paxos.cli", "paxos.contrib", "paxos.lab", "paxos.proof", "paxos.testing"),
    *("paxos.objects._client", "paxos.objects._containers", "paxos.objects._leases"),
    *("paxos.objects._mirror", "paxos.objects._queues"),
    *(_CERTIFICATES, _METRICS),  # they are slow to import, so the settings decide
)

_attempted: set[str] = set()
"""Names that need no second attempt. Some are not modules, and some systems lack others."""


def import_for_client() -> None:
    """Import what a client may need later, unless its process has made all imports lazy."""
    if sys.get_lazy_imports() != "all":
        _import(_FOR_ALL)


def import_for_node(settings: Cluster) -> None:
    """Import what a node may need later."""
    _import(_FOR_ALL + _FOR_NODES)
    if settings.secret_file is not None or SECRET_VARIABLE in os.environ:
        _import([_CERTIFICATES])
    if settings.http is not None:
        _import([_METRICS])
    if "paxos.sqlite" in sys.modules:
        _import(["urllib.request"])  # for `Path.as_uri`
    while deferred := sorted(filter(_is_for_nodes, sys.lazy_modules - _attempted)):
        _import(deferred)


def _is_for_nodes(name: str) -> bool:
    return name.startswith("paxos.") and not name.startswith(_NOT_FOR_NODES)


def _import(names: Iterable[str]) -> None:
    for name in names:
        if name not in _attempted:
            with suppress(ImportError):  # the code that needs it does without, or reports it
                import_module(name)
            _attempted.add(name)

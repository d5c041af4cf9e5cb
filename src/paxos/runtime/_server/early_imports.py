"""The modules that a running node loads on demand."""

from contextlib import suppress
from importlib import import_module

from paxos.runtime._config.cluster_file import Cluster


def import_for_node(settings: Cluster) -> None:
    """Import now what the node would import later, when the program may be forking its workers.

    A child waits forever for a module that another thread was importing at the fork.
    """
    names = ["ctypes._layout", "encodings.idna", "importlib.metadata", "resource"]
    if settings.http is not None:
        names.append("paxos.runtime._metrics.prometheus")
    for name in names:
        with suppress(ImportError):  # the node does without it, or reports it
            import_module(name)

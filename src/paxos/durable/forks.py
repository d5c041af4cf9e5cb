"""Prevents forked children from keeping a node's files and sockets open."""

import os
import sys
from collections.abc import Callable, Iterable


def keep_from_children(handles: Callable[[], Iterable[int]]) -> None:
    """Redirect these handles to /dev/null in each forked child.

    Otherwise a worker that outlives its node would keep the node's lock and port. The descriptor
    numbers stay in use, so that a child that uses a store cannot write to an unrelated file.
    """

    def redirect() -> None:
        for handle in handles():
            null = os.open(os.devnull, os.O_RDONLY)
            os.dup2(null, handle, inheritable=False)
            os.close(null)

    if sys.platform != "win32":
        os.register_at_fork(after_in_child=redirect)

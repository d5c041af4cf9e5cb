"""Prevents forked children from keeping a node's files and sockets open."""

import os
import sys
from collections.abc import Callable, Iterable


def keep_from_children(
    handles: Callable[[], Iterable[int]], forget: Callable[[], None] = lambda: None
) -> None:
    """Redirect these handles to /dev/null in each forked child.

    Otherwise a worker that outlives its node would keep the node's lock and port. The descriptor
    numbers stay in use, so that a child that uses a store cannot write to an unrelated file.

    Args:
        handles: Returns the descriptors that the library has open in this process.
        forget: Empties the records that `handles` reads. A child may close what it has inherited,
            and reuse the numbers for files of its own, which its own children must get unchanged.
    """

    def redirect() -> None:
        inherited = list(handles())
        forget()
        for handle in inherited:
            null = os.open(os.devnull, os.O_RDONLY)
            os.dup2(null, handle, inheritable=False)
            os.close(null)

    if sys.platform != "win32":
        os.register_at_fork(after_in_child=redirect)

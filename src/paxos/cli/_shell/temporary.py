"""A place for temporary files, also in a container with a read-only root."""

import os
import tempfile
from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from paxos.runtime._backup.scratch import scratch_dir


@contextmanager
def temporary_files(fallback: Path) -> Generator[None]:
    """If no usual directory is writable, have this process use a new one in `fallback`."""
    with ExitStack() as stack:
        if not _has_temporary_directory() and os.access(fallback, os.W_OK):
            tempfile.tempdir = str(stack.enter_context(scratch_dir(fallback.absolute())))
            stack.callback(setattr, tempfile, "tempdir", None)
            os.environ["TMPDIR"] = tempfile.tempdir  # for SQLite; any earlier value was useless
            stack.callback(os.environ.pop, "TMPDIR")
        yield


def _has_temporary_directory() -> bool:
    try:
        tempfile.gettempdir()
    except FileNotFoundError:
        return False
    return True

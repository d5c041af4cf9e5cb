"""Temporary directories that are cleaned up even if a backup or restore is killed."""

import shutil
from collections.abc import Generator
from contextlib import contextmanager, suppress
from pathlib import Path
from secrets import token_hex
from typing import IO, Final

PREFIX: Final = ".paxos-partial-"


@contextmanager
def scratch_dir(parent: Path) -> Generator[Path]:
    """Yield a private directory in `parent`, after removing any that killed processes left.

    Each directory has a lock file, which its owner holds. An empty lock file is not locked yet.
    """
    for other_lock in parent.glob(f"{PREFIX}*.lock"):
        with suppress(OSError), other_lock.open("r+b") as file:
            # If it was locked once and we can lock it now, its owner is dead.
            if other_lock.stat().st_size and _try_lock(file):
                _remove(other_lock)
    lock_file = parent / f"{PREFIX}{token_hex(8)}.lock"
    directory = lock_file.with_suffix("")
    with lock_file.open("xb", buffering=0) as file:
        try:
            _try_lock(file)
            file.write(b"\n")  # tells others that the lock was taken
            directory.mkdir(0o700)
            yield directory
        finally:
            file.close()  # Windows cannot remove an open file
            _remove(lock_file)


def _try_lock(file: IO[bytes]) -> bool:
    try:
        import fcntl  # noqa: PLC0415 - Windows has none

        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except (ImportError, OSError):
        return False
    return True


def _remove(lock_file: Path) -> None:
    shutil.rmtree(lock_file.with_suffix(""), ignore_errors=True)
    lock_file.unlink(missing_ok=True)

"""Temporary directories that are cleaned up even if a backup or restore is killed."""

import os
import shutil
from collections.abc import Generator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from secrets import token_hex
from typing import IO, Final
from zlib import crc32
lazy import fcntl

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


@contextmanager
def exclusive(target: Path) -> Generator[None]:
    """Wait until no other process is in this block for the same target, if locks are available.

    The lock has its own file, because a cron job may hold a `flock` on the target or its directory.
    """
    lock_file = target.with_name(f"{PREFIX}{crc32(os.fsencode(target.name)):08x}.replace")
    with ExitStack() as stack:
        with suppress(OSError):  # a killed process of another user may have left the file
            stack.enter_context(_locked(lock_file))
            stack.callback(_remove_if_possible, lock_file)
        yield


def _locked(lock_file: Path) -> IO[bytes]:
    while True:
        file = lock_file.open("ab")
        if not _try_lock(file, wait=True) or _is_at(file, lock_file):
            return file
        file.close()  # the previous holder has removed it


def _is_at(file: IO[bytes], path: Path) -> bool:
    with suppress(FileNotFoundError):
        return os.path.samestat(os.fstat(file.fileno()), path.stat())
    return False


def _remove_if_possible(path: Path) -> None:
    with suppress(OSError):  # Windows cannot remove an open file
        path.unlink()


def _try_lock(file: IO[bytes], *, wait: bool = False) -> bool:
    try:
        fcntl.flock(file, fcntl.LOCK_EX if wait else fcntl.LOCK_EX | fcntl.LOCK_NB)
    except ImportError, OSError:
        return False
    return True


def _remove(lock_file: Path) -> None:
    shutil.rmtree(lock_file.with_suffix(""), ignore_errors=True)
    lock_file.unlink(missing_ok=True)

"""Files that hold user data or secrets, and so are only for their owner."""

import os
from pathlib import Path

from paxos.runtime._process.git_ignore import hide_file_from_git


def for_owner_only(path: str, flags: int) -> int:
    """An `opener` for `open`. Unlike a later `chmod`, it never lets another user open the file."""
    return os.open(path, flags, 0o600)


def create_secret_file(path: Path, data: bytes) -> None:
    """Write and sync a new file that only its owner can read. Raises `OSError`."""
    with open(path, "xb", opener=for_owner_only) as file:
        try:
            hide_file_from_git(path)
            file.write(data)
            file.flush()
            os.fsync(file.fileno())
        except BaseException:
            path.unlink()
            raise


def append_line(path: Path, line: str) -> None:
    """Add a line durably, even if an editor has left the last one unfinished."""
    with open(path, "a+b", opener=for_owner_only) as file:
        file.seek(max(0, file.tell() - 1))
        separator = "" if file.read() in {b"", b"\n"} else "\n"
        file.write(f"{separator}{line}\n".encode())
        file.flush()
        os.fsync(file.fileno())

"""The revoked tokens that a node has seen, so that an older list cannot bring one back."""

from collections.abc import Collection
from pathlib import Path
from typing import Final

from paxos.durable.disk import Directory, real_disk
from paxos.runtime._config.tokens import read_revoked
from paxos.runtime._process.private_files import append_line

REVOCATIONS_FILE: Final = "revocations"
"""It has the format of the operator's list, and is only appended to."""


class Revocations:
    """The file of a data directory that the caller has locked. All calls block."""

    def __init__(self, data_dir: Path) -> None:
        self._path = data_dir / REVOCATIONS_FILE
        self.token_ids, _ = read_revoked(self._path)  # it may be missing, or have a torn line
        self._saved_count = 0

    def save(self, token_ids: Collection[str]) -> None:
        """Make sure that the file has these IDs, which include those of earlier calls.

        Raises `OSError` or `StorageError`.
        """
        if len(token_ids) == self._saved_count and self._path.exists():
            return
        stored, _ = read_revoked(self._path)
        if missing := set(token_ids).difference(stored):
            append_line(self._path, "\n".join(sorted(missing)))
            with Directory(real_disk(), self._path.parent) as directory:
                directory.sync()
        self._saved_count = len(token_ids)

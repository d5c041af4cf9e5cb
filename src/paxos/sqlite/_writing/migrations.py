"""The migrations of this node's code, and how they compare with those that have run. No I/O."""

import logging
from collections.abc import Sequence

from paxos.sqlite._writing.scripts import checksum_of
from paxos.state_machine._database.scripted import lacks_migration
from paxos.state_machine._errors import MachineError

log = logging.getLogger("paxos.runtime")


class Migrations:
    """The scripts of a class, by version. Without any, version 1 has an empty one."""

    def __init__(self, scripts: Sequence[str]) -> None:
        self._scripts = scripts

    @property
    def last(self) -> int:
        """The version of the last script."""
        return max(len(self._scripts), 1)

    def script(self, version: int) -> str:
        """Return the script of a version, or raise `MachineError`."""
        if version > self.last:
            raise lacks_migration(version)
        return self._scripts[version - 1] if self._scripts else ""

    def scripts(self, first: int, last: int) -> list[str]:
        """Like `script`, for these two versions and all between them."""
        return [self.script(version) for version in range(first, last + 1)]

    def check_unedited(self, checksums: Sequence[bytes], *, has_records: bool) -> None:
        """Raise `MachineError` if another script has run. With records, only warn."""
        for version, checksum in enumerate(checksums[: self.last], start=1):
            if checksum == checksum_of(self.script(version)):
                continue
            if not has_records:
                raise MachineError(
                    f"migration {version} was edited after it ran, so new nodes would get a "
                    "different schema: restore its exact text, and append a new migration instead"
                )
            if self.script(version):  # the log has the one that has run, so it may be retired
                log.warning(
                    "migration %d was edited after it ran, which does not change this cluster's "
                    "tables: restore its exact text, and append a new migration instead",
                    version,
                )

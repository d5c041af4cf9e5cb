"""The file that binds a joining node to its cluster."""

from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from paxos._engine.peers.affiliation import Affiliation, decode_affiliation, encode_affiliation
from paxos.codec._decision import MalformedError
from paxos.durable import Disk, Owner
from paxos.durable.disk import Directory, real_disk
from paxos.runtime._data_dir.small_files import read_small_file, write_small_file

BINDING_FILE: Final = "joined-cluster"
"""It has the checksummed format of a note, whose number is the version of the contents."""

VERSION: Final = 1


@dataclass(frozen=True, slots=True)
class BindingFile:
    """The binding in a data directory that the caller has locked. All calls block."""

    data_dir: Path
    disk: Disk | None

    def read(self, owner: Owner) -> Affiliation | None:
        """Return the binding, or None if it is missing, damaged, or left by another node.

        Once a node has caught up, its log makes the binding redundant.
        """
        data = read_small_file(self.disk, self.data_dir / BINDING_FILE, VERSION)
        if not data:
            return None
        with Directory(self.disk or real_disk(), self.data_dir) as directory:
            directory.sync()  # the writer may have been killed after its rename
        with suppress(MalformedError):
            binding = decode_affiliation(data)
            if binding.incarnation == owner.incarnation:
                return binding
        return None

    def write(self, binding: Affiliation) -> None:
        """Save the binding atomically. Raises `StorageError`."""
        data = encode_affiliation(binding)
        write_small_file(self.disk, self.data_dir / BINDING_FILE, VERSION, data)

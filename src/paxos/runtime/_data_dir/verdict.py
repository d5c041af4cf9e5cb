"""The file with a node's verdict, and the runs that built its database. Old releases ignore it."""

from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from msgspec import msgpack

from paxos.codec.decision import UNREADABLE
from paxos.codec.decoders import msgpack_decoder
from paxos.durable.disk import Disk
from paxos.engine._divergence.verdict import NodeHistory
from paxos.runtime._data_dir.small_files import read_small_file, write_small_file

VERDICT_FILE: Final = "verdict"
VERSION: Final = 1

_contents = msgpack_decoder(tuple[str, NodeHistory])


@dataclass(frozen=True, slots=True)
class VerdictFile:
    """The file of the node with this incarnation. All calls block, and raise `StorageError`."""

    data_dir: Path
    incarnation: str
    disk: Disk | None = None

    def read(self) -> NodeHistory:
        """Return the history. It is empty if the file is missing, damaged, or of another node."""
        data = read_small_file(self.disk, self.data_dir / VERDICT_FILE, VERSION)
        with suppress(*UNREADABLE):
            incarnation, history = _contents.decode(data)
            if incarnation == self.incarnation:
                return history
        return NodeHistory()

    def write(self, history: NodeHistory) -> None:
        """Save the history atomically, in a directory that the caller has locked."""
        data = msgpack.encode((self.incarnation, history))
        write_small_file(self.disk, self.data_dir / VERDICT_FILE, VERSION, data)

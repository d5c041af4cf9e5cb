"""Files that are replaced as a whole. Each is one checksummed note, numbered with its version."""

from pathlib import Path

from paxos.durable.disk import Directory, Disk, real_disk
from paxos.durable.note_file import encode_note, newest_note


def read_small_file(disk: Disk | None, path: Path, version: int) -> bytes:
    """Return the contents, or no bytes if the file is missing, damaged, or of another version."""
    with Directory(disk or real_disk(), path.parent) as directory:
        if not directory.holds(path.name):
            return b""
        found, data = newest_note(directory.open(path.name))
    return data if found == version else b""


def write_small_file(disk: Disk | None, path: Path, version: int, data: bytes) -> None:
    """Replace the contents atomically and durably. Raises `StorageError`."""
    unfinished = f"{path.name}.new"
    with Directory(disk or real_disk(), path.parent) as directory:
        file = directory.create(unfinished)
        file.write(0, encode_note(version, data))
        file.sync()
        file.close()
        directory.rename(unfinished, path.name)
        directory.sync()

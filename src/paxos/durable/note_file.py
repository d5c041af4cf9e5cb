"""The format of the note file: a small value that is stored next to a write-ahead log.

The file has two slots. Each note has a number and a checksum, and overwrites the older slot, so a
torn write leaves the previous note.
"""

from contextlib import closing, suppress
from struct import Struct
from zlib import crc32

from paxos.durable.disk import Directory, File
from paxos.durable.errors import DiskError, LostError

NOTE_FILE = "peer-disks"
NOTE_BYTES = 64 << 10
"""The size of each of the two slots in the note file, which are written alternately."""

_NOTE = Struct(">IQI")  # CRC-32 of all that follows, the number of the note, its length
_NOTE_CHECKSUM_BYTES = 4

NOTE_CAPACITY = NOTE_BYTES - _NOTE.size
"""The maximum size of a note in bytes."""


def note_in(directory: Directory) -> bytes:
    """Return the last note in this directory, or no bytes if it is missing or damaged."""
    with suppress(LostError), closing(directory.open(NOTE_FILE)) as file:
        _, note = newest_note(file)
        return note
    return b""


def encode_note(number: int, note: bytes) -> bytes:
    """Return the bytes of a whole slot of the note file."""
    header = _NOTE.pack(0, number, len(note))
    checksum = crc32(header[_NOTE_CHECKSUM_BYTES:] + note)
    image = _NOTE.pack(checksum, number, len(note)) + note
    return image.ljust(NOTE_BYTES, b"\0")


def newest_note(file: File) -> tuple[int, bytes]:
    """Return the number and the contents of the last complete note, or 0 and no bytes."""
    try:
        data = file.read(2 * NOTE_BYTES)
    except DiskError:  # the next note repairs a sector that cannot be read
        data = b""
    notes = [(0, b"")]
    for start in range(0, len(data) - _NOTE.size, NOTE_BYTES):
        checksum, number, length = _NOTE.unpack_from(data, start)
        end = start + _NOTE.size + length
        if crc32(data[start + _NOTE_CHECKSUM_BYTES : end]) == checksum:
            notes.append((number, data[start + _NOTE.size : end]))
    return max(notes)

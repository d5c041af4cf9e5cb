"""The format of a state file, and how to interpret it after a crash. No I/O.

Fault model
    A 512-byte sector is written atomically, and sectors reach the disk in any order until a sync
    returns. After the process is *killed*, unsynced data can still be read. After a *power cut*,
    any subset of the unsynced sectors survives. *Bit rot* gives a sector neither its old nor its
    new content. Faults that restore old content (a lost write, or a copy from a backup) are outside
    this model, and cannot be detected here.

Format
    A 4,096-byte header block names the owner. Two block-aligned slots follow. Each sector of a slot
    has its own checksum and the serial number of its write. So a bad sector means bit rot, and good
    sectors with different serials mean a torn write. The difference matters: a torn write was never
    acknowledged, but a corrupted one may have been. Numbers are big-endian.

    The header and each sector carry the format version, which stands for the whole directory: every
    reader starts here, and refuses a version that it does not know. All fields of the header are in
    its first sector, so its version can change atomically.

Invariant
    A write fills a whole slot under a new serial. A serial is never reused for different contents;
    otherwise sectors from two attempts could look like one write.
"""

import struct
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from zlib import crc32

from paxos.durable.errors import CorruptError, ForeignError
from paxos.errors import MisuseError

FORMAT_VERSION = 2
"""Releases up to 0.11.0 read and write only format 1, which has the same layout."""

READABLE_VERSIONS = range(1, FORMAT_VERSION + 1)
SECTOR_BYTES = 512
BLOCK_BYTES = 4096
MAX_SLOT_BYTES = 1 << 20
"""The maximum slot size, because each save writes a whole slot. Use a log for larger states."""

MAX_NAME_BYTES = 64
MAX_SERIAL = 1 << 63
"""A sector with a greater serial is damaged."""

MAX_SERIAL_FOUND = 1 << 62
"""A store needs over a million years of saves to reach this serial, so a greater one means
corruption. From here, it takes another million years to reach `MAX_SERIAL`.
"""

_MAGIC = b"PaxosMem"
_CHECKSUM = struct.Struct(">I")  # CRC-32 of all that follows it in the block or sector
_VERSION = struct.Struct(">H")
_HEADER = struct.Struct(">8sHxxI65p65p65p")  # magic, version, slot size; cluster, node, incarnation
_SECTOR = struct.Struct(">HBBIIQ")  # version, slot, saved?, sector, bytes of the state, serial
_PAYLOAD_BYTES = SECTOR_BYTES - _CHECKSUM.size - _SECTOR.size


@dataclass(frozen=True, slots=True)
class Owner:
    """The node that a store belongs to.

    Each name must be 1 to 64 bytes of UTF-8, or `MisuseError` is raised. Choose `incarnation` at
    random when you call `init`: it distinguishes a node from a successor whose disk was wiped and
    initialized again.
    """

    cluster: str
    node_id: str
    incarnation: str

    def __post_init__(self) -> None:
        for name in (self.cluster, self.node_id, self.incarnation):
            try:
                size = len(name.encode())
            except UnicodeEncodeError:
                size = 0
            if not 1 <= size <= MAX_NAME_BYTES:
                raise MisuseError(
                    f"a name must be 1 to {MAX_NAME_BYTES} bytes of UTF-8, not {name!r}"
                )

    @property
    def encoded(self) -> tuple[bytes, bytes, bytes]:
        """The names as they appear in file headers."""
        return self.cluster.encode(), self.node_id.encode(), self.incarnation.encode()


def with_checksum(fields: bytes, size: int) -> bytes:
    """Return a block or sector of this size: a checksum, the fields, and zeros."""
    body = fields.ljust(size - _CHECKSUM.size, b"\0")
    return _CHECKSUM.pack(crc32(body)) + body


def is_good(block: bytes) -> bool:
    """Whether a block or sector has a valid checksum."""
    return block.startswith(_CHECKSUM.pack(crc32(block[_CHECKSUM.size :])))


def encode_header(owner: Owner, slot_bytes: int, version: int = FORMAT_VERSION) -> bytes:
    """Return the header block. Magic, version and checksum have the same place in all formats."""
    if slot_bytes % BLOCK_BYTES or not BLOCK_BYTES <= slot_bytes <= MAX_SLOT_BYTES:
        raise MisuseError(
            f"a slot must be a multiple of {BLOCK_BYTES} bytes and at most {MAX_SLOT_BYTES},"
            f" not {slot_bytes}"
        )
    fields = _HEADER.pack(_MAGIC, version, slot_bytes, *owner.encoded)
    return with_checksum(fields, BLOCK_BYTES)


def _without_torn_upgrade(block: bytes) -> bytes:
    """Undo a short write that has changed a header's checksum, but has not reached its version."""
    rest = block[_CHECKSUM.size + len(_MAGIC) + _VERSION.size :]
    *earlier, new = (
        with_checksum(_MAGIC + _VERSION.pack(version) + rest, BLOCK_BYTES)
        for version in READABLE_VERSIONS
    )
    for old in earlier:
        if any(block == new[:end] + old[end:] for end in range(1, _CHECKSUM.size + 1)):
            return old
    return block


def decode_header(path: Path, file: bytes) -> tuple[Owner, int]:
    """Return the owner of a store, and the size of its slots in bytes."""
    block = _without_torn_upgrade(file[:BLOCK_BYTES])
    if len(block) < BLOCK_BYTES or not is_good(block):
        # It is still a store if the magic matches, or the first slot starts with a good sector.
        first_sector = file[BLOCK_BYTES : BLOCK_BYTES + SECTOR_BYTES]
        magic = block[_CHECKSUM.size : _CHECKSUM.size + len(_MAGIC)]  # it may be truncated
        if _MAGIC.startswith(magic) or is_good(first_sector):
            raise CorruptError(path, 0, "the header is corrupt")
        raise ForeignError(path, "this is not a store, or it is completely destroyed")
    magic, version, slot_bytes, *owner_fields = _HEADER.unpack_from(block, _CHECKSUM.size)
    if magic != _MAGIC:
        raise ForeignError(path, "this is not a store")
    if version not in READABLE_VERSIONS:
        raise ForeignError(
            path,
            f"this store has format {version}, but this release reads 1 to {FORMAT_VERSION}. If a "
            "newer release has written it, install that one",
        )
    try:
        owner = Owner(*(encoded.decode() for encoded in owner_fields))
        if encode_header(owner, slot_bytes, version) == block:
            return owner, slot_bytes
    except UnicodeDecodeError, MisuseError:
        pass
    raise CorruptError(path, 0, "the header has invalid fields")


def capacity(slot_bytes: int) -> int:
    """Return how many bytes of state a slot of this size holds."""
    return slot_bytes // SECTOR_BYTES * _PAYLOAD_BYTES


def encode_slot(
    slot: int,
    slot_bytes: int,
    serial: int,
    state: bytes,
    *,
    saved: bool,
    version: int = FORMAT_VERSION,
) -> bytes:
    """Return a slot's bytes. `saved` is False for the initial state."""
    if len(state) > capacity(slot_bytes):
        raise MisuseError(
            f"the state has {len(state)} bytes, but a slot of {slot_bytes} bytes holds "
            f"{capacity(slot_bytes)}: save less, or init a store with larger slots"
        )
    sectors: list[bytes] = []
    for number in range(slot_bytes // SECTOR_BYTES):
        payload = state[number * _PAYLOAD_BYTES : (number + 1) * _PAYLOAD_BYTES]
        fields = _SECTOR.pack(version, slot, saved, number, len(state), serial)
        sectors.append(with_checksum(fields + payload, SECTOR_BYTES))
    return b"".join(sectors)


def decode_slot(image: bytes) -> tuple[bytes, bool]:
    """Return the state in a whole slot, and whether it was ever saved."""
    ends = range(SECTOR_BYTES, len(image) + 1, SECTOR_BYTES)
    payload = b"".join(image[end - _PAYLOAD_BYTES : end] for end in ends)
    _, _, saved, _, length, _ = _SECTOR.unpack_from(image, _CHECKSUM.size)
    return payload[:length], bool(saved)


def version_of(image: bytes) -> int:
    """Return the format version of a whole slot."""
    version, *_ = _SECTOR.unpack_from(image, _CHECKSUM.size)
    return int(version)


@dataclass(frozen=True, slots=True)
class SlotReading:
    """The result of reading one slot."""

    serials: frozenset[int]
    """The serials of the good sectors."""

    bad: tuple[int, ...]
    """The offsets of the bad sectors in the file, in bytes."""

    @property
    def is_whole(self) -> bool:
        """Whether the slot holds exactly one complete write."""
        return not self.bad and len(self.serials) == 1


def read_slot(image: bytes, slot: int) -> SlotReading:
    """Read a slot. A misplaced or impossible sector is bad, even with a good checksum."""
    # All sectors of one write must agree on whether its state was saved, and on its length.
    descriptions: dict[int, tuple[int, int]] = {}  # by serial
    bad_offsets: list[int] = []
    slot_offset = BLOCK_BYTES + slot * len(image)
    max_length = capacity(len(image))
    for number, offset in enumerate(range(0, len(image), SECTOR_BYTES)):
        sector = image[offset : offset + SECTOR_BYTES]
        fields = _SECTOR.unpack_from(sector, _CHECKSUM.size)
        version, sector_slot, saved_flag, sector_number, length, serial = fields

        is_readable = version in READABLE_VERSIONS
        is_in_place = is_readable and sector_slot == slot and sector_number == number
        is_possible = saved_flag <= 1 and length <= max_length and 1 <= serial <= MAX_SERIAL
        if not (is_good(sector) and is_in_place and is_possible):
            bad_offsets.append(slot_offset + offset)
        elif serial not in descriptions:
            descriptions[serial] = (saved_flag, length)
        elif descriptions[serial] != (saved_flag, length):
            bad_offsets.append(slot_offset + offset)
    return SlotReading(frozenset(descriptions), tuple(bad_offsets))


@dataclass(frozen=True, slots=True)
class SlotEvidence:
    """Facts about the other slot, relative to the newest complete one, whose serial is s."""

    same: bool
    """Whether the other slot also contains serial s."""

    stale: int
    """The number of distinct serials below s in the other slot."""

    later: int
    """The number of distinct serials above s in the other slot."""

    rot: bool
    """Whether the other slot contains bad sectors."""

    @property
    def explained(self) -> bool:
        """Whether some sequence of saves, crashes and bit rot can produce this evidence."""
        return not self.same and self.stale <= 1


@dataclass(frozen=True)
class Row[E]:
    """One row of a recovery table: the meaning of the evidence, and whether the store is sound."""

    what: str
    sound: bool
    when: Callable[[E], bool]


# Let X be the newest complete slot, s its serial, and Y the other slot. A write to one slot starts
# only when the other is complete on stable storage, and uses a serial above all others in the file.
# A complete write leaves no sector of an earlier one. So each row answers one question: could Y
# hold an acknowledged write later than s? If not, X is the state.
NOTHING_WHOLE = Row[SlotEvidence]("neither slot is whole", sound=False, when=lambda y: False)
TABLE: tuple[Row[SlotEvidence], ...] = (
    # Y was written before s.
    Row(
        "both slots are whole",
        sound=True,
        when=lambda y: y.explained and (y.stale, y.later, y.rot) == (1, 0, False),
    ),
    # The write to Y was torn. Otherwise Y would be complete, and the newest slot.
    Row(
        "a write was cut off before it was acknowledged",
        sound=True,
        when=lambda y: y.explained and y.later >= 1 and not y.rot,
    ),
    # The write to Y was earlier than s, or torn. The good sectors prove it, whatever the bad ones
    # held.
    Row(
        "rot, but not in the newest state",
        sound=True,
        when=lambda y: y.explained and (y.stale == 1 or y.later >= 2) and y.rot,
    ),
    # Y may have been acknowledged and then corrupted: no good sector disproves it.
    Row(
        "rot where the newest state may have been",
        sound=False,
        when=lambda y: y.explained and y.stale == 0 and y.later <= 1 and y.rot,
    ),
    # No crash or bit rot causes this. When s was written, Y held one serial, which was below s, and
    # every later one is above s.
    Row(
        "the slots contradict each other, and no crash explains it",
        sound=False,
        when=lambda y: not y.explained,
    ),
)


@dataclass(frozen=True, slots=True)
class Recovery:
    """The matching recovery rule, and the index of the newest complete slot: 0, 1 or None."""

    row: Row[SlotEvidence]
    newest: int | None
    torn: bool
    """Whether a write after the newest complete one was torn."""


def recover(first: SlotReading, second: SlotReading) -> Recovery:
    """Find the recovery rule that matches these two slots."""
    readings = (first, second)
    whole_slots = [slot for slot in (0, 1) if readings[slot].is_whole]
    if not whole_slots:
        return Recovery(NOTHING_WHOLE, newest=None, torn=False)
    newest = max(whole_slots, key=lambda slot: max(readings[slot].serials))
    (serial,) = readings[newest].serials
    other = readings[1 - newest]
    stale_serials = [other_serial for other_serial in other.serials if other_serial < serial]
    later_serials = [other_serial for other_serial in other.serials if other_serial > serial]
    evidence = SlotEvidence(
        same=serial in other.serials,
        stale=len(stale_serials),
        later=len(later_serials),
        rot=bool(other.bad),
    )
    row = next(row for row in TABLE if row.when(evidence))
    return Recovery(row, newest, torn=row.sound and evidence.later > 0)


def salvage(slots: bytes, slot_bytes: int) -> tuple[bytes, bool] | None:
    """Return the newest state whose own sectors are good, and whether no later one was saved.

    A node must never start from this state. It is only for rescuing data.
    """
    slots = slots.ljust(2 * slot_bytes, b"\0")
    images = (slots[:slot_bytes], slots[slot_bytes : 2 * slot_bytes])
    found: list[tuple[int, int, bytes]] = []
    for slot, image in enumerate(images):
        state, _ = decode_slot(image)
        sectors = max(1, (len(state) + _PAYLOAD_BYTES - 1) // _PAYLOAD_BYTES)
        used = read_slot(image[: sectors * SECTOR_BYTES], slot)
        if used.is_whole:
            found.append((max(used.serials), slot, state))
    if not found:
        return None
    serial, slot, state = max(found)
    other = read_slot(images[1 - slot], 1 - slot)
    return state, any(other_serial < serial for other_serial in other.serials)

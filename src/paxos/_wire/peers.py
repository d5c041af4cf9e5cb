"""The messages between the nodes of a log, apart from the envelopes of Paxos itself."""

from typing import Annotated, TypeAlias

from msgspec import Meta, field

from paxos.codec._decision import Value, Wire
from paxos.messages import Number

# Snapshots, for a node that catches up.


class Offer(Wire, tag="offer", frozen=True):
    """Offers a snapshot, because the sender has trimmed the entries that the recipient lacks."""

    chosen_below: Number
    size: Number
    description: Value


class Want(Wire, tag="want", frozen=True):
    """Requests the offered snapshot from this offset on."""

    chosen_below: Number
    offset: Number


class Piece(Wire, tag="piece", frozen=True):
    """A part of the snapshot."""

    chosen_below: Number
    offset: Number
    data: Value


SnapshotMessage: TypeAlias = Offer | Want | Piece

# Classes with a database.


class CheckScripts(Wire, tag="check scripts", frozen=True):
    """Asks whether a member has the leader's migrations, and whether its SQLite accepts them."""

    request_id: Number
    checksums: tuple[bytes, ...]
    """Those of the leader's scripts, from the first version to the requested one."""


class ScriptsChecked(Wire, tag="scripts checked", frozen=True):
    """The reply to `CheckScripts`. The objection is empty if all is well."""

    question: CheckScripts
    objection: str


DatabaseMessage: TypeAlias = CheckScripts | ScriptsChecked

# The boundary between calls and records.


class AskConversion(Wire, tag="ask conversion", frozen=True):
    """The leader asks for a `ConversionReport`."""


class ConversionReport(Wire, tag="conversion", frozen=True):
    """Says whether the sender's code can work with records, and what it has converted."""

    allows_records: bool
    digest: Annotated[bytes, Meta(max_length=64)]
    """Empty until a snapshot has the converted state."""

    cannot_save: bool = False
    """Whether that snapshot has failed, as on a full disk."""


ConversionMessage: TypeAlias = AskConversion | ConversionReport

# Stale data directories.


class DiskPosition(Wire, frozen=True):
    """The range of batches that one process run has synced: after `began`, up to `synced`."""

    run: Number
    began: Number
    synced: Number


Lineage: TypeAlias = tuple[DiskPosition, ...]


class DiskReport(Wire, tag="disk report", frozen=True):
    """Says which run of the sender wrote which batches of its write-ahead log."""

    lineage: Annotated[Lineage, Meta(min_length=1)]
    recorded: dict[str, DiskPosition] = field(default_factory=dict[str, DiskPosition])
    """What the sender has recorded for the recipient, by incarnation."""


class WantLastReport(Wire, tag="want last report", frozen=True):
    """Asks for a `DiskReport` and a `LastReport`, because the sender is stopping."""


class LastReport(Wire, tag="last report", frozen=True):
    """Follows the `DiskReport` for a peer that is stopping."""

    chosen_below: Number


DiskMessage: TypeAlias = DiskReport | WantLastReport | LastReport

# What a node has measured.


class HeadroomReport(Wire, tag="headroom", frozen=True):
    """How much the sender's state may still grow. `Headroom` describes the fields."""

    objects: Number
    state: Number
    room: dict[str, int]
    measured: HeadroomReport | None = None


class ClockReport(Wire, tag="clock", frozen=True):
    """The sender's wall clock."""

    unix_time: float


class LevelReport(Wire, tag="level", frozen=True):
    """Follows the handshake, with the highest format level that the sender's code supports."""

    level: Number


class Unreachable(Wire, tag="unreachable", frozen=True):
    """Tells the leader that the sender cannot open a connection to it."""

    has_new_client: bool
    """Whether a new connection has just reached the sender itself."""

    drops_large_packets: bool = False
    """Whether only large requests fail, although they get from the sender to another member."""


class Digests(Wire, tag="digests", frozen=True):
    """Carries an encoded `DigestReport`, with which replicas compare themselves."""

    report: Value


Part: TypeAlias = SnapshotMessage | DatabaseMessage | ConversionMessage
"""The messages that a service sends and receives."""

PeerReport: TypeAlias = (
    DiskMessage | HeadroomReport | ClockReport | LevelReport | Unreachable | Digests
)
"""The messages that a `PeerGate` handles."""

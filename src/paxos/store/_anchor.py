"""The anchor of a node's log: its initial members, or the snapshot that replaces its prefix.

The anchor is stored as the label of the write-ahead log, so it changes atomically with the snapshot
and the list of segments.
"""

from pathlib import Path
from typing import Annotated, Final, TypeAlias

import msgspec
from msgspec import Meta

from paxos.codec._decision import UNREADABLE
from paxos.codec._decoders import msgpack_decoder
from paxos.durable.errors import CorruptError, ForeignError
from paxos.durable.snapshot_files import DIGEST_BYTES
from paxos.errors import MisuseError
from paxos.immutable import Immutable
from paxos.log.entries import Configuration, Configurations
from paxos.messages import MAX_NAME_LENGTH, Number
from paxos.store._snapshot_info import SnapshotInfo

ANCHOR_VERSION: Final = 1
"""The version of the anchor, and of the records in its log."""

MAX_STEPS: Final = 1024
MAX_DESCRIPTION_BYTES: Final = 64 << 10
"""The size limit of a description. The largest possible membership takes 50,000 bytes."""


class Anchor(Immutable):
    """Log metadata that cannot be derived from the log's records."""

    window: int
    configurations: Configurations
    """The membership from slot 0 on, or after the snapshot."""

    first_kept: int
    """The log has the entries of all chosen slots from this one on."""

    snapshot: SnapshotInfo | None
    machine: str = ""
    """The name of the state machine whose commands are in the log. Empty until one has run."""

    @property
    def snapshot_below(self) -> int:
        """The snapshot contains the effects of all slots below this one."""
        return 0 if self.snapshot is None else self.snapshot.chosen_below


_Snapshot: TypeAlias = tuple[
    Number,
    Number,
    Annotated[bytes, Meta(min_length=DIGEST_BYTES, max_length=DIGEST_BYTES)],
    Annotated[bytes, Meta(max_length=MAX_DESCRIPTION_BYTES)],
]
_Label: TypeAlias = tuple[
    Number,
    Annotated[int, Meta(ge=1, le=1 << 20)],
    Annotated[tuple[tuple[Number, Configuration], ...], Meta(max_length=MAX_STEPS)],
    Number,
    _Snapshot | None,
    Annotated[str, Meta(max_length=MAX_NAME_LENGTH)],
]
"""The version, and the fields of an `Anchor` in their order."""

_encode = msgspec.msgpack.Encoder().encode
_labels = msgpack_decoder(_Label)


def encode_anchor(anchor: Anchor) -> bytes:
    """Encode an anchor as a label. Raises `MisuseError` for one that could not be decoded."""
    info = anchor.snapshot
    snapshot_fields = None
    if info is not None:
        snapshot_fields = (info.chosen_below, info.size, info.digest, info.description)
    fields = (
        ANCHOR_VERSION,
        anchor.window,
        anchor.configurations.steps,
        anchor.first_kept,
        snapshot_fields,
        anchor.machine,
    )
    try:
        data = _encode(fields)
        _labels.decode(data)  # a cheap check, because anchors rarely change
    except (TypeError, OverflowError, *UNREADABLE) as error:
        raise MisuseError(f"invalid log metadata: {error}") from error
    return data


def decode_anchor(path: Path, label: bytes) -> Anchor:
    """Decode the anchor of the log in this directory.

    Raises `ForeignError` if the log does not belong to a node, and `CorruptError` if the membership
    in the anchor is invalid.
    """
    try:
        version, window, steps, first_kept, snapshot_fields, machine = _labels.decode(label)
    except UNREADABLE as error:
        raise ForeignError(
            path, f"this write-ahead log does not belong to a node ({error})"
        ) from error
    except MisuseError as error:
        offset = 0  # the damage is not in a particular sector
        raise CorruptError(path, offset, f"invalid configuration: {error}") from error
    if version != ANCHOR_VERSION:
        reason = (
            f"this log's records have format {version}, but this release reads {ANCHOR_VERSION}"
        )
        raise ForeignError(path, reason)
    configurations = Configurations(steps)
    snapshot = None
    if snapshot_fields is not None:
        chosen_below, size, digest, description = snapshot_fields
        snapshot = SnapshotInfo(chosen_below, configurations, size, digest, description)
    return Anchor(window, configurations, first_kept, snapshot, machine)

"""What a backup records about itself."""

from hashlib import blake2b

import msgspec
from msgspec.structs import asdict

from paxos.immutable import Immutable
from paxos.messages import Name, Number
from paxos.state_machine._calls.sessions import SessionLimits
from paxos.state_machine._levels import LEVEL_1
from paxos.state_machine._replica.snapshots import DIGEST_BYTES


class LogBackup(Immutable):
    """The metadata of a backup."""

    cluster: Name
    """The name of the cluster that was backed up."""

    node_id: str
    """The node that provided the state."""

    machine: Name
    """The name of the state machine: see `StateMachine.machine_name`."""

    taken_at: Number
    """When the backup was taken, as a Unix timestamp."""

    chosen_below: Number
    """The backup contains the effects of all slots below this one."""

    undecided: Number
    """The number of trailing entries not known to be chosen. 0 for a backup of a running cluster.
    """

    active_version: Number
    """The command version that was active."""

    limits: SessionLimits
    """The cluster's session limits, which never change."""

    size: Number = 0
    """The length of the state in bytes."""

    digest: bytes = b""
    """The BLAKE2b digest of the state."""

    cluster_id: str = ""
    """The ID of the cluster that was backed up, or an empty string if it is not recorded."""

    is_suspect: bool = False
    """Whether the state was salvaged, or may differ from the one that clients saw."""

    format_level: Number = LEVEL_1
    """The format level of the log. A release that lacks it refuses the backup."""

    @property
    def id(self) -> str:
        """The backup's unique ID. Only copies of the same file share it."""
        fields = asdict(self)
        # A restored directory stores this ID, so it covers only the original fields.
        del fields["cluster_id"], fields["is_suspect"], fields["format_level"]
        return blake2b(msgspec.msgpack.encode(fields), digest_size=DIGEST_BYTES).hexdigest()


def supersedes(new: LogBackup, old: LogBackup) -> bool:
    """Whether `new` is known to have all the data of `old`, and so may replace it.

    Slots compare only within one cluster ID, because those of a restored cluster jump ahead.
    """
    if (new.cluster, new.cluster_id) != (old.cluster, old.cluster_id):
        return False
    if (new.chosen_below, new.digest) == (old.chosen_below, old.digest):
        return True
    if not new.cluster_id or (new.is_suspect and not old.is_suspect):
        return False
    # Other entries may have been chosen in place of the undecided ones.
    return new.chosen_below - new.undecided >= old.chosen_below

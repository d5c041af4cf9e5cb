"""The number of the protocol, and the refusal of a connection."""

from enum import Enum
from typing import Annotated, Final

from msgspec import Meta

from paxos.codec._decision import MalformedError, Wire
from paxos.messages import MAX_NAME_LENGTH

PROTOCOL: Final = 2
"""Every frame carries this number, starting with the handshake. Both sides must have the same.

Raising it rules out a rolling upgrade. So add a message instead of changing one, and send it only
to code with a format level that has it: see `paxos.state_machine._levels`.
"""

MAX_REASON_LENGTH: Final = 1000


def describe_mismatch(own: int, other: int) -> str:
    """Explain to the side with the number `own` why it cannot talk to the other one."""
    return (
        f"the other side speaks protocol {other}, but this release speaks protocol {own}. "
        "To upgrade, take a backup, stop all nodes and clients, install the same release "
        "everywhere, and start them again"
    )


class ProtocolMismatchError(MalformedError):
    """The other side runs a release with another protocol number."""

    def __init__(self, other: int) -> None:
        super().__init__(describe_mismatch(PROTOCOL, other))
        self.other = other


class RefusalKind(Enum):
    """Why a connection was refused, as far as the other side acts on it."""

    OTHER = "other"
    OTHER_NAME = "other name"
    """The handshake names another cluster."""

    OTHER_CLUSTER = "other cluster"
    """The peer belongs to another cluster with the same name."""

    LOST_DISK = "lost disk"
    """A member with the peer's ID has another incarnation."""

    STALE_DIRECTORY = "stale directory"
    """The peer runs from an old copy of its data directory."""

    NO_SECRET = "no secret"  # noqa: S105 - only a name
    """The node has a secret, and the connection does not use TLS."""


class Refused(Wire, tag="refused", frozen=True):
    """The last message of a connection that a node refuses. Its requests had no effect."""

    reason: Annotated[str, Meta(max_length=MAX_REASON_LENGTH)]
    """For people only."""

    kind: RefusalKind = RefusalKind.OTHER
    cluster: Annotated[str, Meta(max_length=MAX_NAME_LENGTH)] = ""
    """With `OTHER_NAME`, the name of the node's own cluster."""


class RefusalError(MalformedError):
    """Refuses a connection for a reason that the other side acts on."""

    def __init__(self, reason: str, kind: RefusalKind, cluster: str = "") -> None:
        super().__init__(reason)
        self.kind = kind
        self.cluster = cluster


def refusal_for(error: Exception) -> Refused:
    """Return the message that tells the other side about this error."""
    reason = str(error)[:MAX_REASON_LENGTH]
    if isinstance(error, RefusalError):
        return Refused(reason, error.kind, error.cluster)
    return Refused(reason)

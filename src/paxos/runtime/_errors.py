"""The errors that all clients share, and those that a program catches without loading a server."""

from paxos.errors import FaultError, MisuseError


class UnreachableError(FaultError):
    """No node could be reached. The operation had no effect."""

    def __init__(self, *args: object, detail: str = "") -> None:
        super().__init__(*args)
        self.detail = detail
        """Why the attempts failed, such as "Connection refused". Empty if that is unknown."""


class OtherNodeError(UnreachableError):
    """A different node answered at the requested node's address."""


class RefusedError(MisuseError):
    """The node refused the request. It had no effect."""


class AccessDeniedError(RefusedError):
    """The client's token lacks the role for this request, or was revoked. Nothing was done."""


class ClusterFullError(RefusedError):
    """The cluster has no room for more data, in memory or on disk. The write had no effect.

    Reads, deletes, locks and taking jobs still work. Writes resume once there is room.
    """


class ClusterMismatchError(RefusedError):
    """The cluster was replaced, or has lost what this client has seen. The request had no effect.

    Every later call of this client fails in the same way. A new client uses the new cluster.
    """


class UnknownOutcomeError(FaultError):
    """The request was sent, but no reply arrived. It may have taken effect, or may still do so."""


class OverloadedError(FaultError):
    """The leader stayed overloaded until the timeout.

    The request had no effect. Retry later, with fewer concurrent calls.
    """


class AddressTakenError(MisuseError):
    """Another process is already listening on this node's address."""


class SyncHungError(FaultError):
    """The node has stopped, but a save is still in progress because the disk hangs."""

"""What a client does when a node is too old for a call."""

from typing import Final

from paxos.errors import FaultError

OLDER_NODE_PERIOD: Final = 30.0
"""Seconds after which a client tries a query again that a node of an earlier release lacked."""

UPGRADE_CHECK_INTERVAL: Final = 5.0
"""Seconds after which a client tries a batch again, while nodes run an earlier release."""

UNSUPPORTED: Final = object()


class OlderNodeError(FaultError):
    """The node that received the call runs an older release, which does not support it."""

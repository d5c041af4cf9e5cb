"""What a client does when a node is too old for a call.

For most calls, `ObjectClient` activates the version that they need, and sends them again. If a
member is too old or down, they raise `RefusedError` at their timeout. The calls in `FALLBACKS` do
not wait for that: `OptionalCalls.send` returns `UNSUPPORTED`, and the caller does without them.
"""

import enum
from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple, TypeVar

from paxos.errors import FaultError
from paxos.heartbeat import NEVER
from paxos.objects._deadlines import now
from paxos.state_machine.application import Call, UnknownCommandError

R = TypeVar("R")
T = TypeVar("T")


OLDER_NODE_PERIOD: Final = 30.0
"""Seconds before a client retries a query that an older node did not support."""


class Fallback(NamedTuple):
    """The release that added a call, and what a client does without it."""

    since: str
    instead: str
    cached_for: float = 0.0
    """Seconds for which a refusal is remembered. It must be 0 if the fallback is weaker."""


FALLBACKS: Final = {
    "identify": Fallback("0.4.0", "leave the host and process ID of a lease unknown"),
    "view": Fallback("0.4.0", "read the live object with `page`"),
    "first_in_line": Fallback("0.5.0", "read the whole `line`", OLDER_NODE_PERIOD),
    "held_for": Fallback("0.5.0", "list locks without their hold times"),
    "put_again": Fallback("0.5.0", "restore confirmed values with `put_under`, for this lease"),
    "ready_queues": Fallback("0.5.0", "append a copy of an undecodable item, to skip it"),
    "delivery": Fallback("0.6.0", "read only the `item`, until `take_many` has succeeded"),
    "first_item": Fallback("0.6.0", "pop an item without checking that it can be decoded"),
    "take_many": Fallback("0.6.0", "claim one item at a time", cached_for=5.0),
    "while_leased": Fallback("0.6.0", "send the plain write, which makes a key permanent"),
    "changed_locks": Fallback("0.7.0", "poll each election separately", OLDER_NODE_PERIOD),
}


class Unsupported(enum.Enum):
    """The result of a call that the node lacks, or whose version is not active."""

    UNSUPPORTED = enum.auto()


UNSUPPORTED: Final = Unsupported.UNSUPPORTED


class OlderNodeError(FaultError):
    """The node that received the call runs an older release, which does not support it."""


class OptionalCalls:
    """Sends the calls in `FALLBACKS`, and remembers how the nodes have answered."""

    def __init__(self) -> None:
        self.supported: set[str] = set()
        self._refused_until: dict[str, float] = {}

    def is_refused(self, name: str) -> bool:
        """Whether a recent refusal makes it pointless to send this call."""
        return now() < self._refused_until.get(name, -NEVER)

    async def send(self, call: Call[R], via: Callable[[Call[R]], Awaitable[T]]) -> T | Unsupported:
        """Return the result of `via(call)`, or `UNSUPPORTED` if the node is too old for it."""
        fallback = FALLBACKS[call.name]
        if self.is_refused(call.name):
            return UNSUPPORTED
        try:
            result = await via(call)
        except (UnknownCommandError, OlderNodeError):
            self.supported.discard(call.name)
            self._refused_until[call.name] = now() + fallback.cached_for
            return UNSUPPORTED
        self.supported.add(call.name)
        return result

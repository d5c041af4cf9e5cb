"""Decides which clients stay connected to a node that has reached its connection limit. No I/O.

A node cannot see who holds a lock, but it can see what each connection is doing. A waiter always
has a long poll pending. A holder is idle, except for a renewal every few seconds. Two rules follow:

- A newcomer that only polls never displaces a client that was active recently.
- A newcomer with work to do displaces a client that only polls, before one that is idle.

So waiters cannot keep out a renewal, or the write that they are waiting for. A displaced waiter
polls another node, and comes back in the same way to renew its own lease.
"""

import enum
from abc import ABC, abstractmethod
from collections import OrderedDict
from collections.abc import Callable

from paxos._engine.cluster.identity import is_identify
from paxos._engine.pacing.budget import Clock
from paxos._wire import rpc
from paxos._wire.grants import Grant
from paxos._wire.handshakes import AnyHandshake, LogClientHandshake
from paxos.codec._decision import MalformedError
from paxos.timing import NEVER

ACTIVE_PERIOD = 5.0
"""Seconds for which an idle client counts as active. Holders renew more often than that."""

TOO_MANY = (
    "too many connections (see `connections` in cluster.toml, and `ulimit -n`): try another "
    "node, or retry later"
)


class Need(enum.Enum):
    """What a client wants from a node."""

    WAIT = "wait"
    """Only to be notified, as by a long poll."""

    WORK = "work"
    """A command or query, which ends soon."""

    URGENT = "urgent"
    """A command that keeps or releases a lease."""


def need_of(call: rpc.LogCall) -> Need:
    """Classify a call. Clients send calls with the number 0 by themselves, in the background."""
    if isinstance(call, rpc.Poll) or not call.number:
        return Need.WAIT
    if isinstance(call, rpc.Submit) and call.is_urgent:
        return Need.URGENT
    return Need.WORK


class ConnectedClient(ABC):
    """A client's connection, as its node sees it. Each world adds the I/O."""

    def __init__(self) -> None:
        self.grant: Grant | None = None
        """What the client's token allows. Without a token, it has all rights."""

        self.pending: int = 0
        """The number of requests that have no reply yet."""

        self.polls: set[int] = set()
        """The numbers of the pending requests that are long polls."""

        self.is_watching = False
        """Whether this client has subscribed to events."""

        self.is_relayed = False
        self.place: OrderedDict[ConnectedClient, float] | None = None
        """Its group in the `ConnectionLimit`, or None if it has no place."""

        self.is_turned_away = False
        """Whether it has no place, although it has made a request."""

    @abstractmethod
    def reply(self, reply: rpc.LogReply) -> None:
        """Send a reply, and remove its request from `pending` and `polls`."""

    def deny(self, call: rpc.LogCall, reason: str) -> None:
        """Answer a request that the client's token does not allow."""
        self.reply(rpc.Denied(call.number, reason))

    @abstractmethod
    def refuse(self, reason: str) -> None:
        """Send the reason, and close the connection."""


class ConnectionLimit:
    """The admitted clients, grouped by what they are doing. Every method takes constant time."""

    def __init__(self, limit: Callable[[], int], peers: Callable[[], int], clock: Clock) -> None:
        """The functions return the limit on all connections, the number of peers, and the time."""
        self._limit = limit
        self._peers = peers
        self._clock = clock
        self._idle = OrderedDict[ConnectedClient, float]()
        """Clients without pending calls, and since when. The earliest comes first."""

        self._waiting = OrderedDict[ConnectedClient, float]()
        self._working = OrderedDict[ConnectedClient, float]()

    def __len__(self) -> int:
        return len(self._idle) + len(self._waiting) + len(self._working)

    def connected(self, client: ConnectedClient, handshake: AnyHandshake) -> None:
        """Look for a place for a new client. Raises `MalformedError` if it must leave at once."""
        if isinstance(handshake, LogClientHandshake):
            # Its need is still unknown, so try the lowest. `admit_call` tries again per request.
            self._take_place(client, Need.WAIT)
        elif not self._take_place(client, Need.WORK):
            raise MalformedError(TOO_MANY)

    def admit_call(self, client: ConnectedClient, call: rpc.LogCall) -> bool:
        """Return whether to serve a log client's request. If not, it has been answered."""
        need = need_of(call)
        is_handshake = is_identify(call) or isinstance(call, (rpc.Recall, rpc.Introduce))
        needs_place = client.place is None and not is_handshake
        if needs_place and not self._take_place(client, need):
            client.is_turned_away = True
            if call.number:  # refuse all but background requests, whose number is 0
                client.reply(rpc.Overloaded(call.number))
                return False
        if need is Need.WAIT:
            client.polls.add(call.number)
        return True

    def dismiss(self, client: ConnectedClient) -> None:
        """Disconnect a client that is still turned away after all requests of one read."""
        client.refuse(TOO_MANY)

    def update(self, client: ConnectedClient) -> None:
        """Record what a client is doing now. A relayed one always counts as waiting."""
        if client.place is None:
            return
        del client.place[client]
        idle_since = NEVER
        if client.is_watching or client.pending > len(client.polls):
            client.place = self._working
        elif client.polls or client.is_relayed:
            client.place = self._waiting
        else:
            client.place = self._idle
            idle_since = self._clock()
        client.place[client] = idle_since

    def remove(self, client: ConnectedClient) -> None:
        """Free a client's place, if it has one."""
        if client.place is not None:
            del client.place[client]
            client.place = None

    def _take_place(self, client: ConnectedClient, need: Need) -> bool:
        """Return whether the client gets a place, if necessary that of another one."""
        if len(self) >= self._capacity():
            displaced = self._displaced_by(need, self._clock())
            if displaced is None:
                return False
            self.remove(displaced)
            displaced.refuse(TOO_MANY)
        client.is_turned_away = False
        client.place = self._working
        client.place[client] = NEVER
        return True

    def _capacity(self) -> int:
        """Reserve two connections for each peer, so that clients cannot lock it out."""
        return self._limit() - 2 * self._peers()

    def _displaced_by(self, need: Need, now: float) -> ConnectedClient | None:
        """Return the client that must make room for a newcomer, or None to refuse the newcomer."""
        longest_idle = next(iter(self._idle), None)
        if longest_idle is not None and now - self._idle[longest_idle] >= ACTIVE_PERIOD:
            return longest_idle
        if need is Need.WAIT:
            return None
        if self._waiting:
            # The newest waiter has just renewed its lease, so it will stay away longest.
            return next(reversed(self._waiting))
        if longest_idle is not None:
            return longest_idle
        if need is Need.URGENT:
            return next(iter(self._working), None)
        return None

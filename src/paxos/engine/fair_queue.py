"""A queue that shares a bottleneck fairly between clients, and refuses work that waits too long.

Each client has a FIFO queue of its own. They take turns by self-clocked fair queuing (Golestani,
1994): each gets the same number of bytes, so a client that sends little hardly waits.
"""

from collections import OrderedDict, deque
from collections.abc import Hashable
from heapq import heappop, heappush
from typing import Final, Generic, NamedTuple, TypeVar

from paxos.engine.events import Client
from paxos.engine.rpc import numbers_from
from paxos.heartbeat import NEVER

STANDING_QUEUE_DELAY: Final = 0.5
"""A client whose oldest item has waited this many seconds sends more than its share."""

MAX_QUEUE_DELAY: Final = 1.0
"""Seconds after which a waiting item is refused."""

T = TypeVar("T")


class Waiting(NamedTuple, Generic[T]):
    """An item in the queue."""

    turn: int
    """The virtual time at which its client will have received `cost` more than before."""

    ticket: int
    client: Hashable
    item: T
    cost: int
    since: float


class FairQueue(Generic[T]):
    """The work that waits for a bottleneck. The caller limits the number of items."""

    def __init__(self) -> None:
        self.cost = 0
        """The total cost of the waiting items."""

        self._by_client: dict[Hashable, deque[Waiting[T]]] = {}
        self._by_age: OrderedDict[int, Waiting[T]] = OrderedDict()
        self._heads: list[tuple[int, int]] = []
        """A heap with the turn and ticket of each client's first item, and of some removed ones."""

        self._tickets = numbers_from(0)
        self._turn = 0

    def __len__(self) -> int:
        return len(self._by_age)

    @property
    def oldest(self) -> float:
        """When the item that has waited longest arrived, or `NEVER`."""
        if not self._by_age:
            return NEVER
        return next(iter(self._by_age.values())).since

    def has_standing_queue(self, client: Client, now: float) -> bool:
        """Whether further items of this client should be refused, because they would expire."""
        queue = self._by_client.get(_key_of(client))
        return queue is not None and now >= queue[0].since + STANDING_QUEUE_DELAY

    def add(self, client: Client, item: T, cost: int, now: float) -> None:
        """Queue an item behind the others of its client."""
        key = _key_of(client)
        queue = self._by_client.setdefault(key, deque())
        start = queue[-1].turn if queue else self._turn
        waiting = Waiting(start + cost, next(self._tickets), key, item, cost, now)
        if not queue:
            heappush(self._heads, (waiting.turn, waiting.ticket))
        queue.append(waiting)
        self._by_age[waiting.ticket] = waiting
        self.cost += cost

    def peek(self) -> Waiting[T]:
        """Return the item whose turn is next. The queue must not be empty."""
        while self._heads[0][1] not in self._by_age:
            heappop(self._heads)
        return self._by_age[self._heads[0][1]]

    def pop(self) -> Waiting[T]:
        """Remove and return the item whose turn is next. The queue must not be empty."""
        waiting = self.peek()
        heappop(self._heads)
        self._turn = waiting.turn
        queue = self._by_client[waiting.client]
        queue.popleft()
        if queue:
            heappush(self._heads, (queue[0].turn, queue[0].ticket))
        else:
            del self._by_client[waiting.client]
        self._forget(waiting)
        return waiting

    def expire(self, arrived_by: float) -> list[T]:
        """Remove and return the items that had arrived by this time.

        The later items of their clients go too, so that they do not overtake the earlier ones.
        """
        expired: list[T] = []
        while self._by_age and self.oldest <= arrived_by:
            oldest = next(iter(self._by_age.values()))
            for waiting in self._by_client.pop(oldest.client):
                self._forget(waiting)
                expired.append(waiting.item)
        return expired

    def _forget(self, waiting: Waiting[T]) -> None:
        del self._by_age[waiting.ticket]
        self.cost -= waiting.cost
        if not self._by_age:
            self._heads.clear()


def _key_of(client: Client) -> Hashable:
    """Return a dict key for a client. A driver may use any object as a client's handle."""
    try:
        hash(client)
    except TypeError:
        return id(client)
    key: Hashable = client
    return key

"""A queue that shares a bottleneck fairly between clients, and refuses work that waits too long.

Each client has a FIFO queue of its own. They take turns by start-time fair queuing (Goyal, Vin and
Cheng, 1996): each gets the same number of bytes, so a client that sends little hardly waits.
"""

from collections import OrderedDict, deque
from collections.abc import Hashable
from heapq import heappop, heappush
from operator import attrgetter
from typing import Final, Generic, NamedTuple, TypeVar

from paxos.engine.events import Client
from paxos.engine.rpc import numbers_from
from paxos.heartbeat import NEVER

STANDING_QUEUE_DELAY: Final = 0.5
"""A client whose oldest item has waited this many seconds sends more than its share."""

MAX_QUEUE_DELAY: Final = 1.0
"""Seconds after which a waiting item is refused."""

MAX_REMEMBERED: Final = 8192
"""How many clients without waiting items are still charged for their last one."""

T = TypeVar("T")


class Waiting(NamedTuple, Generic[T]):
    """An item in the queue."""

    turn: int
    """The virtual time at which its client has paid for its earlier items."""

    cost: int
    ticket: int
    client: Hashable
    item: T
    since: float


class FairQueue(Generic[T]):
    """The work that waits for a bottleneck. The caller limits the number of items."""

    def __init__(self) -> None:
        self.cost = 0
        """The total cost of the waiting items."""

        self._by_client: dict[Hashable, deque[Waiting[T]]] = {}
        self._by_age: OrderedDict[int, Waiting[T]] = OrderedDict()
        self._heads: list[tuple[int, int, int]] = []
        """A heap with the turn, cost and ticket of each client's first item, or a removed one."""

        self._deadlines: list[tuple[float, int]] = []
        """A heap with the deadline and ticket of each item, or of a removed one."""

        self._next_turns: OrderedDict[Hashable, int] = OrderedDict()
        """The turn of the next item, for clients that were served recently."""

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

    @property
    def deadline(self) -> float:
        """When `expire` must be called."""
        while self._deadlines and self._deadlines[0][1] not in self._by_age:
            heappop(self._deadlines)
        return self._deadlines[0][0] if self._deadlines else NEVER

    def has_standing_queue(self, client: Client, now: float) -> bool:
        """Whether further items of this client should be refused, because they would expire."""
        queue = self._by_client.get(_key_of(client))
        return queue is not None and now >= queue[0].since + STANDING_QUEUE_DELAY

    def add(self, client: Client, item: T, cost: int, now: float, deadline: float) -> None:
        """Queue an item behind the others of its client, until `deadline` at the latest."""
        key = _key_of(client)
        queue = self._by_client.setdefault(key, deque())
        if queue:
            turn = queue[-1].turn + queue[-1].cost
        else:
            turn = max(self._turn, self._next_turns.get(key, 0))
        waiting = Waiting(turn, cost, next(self._tickets), key, item, now)
        queue.append(waiting)
        if len(queue) == 1:
            self._push_head(waiting)
        heappush(self._deadlines, (deadline, waiting.ticket))
        self._by_age[waiting.ticket] = waiting
        self.cost += cost

    def peek(self) -> Waiting[T]:
        """Return the item whose turn is next. The queue must not be empty."""
        while self._heads[0][-1] not in self._by_age:
            heappop(self._heads)
        return self._by_age[self._heads[0][-1]]

    def pop(self) -> Waiting[T]:
        """Remove and return the item whose turn is next. The queue must not be empty."""
        waiting = self.peek()
        heappop(self._heads)
        self._turn = waiting.turn
        self._next_turns[waiting.client] = waiting.turn + waiting.cost
        self._next_turns.move_to_end(waiting.client)
        if len(self._next_turns) > MAX_REMEMBERED:
            self._next_turns.popitem(last=False)
        queue = self._by_client[waiting.client]
        queue.popleft()
        if queue:
            self._push_head(queue[0])
        self._forget(waiting)
        return waiting

    def expire(self, now: float) -> list[T]:
        """Remove and return the items whose deadline has come, each client's in order.

        The later items of their clients go too, so that they do not overtake the earlier ones.
        """
        expired: list[Waiting[T]] = []
        while self._by_age and self.deadline <= now:
            due = self._by_age[self._deadlines[0][1]]
            queue = self._by_client[due.client]
            while due.ticket in self._by_age:
                expired.append(queue.pop())
                self._forget(expired[-1])
        return [waiting.item for waiting in sorted(expired, key=attrgetter("ticket"))]

    def _push_head(self, waiting: Waiting[T]) -> None:
        heappush(self._heads, (waiting.turn, waiting.cost, waiting.ticket))

    def _forget(self, waiting: Waiting[T]) -> None:
        """Finish removing an item that has left its client's queue."""
        del self._by_age[waiting.ticket]
        self.cost -= waiting.cost
        if not self._by_client[waiting.client]:
            del self._by_client[waiting.client]
        if not self._by_age:  # without competition, no client owes anything
            self._heads.clear()
            self._deadlines.clear()
            self._next_turns.clear()


def _key_of(client: Client) -> Hashable:
    """Return a dict key for a client. A driver may use any object as a client's handle."""
    try:
        hash(client)
    except TypeError:
        return id(client)
    key: Hashable = client
    return key

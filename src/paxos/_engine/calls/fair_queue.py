"""A queue that shares a bottleneck fairly between clients, and refuses work that waits too long.

Each client has a FIFO queue of its own. They take turns by self-clocked fair queuing (Golestani,
1994): each gets the same number of bytes, so a small item hardly waits. A large item may expire
before its turn, so its client keeps the credit that it has earned, for the retry.
"""

from collections import OrderedDict, deque
from collections.abc import Hashable
from heapq import heappop, heappush
from operator import attrgetter
from typing import Final, NamedTuple

from paxos._engine.events import Client
from paxos._wire.rpc import numbers_from
from paxos.timing import NEVER

STANDING_QUEUE_DELAY: Final = 0.5
"""A client whose oldest item has waited this many seconds sends more than its share."""

MAX_QUEUE_DELAY: Final = 1.0
"""Seconds after which a waiting item is refused."""

MAX_REMEMBERED: Final = 1024
"""For how many clients the credit of an expired item is remembered."""

SMALL_COST: Final = 2 << 10
"""The highest cost of an item that `pop_small` may return."""


class Waiting[T](NamedTuple):
    """An item in the queue."""

    turn: int
    """The virtual time at which its client has earned the credit for it."""

    cost: int
    ticket: int
    client: Hashable
    item: T
    since: float


class FairQueue[T]:
    """The work that waits for a bottleneck. The caller limits the number of items."""

    def __init__(self) -> None:
        self.cost = 0
        """The total cost of the waiting items."""

        self._by_client: dict[Hashable, deque[Waiting[T]]] = {}
        self._by_age: OrderedDict[int, Waiting[T]] = OrderedDict()
        """All items by ticket, oldest first. Tickets number the items in order of arrival."""

        self._heads: list[tuple[int, int]] = []
        """A heap with the turn and ticket of each client's first item, or of a removed one."""

        self._small_heads: OrderedDict[int, Waiting[T]] = OrderedDict()
        """Those first items of clients that are small, by ticket."""

        self._deadlines: list[tuple[float, int]] = []
        """A heap with the deadline and ticket of each item, or of a removed one."""

        self._earning_since: OrderedDict[Hashable, int] = OrderedDict()
        """For clients whose first item has expired, the virtual time when it started to wait."""

        self._tickets = numbers_from(0)
        self._turn = 0
        """The virtual time: the turn of the item that `pop` returned last."""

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
        start = queue[-1].turn if queue else self._earning_since.pop(key, self._turn)
        turn = max(start + cost, self._turn)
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
        return self._remove_head(waiting)

    def pop_small(self, max_cost: float) -> Waiting[T] | None:
        """Remove and return a small item ahead of its turn, if one costs at most this much.

        Many large items can have the same turn, and a small one would have to wait for them all.
        """
        waiting = next(iter(self._small_heads.values()), None)
        if waiting is None or waiting.cost > max_cost:
            return None
        return self._remove_head(waiting)

    def _remove_head(self, waiting: Waiting[T]) -> Waiting[T]:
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
            if due is queue[0]:
                self._keep_credit(due)
            while due.ticket in self._by_age:
                expired.append(queue.pop())
                self._forget(expired[-1])
        return [waiting.item for waiting in sorted(expired, key=attrgetter("ticket"))]

    def _keep_credit(self, expired: Waiting[T]) -> None:
        self._earning_since[expired.client] = expired.turn - expired.cost
        if len(self._earning_since) > MAX_REMEMBERED:
            self._earning_since.popitem(last=False)

    def _push_head(self, waiting: Waiting[T]) -> None:
        heappush(self._heads, (waiting.turn, waiting.ticket))
        if waiting.cost <= SMALL_COST:
            self._small_heads[waiting.ticket] = waiting

    def _forget(self, waiting: Waiting[T]) -> None:
        """Finish removing an item that has left its client's queue."""
        del self._by_age[waiting.ticket]
        self._small_heads.pop(waiting.ticket, None)
        self.cost -= waiting.cost
        if not self._by_client[waiting.client]:
            del self._by_client[waiting.client]
        if not self._by_age:
            self._heads.clear()
            self._deadlines.clear()


def _key_of(client: Client) -> Hashable:
    """Return a dict key for a client. A driver may use any object as a client's handle."""
    try:
        hash(client)
    except TypeError:
        return id(client)
    key: Hashable = client
    return key

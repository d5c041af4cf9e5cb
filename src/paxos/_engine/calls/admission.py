"""Admission by delay: the leader proposes what it can commit soon, and refuses the excess.

A proposed command cannot be withdrawn, and everything behind it waits. So a `DelayWindow` limits
the commands that are proposed but not applied, whether a link, a disk or the CPU is the bottleneck.
The others wait in a `FairQueue`, from which they can still be refused with "not applied":

- on arrival, if their client already has a standing queue;
- when they have waited for `MAX_QUEUE_DELAY`, or for one commit if that takes longer;
- as soon as their caller would time out before the reply.

Urgent commands, such as lease renewals, skip the queue, and do not count toward `max_pending`.
"""

from collections import deque
from collections.abc import Callable, Iterator
from operator import attrgetter
from typing import Final

from paxos._engine.calls.fair_queue import MAX_QUEUE_DELAY, FairQueue
from paxos._engine.calls.requests import Batcher
from paxos._engine.calls.waiting import REQUEST_BYTES, WaitingClients
from paxos._engine.events import Client
from paxos._engine.pacing.delay_window import REQUEST_COST, DelayWindow
from paxos._engine.replication.link import MIN_RATE
from paxos._wire.rpc import LogReply, Submit
from paxos.immutable import Immutable
from paxos.timing import NEVER

TARGET_DELAY: Final = 0.25
"""The queueing delay, in seconds, that proposed commands may cause. Urgent ones wait this long."""

MIN_WINDOW: Final = 1 << 10
INITIAL_WINDOW: Final = 16 << 10
"""The bytes of commands in flight. It starts at about 100 small ones, which may all be slow."""

MAX_SLOW_QUEUE_DELAY: Final = 3.0
"""Seconds after which a queued command is refused, however long commits take."""

USABLE_SHARE: Final = 0.9
"""The share of a caller's remaining time that the leader may use. The rest is for the network."""

URGENT_HEADROOM: Final = 3
"""Urgent commands are refused once this many times `max_pending` requests of any kind are pending.

Other requests may then still add `max_pending`.
"""

SMALL_SHARE: Final = 1 / 8
"""Small commands may follow a large one ahead of their turn, up to this share of its size."""

LATENCY_MARGIN: Final = 1.25
"""The safety factor on a queued command's expected latency, when checking its deadline."""


class Batch(Immutable):
    """Commands that were proposed together, and are not applied yet."""

    last_request: bytes
    started_at: float
    """When the oldest batch that counts toward `load` reached the front of the pipeline."""

    load: int
    """The cost of all commands in flight, including these."""

    largest: int
    """The cost of the largest of these commands."""

    ahead_of_turn: int
    """The cost of these commands if they have overtaken others because they are small, or 0."""


class Admission:
    """Decides when each command is proposed, and which ones are refused."""

    def __init__(
        self,
        requests: WaitingClients,
        refusal: Callable[[int], LogReply],
        *,
        batch_size: int,
        max_pending: int,
    ) -> None:
        """`refusal` returns the reply to a refused call, given its number."""
        self.batcher = Batcher[bytes](batch_size)
        """The admitted commands that wait for an entry."""

        self._requests = requests
        self._refusal = refusal
        self._max_pending = max_pending
        self._queue = FairQueue[bytes]()
        self._window = DelayWindow(target=TARGET_DELAY, minimum=MIN_WINDOW, initial=INITIAL_WINDOW)
        self._batches: deque[Batch] = deque()
        self._oldest_started_at = 0.0
        """When the oldest batch in flight reached the front of the pipeline."""

        self._last_dequeued = b""

    @property
    def has_commands(self) -> bool:
        """Whether any command has not been proposed yet."""
        return bool(self.batcher.waiting or self._queue.cost)

    @property
    def expires_at(self) -> float:
        """When `expire` must be called."""
        return self._queue.deadline if self._queue.cost else NEVER

    def queue_delay(self, now: float) -> float:
        """Return how long the oldest queued command has waited, in seconds."""
        return max(0.0, now - self._queue.oldest)

    def offer(self, client: Client, call: Submit, now: float) -> bool:
        """Admit or queue a command. Return False if it must be refused."""
        request = call.request
        is_urgent = call.is_urgent
        if self._is_full(request, is_urgent=is_urgent):
            return False
        # The queue's cost is 0 only if it is empty. A command must not overtake queued ones.
        has_room = not self._queue.cost and self._requests.command_cost < self._window.size(now)
        if is_urgent or has_room:
            # `wait_for` returns False for a duplicate, which shares the original's reply.
            if self._requests.wait_for(request, client, call.number):
                self.batcher.waiting.append(request)
            if is_urgent:
                self._requests.urgent.add(request)
            return True
        deadline = now + self._max_wait(call)
        if deadline <= now or self._queue.has_standing_queue(client, now):
            return False
        if self._requests.wait_for(request, client, call.number):
            self._queue.add(client, request, len(request) + REQUEST_COST, now, deadline)
        return True

    def batches(self, now: float, *, in_flight: bool) -> Iterator[list[bytes]]:
        """Yield the batches to propose now. `in_flight` says whether an entry is still open."""
        batch = self.batcher.next_batch(now, in_flight=in_flight)
        if batch:
            yield self._track(batch, now)
        if self._queue.cost:
            self.expire(now)
        # A client's admitted commands are older than its queued ones, so they go first.
        while self._queue.cost and not self.batcher.waiting:
            if not self._requests.is_pending(self._queue.peek().item):
                self._queue.pop()  # a retry, which the entry of an earlier leader has answered
                continue
            batch = self._dequeue_small()
            if batch:
                yield self._track(batch, now, is_ahead_of_turn=True)
                continue
            batch = self._dequeue(now)
            if not batch:
                return
            yield self._track(batch, now)

    def applied(self, clients: int, now: float, *, max_round_trip: float = NEVER) -> None:
        """Record that this many clients were answered, and measure the finished batches.

        `max_round_trip` is how many seconds a small commit may take on a healthy, idle cluster.
        """
        self.batcher.answered(clients, now)
        finished: list[Batch] = []
        while self._batches and not self._requests.is_pending(self._batches[0].last_request):
            finished.append(self._batches.popleft())
        if not finished:
            return
        # Batches that finish together count as one sample, because they may share an entry.
        # Measured alone, a small batch that waited for large ones would inflate the base latency.
        load = max(map(attrgetter("load"), finished))
        latency = now - finished[0].started_at
        # A leader that is elected under load may never measure a small command alone. It must not
        # mistake the transfer time of two pipelined large ones for a long round trip.
        transfer_time = 2 * max(map(attrgetter("largest"), finished)) / MIN_RATE
        max_base = max(max_round_trip, latency - transfer_time)
        self._window.observe(load, latency, now, max_base=max_base)
        self._oldest_started_at = now

    def interrupted(self) -> None:
        """Forget the batches in flight, because they may never be applied."""
        self._batches.clear()

    def expire(self, now: float) -> None:
        """Refuse the commands that have waited too long."""
        self._requests.give_up(self._queue.expire(now), self._refusal)

    def drop_answered(self) -> None:
        """Drop the admitted retries that the entries of an earlier leader have answered."""
        pending = [*filter(self._requests.is_pending, self.batcher.waiting)]
        self.batcher.clear()
        self.batcher.waiting += pending

    def refuse_all(self) -> None:
        """Refuse all commands that have not been proposed."""
        self.admit_all()
        self._requests.give_up(self.batcher.waiting, self._refusal)
        self.batcher.clear()

    def admit_all(self) -> None:
        """Admit all queued commands. A node that does not lead then redirects their clients."""
        self.batcher.waiting += self._queue.expire(NEVER)

    @property
    def _load(self) -> int:
        """The cost of the commands that are admitted, but not applied yet."""
        return self._requests.command_cost - self._queue.cost

    def _is_full(self, request: bytes, *, is_urgent: bool) -> bool:
        """Whether memory forbids another command. Large ones cannot crowd out small ones."""
        if is_urgent:
            return self._requests.waiting >= URGENT_HEADROOM * self._max_pending
        limit = self._max_pending + len(self._requests.urgent)
        if len(request) < REQUEST_BYTES:
            return self._requests.count >= limit
        return self._requests.waiting >= limit

    def _max_wait(self, call: Submit) -> float:
        """Return how many seconds a command may spend in the queue."""
        latency = self._window.latency
        # If a single command takes longer than the usual limit, the next must wait that long.
        limit = max(MAX_QUEUE_DELAY, min(latency, MAX_SLOW_QUEUE_DELAY))
        cost = len(call.request) + REQUEST_COST
        # If the command ahead is not in flight yet, assume that it is no larger than this one.
        ahead = max(self._largest, min(cost, self._requests.command_cost))
        expected_latency = self._window.pipelined_latency(cost, ahead)
        return min(limit, USABLE_SHARE * call.time_left - LATENCY_MARGIN * expected_latency)

    def _dequeue(self, now: float) -> list[bytes]:
        """Take the next batch from the queue, if the window has room."""
        window_size = self._window.size(now)
        # A batch gets at most half the window, because two in flight keep all stages busy.
        room = min(window_size - self._load, window_size / 2)
        # A full window holds the queue back only while the last batch from the queue is pending.
        # Otherwise urgent commands, which skip the queue, could fill the window and starve it.
        if room <= 0 and self._requests.is_pending(self._last_dequeued):
            # Commands that are larger than the window still need to overlap.
            room = (self._window.min_requests + SMALL_SHARE) * self._largest - self._load
            if self._queue.peek().cost > room:
                return []
        batch: list[bytes] = []
        # Take at least one command, even if it exceeds the room.
        while self._queue.cost and (not batch or self._queue.peek().cost <= room):
            waiting = self._queue.pop()
            batch.append(waiting.item)
            room -= waiting.cost
        self._last_dequeued = batch[-1]
        return batch

    def _dequeue_small(self) -> list[bytes]:
        """Take small commands that may follow large ones, whether or not the window has room.

        Waiting for several large commands could take longer than `MAX_QUEUE_DELAY`.
        """
        room = SMALL_SHARE * self._largest - sum(batch.ahead_of_turn for batch in self._batches)
        batch: list[bytes] = []
        while (waiting := self._queue.pop_small(room)) is not None:
            batch.append(waiting.item)
            room -= waiting.cost
        return batch

    @property
    def _largest(self) -> int:
        """The cost of the largest command in flight."""
        return max((batch.largest for batch in self._batches), default=0)

    def _track(
        self, batch: list[bytes], now: float, *, is_ahead_of_turn: bool = False
    ) -> list[bytes]:
        largest = max(map(len, batch)) + REQUEST_COST
        ahead_of_turn = 0
        if is_ahead_of_turn:
            ahead_of_turn = sum(map(len, batch)) + REQUEST_COST * len(batch)
        if not self._batches:
            self._oldest_started_at = now
        # The load includes all of the oldest batch, even if that is almost done. Measured from now,
        # a small command behind a large one would make the bottleneck look many times faster.
        started_at = self._oldest_started_at
        self._batches.append(Batch(batch[-1], started_at, self._load, largest, ahead_of_turn))
        return batch

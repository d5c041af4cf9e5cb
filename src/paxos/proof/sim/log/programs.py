"""Simulated client processes that compete for locks and queue items, each with its own clock.

Each process uses a real `LeaseClient`. Like an `async with` block in `paxos.objects`, it works
while it holds a lock, until it is done or its clock says that the lease has expired. Processes
pause and die without warning.
"""

from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from msgspec import msgpack

from paxos._engine.calls.long_poll import when_changed
from paxos._engine.client.operations import PendingOperation, Problem
from paxos._wire.rpc import Answered, Unchanged
from paxos.heartbeat import NEVER
from paxos.objects._leases.lease_client import LeaseClient
from paxos.objects._leases.lease_requests import LockRequest
from paxos.objects._leases.pending_call import RETRY_DELAY, PendingCall, Refusal
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.structs import PLAIN, Retry, Terms
from paxos.objects._node.combined import MARK
from paxos.proof.sim.clock import Clock
from paxos.proof.sim.log.calls import Calls, ClientTransport
from paxos.proof.sim.log.clients import DICT, RETRY, TASKS, operation_of
from paxos.proof.sim.log.locks import LockChecker
from paxos.proof.sim.log.plan import ClientProfile, Sharing
from paxos.proof.sim.plan import rng_for
from paxos.proof.sim.timeline import Timeline
from paxos.state_machine._calls.sessions import Verdict

MAX_PAUSE = 4.0
"""The longest pause of a process, in seconds. The log expires a 1 s lease after 2 to 3 s."""

DRAIN_LEASE = 60.0

LEASE_CALLS = (Objects.open_lease.name, Objects.renew.name)

KEY = msgpack.encode("owner")
VALUE = msgpack.encode("me")


@dataclass(eq=False)
class LockedBlock:
    """The critical section of a process that holds a lock or a queue item."""

    lock: str
    """The name of the lock. It is empty while the process waits for a queue item."""

    wanted: LockRequest
    clock: Clock
    rate: float
    time: Timeline
    leave_at: float
    """When the process releases the lock, or stops waiting for it."""

    limit: int = 1
    retry: Retry | None = None
    item: str | None = None
    fails: bool = False
    """Whether the block will return its item to the queue unfinished."""

    is_asking: bool = False
    """Whether a request to fetch the item is in flight."""

    token: int = 0
    good_until: float = -NEVER
    """When the lease expires, on the process's clock."""

    def is_held(self) -> bool:
        """Whether the process still believes that it holds the lock, even if it is paused."""
        return self.clock.reading(self.time.now) < self.good_until

    def stop_asking(self, _: float) -> None:
        """Record that the request failed, so that the process retries it."""
        self.is_asking = False


@dataclass(eq=False)
class Program:
    """One client process, which is replaced by a new one whenever it dies."""

    number: int
    _sharing: Sharing
    _calls: Calls
    _checker: LockChecker
    _actions: Sequence[Callable[[Program], None]]
    """The `act` method of each activity."""

    _profile: ClientProfile | None = None
    _members: Sequence[str] = ()
    """The process's behavior as a client, and the nodes that it knows: see `ClientTransport`."""

    def __post_init__(self) -> None:
        self._plan = self._calls.plan
        self._time = self._calls.time
        self._rng = rng_for(self._plan.seed, f"program {self.number}")
        self.clock = Clock()
        rate = self._sharing.rates[self.number]
        # From time 0 on, the clock runs at its own rate, starting from an arbitrary reading.
        self.clock.set(0.0, rate=rate, reading=self._rng.uniform(0.0, 1e4))
        self._paused_until = 0.0
        self._is_draining = False
        self.is_stopped = False
        """Whether the process has stopped requesting locks on its own."""

        self.slow_opens: list[float] = []
        """The times of the replies to `open_lease` that took more than half the TTL."""

        self._withheld: list[tuple[PendingCall, bytes | None]] | None = None
        """The calls that wait for the end of `only_renewing`, or None outside of it."""

        self.choose_return_delay: Callable[[str], int] = lambda _item: 0
        """Returns the milliseconds after which an unfinished item is ready again, or 0."""

        self._start()

    def _start(self) -> None:
        """Start a process that holds no locks. Each process has its own `holder`."""
        self.holder = self.part(LeaseClient)(self._sharing.length, self._rng)
        self.holder.has_bulk_writes = True
        self.line = ClientTransport(self._calls, self._rng, self._profile, self._members)
        self._blocks: list[LockedBlock] = []
        self._last_fence: tuple[str, int] | None = None
        """The lock that it has entered last. It may be lost, or still enclose the next one."""

        self._tokens = b""
        """The last result of the holder's `tokens` query."""

    def act(self) -> None:
        """Take one step, unless the process pauses, and schedule the next step."""
        sharing = self._sharing
        rng = self._rng
        time = self._time
        # `pauses` and `deaths` are probabilities per step. Times are rounded to microseconds.
        if not self.is_stopped and rng.random() < sharing.pauses:
            self._paused_until = round(time.now + rng.uniform(0.0, MAX_PAUSE), 6)
        if not self.is_stopped and rng.random() < sharing.deaths:
            self._die()
        next_step_at = max(round(time.now + RETRY_DELAY, 6), self._paused_until)
        time.put(next_step_at, self.act)
        if time.now < self._paused_until:
            return
        if not self.is_stopped:
            self._want_at_random()
            for act in self._actions:
                act(self)
        self._turn()  # update the critical sections, and send the lease client's calls

    def _want_at_random(self) -> None:
        """Sometimes request a plain lock or a queue item, unless the process has two."""
        rng = self._rng
        shared = "rwlock", "semaphore"
        plain = [block for block in self._blocks if not block.lock.startswith(shared)]
        if len(plain) < 2 and rng.random() < 0.3:
            lock = "" if rng.random() < 0.5 else f"lock {rng.randrange(self._sharing.locks)}"
            self.want(lock, rng.uniform(0.0, 2.0))

    def want(self, lock: str, lengths: float, terms: Terms = PLAIN) -> LockedBlock:
        """Request a lock, or a queue item if `lock` is empty, for up to `lengths` lease TTLs."""
        leave_at = self._time.now + lengths * self._sharing.length
        if lock:
            retry = None
            wanted = self.holder.want(lock, "", terms)
        else:
            retry = None if self._rng.random() < 0.25 else RETRY
            wanted = self.holder.take(*TASKS, retry)
        block = LockedBlock(lock, wanted, self.clock, self.clock.rate, self._time, leave_at)
        block.limit = terms.limit
        block.retry = retry
        self._blocks.append(block)
        return block

    def part[T](self, real: type[T]) -> type[T]:
        """Return a class of the client, or the mutant that replaces it in this run."""
        return self._plan.cluster.breakage.part(real)

    def outlast_lease(self) -> float:
        """Pause for just long enough to give up on the lease. Return when the process resumes."""
        self._paused_until = round(self._time.now + self._sharing.length + RETRY_DELAY, 6)
        return self._paused_until

    def stop(self) -> None:
        """Release all locks, and stop requesting new ones."""
        self.is_stopped = True
        self._paused_until = 0.0
        for block in self._blocks:
            block.leave_at = -NEVER

    @contextmanager
    def only_renewing(self) -> Generator[None]:
        """Open and renew leases during the block, and delay all other calls until it ends."""
        withheld: list[tuple[PendingCall, bytes | None]] = []
        self._withheld = withheld
        yield
        self._withheld = None
        for order, unless in withheld:
            self.send(order, unless)

    def switch_to_long_lease(self) -> None:
        """Abandon the current lease and its blocks, and use a long TTL from now on."""
        self.holder = LeaseClient(DRAIN_LEASE, self._rng)
        self._blocks = []

    def _die(self) -> None:
        for block in self._blocks:
            block.good_until = -NEVER
        self.line.close()
        self._start()

    def _turn(self) -> None:
        """Update the blocks, and send the calls that the holder requests."""
        now = self.clock.reading(self._time.now)
        orders = self.holder.orders(now)
        for block in tuple(self._blocks):
            self._update(block, now)
        for order in orders:
            is_long_poll = order.call.name == Objects.tokens.name
            self.send(order, self._tokens if is_long_poll else None)

    def send(self, order: PendingCall, unless: bytes | None = None) -> None:
        """Send a call. If `unless` is given, long-poll until the result differs from it."""
        if self._withheld is not None and order.call.name not in LEASE_CALLS:
            self._withheld.append((order, unless))
            return
        holder = self.holder
        sent_at = self._time.now
        operation = operation_of(order.call)
        if unless is not None:
            poll = when_changed(MARK + order.call.payload, unless or None)
            operation = PendingOperation(poll, changes=False)

        def ended() -> None:
            """Deliver the result, once the process is no longer paused."""
            if order.call.name == Objects.open_lease.name and isinstance(operation.reply, Answered):
                self._record_open(sent_at)
            at = max(self._time.now, self._paused_until)
            self._time.put(at, self._on_reply, holder, order, unless, operation)

        # During the faults, any call may time out, which exercises its retries. Afterward, a
        # release waits as in a real client: new copies of it would keep a slow cluster overloaded.
        has_timeout = not self.is_stopped or order.deadline != NEVER
        self.line.begin(operation, ended, has_timeout=has_timeout)

    def _record_open(self, sent_at: float) -> None:
        latency = (self._time.now - sent_at) * self.clock.rate
        if latency > self._sharing.length / 2:
            self.slow_opens.append(self._time.now)

    def _update(self, block: LockedBlock, now: float) -> None:
        """Enter a block once it has its lock. Leave it when it is done or has lost the lock.

        A block is a critical section. `now` and the lease deadlines are on the process's own
        clock, while `leave_at` is in simulated time.
        """
        request = block.wanted
        lease_good_until = self.holder.good_until
        # The request gets a token when it is granted, and the block when it is entered.
        has_entered = block.token > 0
        expires_at = block.good_until if has_entered else lease_good_until
        has_expired = bool(request.fencing_token) and now >= expires_at
        # A block that finishes its queue item stays until the log has its acknowledgment.
        must_acknowledge = has_entered and block.item is not None and not block.fails
        is_time_to_leave = self._time.now >= block.leave_at or (self._is_draining and has_entered)
        is_done = is_time_to_leave and not must_acknowledge
        has_ended = request.is_lost or request.is_acknowledged
        if is_done or has_ended or has_expired:
            self._leave(block)
        elif has_entered:
            block.good_until = lease_good_until
            if is_time_to_leave:
                self.holder.acknowledge(request)
        elif request.fencing_token and not block.lock and not block.is_asking:
            self._ask_for_item(block)  # a queue item was granted, and fetching it sets `lock`
        elif request.fencing_token and block.lock:  # granted, so enter the block
            block.token = request.fencing_token
            block.good_until = lease_good_until
            self._checker.enters(block)
            self._write(block)

    def _leave(self, block: LockedBlock) -> None:
        """Release the lock, or return the item to its queue."""
        block.good_until = -NEVER
        if block in self._blocks:
            self._blocks.remove(block)
            if block.item and block.fails:
                block.wanted.return_delay = self.choose_return_delay(block.item)
            self.holder.give_back(block.wanted)

    def _write(self, block: LockedBlock) -> None:
        """Write to the log and to an external resource. Some writes are delayed for a long time."""
        late = self._rng.choice((0.0, 0.0, 0.5, 2.0)) * self._sharing.length
        self._checker.writes(block)
        self._time.put_in(late, self._checker.writes, block)
        if block.item:
            return
        write = Objects.put.call(*DICT, KEY, VALUE)
        guarded = Objects.guarded.call(block.lock, block.token, write.payload)
        fence = block.lock, block.token
        if self._last_fence is not None and block.token % 3 == 0:
            guarded = Objects.fenced.call([fence, self._last_fence], write.payload)
        self._last_fence = fence
        self._time.put_in(late, self.line.begin, operation_of(guarded))

    # Queue items.

    def drain(self, items: int) -> None:
        """Work on this many items concurrently, to empty the queue at the end of a run.

        The process switches to a long lease, because its network may stay unreliable.
        """
        if not self._is_draining:
            self.switch_to_long_lease()
            self._is_draining = True
            self.line.end_faults()  # the time limit does not grow with the number of items
        for _ in range(len(self._blocks), items):
            self.want("", NEVER)

    def _ask_for_item(self, block: LockedBlock) -> None:
        """Fetch the taken item and record an attempt in the log, before the block starts."""
        request = block.wanted
        # The first call fetches the item. With a retry policy, a second one records the attempt.
        records_attempt = bool(block.item and block.retry)
        # A refundable attempt is not counted against the item if the request is given back.
        request.is_refundable = records_attempt

        def answered(result: Any, now: float) -> None:
            block.is_asking = False
            is_lost = not request.fencing_token or now >= self.holder.good_until
            if result is None or is_lost:  # the process may have paused in the meantime
                self._leave(block)
                return
            block.item = block.item or msgpack.decode(result, type=str)
            is_ready = records_attempt or not block.retry  # otherwise, the attempt is recorded next
            if is_ready:
                may_fail = records_attempt or not self.is_stopped
                # Decide now whether the block will return its item to the queue unfinished.
                block.fails = self._rng.random() < 0.6 and may_fail
                block.lock = f"item {block.item}"
                is_graceful_shutdown = self._rng.random() < 0.2
                request.is_refundable = request.is_refundable and is_graceful_shutdown

        block.is_asking = True
        lease_and_request = self.holder.lease, request.number
        call = (
            Objects.attempt.call(*lease_and_request, RETRY)
            if records_attempt
            else Objects.item.call(*lease_and_request)
        )
        self.send(PendingCall(call, answered, block.stop_asking))

    # Replies.

    def _on_reply(
        self,
        holder: LeaseClient,
        pending: PendingCall,
        known_answer: bytes | None,
        operation: PendingOperation,
    ) -> None:
        """Pass the result of an operation to the callbacks of its `pending` call.

        For a long poll, `known_answer` is the result that the process already has. It is None for
        all other calls.
        """
        if holder is not self.holder:
            return  # that process has died
        now = self.clock.reading(self._time.now)
        reply = operation.reply
        answer = known_answer if isinstance(reply, Unchanged) else None
        if isinstance(reply, Answered) and reply.outcome.verdict is Verdict.ANSWERED:
            answer = reply.outcome.answer
        if answer is not None:
            if pending.call.name == Objects.tokens.name:
                self._tokens = answer  # the next long poll waits for a different result
            pending.answered(pending.call.decode(answer), now)
        elif reply is None and operation.problem is not Problem.UNKNOWN:
            pending.refuse(Refusal.TEMPORARY, now)  # the call is known to have had no effect
        else:
            pending.failed(now)
        self._turn()  # act on the result at once

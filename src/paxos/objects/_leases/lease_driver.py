"""The asyncio driver of a `LeaseClient`: it sends its calls, and writes ephemeral keys."""

import asyncio
import logging
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, Final, Protocol

from paxos._engine.pacing.timeouts import IdleTimeout
from paxos.errors import FaultError, MisuseError, PaxosError
from paxos.objects._client.deadlines import OneTry, deadline_after, give_up_time, moving_timeout
from paxos.objects._leases.ephemeral_keys import KeyInObject, KeyWrite, Overwrite
from paxos.objects._leases.lease_client import MAX_FINISHED, LeaseClient, priority_of
from paxos.objects._leases.lock_handle import Holding
from paxos.objects._leases.pending_call import RETRY_DELAY, PendingCall, Refusal
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.state import LARGEST
from paxos.runtime._client.client_driver import answer_timeout, has_switched_formats
from paxos.runtime._client.inquiries import ONE_TRY_TIMEOUT
from paxos.runtime._client.log_client import LogClient
from paxos.runtime._errors import (
    OverloadedError,
    RefusedError,
    UnknownOutcomeError,
    UnreachableError,
)
from paxos.state_machine._calls.sessions import RequestError
from paxos.state_machine._classes.application import Call
from paxos.state_machine._types.versions import OBJECTS_MARK
from paxos.timing import NEVER

IDENTIFY_TIMEOUT: Final = 0.5
"""Seconds to wait for the log to record the host and process ID before a block starts."""

RELEASE_TIMEOUT: Final = 1.0
"""How many seconds a block waits on exit for the release, which then continues in the background.
"""

CHECKED_EARLIER: Final = frozenset({"put_again", "take_many"})
"""These repeat names and values whose size has been checked, and may add a few bytes to them."""

CLOSED: Final = "the cluster was closed before this write was sent"

log = logging.getLogger("paxos.objects")


class CallSender(Protocol):
    """What a lease needs from its `ObjectClient`."""

    client: LogClient
    timeout: float
    refusal: str

    def check_size(self, call: Call[Any]) -> None:
        """Raise `MisuseError` if a call is too large."""
        ...

    def fits(self, call: Call[Any]) -> bool:
        """Whether a call is within the size limit."""
        ...

    def marked[R](self, call: Call[R]) -> Call[R]:
        """Return the call with the prefix of objects."""
        ...

    async def call_timeout(self) -> float:
        """Return the timeout for a call, once there is a first leader."""
        ...

    async def change[R](
        self, call: Call[R], holding: Holding, *, timeout: float | None = None
    ) -> R:
        """Run a command."""
        ...

    async def read[R](self, call: Call[R], *, stale: bool = False) -> R:
        """Run a query."""
        ...

    async def read_when_changed(self, call: Call[Any], known: bytes | None) -> bytes | None:
        """Long-poll a query."""
        ...


class LeaseDriver:
    """Sends the calls that a `LeaseClient` asks for, and reports their outcomes to it."""

    def __init__(
        self,
        cluster: CallSender,
        holder: LeaseClient,
        on_step: Callable[[float], None],
        on_error: Callable[[Exception, object], bool],
    ) -> None:
        """Start without a lease.

        Args:
            cluster: The client that sends the calls.
            holder: The state of the lease.
            on_step: Called with the time, whenever that state may have changed.
            on_error: Called with each permanent error and its `PendingCall.about`. Returns whether
                a caller gets the error.
        """
        self.is_closed = False
        self.calls: set[asyncio.Task[None]] = set()
        """The commands in flight."""

        self._cluster = cluster
        self._lease_client = holder
        self._on_step = on_step
        self._on_error = on_error
        self._writes: dict[KeyWrite, asyncio.Future[Exception | None]] = {}
        """The writes whose callers wait. Each future gets the error, or None."""

        self._overwrites: dict[Overwrite, asyncio.Future[None]] = {}
        """The overwrites that wait for their turn."""

        self._last_fault: FaultError | None = None
        """Why the latest call failed, unless a call has succeeded since."""

        self._poller: asyncio.Task[None] | None = None
        """The long poll that waits for the log to grant a lock."""

        self._polled: bytes | None = None
        """The last result of the long poll."""

        self._is_step_scheduled = False
        self._has_timer = False

    @property
    def is_idle(self) -> bool:
        """Whether no lock, job or ephemeral key is held, awaited or being released."""
        return self._lease_client.is_idle

    @property
    def release_timeout(self) -> float:
        """`RELEASE_TIMEOUT`, or more on a slow network."""
        return answer_timeout(self._cluster.client, RELEASE_TIMEOUT)

    # Ephemeral keys.

    async def write_key(self, write: KeyWrite) -> bool:
        """Set an ephemeral key, and return whether the log accepted it."""
        place = write.name, write.kind, write.key
        # Check the size of this command, and of the one that sets the key again under a later
        # lease. `LARGEST` stands for lease numbers, which are not known yet.
        self._cluster.check_size(write.command(LARGEST))
        self._cluster.check_size(Objects.put_under.call(*place, write.value, LARGEST, [LARGEST]))
        timeout = await self._cluster.call_timeout()
        if self.is_closed:
            raise MisuseError(CLOSED)
        loop = asyncio.get_running_loop()
        is_one_try = isinstance(timeout, IdleTimeout)  # then only `_wait_for` knows when it ends
        write.deadline = OneTry(NEVER) if is_one_try else deadline_after(timeout)
        outcome: asyncio.Future[Exception | None] = loop.create_future()
        self._writes[write] = outcome
        self._lease_client.keys.write(write)
        try:
            self.step_soon()
            # A call that this write waits for fails first, and then explains the delay.
            await self._wait_for(outcome, timeout, margin=RETRY_DELAY)
            if not outcome.done() and self._lease_client.keys.withdraw(write):
                raise self._not_sent()
            error = await outcome
        finally:
            del self._writes[write]
            self._lease_client.keys.withdraw(write)
            self.step_soon()
        if error is not None:
            raise error
        if write.result is None:
            raise self._not_sent()
        return write.result

    @property
    def has_keys(self) -> bool:
        """Whether this client has any ephemeral key."""
        return self._lease_client.keys.exist

    def begin_overwrite(self, places: Iterable[KeyInObject]) -> Overwrite | None:
        """Announce another kind of write. Return None if it affects no ephemeral key."""
        return self._lease_client.keys.begin_overwrite(places)

    async def wait_for_turn(self, overwrite: Overwrite, timeout: float) -> None:
        """Wait until the earlier writes of the affected keys have ended."""
        if overwrite.may_be_sent:
            return
        turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._overwrites[overwrite] = turn
        try:
            await self._wait_for(turn, timeout)
        finally:
            del self._overwrites[overwrite]
        if self.is_closed:
            raise MisuseError(CLOSED)
        if not turn.done():
            raise self._not_sent()

    async def _wait_for(
        self, future: asyncio.Future[Any], timeout: float, margin: float = 0.0
    ) -> None:
        """Wait until a future is done, or the time is up."""
        if not isinstance(timeout, IdleTimeout):
            await asyncio.wait([future], timeout=timeout + margin)
            return
        gives_up_at = give_up_time(self._cluster, deadline_after(timeout))
        with suppress(TimeoutError):
            async with moving_timeout(lambda: gives_up_at() + margin):
                await asyncio.wait([future])

    def retry_overwrite(self, overwrite: Overwrite, ended_lease: int) -> None:
        """Start to restore the keys that an overwrite keeps. It must wait for its turn again."""
        self._lease_client.keys.retry_overwrite(overwrite, ended_lease)
        self.step_soon()

    def end_overwrite(
        self, overwrite: Overwrite, *, has_changed: bool, may_have_removed: bool
    ) -> None:
        """Report the effect of an overwrite, and let the next writes of its keys proceed."""
        self._lease_client.keys.end_overwrite(
            overwrite, has_changed=has_changed, may_have_removed=may_have_removed
        )
        self.step_soon()

    def _not_sent(self) -> PaxosError:
        """Return the error for a write that timed out before it could be sent."""
        if self._cluster.refusal:
            return RefusedError(self._cluster.refusal)
        fault = self._last_fault
        if isinstance(fault, UnreachableError | OverloadedError):
            return type(fault)(str(fault))
        return UnreachableError(
            "nothing was done: the cluster did not answer the calls that must precede this write"
        )

    def _end_write(self, write: KeyWrite, error: Exception | None) -> None:
        ended = self._writes.get(write)
        if ended is not None and not ended.done():
            ended.set_result(error)

    def _fail_unsent_writes(self, error: Exception) -> None:
        for write in self._writes:
            if not write.is_in_flight and self._lease_client.keys.withdraw(write):
                self._end_write(write, error)

    # Stepping.

    def step(self) -> None:
        """Send the holder's calls, and wake the tasks that wait for their outcomes."""
        self._is_step_scheduled = False
        loop = asyncio.get_running_loop()
        now = loop.time()
        if not self.is_closed:
            if not self._lease_client.has_bulk_writes:
                self._lease_client.has_bulk_writes = self._may_finish_many()
            for order in self._lease_client.orders(now):
                self._send(order)
        for overwrite, turn in self._overwrites.items():
            if (self.is_closed or overwrite.may_be_sent) and not turn.done():
                turn.set_result(None)
        self._on_step(now)
        if not (self._has_timer or self._lease_client.is_idle or self.is_closed):
            loop.call_later(RETRY_DELAY, self._on_timer)
            self._has_timer = True  # last, so that an interrupt cannot stop the renewals

    def _may_finish_many(self) -> bool:
        if not has_switched_formats(self._cluster.client):
            return False
        return self._cluster.fits(Objects.finish_many.call(LARGEST, [LARGEST] * MAX_FINISHED))

    def step_soon(self) -> None:
        """Schedule one step for all changes in this iteration of the event loop."""
        if not self._is_step_scheduled:
            asyncio.get_running_loop().call_soon(self.step)
            self._is_step_scheduled = True

    def step_promptly(self) -> None:
        """Step now if idle. Otherwise, step soon, so that one step can handle several replies."""
        if self._is_step_scheduled or self.calls:
            self.step_soon()
        else:
            self.step()

    def _on_timer(self) -> None:
        self._has_timer = False
        self.step()

    async def close(self) -> None:
        """Abandon all calls, and end the lease unless a lock is still held."""
        self.is_closed = True
        self._fail_unsent_writes(MisuseError(CLOSED))
        message = "the cluster was closed before the reply arrived: the key may have been set"
        for write in self._writes:
            self._end_write(write, UnknownOutcomeError(message))
        self.step()
        tasks = list(self.calls)
        if self._poller is not None:
            tasks.append(self._poller)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        end_lease = self._lease_client.end()
        if end_lease is not None:
            with suppress(PaxosError):  # the lease will expire instead
                payload = self._cluster.marked(end_lease).payload
                await self._cluster.client.submit(
                    payload, self.release_timeout, priority_of(end_lease)
                )

    # Calls.

    def _send(self, order: PendingCall) -> None:
        task = asyncio.create_task(self._perform(order))
        if order.call.kind == "query":
            if self._poller is not None:
                self._poller.cancel()  # it polls an earlier lease
            self._poller = task
        else:
            self.calls.add(task)
        task.add_done_callback(self._forget)  # in case it is canceled

    def _forget(self, ended: asyncio.Task[None] | None) -> None:
        """Drop a finished task, because its context variables could keep a client alive."""
        if ended in self.calls:
            self.calls.remove(ended)
        if self._poller is ended:
            self._poller = None

    async def _perform(self, order: PendingCall) -> None:
        """Send a call, and report its outcome to the holder."""
        clock = asyncio.get_running_loop().time
        try:
            result = await self._call(order)
        except PaxosError as error:
            # `failed` means that the call may have been applied, and `refuse` that it was not.
            if isinstance(error, UnknownOutcomeError | RequestError):
                order.failed(clock())
            else:
                order.refuse(_refusal_of(error), clock())
            self._report(order, error)
        except Exception as error:  # noqa: BLE001 - the callers raise it
            order.failed(clock())
            self._report(order, error)
        else:
            self._answered(order, result, clock())
        task = asyncio.current_task()
        if task in self.calls or task is self._poller:
            self._forget(task)  # first, so that this call no longer counts as in flight
            self.step_promptly()
        else:  # an eager task can end inside the step that creates it
            self.step_soon()

    def _answered(self, order: PendingCall, result: object, now: float) -> None:
        self._last_fault = None
        order.answered(result, now)
        if isinstance(order.about, KeyWrite) and order.about.has_ended:
            self._end_write(order.about, None)

    async def _call(self, order: PendingCall) -> Any:
        call = order.call
        cluster = self._cluster
        if call.kind == "query":
            return await self._poll(call)
        if call.name == Objects.identify.name:
            timeout = answer_timeout(cluster.client, IDENTIFY_TIMEOUT)
            return await cluster.change(call, holding=False, timeout=timeout)
        if call.name in CHECKED_EARLIER:
            return call.decode(
                await cluster.client.submit(OBJECTS_MARK + call.payload, cluster.timeout)
            )
        if order.deadline is None:
            return await cluster.change(call, holding=False)
        if isinstance(order.deadline, OneTry):
            return await cluster.change(call, holding=False, timeout=ONE_TRY_TIMEOUT)
        time_left = order.deadline - asyncio.get_running_loop().time()
        return await cluster.change(call, holding=False, timeout=max(0.0, time_left))

    async def _poll(self, call: Call[Any]) -> Any:
        """Return the result of the holder's query when it changes, or when the poll expires."""
        changed = await self._cluster.read_when_changed(call, self._polled)
        if changed is not None:
            self._polled = changed
        return None if self._polled is None else call.decode(self._polled)

    def _report(self, order: PendingCall, error: Exception) -> None:
        """Pass the error of a call to the callers that it concerns, or else log it.

        Waiters for locks and items keep waiting through a fault.
        """
        name = order.call.name
        about = order.about  # the lock request or key write that waits for this call, if any
        if name == Objects.identify.name:
            return  # identifying is optional
        if isinstance(error, FaultError):
            self._last_fault = error
        if isinstance(about, KeyWrite) and name != Objects.put_again.name:
            self._end_write(about, error)
        elif isinstance(error, FaultError | RequestError):
            log.warning("%s failed: %s", name, error)
        else:
            if about is None:  # one of the lease's own calls, which every write depends on
                self._fail_unsent_writes(error)
            if not self._on_error(error, about):
                log.warning("%s failed: %s", name, error)


def _refusal_of(error: PaxosError) -> Refusal:
    return Refusal.TEMPORARY if isinstance(error, FaultError) else Refusal.PERMANENT

"""Decides concurrent hits in batches, and ends each hit at its own deadline."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from copy import copy
from dataclasses import dataclass, field
from typing import Final, TypeAlias

from paxos import PaxosError, objects

_Decide: TypeAlias = Callable[[list[int]], Awaitable[Sequence[int]]]
"""Takes the costs of a batch of hits, and returns their results."""

GRACE: Final = 0.05
"""Seconds added to a deadline, so that the client's own, more detailed error comes first."""

_RETRY_DELAY: Final = 0.1
"""Seconds to wait after the cluster was unreachable or overloaded."""


class _UnreachableTimeoutError(objects.UnreachableError, TimeoutError):
    """A call reached its deadline, and had no effect."""

    __str__ = Exception.__str__  # `OSError` would read two arguments as an errno and its text


class _UnknownOutcomeTimeoutError(objects.UnknownOutcomeError, TimeoutError):
    """A call reached its deadline, and may have taken effect."""


def timeout_error(timeout: float, *, writes: bool) -> PaxosError:
    reason = f"the cluster did not answer within {timeout:g} s"
    if writes:
        return _UnknownOutcomeTimeoutError(f"{reason}: the limit may have changed")
    return _UnreachableTimeoutError(reason)


class _Stopwatch:
    """Measures how long hits wait, without the long stalls of their own event loop.

    A burst can keep the loop from reading replies. That must not look like an outage.
    """

    def __init__(self, interval: float) -> None:
        self._interval = interval
        self._clock = asyncio.get_running_loop().time
        self._woke_at = self._clock()
        self._counted = 0.0

    def now(self) -> float:
        return self._counted + min(self._clock() - self._woke_at, 1.5 * self._interval)

    async def sleep_toward(self, deadline: float) -> None:
        """Sleep until just after a deadline, but at most for one interval."""
        await asyncio.sleep(min(deadline - self.now() + 0.001, self._interval))
        self._counted = self.now()
        self._woke_at = self._clock()


@dataclass(eq=False, slots=True)
class _Hit:
    """A hit whose caller is waiting."""

    cost: int
    deadline: float
    result: asyncio.Future[int] = field(default_factory=asyncio.Future[int])


def _undecided(hits: Iterable[_Hit]) -> list[_Hit]:
    return [hit for hit in hits if not hit.result.done()]


class Batcher:
    """Decides the hits on one window. Hits that arrive during one batch form the next."""

    def __init__(
        self, decide: _Decide, ping: Callable[[], Awaitable[object]], timeout: float
    ) -> None:
        self.waiting: dict[_Hit, None] = {}  # an ordered set
        self._decide = decide
        self._ping = ping
        self._timeout = timeout
        self._stopwatch = _Stopwatch(interval=(timeout + GRACE) / 10)
        self._outage: PaxosError | None = None
        """Why the last batch had no effect, until the cluster answers again."""

        self._tasks: list[asyncio.Task[None]] = []

    @property
    def has_ended(self) -> bool:
        return any(task.done() for task in self._tasks)

    async def hit(self, cost: int) -> int:
        hit = _Hit(cost, self._stopwatch.now() + self._timeout + GRACE)
        self.waiting[hit] = None
        if not self._tasks:  # only now, because an eager task would find no hit, and end
            self._tasks = [asyncio.create_task(self._run()), asyncio.create_task(self._expire())]
        try:
            return await hit.result
        finally:
            del self.waiting[hit]
            if not self.waiting:
                for task in self._tasks:
                    task.cancel()

    async def _expire(self) -> None:
        while hits := _undecided(self.waiting):
            for hit in hits:
                while not hit.result.done():
                    if self._stopwatch.now() < hit.deadline:
                        await self._stopwatch.sleep_toward(hit.deadline)
                    else:
                        self._time_out(hit)

    def _time_out(self, hit: _Hit) -> None:
        outage = self._outage
        if isinstance(outage, objects.UnreachableError):
            hit.result.set_exception(_UnreachableTimeoutError(str(outage), detail=outage.detail))
        else:
            hit.result.set_exception(copy(outage) or timeout_error(self._timeout, writes=True))

    async def _run(self) -> None:
        while batch := _undecided(self.waiting):
            try:
                if self._outage is None:
                    await self._attempt(batch)
                else:  # only read, so that the hits that time out are known to have no effect
                    await self._ping()
                    self._outage = None
            except (objects.UnreachableError, objects.OverloadedError) as error:
                self._outage = error
                await asyncio.sleep(_RETRY_DELAY)
            except Exception as error:  # noqa: BLE001 - the callers raise it
                for hit in _undecided(batch):
                    # A shared error would collect the tracebacks of all callers.
                    own_error = copy(error) if isinstance(error, PaxosError) else error
                    hit.result.set_exception(own_error)

    async def _attempt(self, batch: list[_Hit]) -> None:
        results = await self._decide([hit.cost for hit in batch])
        for hit, result in zip(batch, results, strict=True):
            if not hit.result.done():
                hit.result.set_result(result)

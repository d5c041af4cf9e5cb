"""How the tasks of one client wait for keys, queue items, leaders and query results.

A few waiters get a long poll each, which transfers only what they ask for. The others sleep in the
client. It follows the changes of their objects, and wakes only those whose keys are affected.
"""

import asyncio
from collections.abc import Awaitable, Callable, Generator, Hashable, Iterable
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import chain
from typing import Any, Final, NamedTuple, Protocol
from weakref import WeakValueDictionary

from msgspec.msgpack import encode

from paxos.errors import MisuseError
from paxos.objects._client.deadlines import no_change_error
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.structs import Watched
from paxos.objects._waiting.query_polls import QueryPolls, fail, wake
from paxos.objects._waiting.semaphore import FifoSemaphore
from paxos.objects._waiting.watch import CLOSED, ChangePoller, WatchedChanges
from paxos.state_machine._classes.application import Call
from paxos.state_machine._types.serializers import Timeout, check_seconds

MAX_OWN_POLLS: Final = 64
"""While this many polls are in flight, further waiters sleep in the client if they can."""

MAX_READS: Final = 128
"""How many waiters read at a time, so that other calls do not queue behind thousands."""

MAX_RECEIVERS: Final = 64
"""How many calls of `receive` compete for the same queues, because one item wakes them all."""

MAX_STARTS: Final = 512
"""How many waiters start in one step of the event loop. A long step delays lease renewals."""

CLOSE_DELAY: Final = 0.5
"""Seconds in which a program that has left the cluster's block can still cancel its waiters."""


class Subject(NamedTuple):
    """A key on which the result of a query depends. None stands for all keys of the object."""

    name: str
    kind: str
    key: bytes | None = None


class _Client(Protocol):
    async def read[R](self, call: Call[R]) -> R: ...
    async def read_when_changed(self, call: Call[Any], known: bytes | None) -> bytes | None: ...


class _Feed:
    """The sleeping waiters of one object, and the task that follows its changes."""

    def __init__(self, poller: ChangePoller, name: str, kind: str, number: int) -> None:
        self.waiters: dict[bytes | None, dict[asyncio.Future[None], None]] = {}
        self.task = asyncio.create_task(self._follow(poller, name, kind, number))

    async def _follow(self, poller: ChangePoller, name: str, kind: str, number: int) -> None:
        try:
            while changes := await poller.after(Watched(name, kind, number, b"")):
                number = changes[-1].number
                keys = dict.fromkeys(change.key for change in changes)
                if None in keys:  # the object was deleted
                    break
                for key in (None, *keys):
                    wake(self.waiters.get(key, ()))
        except Exception as error:  # noqa: BLE001 - the waiters raise it
            fail(chain(*self.waiters.values()), error)
        else:  # any key may have changed, so all waiters read again and start a new feed
            wake(chain(*self.waiters.values()))


class Waits:
    """The waiters of one client. Like reads, they work until its block ends, even after `close`."""

    def __init__(self, cluster: _Client, poller: ChangePoller) -> None:
        self._cluster = cluster
        self._poller = poller
        self._lock_poller = ChangePoller(self._changed_locks)
        self._queries = QueryPolls()
        self._feeds: dict[tuple[str, str], _Feed] = {}
        self._starts = FifoSemaphore(MAX_STARTS)
        self._reads = FifoSemaphore(MAX_READS)
        self._receivers = WeakValueDictionary[Hashable, FifoSemaphore]()

    def check_open(self) -> None:
        """Raise `MisuseError` after `close`."""
        self._poller.check_open()

    async def close(self) -> None:
        """Stop polling, and raise `MisuseError` in all waiters after `CLOSE_DELAY`."""
        await self._poller.close(CLOSE_DELAY)
        await self._lock_poller.close(CLOSE_DELAY)
        await self._queries.close(MisuseError(CLOSED), CLOSE_DELAY)

    async def pace(self) -> None:
        """Spread a burst of callers over several steps of the event loop."""
        await self._starts.acquire()
        asyncio.get_running_loop().call_soon(self._starts.release)

    def receivers_of(self, queues: Hashable) -> FifoSemaphore:
        """Return the semaphore at which the receivers of these queues take turns."""
        return self._receivers.setdefault(queues, FifoSemaphore(MAX_RECEIVERS))

    async def in_turn[R](self, read: Callable[[], Awaitable[R]]) -> R:
        """Run a waiter's initial read, within the limit of `MAX_READS`."""
        async with self._reads:
            return await read()

    async def poll_query(
        self,
        key: Hashable,
        ask: Callable[[bytes | None], Awaitable[bytes | None]],
        known: bytes | None,
        timeout: Timeout,
    ) -> bytes | None:
        """Long-poll with `ask`, once for all watchers of `key`. A timeout of 0 only reads."""
        self.check_open()
        if known is not None and check_seconds(timeout) != 0:
            return await self._queries.result((key, known), partial(ask, known))
        result = await self.in_turn(partial(ask, None))
        if result == known:
            raise no_change_error(0)
        return result

    async def sleep_while_held(self, lock: str, token: int) -> None:
        """Sleep until the lock's first claim may have changed. Do nothing if few polls run."""
        if len(self._queries) >= MAX_OWN_POLLS:
            await self._lock_poller.after(Watched(lock, "", token, b""))

    async def _changed_locks(self, watched: list[Watched]) -> dict[int, WatchedChanges]:
        call = Objects.changed_locks.call([(lock.name, lock.number) for lock in watched])
        result = await self._cluster.read_when_changed(call, encode([]))
        return {} if result is None else dict.fromkeys(call.decode(result))

    async def poll_keys(
        self, call: Call[Any], known: bytes, subjects: Iterable[Subject]
    ) -> bytes | None:
        """Return the encoded result of a query if it is not `known`. After None, call again."""
        self.check_open()
        if len(self._queries) < MAX_OWN_POLLS:
            # It is not shared, because the result of an earlier poll may predate this call.
            send = partial(self._cluster.read_when_changed, call, known)
            return await self._queries.result(object(), send)
        changed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        with ExitStack() as stack:
            stack.callback(changed.cancel)  # or asyncio would log an error that came too late
            async with self._reads:
                distinct = dict.fromkeys(subjects)
                # Subscribe first, so that each change is either read or reported.
                number = 0
                if not all(map(self._feed_of, distinct)):
                    number = await self._cluster.read(Objects.latest_change.call())
                self.check_open()
                for subject in distinct:
                    stack.enter_context(self._subscribed(changed, subject, number))
                result = encode(await self._cluster.read(call))
            if result != known:
                return result
            await changed
        return None

    def _feed_of(self, subject: Subject) -> _Feed | None:
        feed = self._feeds.get((subject.name, subject.kind))
        return None if feed is None or feed.task.done() else feed

    @contextmanager
    def _subscribed(
        self, waiter: asyncio.Future[None], subject: Subject, number: int
    ) -> Generator[None]:
        """Wake a waiter when its subject changes. A new feed starts after the change `number`."""
        name, kind, key = subject
        feed = self._feed_of(subject) or _Feed(self._poller, name, kind, number)
        self._feeds[name, kind] = feed
        feed.waiters.setdefault(key, {})[waiter] = None
        try:
            yield
        finally:
            del feed.waiters[key][waiter]
            if not feed.waiters[key]:
                del feed.waiters[key]
            if not feed.waiters and self._feeds.get((name, kind)) is feed:
                feed.task.cancel()
                del self._feeds[name, kind]

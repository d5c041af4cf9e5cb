"""Long polls for the watchers of one client. One poll serves many watchers."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Generator
from contextlib import contextmanager
from contextvars import Context
from itertools import accumulate, chain
from typing import Any, Final, TypeAlias

from paxos.errors import MisuseError
from paxos.objects._machine.structs import RawChange, Watched
from paxos.objects._waiting.query_polls import fail, fail_after
from paxos.timing import NEVER

MAX_BYTES: Final = 32_000
"""The maximum size of one poll. That is enough for hundreds of objects."""

OVERHEAD_BYTES: Final = 16
"""The approximate size of one watched object in a poll, without its name, type and prefix."""

MAX_POLLS: Final = 3
"""How many small polls may be in flight. Beyond that, a new one is merged with the latest."""

MERGE_INTERVAL: Final = 0.01
"""The minimum seconds between merges, because a replaced poll stays on the node until it ends."""

LARGE_BYTES: Final = MAX_BYTES // 4
"""A poll of this size gets no more watchers, so that a busy one does not resend many idle ones."""

MAX_PREFIXES: Final = 128
"""How many watchers of prefixes fill a poll. A write that wakes one repeats its whole poll."""

MAX_SPLIT_POLLS: Final = 200
"""While this many polls are in flight, watchers of prefixes count only with their real size."""

MAX_WATCHES: Final = 100_000
"""How many watches of objects one client may have open."""

CLOSED: Final = "the cluster was closed: watch inside its block"

WatchedChanges: TypeAlias = list[RawChange] | None
"""The next changes of an object, or None if some have been dropped."""

Group: TypeAlias = dict[asyncio.Future[WatchedChanges], Watched]


class ChangePoller:
    """Delivers the next changes of an object to each of its watchers."""

    def __init__(
        self, fetch: Callable[[list[Watched]], Awaitable[dict[int, WatchedChanges]]]
    ) -> None:
        """`fetch` waits for changes to any of the given objects, and returns them by index."""
        self._fetch = fetch
        self._pending: Group = {}
        self._polls: dict[asyncio.Task[None], Group] = {}
        self._is_scheduled = False
        self._is_closed = False
        self._merge_at = -NEVER
        self._small_polls: dict[asyncio.Task[None], None] = {}
        self._watchers: dict[asyncio.Task[None], None] = {}
        self._watches = 0

    @contextmanager
    def open_watch(self) -> Generator[None]:
        """Count a watch while it is open. Raises `MisuseError` if there are too many."""
        if self._watches >= MAX_WATCHES:
            raise MisuseError(
                f"this client has {MAX_WATCHES} open watches, which is the limit: close those that "
                "it no longer needs, or watch one dict instead of many objects or prefixes"
            )
        self._watches += 1
        try:
            yield
        finally:
            self._watches -= 1

    def check_open(self) -> None:
        """Raise `MisuseError` after `close`."""
        if self._is_closed:
            raise MisuseError(CLOSED)

    async def after(self, watched: Watched) -> WatchedChanges:
        """Wait for the next changes. Raises the error of a failed poll."""
        self.check_open()
        waiter: asyncio.Future[WatchedChanges] = asyncio.get_running_loop().create_future()
        self._pending[waiter] = watched
        self._poll_soon()
        return await waiter

    def start_watcher(self, run: Callable[[], Coroutine[Any, Any, None]]) -> asyncio.Task[None]:
        """Run a watcher in the background, until `close`. It gets no context variables."""
        self.check_open()
        watcher = asyncio.create_task(run(), context=Context())
        self._watchers[watcher] = None
        watcher.add_done_callback(self._watchers.pop)
        return watcher

    async def close(self, delay: float = 0.0) -> None:
        """Stop polling, and raise `MisuseError` in all waiters after `delay` seconds."""
        self._is_closed = True
        polls = dict(self._polls)
        tasks = [*polls, *self._watchers]
        for task in tasks:
            task.cancel()
        fail_after(delay, [*chain(self._pending, *polls.values())], MisuseError(CLOSED))
        await asyncio.gather(*tasks, return_exceptions=True)

    def _poll_soon(self) -> None:
        """Schedule one poll for all watchers that arrive in this iteration of the event loop."""
        if not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._poll_all)

    def _poll_all(self) -> None:
        """Start polls for all pending watchers."""
        loop = asyncio.get_running_loop()
        small_polls = [poll for poll in self._small_polls if not poll.done()]
        must_merge = len(small_polls) >= MAX_POLLS
        if must_merge and loop.time() < self._merge_at:
            loop.call_later(MERGE_INTERVAL, self._poll_all)
            return
        self._is_scheduled = False
        watchers = self._pending
        self._pending = {}
        if must_merge:
            self._merge_at = loop.time() + MERGE_INTERVAL
            latest = small_polls[-1]
            latest.cancel()
            watchers = self._polls[latest] | watchers
        try:
            for group in _split_by_size(watchers, self._prefix_bytes):
                self._start(group)
        except Exception as error:  # noqa: BLE001 - the watchers raise it
            fail(watchers, error)

    @property
    def _prefix_bytes(self) -> int:
        """The least size that a watcher of a prefix counts with."""
        return MAX_BYTES // MAX_PREFIXES if len(self._polls) < MAX_SPLIT_POLLS else 0

    def _start(self, group: Group) -> None:
        poll = asyncio.create_task(self._poll(group))
        self._polls[poll] = group
        if not _is_large(group, self._prefix_bytes):
            self._small_polls[poll] = None
        poll.add_done_callback(self._forget)

    def _forget(self, poll: asyncio.Task[None]) -> None:
        del self._polls[poll]
        self._small_polls.pop(poll, None)

    async def _poll(self, group: Group) -> None:
        """Poll for these watchers. Those without changes join the next poll."""
        try:
            changes_by_index = await self._fetch(list(group.values()))
        except Exception as error:  # noqa: BLE001 - the watchers raise it
            fail(group, error)
            return
        idle: Group = {}
        for index, waiter in enumerate(group):
            if waiter.done():
                continue  # it was cancelled
            if index in changes_by_index:
                waiter.set_result(changes_by_index[index])
            else:
                idle[waiter] = group[waiter]
        if _is_large(idle, self._prefix_bytes):
            self._start(idle)
        elif idle:
            self._pending |= idle
            self._poll_soon()


def _size_of(watched: Watched, prefix_bytes: int = 0) -> int:
    text = watched.name + watched.kind
    size = len(text.encode()) + len(watched.prefix) + OVERHEAD_BYTES
    return max(size, prefix_bytes) if watched.prefix else size


def _is_large(group: Group, prefix_bytes: int) -> bool:
    sizes = (_size_of(watched, prefix_bytes) for watched in group.values())
    return any(total >= LARGE_BYTES for total in accumulate(sizes))


def _split_by_size(watchers: Group, prefix_bytes: int) -> list[Group]:
    """Split the watchers that still wait into groups of about `MAX_BYTES`."""
    groups: list[Group] = []
    room = 0
    for waiter, watched in watchers.items():
        if waiter.done():
            continue  # it was cancelled
        if room <= 0:
            groups.append({})
            room = MAX_BYTES
        groups[-1][waiter] = watched
        room -= _size_of(watched, prefix_bytes)
    return groups

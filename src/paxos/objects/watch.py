"""Long polls for the watchers of one client. One poll serves many watchers."""

import asyncio
from collections.abc import Awaitable, Callable
from itertools import chain
from typing import Final, TypeAlias

from paxos.errors import MisuseError, PaxosError
from paxos.objects.records import RawChange, Watched

MAX_BYTES: Final = 32_000
"""The maximum size of one poll. That is enough for hundreds of objects."""

OVERHEAD_BYTES: Final = 16
"""The approximate size of one watched object in a poll, without its name, type and prefix."""

MAX_POLLS: Final = 3
"""How many polls may be in flight. Beyond that, a new poll is merged with the latest one."""

Changes: TypeAlias = list[RawChange] | None
"""The next changes of an object, or None if some have been dropped."""

Group: TypeAlias = dict[asyncio.Future[Changes], Watched]


class ChangePoller:
    """Delivers the next changes of an object to each of its watchers."""

    def __init__(self, fetch: Callable[[list[Watched]], Awaitable[dict[int, Changes]]]) -> None:
        """`fetch` waits for changes to any of the given objects, and returns them by index."""
        self._fetch = fetch
        self._pending: Group = {}
        self._polls: dict[asyncio.Task[None], Group] = {}
        self._is_scheduled = False

    async def after(self, watched: Watched) -> Changes:
        """Wait for the next changes. Raises the error of a failed poll."""
        waiter: asyncio.Future[Changes] = asyncio.get_running_loop().create_future()
        self._pending[waiter] = watched
        self._poll_soon()
        return await waiter

    async def close(self) -> None:
        """Stop polling, and raise `MisuseError` in all waiters."""
        polls = dict(self._polls)
        for poll in polls:
            poll.cancel()
        await asyncio.gather(*polls, return_exceptions=True)
        for waiter in chain(self._pending, *polls.values()):
            if not waiter.done():
                waiter.set_exception(MisuseError("the cluster was closed: watch inside its block"))

    def _poll_soon(self) -> None:
        """Schedule one poll for all watchers that arrive in this iteration of the event loop."""
        if not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._poll_all)

    def _poll_all(self) -> None:
        """Start polls for all pending watchers."""
        self._is_scheduled = False
        if len(self._polls) >= MAX_POLLS:
            poll, group = self._polls.popitem()
            poll.cancel()
            self._pending = group | self._pending
        for group in _split_by_size(self._pending):
            poll = asyncio.create_task(self._poll(group))
            self._polls[poll] = group
            poll.add_done_callback(lambda ended: self._polls.pop(ended, None))
        self._pending = {}

    async def _poll(self, group: Group) -> None:
        """Poll for these watchers. Those without changes join the next poll."""
        try:
            changes_by_index = await self._fetch(list(group.values()))
        except PaxosError as error:
            for waiter in group:
                if not waiter.done():
                    waiter.set_exception(error)
            return
        for index, waiter in enumerate(group):
            if waiter.done():
                continue  # it was cancelled
            if index in changes_by_index:
                waiter.set_result(changes_by_index[index])
            else:
                self._pending[waiter] = group[waiter]
        if self._pending:
            self._poll_soon()


def _split_by_size(watchers: Group) -> list[Group]:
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
        room -= len(watched.name) + len(watched.kind) + len(watched.prefix) + OVERHEAD_BYTES
    return groups

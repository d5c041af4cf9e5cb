"""The watchers of one program. One question to the log serves all of them."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from itertools import chain
from typing import Final, TypeAlias

from paxos.errors import MisuseError, PaxosError
from paxos.objects.records import RawChange, Watched

MAX_BYTES: Final = 32_000
"""How long one question may be. That is enough for hundreds of objects."""

MAX_QUESTIONS: Final = 3
"""How many questions wait at once. One more would replace the newest, and ask for both."""

Changes: TypeAlias = list[RawChange] | None
"""The next changes of an object, or None if some are no longer kept."""

Group: TypeAlias = dict[asyncio.Future[Changes], Watched]


class News:
    """Brings each watcher the next changes of its object."""

    def __init__(self, ask: Callable[[list[Watched]], Awaitable[dict[int, Changes]]]) -> None:
        """`ask` waits for changes of any of these objects, and returns them by place."""
        self._ask = ask
        self._unasked: Group = {}
        self._questions: dict[asyncio.Task[None], Group] = {}
        self._will_ask = False

    async def after(self, watched: Watched) -> Changes:
        """Wait for the next changes. Raises the error of the question, if it fails."""
        heard: asyncio.Future[Changes] = asyncio.get_running_loop().create_future()
        self._unasked[heard] = watched
        self._ask_soon()
        return await heard

    async def close(self) -> None:
        """Ask nothing more, and tell those who wait."""
        questions = dict(self._questions)
        for question in questions:
            question.cancel()
        await asyncio.gather(*questions, return_exceptions=True)
        for heard in chain(self._unasked, *questions.values()):
            if not heard.done():
                heard.set_exception(MisuseError("the cluster was closed: watch inside its block"))

    def _ask_soon(self) -> None:
        """Ask once for all watchers that come in this turn of the loop."""
        if not self._will_ask:
            self._will_ask = True
            asyncio.get_running_loop().call_soon(self._ask_for_all)

    def _ask_for_all(self) -> None:
        self._will_ask = False
        if len(self._questions) >= MAX_QUESTIONS:
            question, group = self._questions.popitem()
            question.cancel()
            self._unasked = group | self._unasked
        unasked = {heard: each for heard, each in self._unasked.items() if not heard.done()}
        while unasked:
            group, room = Group(), MAX_BYTES
            while unasked and room > 0:
                heard, watched = next(iter(unasked.items()))
                group[heard] = unasked.pop(heard)
                room -= len(watched.name) + len(watched.kind) + 16
            question = asyncio.create_task(self._hear(group))
            self._questions[question] = group
            question.add_done_callback(lambda ended: self._questions.pop(ended, None))
        self._unasked = {}

    async def _hear(self, group: Group) -> None:
        """Ask for these watchers. Those without news are asked for again, with others."""
        try:
            found = await self._ask([*group.values()])
        except PaxosError as error:
            for heard in group:
                if not heard.done():
                    heard.set_exception(error)
            return
        for place, heard in enumerate(group):
            if heard.done():
                continue  # nobody waits for it any more
            if place in found:
                heard.set_result(found[place])
            else:
                self._unasked[heard] = group[heard]
        if self._unasked:
            self._ask_soon()

"""The common part of all objects: a name, a declared type, reading and watching."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, Iterable
from functools import cached_property
from typing import Any, ClassVar, TypeVar, get_args

from paxos.errors import FaultError, MisuseError
from paxos.objects.client import Calling, OlderNodeError
from paxos.objects.lock_handle import HeldLock
from paxos.objects.machine import Objects
from paxos.objects.reader import (
    MAX_TRIES,
    RETRY_DELAY,
    UNSUPPORTED,
    Entries,
    MissedError,
    ObjectReader,
    Step,
    Update,
    applied,
    batches,
)
from paxos.objects.records import Watched
from paxos.objects.serializers import Coder, check_text
from paxos.runtime.log_client import UnknownOutcomeError
from paxos.state_machine.application import Call
from paxos.state_machine.sessions import RequestError

__all__ = ["MAX_TRIES", "RETRY_DELAY", "Entries", "MissedError", "Shared", "applied", "paced"]

R = TypeVar("R")

log = logging.getLogger("paxos.objects")


class Shared:
    """An object that all programs of a cluster share."""

    word: ClassVar[str]
    """The name of its type, without the types inside."""

    def __init__(self, cluster: Calling, name: str) -> None:
        """Use the object of this name. It begins with its first write."""
        self.name = check_text("a name", name)
        self._cluster = cluster

    def __repr__(self) -> str:
        return f"<{self.kind} {self.name!r}>"

    @cached_property
    def kind(self) -> str:
        """Its type, as all programs must declare it: `dict[str, int]`, say."""
        inside = ", ".join(coder.kind for coder in self._coders)
        return f"{self.word}[{inside}]" if inside else self.word

    @cached_property
    def _coders(self) -> tuple[Coder[Any], ...]:
        """Coders for the types inside, as in `Dict[str, int](cluster, name)`."""
        types = get_args(getattr(self, "__orig_class__", None))
        if len(types) != len(getattr(self, "__parameters__", ())):
            name = type(self).__name__
            raise MisuseError(f"say what is in it, as in {name}[...](cluster, {self.name!r})")
        return tuple([Coder[Any](each) for each in types])

    async def delete(self, *, holding: HeldLock | None = None) -> bool:
        """Delete the object with all that it holds. Return whether it existed."""
        call = Objects.delete.call(self.name, self.kind)
        return await self._change_own(call, holding, removes=True)

    async def size(self, *, stale: bool = False) -> int:
        """Return how many items it holds."""
        return await self._cluster.read(Objects.size.call(self.name, self.kind), stale=stale)

    async def _change_own(
        self,
        call: Call[R],
        holding: HeldLock | None,
        key: bytes | None = None,
        *,
        removes: bool = False,
        sized_as: Call[Any] | None = None,
    ) -> R:
        """Change a key, or the whole object, that this program may keep as long as it lives.

        If so, it keeps that no longer, unless it stays as it was.
        """
        locks = self._cluster.locks
        kept, is_same = await locks.forget(self.name, key), True
        try:
            answer = await self._cluster.change(call, holding, sized_as=sized_as)
            known: object = answer
            is_same = key is not None and known is False
        except (asyncio.CancelledError, UnknownOutcomeError, RequestError):
            is_same = not removes  # a removed key must not come back
            raise
        finally:
            if is_same:
                locks.remember(kept)
        return answer

    async def _place(self, key: object, *, to_store: bool = False, stale: bool = False) -> bytes:
        """Return the bytes under which a key is stored. Equal keys share them.

        Releases before 0.4.0 stored a key as it was given. Such an entry stays where it is.
        """
        given = self._coders[0].encode(key, to_store=to_store)
        place = self._coders[0].canonical(given)
        if given != place and await self._get(given, stale=stale) is not None:
            return given
        return place

    async def _get(self, place: bytes, *, stale: bool = False) -> bytes | None:
        return await self._cluster.read(Objects.get.call(self.name, self.kind, place), stale=stale)

    async def _read(self, *, stale: bool = False) -> Entries:
        """Return all entries as they were at one moment."""
        steps, answer = ObjectReader(self.name, self.kind).copy(), None
        while True:
            try:
                step = steps.send(answer)
            except StopIteration as end:
                entries: Entries = end.value
                return entries
            answer = await self._perform(step, stale=stale)

    async def _updates(self) -> AsyncGenerator[Update]:
        """Yield each entry, and then each changed one, in order: see `ObjectReader.watch`."""
        steps = ObjectReader(self.name, self.kind).watch()
        step = next(steps)
        while True:
            try:
                answer = await self._perform(step)
            except FaultError as error:
                log.warning("%r: watch failed, retrying: %s", self, error)
                await asyncio.sleep(RETRY_DELAY)
                continue
            for update in step if isinstance(step, list) else ():
                yield update
            step = steps.send(answer)

    async def _perform(self, step: Step, *, stale: bool = False) -> object:
        """Do the I/O for one step of a `ObjectReader`, and return its result."""
        if isinstance(step, Watched):
            return await self._cluster.news.after(step)
        if isinstance(step, Call):
            try:
                return await self._cluster.read(step, stale=stale)
            except OlderNodeError:
                return UNSUPPORTED
        if not isinstance(step, list):
            await asyncio.sleep(step)
        return None


async def paced(items: Iterable[R]) -> AsyncGenerator[R]:
    """Yield the items, and let other tasks run now and then."""
    for batch in batches(items):
        if batch is None:
            await asyncio.sleep(0)
        for item in batch or ():
            yield item
